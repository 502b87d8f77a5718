//! Carries out the actions of a plan: starts, stops, resizes and removes sandboxes and containers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_base::error::Chain;

use super::{Worker, nanos, until_deleted};
use crate::pod_spec::members::{self, Role};
use crate::pod_spec::resources;
use crate::pods::images::about;
use crate::pods::observed::{Observed, ObservedContainer};
use crate::pods::plan::{self, Action, Plan, StopReason};
use crate::pods::resize::Given;
use crate::pods::restart_all::{self, RestartAll};
use crate::pods::stop::EarlierStop;
use crate::pods::{final_status, log_files, start, stop};
use crate::runtime::RuntimeError;
use crate::{blocking, limits};

/// Initial backoff after a failed start, other than an image error. Most causes are short-lived races.
const RETRY_FIRST: Duration = Duration::from_millis(500);

impl Worker {
    pub(super) async fn act(&mut self, pod: &Arc<Pod>, observed: &Observed, plan: Plan) -> Result<(), RuntimeError> {
        for action in plan.actions {
            self.memory.expect_restarts(pod, observed, &action);
            match action {
                Action::StopPod => self.stop(pod, observed).await?,
                Action::DropSandbox { id } => {
                    self.context.runtime.stop_sandbox(&id).await?;
                    self.context.runtime.remove_sandbox(&id).await?;
                }
                Action::StopSandbox { id } => self.context.runtime.stop_sandbox(&id).await?,
                Action::Remove { id } => self.remove(pod, observed, &id).await?,
                Action::Resize { id, name } => self.resize(pod, &id, &name).await,
                Action::Stop { id, why, .. } => {
                    let Some(container) = observed.containers.iter().find(|container| container.id == id) else {
                        continue;
                    };
                    if !self.stop_container(pod, observed, container.clone(), why).await? {
                        return Ok(());
                    }
                }
                Action::RunSandbox { attempt } => {
                    let Some(result) = self.start_sandbox(pod, attempt).await else { return Ok(()) };
                    if let Some(volumes) = &self.volumes {
                        volumes.forget_requests();
                    }
                    if result.is_ok() && self.context.runtime.is_real() {
                        let dirs = self.dirs.clone();
                        if let Err(error) = blocking::run(move || final_status::reserve(&dirs)).await {
                            tracing::warn!(%error, "no file was reserved for the pod's final status");
                        }
                    }
                    self.record_result(plan::SANDBOX, result.map_err(|text| ("ContainerCreating", text)), RETRY_FIRST);
                }
                Action::Start { name, attempt } => {
                    if !self.start(pod, observed, &name, attempt).await {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Stops the pod, and keeps reporting its status meanwhile, because container readiness decides where Services send
    /// traffic.
    async fn stop(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        let (context, wake, mut wanted) = (Arc::clone(&self.context), Arc::clone(&self.wake), self.wanted.clone());
        let most = self.memory.verdict.as_ref().and_then(|verdict| verdict.evicted).unwrap_or(i64::MAX);
        let mut stopping = pin!(stop::pod(&context, &mut wanted, observed, most, self.earlier_stop.take()));
        let uid = self.id.uid.clone();
        let mut killing = pin!(stop::kill_if_evicted(&context, &uid, observed));
        loop {
            tokio::select! {
                stopped = &mut stopping => return stopped,
                killed = &mut killing => return killed,
                () = wake.notified() => {
                    // A later sync reports the status; an error here must not cancel the stop.
                    let Ok(observed) = self.observe(pod).await else { continue };
                    self.memory.probed = self.probers.found();
                    self.read_termination_messages(pod, &observed).await;
                    self.report(pod, &observed);
                }
            }
        }
    }

    /// Returns `None` if the pod was deleted meanwhile.
    async fn start_sandbox(&mut self, pod: &Arc<Pod>, attempt: u32) -> Option<Result<(), String>> {
        let is_creating = AtomicBool::new(false);
        let mut starting = Box::pin(start::sandbox(&self.context, pod, &self.dirs, attempt, &is_creating));
        let result = until_deleted(&mut self.wanted, &mut starting).await;

        if result.is_none() && is_creating.load(Ordering::Relaxed) {
            // The next sync removes whatever this creates.
            if clock::timeout(limits::SANDBOX_START_WAIT, starting).await.is_err() {
                tracing::warn!(
                    "cancelled the RunPodSandbox call of a deleted pod; check the runtime and the CNI plugins"
                );
            }
        }
        result
    }

    /// Stops a container that is to be replaced; false if the pod began to terminate meanwhile.
    async fn stop_container(
        &mut self,
        pod: &Arc<Pod>,
        observed: &Observed,
        container: ObservedContainer,
        why: StopReason,
    ) -> Result<bool, RuntimeError> {
        let id = container.id.clone();
        let mut stopping = {
            let context = Arc::clone(&self.context);
            let (pod, observed) = (Arc::clone(pod), observed.clone());
            async move { stop::one(&context, &pod, &observed, &container, &why).await }.boxed()
        };
        if let Some(stopped) = self.unless_terminated(pod, observed, &mut stopping).await {
            return stopped.map(|()| true);
        }

        // The pod's termination stops the container once more, and reports an error.
        self.earlier_stop = Some(EarlierStop { id, stopping: stopping.map(drop).boxed().shared() });
        Ok(false)
    }

    async fn resize(&mut self, pod: &Pod, id: &str, name: &str) {
        let Some(container) = members::find(pod, name) else { return };
        let size = resources::linux(pod, &container, self.context.facts.memory);
        let resized = self.context.runtime.resize_container(id, size).await;
        if resized.is_ok() {
            self.memory.given.insert(id.to_owned(), Given::of(pod, &container));
        }
        self.record_result(id, resized.map_err(|error| ("ResizeError", Chain(&error).to_string())), RETRY_FIRST);
    }

    /// Removes a terminated container and its log.
    async fn remove(&self, pod: &Arc<Pod>, observed: &Observed, id: &str) -> Result<(), RuntimeError> {
        self.context.runtime.remove_container(id).await?;
        if let Some(gone) = observed.containers.iter().find(|container| container.id == id)
            && self.context.runtime.is_real()
        {
            self.retain_logs(&gone.log_path).await;
            let links = self.context.facts.log_links.clone();
            let (pod, container) = (Arc::clone(pod), gone.clone());
            let removal = blocking::run(move || {
                log_files::remove(links.as_deref(), &pod, &container.name, &container.id, &container.log_path)
            });
            if let Err(error) = removal.await {
                tracing::warn!(%error, container = %gone.name, "log of a removed container remains");
            }
        }
        Ok(())
    }

    /// Starts a container; false if the pod began to terminate meanwhile.
    async fn start(&mut self, pod: &Arc<Pod>, observed: &Observed, name: &str, attempt: u32) -> bool {
        let Some(container) = members::find(pod, name) else { return true };
        if container.role == Role::Ephemeral
            && let Some(volume) =
                self.volumes.as_ref().and_then(|volumes| volumes.request_for_ephemeral(pod, &container))
        {
            self.record_result(name, Err(("ContainerCreating", format!("waiting for volume {volume:?}"))), RETRY_FIRST);
            return true;
        }

        let context = Arc::clone(&self.context);
        let ended = observed.current(name).filter(|current| current.exited()).map(|current| current.finished_at);
        let dirs = self.dirs.clone();
        let preparing = Box::pin(start::prepare(&context, pod, &container, &dirs, observed, attempt));
        let result = match self.unless_terminated(pod, observed, preparing).await {
            None => return false,
            Some(Ok(None)) => return true,
            Some(Ok(Some(prepared))) => start::launch(&context, pod, &container, prepared).await,
            Some(Err(trouble)) => Err(trouble),
        };
        let image = matches!(&result, Err((reason, _)) if reason.contains("Image"));
        if let Some(finished) = ended.filter(|_| result.is_ok()) {
            self.memory.restarted(name, finished, nanos());
        }
        let restart = RestartAll::of(pod, observed).filter(|restart| restart.first.is_none());
        if let Some(restart) = restart.filter(|_| result.is_ok() && container.role != Role::Ephemeral) {
            self.memory.restarted(restart_all::BACKOFF, restart.trigger.finished_at, nanos());
        }
        let first = if image { limits::BACKOFF_FIRST } else { RETRY_FIRST };
        match result {
            Ok(id) => {
                self.record_result(name, Ok(()), first);
                self.memory.given.insert(id.clone(), Given::of(pod, &container));
                let hook = Box::pin(start::post_start(&context, pod, &container, observed, id.clone()));
                match self.unless_terminated(pod, observed, hook).await {
                    Some(true) => true,
                    Some(false) => self.stop_after_failed_hook(pod, observed, name, id).await,
                    None => false,
                }
            }
            Err(trouble) => {
                self.record_result(name, Err(trouble), first);
                true
            }
        }
    }

    /// Stops a container whose postStart hook failed, so that its restart policy applies.
    async fn stop_after_failed_hook(&mut self, pod: &Arc<Pod>, observed: &Observed, name: &str, id: String) -> bool {
        let container = ObservedContainer { id, name: name.to_owned(), ..ObservedContainer::default() };
        self.stop_container(pod, observed, container, StopReason::PostStartFailed).await.unwrap_or_else(|error| {
            tracing::warn!(container = name, error = %Chain(&error), "container with a failed hook not stopped");
            true
        })
    }

    fn record_result(&mut self, name: &str, result: Result<(), (&'static str, String)>, first: Duration) {
        match result {
            Ok(()) => {
                self.memory.trouble.remove(name);
            }
            Err((reason, message)) => {
                tracing::debug!(container = name, reason, message, "not started");
                let first = i64::try_from(first.as_nanos()).unwrap_or(i64::MAX);
                self.memory.failed(name, reason, message, first, nanos());
            }
        }
    }

    /// Turns a reported `ErrImagePull` into `ImagePullBackOff`. Returns true if anything changed.
    pub(super) fn begin_pull_backoffs(&mut self, pod: &Pod) -> bool {
        let mut has_changed = false;
        for (name, trouble) in self.memory.trouble.iter_mut().filter(|(_, trouble)| trouble.reason == plan::PULL_FAILED)
        {
            if let Some(container) = members::find(pod, name) {
                let text = format!("Back-off pulling image {:?}", container.image.as_deref().unwrap_or_default());
                self.context.recorder.normal(about(pod, &container), "BackOff", text);
                self.context.recorder.warning(about(pod, &container), "Failed", "Error: ImagePullBackOff");
            }
            trouble.reason = plan::PULL_BACKOFF;
            trouble.message = format!("Back-off pulling image: ErrImagePull: {}", trouble.message);
            has_changed = true;
        }
        has_changed
    }

    /// Ends the pull backoff of containers whose image has meanwhile been imported, or pulled for another pod.
    pub(super) async fn notice_arrived_images(&mut self, pod: &Pod) {
        for (name, trouble) in &mut self.memory.trouble {
            let Some(container) = members::find(pod, name) else { continue };
            if trouble.reason != plan::PULL_BACKOFF || container.image_pull_policy.as_deref() == Some("Always") {
                continue;
            }

            // The next pull reports an error of the runtime.
            let image = container.image.as_deref().unwrap_or_default();
            let Ok(Some(found)) = self.context.runtime.image(image).await else { continue };
            // Only once, because a pod without the image's credentials must still pull it.
            if self.arrived_images.get(name) != Some(&found.id) {
                self.arrived_images.insert(name.clone(), found.id);
                trouble.until = 0;
            }
        }
    }
}
