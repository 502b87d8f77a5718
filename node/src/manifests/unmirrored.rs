//! The static pods that run without a mirror pod, because the API server refuses it or another pod has its name.
//!
//! This store takes the API server's place for them: it defaults and validates each pod, gives it a uid, holds its
//! status, and deletes it gracefully. A file carries the pods over a restart of the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use pintle_api::{defaults, kinds, strategy, validate};
use pintle_base::task::Group;
use pintle_base::{durable, rng};
use pintle_client::object::{resource_version, time_now};
use pintle_client::{Key, SharedReflector};
use serde_json::Value;

use crate::blocking;

/// The fields by which a pod's spec refers to API objects, which a static pod must not do.
const REFERENCES: [&str; 14] = [
    "configMap",
    "configMapKeyRef",
    "configMapRef",
    "ephemeral",
    "glusterfs",
    "imagePullSecrets",
    "nodePublishSecretRef",
    "persistentVolumeClaim",
    "podCertificate",
    "resourceClaims",
    "secret",
    "secretKeyRef",
    "secretRef",
    "serviceAccountToken",
];

/// The store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Unmirrored {
    pub(crate) pods: SharedReflector<Pod>,
    file: PathBuf,
    /// Whether the file is outdated. Locked during each change of `pods`.
    is_dirty: Arc<Mutex<bool>>,
}

impl Unmirrored {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { pods: SharedReflector::detached(), file: data_dir.join("static-pods.json"), is_dirty: Arc::default() }
    }

    /// Loads the pods of an earlier agent. Must precede the dispatcher, which would terminate them as orphans.
    pub(crate) async fn restore_pods(&self) {
        let read = tokio::fs::read(&self.file).await;
        match read.and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other)) {
            Ok(pods) => self.pods.replace(pods),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (),
            Err(error) => {
                tracing::warn!(%error, file = %self.file.display(), "static pods without a mirror pod will restart");
            }
        }
    }

    /// Updates the file, if it is outdated.
    pub(super) async fn save_pods(&self) {
        let is_dirty = std::mem::take(&mut *self.is_dirty.lock());
        if !is_dirty {
            return;
        }

        let pods: Vec<Pod> = self.pods.list().into_iter().map(Arc::unwrap_or_clone).collect();
        let file = self.file.clone();
        if let Err(error) = blocking::run(move || durable::replace_private(&file, &serde_json::to_vec(&pods)?)).await {
            tracing::warn!(%error, file = %self.file.display(), "static pods not saved, will retry");
            *self.is_dirty.lock() = true;
        }
    }

    /// Whether `pod` is from this store. Only its uid proves that: anybody can set annotations.
    pub(crate) fn holds(&self, pod: &Pod) -> bool {
        self.pods.get(&Key::of(&pod.metadata)).is_some_and(|own| own.metadata.uid == pod.metadata.uid)
    }

    /// Adds a pod in place of `mirror`, unless there is one.
    ///
    /// # Errors
    /// A message for users if the pod is invalid.
    pub(crate) fn add_pod(&self, mirror: &Pod) -> Result<(), String> {
        let mut is_dirty = self.is_dirty.lock();
        if self.pods.get(&Key::of(&mirror.metadata)).is_none() {
            self.pods.apply(admit(mirror)?);
            *is_dirty = true;
        }
        Ok(())
    }

    pub(crate) fn set_status(&self, pod: &Pod, status: PodStatus) {
        self.modify(pod, |pod| pod.status = Some(status));
    }

    /// Begins the pod's graceful deletion.
    pub(crate) fn terminate(&self, pod: &Pod) {
        if pod.metadata.deletion_timestamp.is_none() {
            self.modify(pod, |pod| pod.metadata.deletion_timestamp = Some(time_now()));
        }
    }

    /// Drops a pod of which nothing is left on the node.
    pub(crate) fn confirm_deletion(&self, pod: &Pod) {
        let mut is_dirty = self.is_dirty.lock();
        self.pods.remove(pod.clone());
        *is_dirty = true;
    }

    fn modify(&self, pod: &Pod, change: impl FnOnce(&mut Pod)) {
        let mut is_dirty = self.is_dirty.lock();
        let Some(mut pod) = self.pods.get(&Key::of(&pod.metadata)).map(Arc::unwrap_or_clone) else { return };
        change(&mut pod);
        pod.metadata.resource_version = Some(resource_version(&pod.metadata).wrapping_add(1).to_string());
        self.pods.apply(pod);
        *is_dirty = true;
    }

    /// Returns a cache of both these pods and the `bound` ones, for components that identify pods by uid. The names of
    /// these pods have a suffix there, because a bound pod may have the same.
    pub(crate) fn merged_with(&self, bound: &SharedReflector<Pod>, group: &Group) -> SharedReflector<Pod> {
        let merged = SharedReflector::<Pod>::detached();
        let writer = Arc::new(Mutex::new(merged.clone()));
        for (source, suffix) in [(bound, ""), (&self.pods, "_static")] {
            let writer = Arc::clone(&writer);
            source.on_event(move |event| {
                let mut pod = Pod::clone(event.object());
                pod.metadata.name.get_or_insert_default().push_str(suffix);
                let merged = writer.lock();
                if event.is_deleted() { merged.remove(pod) } else { merged.apply(pod) }
            });
        }

        // The merged cache becomes known, and then ready, when that of the bound pods does.
        let bound = bound.clone();
        group.spawn_until_stopped("all-pods", async move {
            bound.known().await;
            writer.lock().seed(Vec::new());
            bound.ready().await;
            let merged = writer.lock();
            merged.replace(merged.list().into_iter().map(Arc::unwrap_or_clone).collect());
        });
        merged
    }
}

/// Returns the pod as an API server without admission plugins would store it.
fn admit(mirror: &Pod) -> Result<Pod, String> {
    let kind = kinds::by_resource("", "v1", "pods").expect("Pod is a built-in kind");
    let mut object = serde_json::to_value(mirror).map_err(|error| error.to_string())?;
    defaults::apply(kind, &mut object);
    strategy::prepare_for_create(kind, &mut object);
    if let Some(error) = validate::create(kind, &object).first() {
        return Err(error.to_string());
    }

    let has_account = object["spec"]["serviceAccountName"].as_str().is_some_and(|name| !name.is_empty());
    if let Some(field) = find_reference(&object["spec"]).or(has_account.then_some("serviceAccountName")) {
        return Err(format!("static pods may not reference API objects, as {field} does"));
    }

    let mut pod: Pod = serde_json::from_value(object).map_err(|error| error.to_string())?;
    pod.metadata.uid = Some(rng::uuid());
    pod.metadata.creation_timestamp = Some(time_now());
    Ok(pod)
}

/// Returns one of the [`REFERENCES`] that occurs in `value`.
fn find_reference(value: &Value) -> Option<&'static str> {
    // A string is an entry of a map such as `nodeSelector`.
    let is_set = |field: &Value| field.is_object() || field.as_array().is_some_and(|items| !items.is_empty());
    match value {
        Value::Array(items) => items.iter().find_map(find_reference),
        Value::Object(fields) => {
            let own = REFERENCES.into_iter().find(|name| fields.get(*name).is_some_and(is_set));
            own.or_else(|| fields.values().find_map(find_reference))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(volume: Value) -> Pod {
        let spec = json!({ "containers": [{ "name": "c", "image": "x" }], "volumes": [volume] });
        serde_json::from_value(json!({ "metadata": { "name": "web", "namespace": "ns" }, "spec": spec })).expect("pod")
    }

    #[test]
    fn static_pod_must_be_valid_and_reference_no_api_objects() {
        let error = |volume| admit(&pod(volume)).expect_err("refused");
        assert!(error(json!({ "name": "../v" })).contains("spec.volumes[0].name"));
        assert!(error(json!({ "name": "v", "secret": { "secretName": "s" } })).contains("may not reference"));
    }

    #[tokio::test]
    async fn pod_keeps_its_uid_over_a_restart_and_hides_no_bound_pod() {
        let data = tempfile::tempdir().expect("directory");
        let mirror = pod(json!({ "name": "v" }));
        let earlier = Unmirrored::new(data.path());
        earlier.add_pod(&mirror).expect("valid");
        earlier.save_pods().await;

        let store = Unmirrored::new(data.path());
        let bound = SharedReflector::detached();
        let group = Group::new("test");
        let merged = store.merged_with(&bound, &group);
        store.restore_pods().await;
        store.add_pod(&mirror).expect("valid");
        assert!(store.holds(&earlier.pods.list()[0]) && !store.holds(&mirror));

        bound.replace(vec![mirror]);
        merged.ready().await;
        assert_eq!(merged.len(), 2);
    }
}
