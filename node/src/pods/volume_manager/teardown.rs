//! Removes the volumes of a terminated pod, each with its own retries and Events.
//!
//! The volumes are also looked up on disk, because a pod that was deleted while no agent ran has no spec.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{Group, catch_async};
use pintle_client::object::reference;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Shared, find_volume};
use crate::pods::slow::warn_if_slow;
use crate::volumes::exclusive;
use crate::{blocking, limits};

/// The progress of a teardown.
pub(in crate::pods) struct Teardown {
    /// Each removal that may free disk space holds a receiver during its first attempt.
    freeing: watch::Sender<()>,
    complete: CancellationToken,
}

impl Teardown {
    pub(super) fn begin(shared: Arc<Shared>, group: &Group) -> Self {
        let (freeing, receiver) = watch::channel(());
        let complete = CancellationToken::new();
        let teardown = Self { freeing, complete: complete.clone() };

        shared.stop.cancel();
        group.spawn_until_stopped("volume-teardown", async move {
            tokio::join!(shared.remove_own_volumes(receiver), shared.unpublish_csi_volumes());
            shared.retry_removal("the pod's remaining volumes", || shared.remove_remains().boxed()).await;
            complete.cancel();
            shared.wake.notify_one();
        });
        teardown
    }

    /// Returns once the removal of each emptyDir has succeeded or failed.
    pub(in crate::pods) async fn disk_freed(&self) {
        self.freeing.closed().await;
    }

    /// Whether all volumes are gone. The worker is woken when they are.
    pub(in crate::pods) fn is_complete(&self) -> bool {
        self.complete.is_cancelled()
    }
}

impl Shared {
    async fn remove_own_volumes(&self, freeing: watch::Receiver<()>) {
        let dirs = self.dirs.clone();
        // `remove_remains` reports a directory that cannot be listed.
        let on_disk = blocking::run(move || dirs.volumes_on_disk()).await.unwrap_or_default();
        let names: BTreeSet<String> = on_disk.into_iter().chain(self.tasks.keys().cloned()).collect();

        let mut removals = Vec::new();
        for name in &names {
            removals.push(self.remove_own_volume(name, freeing.clone()));
        }
        drop(freeing);
        join_all(removals).await;
    }

    async fn remove_own_volume(&self, name: &str, freeing: watch::Receiver<()>) {
        let pod = self.pod();
        let volume = find_volume(&pod, name);
        // A hostPath leaves nothing behind, so a check that hangs does not keep the pod.
        if volume.is_some_and(|volume| volume.host_path.is_some()) {
            return;
        }

        let permits = self.permits(volume);
        let mut freeing = volume.is_none_or(|volume| volume.empty_dir.is_some()).then_some(freeing);
        let attempt = || {
            let freeing = freeing.take();
            let removal = async move {
                let _freeing = freeing;
                if let Some(task) = self.tasks.get(name) {
                    task.ended.cancelled().await;
                }

                let _permit = permits.acquire().await;
                let dirs = self.dirs.clone();
                let name = name.to_owned();
                blocking::run(move || dirs.remove_volume(&name)).await.map_err(|error| error.to_string())
            };
            removal.boxed()
        };
        self.retry_removal(&format!("volume {name:?}"), attempt).await;
    }

    async fn unpublish_csi_volumes(&self) {
        // A subPath mount keeps its volume busy.
        self.retry_removal("the pod's subPath mounts", || self.unbind_sub_paths().boxed()).await;

        let mut names: BTreeSet<String> = self.context.drivers.published(&self.dirs).await.into_iter().collect();
        names.extend(self.tasks.values().filter_map(|task| task.csi_name.get().cloned()));
        let mut removals = Vec::new();
        for name in &names {
            removals.push(async move {
                self.retry_removal(&format!("volume {name:?}"), || self.unpublish_csi_volume(name).boxed()).await;
            });
        }
        join_all(removals).await;
    }

    async fn unbind_sub_paths(&self) -> Result<(), String> {
        // A start that was cancelled may still be binding one.
        drop(self.dirs.lock_sub_paths().await);
        let dirs = self.dirs.clone();
        blocking::run(move || dirs.unbind_subpaths()).await.map_err(|error| error.to_string())
    }

    async fn unpublish_csi_volume(&self, name: &str) -> Result<(), String> {
        for task in self.tasks.values() {
            if task.csi_name.get().map(String::as_str) == Some(name) {
                task.ended.cancelled().await;
            }
        }
        self.context.drivers.release_volume(&self.dirs, name).await.map_err(|error| Chain(&error).to_string())
    }

    async fn remove_remains(&self) -> Result<(), String> {
        self.context.drivers.release(&self.dirs).await.map_err(|error| Chain(&error).to_string())?;
        let dirs = self.dirs.clone();
        let removed = blocking::run(move || dirs.remove_volumes().and_then(|()| exclusive::release(&dirs))).await;
        removed.map_err(|error| error.to_string())
    }

    /// Repeats `attempt` until it succeeds. `what` names its object in Events.
    async fn retry_removal<'a>(&self, what: &str, mut attempt: impl FnMut() -> BoxFuture<'a, Result<(), String>>) {
        let pod = self.pod();
        let mut backoff = Backoff::new(limits::VOLUME_RETRY, limits::VOLUME_TEARDOWN_RETRY_MAX);
        let mut logged = String::new();
        loop {
            let hung = format!(
                "UnmountVolume.TearDown has not finished for {what} after {} s; check the file system or CSI driver",
                limits::DRIVER_SLOW.as_secs()
            );
            let error = match warn_if_slow(&self.context, &pod, "FailedUnmount", hung, catch_async(attempt())).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error,
                Err(_) => "the agent panicked; report this bug with its log".to_owned(),
            };

            let text = format!("UnmountVolume.TearDown failed for {what} : {error}");
            self.context.recorder.warning(reference(pod.as_ref()), "FailedUnmount", text);
            if error != logged {
                tracing::warn!(
                    pod = pod.metadata.name,
                    namespace = pod.metadata.namespace,
                    what,
                    error,
                    "volume teardown failed, will retry"
                );
                logged = error;
            }
            clock::sleep(backoff.next_delay()).await;
        }
    }
}
