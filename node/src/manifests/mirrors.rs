//! Creates a mirror pod for each static pod, and deletes all other mirror pods of this node.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::{DeleteParams, PostParams, Preconditions};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::Key;
use pintle_client::object::{controller_reference, reference};
use tokio::sync::watch;

use super::files::Manifests;
use super::{HASH, MIRROR, Manager, annotate, annotation, is_static};
use crate::limits;
use crate::pod_spec::is_over;

/// Why a static pod has no mirror pod while the API has another pod in its place.
const NAME_TAKEN: &str = "another pod has its name";

impl Manager {
    /// `latest` changes after each change of the static pods, and at each reading of the directory.
    pub(super) async fn follow_static_pods(&self, mut latest: watch::Receiver<Arc<Manifests>>) {
        self.store.synced().await;
        self.bound.ready().await;
        let mut changes = self.bound.changes();
        loop {
            let manifests = Arc::clone(&latest.borrow_and_update());
            self.delete_outdated_mirrors().await;
            self.create_missing_mirrors(&manifests).await;
            tokio::select! {
                _ = latest.changed() => (),
                () = changes.changed() => (),
            }
            clock::sleep(limits::PROXY_SETTLE).await;
        }
    }

    fn api(&self, key: &Key) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &key.namespace)
    }

    async fn delete_outdated_mirrors(&self) {
        for mirror in self.bound.list() {
            let key = Key::of(&mirror.metadata);
            if !must_delete(&mirror, self.store.pods.get(&key).as_deref()) {
                continue;
            }

            let preconditions = Some(Preconditions { uid: mirror.metadata.uid.clone(), resource_version: None });
            let params = DeleteParams { preconditions, grace_period_seconds: Some(0), ..DeleteParams::default() };
            match self.api(&key).delete(&key.name, &params).await {
                Ok(_) => tracing::info!(pod = %key, "deleted a mirror pod"),
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => (),
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), pod = %key, "cannot delete a mirror pod, will retry")
                }
            }
        }
    }

    async fn create_missing_mirrors(&self, manifests: &Manifests) {
        let Some(node) = self.nodes.get(&Key::cluster(self.node_name.as_str())) else { return };
        if node.metadata.deletion_timestamp.is_some() {
            return;
        }

        for (key, manifest) in &manifests.pods {
            let Some(pod) = self.store.pods.get(key) else { continue };
            if pod.metadata.deletion_timestamp.is_some() || annotation(&pod, MIRROR) != annotation(manifest, MIRROR) {
                continue;
            }

            let result = match self.bound.get(key) {
                Some(stored) => check_stored(&stored, manifest),
                None => create(&self.api(key), key, &mirror_of(&pod, manifest, &node)).await,
            };
            if let Err(error) = result {
                tracing::warn!(error, pod = %key, "cannot create a mirror pod, will retry");
                let text = format!("The static pod runs without a mirror pod: {error}");
                self.recorder.warning(reference(pod.as_ref()), "FailedCreateMirrorPod", text);
            }
        }
    }
}

/// Whether `mirror` shows the static pod. An adopted pod has the uid of its first mirror pod.
pub(crate) fn is_mirror_of(mirror: &Pod, pod: &Pod) -> bool {
    annotation(mirror, MIRROR) == pod.metadata.uid.as_ref() || mirror.metadata.uid == pod.metadata.uid
}

/// Whether `stored` is a mirror pod that cannot show `pod`, the static pod of its name.
pub(super) fn must_delete(stored: &Pod, pod: Option<&Pod>) -> bool {
    if !is_static(stored) {
        return false;
    }
    if stored.metadata.deletion_timestamp.is_some() {
        let has_finalizers = stored.metadata.finalizers.as_ref().is_some_and(|names| !names.is_empty());
        return !has_finalizers || stored.metadata.deletion_grace_period_seconds != Some(0);
    }
    // A terminal phase is final, so the next run needs another mirror pod.
    pod.is_none_or(|pod| !is_mirror_of(stored, pod) || (is_over(stored) && !is_over(pod)))
}

pub(super) fn mirror_of(pod: &Pod, manifest: &Pod, node: &Node) -> Pod {
    let mut mirror = manifest.clone();
    let owner = OwnerReference { block_owner_deletion: None, ..controller_reference(node) };
    mirror.metadata.owner_references = Some(vec![owner]);
    for name in [MIRROR, HASH] {
        annotate(&mut mirror, name, pod.metadata.uid.as_deref().unwrap_or_default());
    }
    mirror
}

/// Returns the text of an error that may last. Other errors are only logged.
fn refusal_of(error: &kube::Error, key: &Key) -> Option<String> {
    // An admission webhook that is down causes a 500.
    if matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 413 | 422 | 500)) {
        return Some(Chain(error).to_string());
    }
    tracing::warn!(error = %Chain(error), pod = %key, "cannot create a mirror pod, will retry");
    None
}

/// Creates a mirror pod, or says why it is refused.
async fn create(api: &Api<Pod>, key: &Key, pod: &Pod) -> Result<(), String> {
    match api.create(&PostParams::default(), pod).await {
        Ok(_) => {
            tracing::info!(pod = %key, "created a mirror pod");
            return Ok(());
        }
        Err(kube::Error::Api(status)) if status.code == 409 => (),
        Err(error) => return refusal_of(&error, key).map_or(Ok(()), Err),
    }

    // Either the cache is behind, or the pod is not on this node, which then may not read it.
    match api.get_opt(&key.name).await {
        Ok(Some(stored)) => check_stored(&stored, pod),
        Ok(None) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 403 => Err(NAME_TAKEN.to_owned()),
        Err(error) => refusal_of(&error, key).map_or(Ok(()), Err),
    }
}

/// Fails if `stored` has the name of the mirror pod `wanted`, and the agent cannot replace it.
fn check_stored(stored: &Pod, wanted: &Pod) -> Result<(), String> {
    let node_of = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    if annotation(stored, MIRROR).is_none() || node_of(stored) != node_of(wanted) {
        return Err(NAME_TAKEN.to_owned());
    }
    let finalizers = stored.metadata.finalizers.as_deref().unwrap_or_default();
    if stored.metadata.deletion_timestamp.is_some() && !finalizers.is_empty() {
        return Err(format!("its previous mirror pod still has the finalizers {}", finalizers.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn name_conflict_is_reported_unless_cache_is_behind() {
        let on = |node: &str| json!({ "metadata": { "annotations": { MIRROR: "x" } }, "spec": { "nodeName": node, "containers": [] } });
        let wanted: Pod = serde_json::from_value(on("w1")).expect("a pod");
        let mut held = on("w1");
        held["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        held["metadata"]["finalizers"] = json!(["example.com/hold"]);
        for (code, stored, is_blocked) in
            [(200_u16, on("w1"), false), (200, on("w2"), true), (200, held, true), (403, json!({ "code": 403 }), true)]
        {
            let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
                let is_create = request.method() == http::Method::POST;
                let (code, body) = if is_create { (409, json!({ "code": 409 })) } else { (code, stored.clone()) };
                let body = kube::client::Body::from(body.to_string().into_bytes());
                std::future::ready(http::Response::builder().status(code).body(body))
            });
            let api: Api<Pod> = Api::namespaced(kube::Client::new(service, "ns"), "ns");
            let result = create(&api, &Key::new("ns", "web-w1"), &wanted).await;
            assert_eq!(result.is_err(), is_blocked, "{result:?}");
        }
    }
}
