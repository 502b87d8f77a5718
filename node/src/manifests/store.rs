//! The static pods of this node, at most one of each name.
//!
//! This store takes the API server's place for them: it holds their status, and deletes them gracefully. A file carries
//! them over a restart of the agent, so that a pod whose manifest is gone by then still gets its hooks and grace period.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::Mutex;
use pintle_api::node_agent::MANIFEST;
use pintle_base::durable;
use pintle_client::object::{resource_version, time_now};
use pintle_client::{Key, SharedReflector};

use super::{MIRROR, annotate, annotation, files, is_static};
use crate::blocking;
use crate::volumes::PodDirs;

const FILE: &str = "static-pods.json";

/// The store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StaticPods {
    pub(crate) pods: SharedReflector<Pod>,
    pub(super) data_dir: PathBuf,
    /// Whether the file is outdated. Locked during each change of `pods`.
    is_dirty: Arc<Mutex<bool>>,
}

impl StaticPods {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { pods: SharedReflector::detached(), data_dir: data_dir.to_owned(), is_dirty: Arc::default() }
    }

    /// Loads the pods of an earlier agent.
    pub(crate) async fn restore_pods(&self) {
        let read = tokio::fs::read(self.data_dir.join(FILE)).await;
        match read.and_then(|bytes| serde_json::from_slice::<Vec<Pod>>(&bytes).map_err(io::Error::other)) {
            Ok(pods) => pods.into_iter().for_each(|pod| self.pods.apply(pod)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (),
            Err(error) => tracing::warn!(%error, file = FILE, "static pods are known only from their manifests"),
        }
    }

    /// Takes over the mirror pods that an earlier release ran itself, as their directories prove. Each keeps its uid,
    /// and the spec that admission gave it, until its manifest changes.
    pub(super) async fn adopt_started_mirrors(&self, mut bound: Vec<Arc<Pod>>) {
        bound.retain(|pod| is_static(pod) && annotation(pod, MANIFEST).is_some() && !self.holds(pod));
        for mirror in bound {
            let Some(dirs) = mirror.metadata.uid.as_deref().and_then(|uid| PodDirs::new(&self.data_dir, uid)) else {
                continue;
            };
            if matches!(tokio::fs::try_exists(dirs.root()).await, Ok(false)) {
                continue;
            }

            let mut is_dirty = self.is_dirty.lock();
            self.pods.apply(Arc::unwrap_or_clone(mirror));
            *is_dirty = true;
        }
    }

    pub(super) fn mark_synced(&self) {
        if !self.pods.is_known() {
            self.pods.seed(Vec::new());
        }
    }

    /// Resolves once the pods have been compared with the manifests.
    pub(crate) async fn synced(&self) {
        self.pods.known().await;
    }

    /// Updates the file, if it is outdated.
    pub(super) async fn save_pods(&self) {
        let is_dirty = std::mem::take(&mut *self.is_dirty.lock());
        if !is_dirty {
            return;
        }

        let pods: Vec<Pod> = self.pods.list().into_iter().map(Arc::unwrap_or_clone).collect();
        let file = self.data_dir.join(FILE);
        if let Err(error) = blocking::run(move || durable::replace_private(&file, &serde_json::to_vec(&pods)?)).await {
            tracing::warn!(%error, file = FILE, "static pods not saved, will retry");
            *self.is_dirty.lock() = true;
        }
    }

    /// Whether `pod` is from this store. Only its uid proves that: anybody can set annotations.
    pub(crate) fn holds(&self, pod: &Pod) -> bool {
        self.pods.get(&Key::of(&pod.metadata)).is_some_and(|own| own.metadata.uid == pod.metadata.uid)
    }

    /// Adds the pod of a manifest, unless there is one of its name.
    ///
    /// # Errors
    /// A message for users if the pod is invalid.
    pub(crate) fn add_pod(&self, manifest: &Pod) -> Result<(), String> {
        let Some(pod) = self.pods.get(&Key::of(&manifest.metadata)) else {
            let mut is_dirty = self.is_dirty.lock();
            self.pods.apply(files::admit(manifest)?);
            *is_dirty = true;
            return Ok(());
        };

        // The file was renamed. Its name tells which pod to keep while it is unreadable.
        if let Some(file) = annotation(manifest, MANIFEST)
            && annotation(&pod, MANIFEST) != Some(file)
            && annotation(&pod, MIRROR) == annotation(manifest, MIRROR)
        {
            self.modify(&pod, |pod| annotate(pod, MANIFEST, file));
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

    pub(crate) fn modify(&self, pod: &Pod, change: impl FnOnce(&mut Pod)) {
        let mut is_dirty = self.is_dirty.lock();
        let Some(mut pod) = self.pods.get(&Key::of(&pod.metadata)).map(Arc::unwrap_or_clone) else { return };
        change(&mut pod);
        pod.metadata.resource_version = Some(resource_version(&pod.metadata).wrapping_add(1).to_string());
        self.pods.apply(pod);
        *is_dirty = true;
    }
}
