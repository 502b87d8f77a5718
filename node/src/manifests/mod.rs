//! Static pods: pods whose manifests are in a directory of this node.
//!
//! Flow: [`files`] → [`store`] → pod workers, which write their status back to the store → [`mirrors`] → API. The rest
//! of the agent reads the [`view`], where each static pod replaces its mirror pod.
//!
//! Invariants: the files alone decide what runs, and an unreadable file stops nothing; a mirror pod is never started; a
//! static pod starts only after its predecessor is gone, because the two would share host paths and ports.

mod files;
pub(crate) mod mirrors;
mod store;
pub(crate) mod view;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use pintle_api::node_agent::MANIFEST;
use pintle_base::clock;
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector};
use tokio::sync::watch;

use self::files::Manifests;
pub(crate) use self::store::StaticPods;
use crate::pod_spec::is_over;
use crate::shutdown::Shutdown;
use crate::{blocking, limits};

/// On a static pod, the digest of its manifest. On a mirror pod, the uid of its static pod, by which kubectl finds Events.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// The uid of the static pod.
const HASH: &str = "kubernetes.io/config.hash";
/// Status reasons of pods that the node terminated.
const ENDED_BY_NODE: [&str; 2] = ["Evicted", "Terminated"];

/// Keeps the static pods in line with their manifests, and the mirror pods in line with the static pods.
pub(crate) struct Manager {
    pub(crate) directory: Option<PathBuf>,
    pub(crate) node_name: String,
    pub(crate) store: StaticPods,
    /// The API's pods of this node.
    pub(crate) bound: SharedReflector<Pod>,
    pub(crate) nodes: SharedReflector<Node>,
    pub(crate) client: kube::Client,
    pub(crate) recorder: Recorder,
    pub(crate) shutdown: Shutdown,
}

impl Manager {
    /// Runs until dropped.
    pub(crate) async fn run(self) {
        pintle_dataplane::settled(&self.bound).await;
        self.store.adopt_started_mirrors(self.bound.list()).await;

        // Two loops, so that a server that hangs delays no static pod.
        let (sender, manifests) = watch::channel(Arc::default());
        tokio::join!(self.follow_files(sender), self.follow_static_pods(manifests));
    }

    async fn follow_files(&self, latest: watch::Sender<Arc<Manifests>>) {
        let mut changes = self.store.pods.changes();
        let mut logged: BTreeMap<String, String> = BTreeMap::new();
        let mut next_rerun = clock::now();
        loop {
            let manifests = self.read_manifests().await;
            let mut errors = manifests.broken.clone();
            errors.extend(manifests.overridden.clone());
            for (file, error) in errors.iter().filter(|(file, error)| logged.get(*file) != Some(*error)) {
                tracing::warn!(file, error, "cannot use a static pod manifest");
            }
            logged = errors;

            // A pod that the node rejects ends at once, and must not be retried at that pace.
            let may_rerun = clock::now() >= next_rerun;
            if may_rerun {
                next_rerun = clock::now() + limits::STATIC_POD_INTERVAL;
            }
            if !self.shutdown.has_begun() {
                self.sync_static_pods(&manifests, may_rerun);
            }
            latest.send_replace(Arc::new(manifests));
            self.store.mark_synced();
            self.store.save_pods().await;

            let _ = clock::timeout(limits::STATIC_POD_INTERVAL, changes.changed()).await;
        }
    }

    async fn read_manifests(&self) -> Manifests {
        let Some(directory) = self.directory.clone() else { return Manifests::default() };
        let node_name = self.node_name.clone();
        let data_dir = self.store.data_dir.clone();
        blocking::run(move || files::read(&directory, &node_name, &data_dir)).await
    }

    fn sync_static_pods(&self, manifests: &Manifests, may_rerun: bool) {
        for pod in self.store.pods.list() {
            if must_terminate(&pod, manifests, may_rerun) {
                self.store.terminate(&pod);
            }
        }
        for (key, manifest) in &manifests.pods {
            if let Err(error) = self.store.add_pod(manifest) {
                tracing::warn!(error, pod = %key, "cannot start a static pod");
                let text = format!("Cannot start the static pod: {error}");
                self.recorder.warning(reference(manifest), "StaticPodBlocked", text);
            }
        }
    }
}

/// Whether the pod is a static pod or, if it comes from the API, a mirror pod.
pub(crate) fn is_static(pod: &Pod) -> bool {
    annotation(pod, MIRROR).is_some()
}

fn annotation<'p>(pod: &'p Pod, name: &str) -> Option<&'p String> {
    pod.metadata.annotations.as_ref()?.get(name)
}

fn annotate(pod: &mut Pod, name: &str, value: &str) {
    pod.metadata.annotations.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

/// Whether the static pod's manifest has changed or is gone, or the pod must make room for its next run.
fn must_terminate(pod: &Pod, manifests: &Manifests, may_rerun: bool) -> bool {
    match manifests.pods.get(&Key::of(&pod.metadata)) {
        Some(manifest) if annotation(manifest, MIRROR) == annotation(pod, MIRROR) => may_rerun && is_to_run_again(pod),
        _ => !annotation(pod, MANIFEST).is_some_and(|file| manifests.is_unreadable(file)),
    }
}

/// Whether a terminated static pod is restarted: if its restart policy is `Always`, or the node rejected or ended it.
fn is_to_run_again(pod: &Pod) -> bool {
    let always =
        pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()).is_none_or(|policy| policy == "Always");
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    let message = pod.status.as_ref().and_then(|status| status.message.as_deref());
    let is_rejected = message.is_some_and(|message| message.starts_with("Pod was rejected:"));
    is_over(pod) && (always || is_rejected || reason.is_some_and(|reason| ENDED_BY_NODE.contains(&reason)))
}

#[cfg(test)]
mod tests;
