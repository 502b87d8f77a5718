//! The status manager: sends the latest status of each pod to the API, with bounded concurrency, and retries while no
//! server responds. Pod workers never wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_base::task::Group;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::status;
use crate::limits;

/// Identifies the pod that a status belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl PodId {
    pub fn of(pod: &Pod) -> Self {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        Self { namespace: text(&pod.metadata.namespace), name: text(&pod.metadata.name), uid: text(&pod.metadata.uid) }
    }
}

#[derive(Default)]
struct Waiting {
    statuses: Mutex<BTreeMap<PodId, PodStatus>>,
    changed: Notify,
    /// When and why the last status of a pod was denied.
    denied: Mutex<BTreeMap<PodId, (Instant, String)>>,
    denial_recorded: Notify,
}

/// The handle of the status manager. Cheap to clone.
#[derive(Clone)]
pub struct Statuses {
    client: kube::Client,
    waiting: Arc<Waiting>,
}

/// The result of one attempt.
enum Sent {
    Done,
    /// The status is dropped, for example because the pod is gone or another has its name.
    Pointless,
    /// Admission or validation refused it, with this message. Retrying at once would delay the other pods.
    Denied(String),
    Again(PodId, Box<PodStatus>),
}

impl Statuses {
    pub fn start(client: kube::Client, group: &Group) -> Self {
        let statuses = Self { client, waiting: Arc::default() };
        group.spawn_until_stopped("pod-statuses", statuses.clone().run());
        statuses
    }

    /// Queues a status, replacing any queued one of this pod.
    pub fn post(&self, pod: PodId, status: PodStatus) {
        let mut waiting = self.waiting.statuses.lock();
        if waiting.len() < limits::STATUS_WAITING || waiting.contains_key(&pod) {
            waiting.insert(pod, status);
        }
        drop(waiting);
        self.waiting.changed.notify_one();
    }

    /// If the pod's last status was denied and should be posted again by now, returns the reason.
    pub(super) fn take_denial(&self, pod: &PodId) -> Option<String> {
        let mut denied = self.waiting.denied.lock();
        let (at, _) = denied.get(pod)?;
        if at.elapsed() < limits::STATUS_DENIED_RETRY {
            return None;
        }
        denied.remove(pod).map(|(_, message)| message)
    }

    /// Waits until the pod's status has been denied and is due again. Takes at least the retry interval, so that a
    /// caller that does not take the denial cannot spin. Safe to cancel.
    pub(super) async fn wait_for_denial(&self, pod: &PodId) {
        loop {
            let recorded = self.waiting.denial_recorded.notified();
            if self.denial_age(pod).is_some() {
                break;
            }
            recorded.await;
        }
        clock::sleep(limits::STATUS_DENIED_RETRY).await;

        // A status that was in flight may have been denied meanwhile.
        if let Some(age) = self.denial_age(pod) {
            clock::sleep(limits::STATUS_DENIED_RETRY.saturating_sub(age)).await;
        }
    }

    fn denial_age(&self, pod: &PodId) -> Option<Duration> {
        self.waiting.denied.lock().get(pod).map(|(at, _)| at.elapsed())
    }

    fn record_denial(&self, pod: PodId, message: String) {
        let mut denied = self.waiting.denied.lock();
        // A worker that has ended never takes its entry.
        denied.retain(|_, (at, _)| at.elapsed() < limits::STATUS_DENIED_KEPT);
        denied.insert(pod, (clock::now(), message));
        drop(denied);
        self.waiting.denial_recorded.notify_waiters();
    }

    async fn run(self) {
        let mut sending = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        loop {
            while sending.len() < limits::STATUS_IN_FLIGHT {
                let next = {
                    let mut waiting = self.waiting.statuses.lock();
                    let free = waiting.keys().find(|pod| !busy.contains(*pod)).cloned();
                    free.and_then(|pod| waiting.remove_entry(&pod))
                };
                let Some((pod, status)) = next else { break };
                busy.insert(pod.clone());
                let client = self.client.clone();
                sending.push(async move { (pod.clone(), send(&client, pod, status).await) });
            }
            tokio::select! {
                Some((pod, sent)) = sending.next(), if !sending.is_empty() => {
                    busy.remove(&pod);
                    match sent {
                        Sent::Done | Sent::Pointless => {
                            self.waiting.denied.lock().remove(&pod);
                            backoff.reset();
                        }
                        Sent::Denied(message) => self.record_denial(pod, message),
                        Sent::Again(pod, status) => {
                            self.waiting.statuses.lock().entry(pod).or_insert(*status);
                            clock::sleep(backoff.next_delay()).await;
                        }
                    }
                }
                () = self.waiting.changed.notified() => (),
            }
        }
    }

    /// Sends the pod's final status, then deletes the pod. Returns when it is gone from the API.
    pub async fn finish(&self, pod: PodId, status: PodStatus) {
        self.waiting.statuses.lock().remove(&pod);
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        let mut status = Some(status);
        loop {
            if let Some(last) = status.take()
                && let Sent::Again(_, last) = send(&self.client, pod.clone(), last).await
            {
                status = Some(*last);
            } else if delete(&self.client, &pod).await {
                return;
            }
            clock::sleep(backoff.next_delay()).await;
        }
    }
}

/// The strategic merge patch that sets the agent's part of the status; its absent fields are removed. `status` also has
/// a copy of what others wrote, such as a readiness gate's condition. That may be stale, so it is not sent.
fn patch(pod: &PodId, status: &PodStatus) -> Result<Value, serde_json::Error> {
    const OURS: [&str; 9] = [
        "reason",
        "message",
        "hostIP",
        "podIP",
        "podIPs",
        "hostIPs",
        "initContainerStatuses",
        "containerStatuses",
        "ephemeralContainerStatuses",
    ];
    let mut fields = serde_json::to_value(status)?;
    if let Some(fields) = fields.as_object_mut() {
        for name in OURS {
            fields.entry(name).or_insert(Value::Null);
        }
        for name in ["podIPs", "hostIPs"] {
            if let Some(Value::Array(addresses)) = fields.get_mut(name) {
                addresses.push(json!({ "$patch": "replace" }));
            }
        }
        for name in ["nominatedNodeName", "resourceClaimStatuses", "extendedResourceClaimStatus"] {
            fields.remove(name);
        }
        if let Some(Value::Object(resources)) = fields.get_mut("resources") {
            // Maps are merged, and a running pod reports fewer resources than a pending one.
            for side in ["requests", "limits"] {
                let Value::Object(amounts) = resources.entry(side).or_insert(Value::Null) else { continue };
                for name in status.allocated_resources.iter().flat_map(|allocated| allocated.keys()) {
                    amounts.entry(name.as_str()).or_insert(Value::Null);
                }
            }
        }
        if let Some(conditions) = &status.conditions {
            fields.insert("conditions".to_owned(), own_conditions(conditions));
        }
    }
    // The uid prevents a new pod with the same name from getting the old one's status.
    Ok(json!({ "metadata": { "uid": pod.uid }, "status": fields }))
}

fn own_conditions(all: &[PodCondition]) -> Value {
    let own = all.iter().filter(|condition| status::is_own(condition)).map(|condition| {
        let mut fields = json!(condition);
        (fields["reason"], fields["message"]) = (json!(condition.reason), json!(condition.message));
        fields
    });
    let ended = status::RESIZE.into_iter().filter(|kind| all.iter().all(|condition| condition.type_ != *kind));
    own.chain(ended.map(|kind| json!({ "type": kind, "$patch": "delete" }))).collect()
}

async fn send(client: &kube::Client, pod: PodId, status: PodStatus) -> Sent {
    let body = match patch(&pod, &status) {
        Ok(body) => body,
        Err(error) => {
            tracing::error!(pod = %pod.name, %error, "status cannot be written as JSON");
            return Sent::Pointless;
        }
    };
    let api: Api<Pod> = Api::namespaced(client.clone(), &pod.namespace);
    match api.patch_status(&pod.name, &PatchParams::default(), &Patch::Strategic(body)).await {
        Ok(_) => Sent::Done,
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 409 | 422) => {
            tracing::debug!(pod = %pod.name, namespace = %pod.namespace, code = status.code, message = %status.message, "status refused");
            let mut causes = status.details.iter().flat_map(|details| &details.causes);
            let is_gone = status.code == 404 || causes.any(|cause| cause.field == "metadata.uid");
            if is_gone { Sent::Pointless } else { Sent::Denied(status.message.clone()) }
        }
        Err(error) => {
            tracing::debug!(pod = %pod.name, namespace = %pod.namespace, error = %Chain(&error), "status not sent, will retry");
            Sent::Again(pod, Box::new(status))
        }
    }
}

/// Deletes with no grace left; true if nothing with this uid remains.
async fn delete(client: &kube::Client, pod: &PodId) -> bool {
    let api: Api<Pod> = Api::namespaced(client.clone(), &pod.namespace);
    let preconditions = Preconditions { uid: Some(pod.uid.clone()), ..Preconditions::default() };
    let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() }.grace_period(0);
    match api.delete(&pod.name, &params).await {
        Ok(_) => true,
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => true,
        Err(error) => {
            tracing::debug!(pod = %pod.name, namespace = %pod.namespace, error = %Chain(&error), "deletion not confirmed, will retry");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_that_are_no_longer_reported_are_removed() {
        let pod = PodId { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
        let all = json!({ "cpu": "1", "ephemeral-storage": "1Mi" });
        let running = json!({ "allocatedResources": all, "resources": { "requests": { "cpu": "1" } } });
        let body = patch(&pod, &serde_json::from_value(running.clone()).expect("a status")).expect("json");

        for stored in [json!({}), json!({ "resources": { "requests": all, "limits": all } })] {
            let schema = pintle_api::schema::message("core.v1.Pod");
            let patched = pintle_api::patch::strategic(json!({ "status": stored }), &body, schema).expect("valid");
            assert_eq!(patched["status"]["resources"], running["resources"]);
        }
    }

    #[test]
    fn a_patch_removes_what_is_absent_and_names_the_pod() {
        let pod = PodId { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
        let status = PodStatus { phase: Some("Pending".into()), ..PodStatus::default() };
        let body = patch(&pod, &status).expect("json");
        assert_eq!(body["metadata"]["uid"], "u");
        assert!(body["status"]["podIP"].is_null() && body["status"].get("podIP").is_some());
        assert!(body["status"].get("conditions").is_none());
    }

    #[test]
    fn a_stale_status_keeps_the_conditions_of_others() {
        let pod = PodId { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
        let condition = |kind: &str, status: &str| json!({ "type": kind, "status": status });
        let unready = json!({ "type": "Ready", "status": "False", "reason": "ContainersNotReady" });
        let [gate, eviction] = [condition("example.com/lb", "True"), condition("DisruptionTarget", "True")];
        let conditions = json!([gate, eviction, unready, condition("PodResizePending", "True")]);
        let stored = json!({ "status": { "conditions": conditions, "podIPs": [{ "ip": "10.0.0.1" }] } });
        let conditions = json!([condition("example.com/lb", "False"), condition("Ready", "True")]);
        let stale = json!({ "conditions": conditions, "podIPs": [{ "ip": "10.0.0.2" }] });

        let body = patch(&pod, &serde_json::from_value(stale.clone()).expect("a status")).expect("json");
        let schema = pintle_api::schema::message("core.v1.Pod");
        let patched = pintle_api::patch::strategic(stored, &body, schema).expect("a valid patch");
        assert_eq!(patched["status"]["conditions"], json!([gate, eviction, condition("Ready", "True")]));
        assert_eq!(patched["status"]["podIPs"], stale["podIPs"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_denied_status_is_due_again_unless_the_pod_is_gone() {
        let service = tower::service_fn(|request: http::Request<kube::client::Body>| async move {
            let code = if request.uri().path().contains("/denied/") { 422 } else { 404 };
            let status = json!({"code": code, "reason": "Invalid", "message": "by a policy"}).to_string();
            http::Response::builder().status(code).body(kube::client::Body::from(status.into_bytes()))
        });
        let group = Group::new("test");
        let statuses = Statuses::start(kube::Client::new(service, "ns"), &group);
        let pod = |name: &str| PodId { namespace: "ns".into(), name: name.into(), uid: name.into() };
        statuses.post(pod("denied"), PodStatus::default());
        statuses.post(pod("gone"), PodStatus::default());

        clock::sleep(Duration::from_secs(1)).await;
        assert_eq!(statuses.take_denial(&pod("denied")), None);
        clock::sleep(limits::STATUS_DENIED_RETRY).await;
        assert_eq!(statuses.take_denial(&pod("denied")).as_deref(), Some("by a policy"));
        assert_eq!(statuses.take_denial(&pod("gone")), None);

        // The wait begins before the response arrives, as in a pod worker.
        for (name, is_denied) in [("denied", true), ("gone", false)] {
            let id = pod(name);
            statuses.post(id.clone(), PodStatus::default());
            let woken = clock::timeout(limits::STATUS_DENIED_RETRY * 2, statuses.wait_for_denial(&id)).await;
            assert_eq!(woken.is_ok(), is_denied, "{name}");
            assert_eq!(statuses.take_denial(&id).is_some(), is_denied, "{name}");
        }
        group.stop(Duration::from_secs(5)).await.expect("stops");
    }
}
