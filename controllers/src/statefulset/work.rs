//! Executes a StatefulSet's plan: writes PVCs and pods, then the status, and records Events.

use futures::future::join_all;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Api;
use kube::api::PostParams;
use pintle_client::Key;
use pintle_client::object::{controller_of, reference};
use pintle_rules::pod_view::PodView;

use super::plan::{Act, Plan, Step};
use super::{StatefulSets, claims, identity, status};
use crate::limits;
use crate::runtime::{
    Lead, ReconcileError, api, is_already_exists, is_conflict, is_not_found, is_terminating, message, update,
    update_status,
};

impl StatefulSets {
    /// Takes the steps one by one, or, if they do not depend on each other, in batches that double as long as none
    /// fails.
    pub(super) async fn execute(
        &self,
        key: &Key,
        set: &StatefulSet,
        plan: &Plan,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let (mut steps, mut batch) = (plan.steps.as_slice(), limits::SLOW_START);
        while !steps.is_empty() {
            let least = if plan.together { ordinal_batch_length(set, steps) } else { 0 };
            let (now, rest) = steps.split_at(batch_length(steps, batch).max(least));
            let deleted = now.iter().filter(|step| step.act == Act::Delete);
            deleted.for_each(|step| self.pods.expect_deletion(key, &step.pod));
            let results = join_all(now.iter().map(|step| self.take(key, set, step, lead))).await;
            results.into_iter().collect::<Result<(), ReconcileError>>()?;
            steps = rest;
            batch = if plan.together { batch.saturating_mul(2) } else { limits::SLOW_START };
        }
        Ok(())
    }

    async fn take(&self, key: &Key, set: &StatefulSet, step: &Step, lead: &Lead) -> Result<(), ReconcileError> {
        let name = step.pod.metadata.name.as_deref().unwrap_or_default();
        let verb = match step.act {
            Act::Keep | Act::Update => "Update",
            Act::Create(_) => "Create",
            Act::Delete => "Delete",
        };
        // If another pod has the name, the existing PVCs are that pod's, and must not be deleted with this set.
        let (after, before): (Vec<&claims::Write>, Vec<&claims::Write>) =
            step.claims.iter().partition(|write| matches!(step.act, Act::Create(_)) && is_adoption(write, set));
        for write in before {
            if let Err(error) = self.see_to_claim(key, set, name, write, lead).await {
                if step.act == Act::Delete {
                    self.pods.forget_deletion(key, &step.pod);
                }
                if step.act != Act::Keep {
                    self.record_event(set, verb, name, Some(&error));
                }
                return Err(error);
            }
        }
        let done = match &step.act {
            Act::Keep => return Ok(()),
            Act::Create(pod) => self.pods.send_create(key, pod, lead).await.map(drop),
            Act::Update => repair(key, set, name, lead).await,
            Act::Delete => self.pods.send_delete(key, &step.pod, lead).await,
        };
        if !done.as_ref().is_err_and(is_already_exists) {
            for write in after {
                if let Err(error) = self.see_to_claim(key, set, name, write, lead).await {
                    self.record_event(set, "Update", name, Some(&error));
                    return Err(error);
                }
            }
        }
        match done {
            Ok(()) => self.record_event(set, verb, name, None),
            Err(error) if step.act == Act::Delete && is_not_found(&error) => (),
            // Everything in the namespace is being deleted, this set too.
            Err(error) if is_terminating(&error) => (),
            Err(error) => {
                let known = is_already_exists(&error);
                let error = api(format!("{} pod {name}", verb.to_lowercase()))(error);
                if !known {
                    self.record_event(set, verb, name, Some(&error));
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Writes one PVC of the pod named `pod`.
    async fn see_to_claim(
        &self,
        key: &Key,
        set: &StatefulSet,
        pod: &str,
        write: &claims::Write,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let stored: Api<PersistentVolumeClaim> = Api::namespaced(lead.client.clone(), &key.namespace);
        let of = |claim: &PersistentVolumeClaim| claim.metadata.name.clone().unwrap_or_default();
        let going = |name: &str| ReconcileError::Invalid(format!("pvc {name} is being deleted"));
        match write {
            claims::Write::Create(claim) => {
                let (name, about) = (of(claim), set.metadata.name.as_deref().unwrap_or_default());
                match stored.create(&PostParams::default(), &claims::with_selector_labels(claim, set)).await {
                    Ok(_) => {
                        let message = format!("Create Claim {name} Pod {pod} in StatefulSet {about} success");
                        self.pods.recorder.normal(reference(set), "SuccessfulCreate", message);
                        Ok(())
                    }
                    // The cache has not shown it yet.
                    Err(error) if is_already_exists(&error) => {
                        let found = stored.get_opt(&name).await.map_err(api(format!("read claim {name}")))?;
                        let stays = found.is_some_and(|found| found.metadata.deletion_timestamp.is_none());
                        if stays { Ok(()) } else { Err(going(&name)) }
                    }
                    Err(error) => {
                        let cause = message(&error);
                        let message =
                            format!("Create Claim {name} for Pod {pod} in StatefulSet {about} failed error: {cause}");
                        self.pods.recorder.warning(reference(set), "FailedCreate", message);
                        Err(ReconcileError::Invalid(format!("failed to create PVC {name}: {cause}")))
                    }
                }
            }
            claims::Write::Update { old, new } => {
                let name = of(new);
                let written = update(&stored, old, new).await;
                written.map(drop).map_err(api(format!("could not update claim {name} for delete policy ownerRefs")))
            }
            claims::Write::Wait(name) => Err(going(name)),
            claims::Write::Warn(name) => {
                let message = format!(
                    "PersistentVolumeClaim {name} has a conflicting OwnerReference that acts as a manging controller, the retention policy is ignored for this claim"
                );
                self.pods.recorder.warning(reference(set), "ConflictingController", message);
                Ok(())
            }
        }
    }

    /// Records upstream's Event for the result of an action on a pod.
    fn record_event(&self, set: &StatefulSet, verb: &str, pod: &str, error: Option<&ReconcileError>) {
        let name = set.metadata.name.as_deref().unwrap_or_default();
        let done = format!("{verb} Pod {pod} in StatefulSet {name}");
        let cause = match error {
            None => {
                let reason = format!("Successful{verb}");
                return self.pods.recorder.normal(reference(set), &reason, format!("{done} successful"));
            }
            Some(ReconcileError::Api { source, .. }) => message(source),
            Some(other) => other.to_string(),
        };
        self.pods.recorder.warning(reference(set), &format!("Failed{verb}"), format!("{done} failed error: {cause}"));
    }

    /// Writes the status if it differs.
    pub(super) async fn publish(
        &self,
        key: &Key,
        set: &StatefulSet,
        new: StatefulSetStatus,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        if status::is_same(set.status.as_ref(), &new) {
            return Ok(());
        }
        let sets: Api<StatefulSet> = Api::namespaced(lead.client.clone(), &key.namespace);
        let changed = StatefulSet { status: Some(new), ..set.clone() };
        let mut result = update_status(&sets, set, &changed).await;
        // If the template has just changed, no later plan could tell that this rollout has completed.
        if result.as_ref().is_err_and(is_conflict)
            && let Ok(stored) = sets.get(&key.name).await
            && stored.metadata.uid == set.metadata.uid
            && stored.status == set.status
        {
            let changed = StatefulSet { status: changed.status, ..stored.clone() };
            result = update_status(&sets, &stored, &changed).await;
        }
        match result {
            Ok(written) => self.written.note(&written.metadata),
            Err(error) if is_not_found(&error) => (),
            Err(error) => return Err(api("write the status")(error)),
        }
        Ok(())
    }
}

/// True if `write` makes `set` the controller of an existing PVC.
fn is_adoption(write: &claims::Write, set: &StatefulSet) -> bool {
    let claims::Write::Update { new: claim, .. } = write else { return false };
    controller_of(&claim.metadata).is_some_and(|owner| Some(&owner.uid) == set.metadata.uid.as_ref())
}

/// How many of the first `steps` to take at once. Deletions wait for the other steps before them, so that no pod is
/// deleted while another cannot be created.
fn batch_length(steps: &[Step], most: usize) -> usize {
    let mut runs = steps.chunk_by(|a, b| a.act == Act::Delete || b.act != Act::Delete);
    runs.next().map_or(0, |run| run.len().min(most))
}

/// How many of the first `steps` maintain replicas in one batch of ordinals: 0, 1–2, 3–6 and so on.
///
/// As upstream, replicas that need no step count towards the slow start. Otherwise a replica that keeps failing would
/// always be alone in the first batch, and block all above it.
fn ordinal_batch_length(set: &StatefulSet, steps: &[Step]) -> usize {
    let Some(spec) = &set.spec else { return 0 };
    let name = set.metadata.name.as_deref().unwrap_or_default();
    let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).map_or(0, i64::from);
    let batch_of = |step: &Step| {
        let position = identity::ordinal(name, &step.pod)? - start + 1;
        let is_disruptive = step.act == Act::Delete && !step.pod.is_finished();
        if is_disruptive || position > i64::from(spec.replicas.unwrap_or(1)) {
            return None;
        }
        position.checked_ilog2()
    };

    let mut batches = steps.iter().take(limits::POD_BURST).map_while(batch_of);
    let Some(first) = batches.next() else { return 0 };
    1 + batches.take_while(|batch| *batch == first).count()
}

/// Repairs the pod from a fresh read, because the cache holds only part of it.
async fn repair(key: &Key, set: &StatefulSet, name: &str, lead: &Lead) -> Result<(), kube::Error> {
    let pods: Api<Pod> = Api::namespaced(lead.client.clone(), &key.namespace);
    let pod = pods.get(name).await?;
    let view = PodView::from(&pod);
    let (Some(spec), Some(ordinal)) = (&set.spec, identity::ordinal(&key.name, &view)) else { return Ok(()) };
    if identity::is_intact(&view, set, spec, ordinal) {
        return Ok(());
    }
    update(&pods, &pod, &identity::repaired(&pod, set, spec, ordinal)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kube::client::Body;
    use parking_lot::Mutex;
    use pintle_client::Clients;
    use serde_json::{Value, json};

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, failure, ok};

    #[tokio::test]
    async fn repair_of_adopted_pod_preserves_all_stored_fields() {
        let container = json!({"name": "c", "image": "x", "env": [{"name": "A", "value": "b"}], "command": ["run"]});
        let metadata = json!({"name": "web-3", "namespace": "ns", "uid": "pod", "resourceVersion": "7", "annotations": {"note": "kept"}});
        let stored =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}});
        let written = Arc::new(Mutex::new(Vec::new()));
        let (server, seen) = (stored.clone(), Arc::clone(&written));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (server, seen) = (server.clone(), Arc::clone(&seen));
            async move {
                assert_eq!(request.uri().path(), "/api/v1/namespaces/ns/pods/web-3");
                let is_patch = request.method() == http::Method::PATCH;
                let body = request.into_body().collect_bytes().await?;
                let response = if is_patch {
                    fake_api::patched(&server, &serde_json::from_slice::<Value>(&body)?)
                } else {
                    server
                };
                if is_patch {
                    seen.lock().push(response.clone());
                }
                Ok::<_, tower::BoxError>(http::Response::new(Body::from(response.to_string().into_bytes())))
            }
        });
        let claim = json!({"metadata": {"name": "data"}, "spec": {}});
        let spec = json!({"selector": {}, "template": {}, "volumeClaimTemplates": [claim]});
        let set = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "set"}, "spec": spec});
        let set: StatefulSet = serde_json::from_value(set).expect("set");
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        repair(&Key::new("ns", "web"), &set, "web-3", &lead).await.expect("repaired");

        let mut want = stored;
        want["metadata"]["labels"] =
            json!({"statefulset.kubernetes.io/pod-name": "web-3", "apps.kubernetes.io/pod-index": "3"});
        want["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data-web-3"}}]);
        assert_eq!(*written.lock(), [want]);
    }

    #[test]
    fn deletions_do_not_share_a_batch_with_earlier_creations() {
        let acts = [Act::Create(Box::default()), Act::Create(Box::default()), Act::Delete, Act::Delete];
        let steps = acts.map(|act| Step { claims: Vec::new(), pod: Arc::default(), act });
        assert_eq!([batch_length(&steps, 1), batch_length(&steps, 4), batch_length(&steps[2..], 4)], [1, 2, 2]);
    }

    #[tokio::test]
    async fn existing_pvc_is_not_adopted_if_another_pod_has_the_name() {
        let set: StatefulSet = serde_json::from_value(json!({"metadata": {"name": "web", "uid": "set"}})).expect("set");
        let owner = pintle_client::object::controller_reference(&set);
        let claim = json!({"metadata": {"name": "data-web-0", "ownerReferences": [owner]}});
        let write = {
            let new: Box<PersistentVolumeClaim> = serde_json::from_value(claim).expect("claim");
            let mut old = new.clone();
            old.metadata.owner_references = None;
            claims::Write::Update { old: old.into(), new }
        };
        let step = Step { claims: vec![write], pod: Arc::default(), act: Act::Create(Box::default()) };
        let controller = StatefulSets::new(&fake_api::context());
        let key = Key::new("ns", "web");
        let create = "POST /api/v1/namespaces/ns/pods";

        let taken = FakeApi::new(|_, _| failure(409, "AlreadyExists"));
        assert!(controller.take(&key, &set, &step, &taken.lead).await.is_err());
        assert_eq!(taken.take_writes(), [create]);

        let free = FakeApi::new(|_, _| ok());
        controller.take(&key, &set, &step, &free.lead).await.expect("created");
        assert_eq!(free.take_writes(), [create, "PATCH /api/v1/namespaces/ns/persistentvolumeclaims/data-web-0"]);
    }

    #[tokio::test]
    async fn failing_replica_of_parallel_set_does_not_block_its_batch_of_ordinals() {
        let set = json!({"metadata": {"name": "web"}, "spec": {"replicas": 5, "selector": {}, "template": {}}});
        let set: StatefulSet = serde_json::from_value(set).expect("set");
        let steps = ["web-1", "web-2", "web-3"].map(|name| {
            let pod: PodView = serde_json::from_value(json!({"metadata": {"name": name}})).expect("pod");
            Step { claims: Vec::new(), pod: Arc::new(pod), act: Act::Create(Box::default()) }
        });
        let plan = Plan { steps: steps.into(), together: true, status: StatefulSetStatus::default(), replaced: 0 };
        let server = FakeApi::new(|_, _| failure(403, "Forbidden"));

        let controller = StatefulSets::new(&fake_api::context());
        assert!(controller.execute(&Key::new("ns", "web"), &set, &plan, &server.lead).await.is_err());
        assert_eq!(server.take_writes().len(), 2);
    }

    #[tokio::test]
    async fn status_is_written_although_the_spec_has_changed_meanwhile() {
        let object =
            |uid: &str, version: &str| json!({"metadata": {"name": "web", "uid": uid, "resourceVersion": version}});
        let cached: StatefulSet = serde_json::from_value(object("set", "1")).expect("set");
        let controller = StatefulSets::new(&fake_api::context());

        for (stored_uid, is_written) in [("set", true), ("recreated", false)] {
            let server = FakeApi::new(move |_, body| match body["metadata"]["resourceVersion"].as_str() {
                Some("1") => failure(409, "Conflict"),
                _ => (200, object(stored_uid, "2")),
            });
            let key = Key::new("ns", "web");
            let result = controller.publish(&key, &cached, StatefulSetStatus::default(), &server.lead).await;
            assert_eq!(result.is_ok(), is_written);
        }
    }
}
