//! Releases the resources of a terminated pod, and removes everything of a deleted one.

use std::io;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_base::clock;

use super::{Next, SyncError, Worker};
use crate::pod_spec::is_over;
use crate::pods::observed::{Observed, State};
use crate::pods::slow::warn_if_slow;
use crate::pods::terminated::Release;
use crate::pods::{Wanted, config, final_status, log_files};
use crate::{blocking, limits, tree};

impl Worker {
    /// Releases the resources of a pod that has stopped for good. Its object may exist for much longer.
    pub(super) async fn release(&mut self, pod: &Pod, observed: &Observed) -> Result<(), SyncError> {
        // A container of which the runtime has lost track may still use its volumes.
        if !self.released {
            for container in &observed.containers {
                if container.state == State::Unknown {
                    self.context.runtime.stop_sandbox(&container.sandbox_id).await?;
                }
            }
        }

        let requested = self.context.terminated.register(&self.id.uid, &self.wake);
        let freed = self.free_disk(pod, observed, requested).await;
        self.context.terminated.attempted(&self.id.uid, requested);

        // A sandbox that died, as in a reboot, keeps its address until it is stopped.
        if !self.released && self.context.runtime.is_real() {
            for sandbox in &observed.sandboxes {
                self.context.runtime.stop_sandbox(&sandbox.id).await?;
            }
        }
        self.release_allocations().await.and(freed)
    }

    async fn free_disk(&mut self, pod: &Pod, observed: &Observed, requested: Release) -> Result<(), SyncError> {
        let is_evicted = self.reported.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Evicted"));
        let has_failed = self.reported.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Failed"));
        let level = if is_evicted {
            requested.max(Release::Containers)
        } else if has_failed || is_over(pod) {
            requested
        } else {
            // The containers stay until the API has the result, because a full disk may have no room for their statuses.
            Release::Volumes
        };
        if level <= self.freed || !self.context.runtime.is_real() {
            return Ok(());
        }

        if !is_over(pod)
            && self.reported.as_ref().is_some_and(|status| final_status::must_be_saved(pod, observed, status))
            && let Err(error) = self.save_status().await
        {
            tracing::warn!(%error, "the pod's final status was not saved");
        }

        self.free_volumes().await;
        let mut result = Ok(());
        if level >= Release::Logs {
            result = self.remove_logs(pod).await.map_err(SyncError::Traces);
        }
        // Last, because the runtime needs some free space to record a removal.
        if level >= Release::Containers {
            self.removed_containers = Some(observed.containers.clone());
            let files = self.dirs.termination_files();
            result = result.and(blocking::run(move || tree::remove(&files)).await.map_err(SyncError::Files));
            if !observed.containers.is_empty() {
                match self.save_status().await {
                    Err(error) if is_over(pod) => tracing::warn!(%error, "the pod's final status is only in the API"),
                    saved => saved.map_err(SyncError::FinalStatus)?,
                }
            }
            for container in &observed.containers {
                self.context.runtime.remove_container(&container.id).await?;
            }
        }

        result?;
        self.freed = level;
        Ok(())
    }

    async fn save_status(&mut self) -> io::Result<()> {
        let (None, Some(status)) = (&self.saved_status, self.reported.clone()) else { return Ok(()) };
        let dirs = self.dirs.clone();
        tokio::task::spawn_blocking(move || final_status::save(&dirs, &status)).await??;
        self.saved_status.clone_from(&self.reported);
        Ok(())
    }

    /// Releases what other pods may be waiting for, apart from volumes.
    async fn release_allocations(&mut self) -> Result<(), SyncError> {
        self.forget_credentials();
        if self.released || !self.context.runtime.is_real() {
            return Ok(());
        }

        let (devices, uid) = (Arc::clone(&self.context.devices), self.id.uid.clone());
        blocking::run(move || devices.release(&uid)).await.map_err(SyncError::Devices)?;
        let removed = self.context.cgroups.remove_pod(&self.id.uid).await;
        if removed.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
            self.context.cgroups.kill_strays(&self.id.uid).await;
        }
        removed.map_err(SyncError::Traces)?;
        self.released = true;
        Ok(())
    }

    pub(super) fn forget_credentials(&self) {
        self.context.tokens.forget(&self.id.uid);
        self.context.certificates.forget(&self.id.uid);
    }

    /// Begins the teardown of the volumes, and waits for the disk space that it frees, which an eviction may need.
    async fn free_volumes(&mut self) {
        if let Some(volumes) = &mut self.volumes {
            // A removal that hangs has its own Event.
            let _ = clock::timeout(limits::EVICTION_WAIT, volumes.tear_down().disk_freed()).await;
        }
    }

    async fn remove_directory(&self, pod: &Pod) -> Result<(), SyncError> {
        let dirs = self.dirs.clone();
        let removal = blocking::run(move || dirs.remove());
        let hung = "the removal of the pod's directory has not finished; check the node's disk and mounts".to_owned();
        warn_if_slow(&self.context, pod, "FailedUnmount", hung, removal).await.map_err(SyncError::Files)
    }

    /// Removes everything of the pod from this node, then confirms its deletion to the API.
    pub(super) async fn clean_up(
        &mut self,
        wanted: &Wanted,
        observed: &Observed,
        status: PodStatus,
    ) -> Result<Next, SyncError> {
        // Save the status first: a retry would no longer observe what is removed below.
        self.parting = Some(status.clone());
        for sandbox in &observed.sandboxes {
            self.context.runtime.stop_sandbox(&sandbox.id).await?;
            self.context.runtime.remove_sandbox(&sandbox.id).await?;
        }

        if self.context.runtime.is_real() {
            self.context.terminated.register(&self.id.uid, &self.wake);
            self.free_volumes().await;
            let logs = self.remove_logs(&wanted.pod).await.map_err(SyncError::Traces);
            self.context.terminated.attempted(&self.id.uid, Release::Logs);

            self.release_allocations().await.and(logs)?;
            if self.volumes.as_mut().is_some_and(|volumes| !volumes.tear_down().is_complete()) {
                return Ok(Next::Wait(Arc::clone(&wanted.pod), limits::RESYNC));
            }
            self.remove_directory(&wanted.pod).await?;
        }

        if !wanted.gone && !self.context.static_pods.holds(&wanted.pod) {
            self.context.statuses.finish(self.id.clone(), status).await;
        }
        Ok(Next::End)
    }

    pub(super) async fn retain_logs(&self, leaving: &std::path::Path) {
        if let Some(logs) = self.context.retained_logs.get() {
            logs.catch_up(leaving.to_owned()).await;
        }
    }

    async fn remove_logs(&self, pod: &Pod) -> io::Result<()> {
        let logs = config::log_directory(&self.context.facts, pod);
        self.retain_logs(&logs).await;
        // Earlier versions kept all logs below the data directory.
        let earlier = logs.file_name().map(|name| self.context.data_dir.join("logs").join(name));
        let (pod, links) = (pod.clone(), self.context.facts.log_links.clone());
        let removal = tokio::task::spawn_blocking(move || {
            earlier.into_iter().chain([logs]).try_for_each(|logs| log_files::remove_all(links.as_deref(), &pod, &logs))
        });
        removal.await.unwrap_or_else(|error| Err(io::Error::other(error)))
    }
}
