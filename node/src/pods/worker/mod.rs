//! The pod worker: syncs one pod (observe the runtime, plan, act, report the status) until the pod is gone.
//!
//! Invariant: the pod is deleted from the API last, when nothing of it is left on this node, because whoever sees the
//! deletion may reuse its resources.

mod interruption;
mod teardown;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{Group, catch_async};
use pintle_client::failures::Failure;
use pintle_client::object::reference;
use tokio::sync::{Notify, watch};

use super::admission::{self, Allocation, Host};
use super::images::about;
use super::observed::{Observed, ObservedContainer};
use super::oom::OomKills;
use super::plan::{self, Action, Memory, Plan, StopReason, Verdict};
use super::preemption::{self, State};
use super::probers::Probers;
use super::resize::{Given, Sizes};
use super::restart_all::{self, RestartAll};
use super::statuses::PodId;
use super::stop::EarlierStop;
use super::terminated::Release;
use super::volume_manager::VolumeManager;
use super::{Context, Wanted, final_status, log_files, resize, start, status, stop};
use crate::cgroups::Limits;
use crate::container_logs;
use crate::evictions::{Cause, Eviction};
use crate::pod_spec::is_over;
use crate::pod_spec::members::{self, Role};
use crate::pod_spec::resources;
use crate::runtime::RuntimeError;
use crate::volumes::PodDirs;
use crate::{blocking, limits, metrics};

/// Initial backoff after a failed start, other than an image error. Most causes are short-lived races.
const RETRY_FIRST: Duration = Duration::from_millis(500);
/// Sync interval while an init container runs. The whole pod waits for its exit, and the runtime is relisted only once
/// a second.
const INIT_SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// How long after an init container's start that interval applies. One that takes longer may wait for hours.
const INIT_SYNC_WINDOW: Duration = Duration::from_secs(3);
/// How long the API may show another status than was sent before it is sent again.
const RESTORE_AFTER: Duration = Duration::from_secs(2);

/// Why a sync failed. The next sync retries.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("remove the files and cgroups of a terminated pod")]
    Traces(#[source] io::Error),
    #[error("remove the pod's files")]
    Files(#[source] io::Error),
    #[error("save the status of a terminated pod")]
    FinalStatus(#[source] io::Error),
    #[error("release the pod's devices")]
    Devices(#[source] io::Error),
    #[error("unprepare the pod's ResourceClaims: {0}")]
    Claims(String),
}

/// The step after a sync.
enum Next {
    Round,
    /// Wait for a change to the pod, at most this long.
    Wait(Arc<Pod>, Duration),
    /// The pod is gone.
    End,
}

/// The state of the node when a pod arrived, against which it is admitted.
pub struct Arrival {
    /// The uids of the pods that were there before. Some of them may yet be rejected.
    pub earlier_pods: Vec<String>,
    /// Their total allocation.
    pub others: Allocation,
    /// Whether a server has confirmed the pod list.
    pub is_confirmed: bool,
}

pub struct Worker {
    context: Arc<Context>,
    id: PodId,
    wanted: watch::Receiver<Wanted>,
    wake: Arc<Notify>,
    dirs: PodDirs,
    memory: Memory,
    probers: Probers,
    oom_kills: OomKills,
    /// The status last queued for sending.
    reported: Option<PodStatus>,
    /// The pod's resource version at which a status overwritten by others was last restored.
    restored: Option<String>,
    /// Whether the next status is sent even if it has not changed, because the API shows another one.
    must_resend: bool,
    termination_messages: BTreeMap<String, String>,
    /// The id of the image whose arrival last ended a pull backoff, by container name.
    arrived_images: BTreeMap<String, String>,
    /// `None` on a simulated node, where nobody would read the volumes.
    volumes: Option<VolumeManager>,
    earlier_stop: Option<EarlierStop>,
    /// The id of the last sandbox whose loss got an Event.
    lost_sandbox: Option<String>,
    /// The ids of the exited containers whose backoff got an Event.
    in_backoff: BTreeSet<String>,
    /// The pod with its allocated resources, from which projected files are refreshed.
    latest: watch::Sender<Arc<Pod>>,
    /// `None` once the pod has been admitted or rejected.
    admission: Option<Arrival>,
    /// The final status, set when cleanup begins.
    parting: Option<PodStatus>,
    /// The resources allocated to the pod's containers.
    sizes: Option<Sizes>,
    /// The assumed limits of the pod's cgroup. A running pod keeps those it started with until it is resized.
    limits: Option<Limits>,
    /// How much of a terminated pod has been removed from the disk.
    freed: Release,
    /// The last state of a terminated pod's containers, once their removal has begun. The status still needs it.
    removed_containers: Option<Vec<ObservedContainer>>,
    /// The status with which the pod ended, once this agent or an earlier one has saved it.
    saved_status: Option<PodStatus>,
    /// Whether a terminated pod's devices and cgroup have been released.
    released: bool,
    /// When a Pending pod arrived, until it runs.
    arrived: Option<clock::Instant>,
}

fn nanos() -> i64 {
    let since = clock::wall().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

impl Worker {
    /// `None` if the pod's uid cannot be a directory name.
    pub fn new(
        context: Arc<Context>,
        wanted: watch::Receiver<Wanted>,
        wake: Arc<Notify>,
        arrival: Arrival,
        group: &Group,
    ) -> Option<Self> {
        let id = PodId::of(&wanted.borrow().pod);
        let dirs = PodDirs::new(&context.data_dir, &id.uid)?.with_log_dir(&context.facts.log_dir);
        let probers = Probers::new(Arc::clone(&context), group.clone(), Arc::clone(&wake));
        let is_pending = wanted.borrow().pod.status.as_ref().and_then(|it| it.phase.as_deref()) == Some("Pending");
        let latest = watch::Sender::new(Arc::clone(&wanted.borrow().pod));
        let volumes = context.runtime.is_real().then(|| {
            VolumeManager::start(Arc::clone(&context), latest.subscribe(), dirs.clone(), Arc::clone(&wake), group)
        });
        Some(Self {
            arrived: is_pending.then(clock::now),
            latest,
            context,
            id,
            wanted,
            wake,
            dirs,
            memory: Memory::default(),
            probers,
            oom_kills: OomKills::default(),
            reported: None,
            restored: None,
            must_resend: false,
            termination_messages: BTreeMap::new(),
            arrived_images: BTreeMap::new(),
            volumes,
            earlier_stop: None,
            lost_sandbox: None,
            in_backoff: BTreeSet::new(),
            admission: Some(arrival),
            parting: None,
            sizes: None,
            limits: None,
            freed: Release::Nothing,
            removed_containers: None,
            saved_status: None,
            released: false,
        })
    }

    /// Runs until the pod is gone from this node and its deletion is confirmed. Dropped when the agent stops; the next
    /// agent picks up any unfinished work.
    pub async fn run(mut self) {
        if self.context.runtime.is_real() {
            let dirs = self.dirs.clone();
            let pod = Arc::clone(&self.wanted.borrow().pod);
            self.saved_status = blocking::run(move || final_status::load(&dirs, &pod)).await;
        }
        self.sync_until_gone().await;

        // A refresh may have obtained new credentials during the cleanup.
        self.forget_credentials();
        self.context.pod_states.forget(&self.id.uid);
        self.context.terminated.forget(&self.id.uid);
    }

    async fn sync_until_gone(&mut self) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
        // The last error logged, because an unavailable runtime fails every pod every few seconds.
        let mut logged = String::new();
        let mut recorded = None;
        let mut failure = None;
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            // Boxed, so that an idle worker does not hold the memory of a sync's future.
            let synced = match catch_async(Box::pin(self.round(&wanted))).await {
                Ok(synced) => synced,
                Err(panic) => {
                    // The containers keep running: a bug in the agent is no reason to stop them.
                    failure.replace(Failure::panicked("agent", reference(wanted.pod.as_ref()), &panic));
                    self.pause(limits::SYNC_AFTER_PANIC).await;
                    continue;
                }
            };
            failure.take();

            match synced {
                Ok(Next::End) => return,
                Ok(next) => {
                    backoff.reset();
                    logged.clear();
                    recorded = None;
                    if let Next::Wait(pod, limit) = next {
                        self.wait(&pod, limit).await;
                    }
                }
                Err(error) => {
                    let event = self.event_for(&wanted.pod, &error);
                    if event != recorded
                        && let Some((reason, text)) = &event
                    {
                        self.context.recorder.warning(reference(wanted.pod.as_ref()), reason, text.clone());
                    }
                    // A mount that stays needs an administrator, so its Event must not expire.
                    recorded = if matches!(error, SyncError::Files(_)) { None } else { event };

                    let error = Chain(&error).to_string();
                    if error == logged {
                        tracing::debug!(pod = %self.id.name, namespace = %self.id.namespace, error, "pod sync failed");
                    } else {
                        tracing::warn!(pod = %self.id.name, namespace = %self.id.namespace, error, "pod sync failed, will retry");
                        logged = error;
                    }
                    self.pause(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Returns the reason and message of the Event for a failed sync, if the pod's start or end waits because of it.
    fn event_for(&self, pod: &Pod, error: &SyncError) -> Option<(&'static str, String)> {
        let is_terminating = pod.metadata.deletion_timestamp.is_some() || self.memory.verdict.is_some();
        let is_new = !is_over(pod) && pod.status.as_ref().is_none_or(|status| status.pod_ip.is_none());
        let (reason, prefix) = match error {
            SyncError::Files(_) => ("FailedUnmount", "UnmountVolume.TearDown failed :"),
            SyncError::Runtime(_) if is_terminating => ("FailedKillPod", "error killing pod:"),
            SyncError::Runtime(_) if is_new => ("FailedCreatePodSandBox", "Failed to create pod sandbox:"),
            _ => return None,
        };
        Some((reason, format!("{prefix} {}", Chain(error))))
    }

    async fn pause(&mut self, limit: Duration) {
        tokio::select! {
            () = clock::sleep(limit) => (),
            _ = self.wanted.changed() => (),
        }
    }

    /// Syncs the pod once.
    #[tracing::instrument(skip_all, fields(pod = %self.id.name, namespace = %self.id.namespace))]
    async fn round(&mut self, wanted: &Wanted) -> Result<Next, SyncError> {
        let _timer = metrics::time_pod_sync();
        let pod = self.with_saved_status(&wanted.pod);
        let observed = self.observe(&pod).await?;
        let pod = &self.sized(&pod, &observed).await?;
        let before = self.latest.send_replace(Arc::clone(pod));
        self.memory.forget_replaced_images(&before, pod);
        if let Some(status) = self.parting.clone().filter(|_| !observed.anything_runs()) {
            return Box::pin(self.clean_up(wanted, &observed, status)).await;
        }
        self.decide_termination(pod, &observed).await?;
        let state = if plan::is_ending(pod, &observed, &self.memory) { State::Terminating } else { State::Admitted };
        self.context.pod_states.record(&self.id.uid, state, &self.wanted);
        let ending = pod.metadata.deletion_timestamp.is_some();
        self.probers.follow(pod, &observed);
        if ending || self.memory.verdict.is_some() {
            self.probers.stop_liveness_and_startup();
        }
        self.memory.probed = self.probers.found();
        self.notice_arrived_images(pod).await;
        if self.memory.recursive_read_only.is_none() && has_recursive_read_only_mount(pod) {
            self.memory.recursive_read_only = Box::pin(start::supports_recursive_read_only(&self.context, pod)).await;
        }
        let mut plan = plan::plan(pod, &observed, &self.memory, nanos());
        self.read_termination_messages(pod, &observed).await;
        // Before the pod's end is reported, because its claims are then deallocated.
        if !observed.anything_runs() && (wanted.gone || plan::is_ending(pod, &observed, &self.memory)) {
            Box::pin(self.context.dra.release(&self.id.uid)).await.map_err(|text| {
                self.context.recorder.warning(reference(pod.as_ref()), "FailedUnprepareDynamicResources", text.clone());
                SyncError::Claims(text)
            })?;
        }
        let status = self.report(pod, &observed);
        self.notice_backoffs(pod, &status);
        if matches!(plan.actions.last(), Some(Action::RunSandbox { .. })) && !self.request_volumes() {
            plan.actions.pop();
            let limit = self.longest_wait(pod, &observed, &plan);
            Box::pin(self.act(pod, &observed, plan)).await?;
            Box::pin(self.create_cgroup_early(pod)).await;
            return Ok(Next::Wait(Arc::clone(pod), limit));
        }
        self.notice_lost_sandbox(pod, &observed);
        if !plan.actions.is_empty() {
            Box::pin(self.act(pod, &observed, plan)).await?;
            return Ok(Next::Round);
        }
        if ending || wanted.gone {
            return Box::pin(self.clean_up(wanted, &observed, status)).await;
        }
        if self.settle(pod) {
            return Ok(Next::Round);
        }
        // This does not wait for the API to show the terminal phase: a full disk may have stopped the server too.
        if plan::is_ending(pod, &observed, &self.memory) {
            Box::pin(self.release(pod, &observed)).await?;
        }
        Ok(Next::Wait(Arc::clone(pod), self.longest_wait(pod, &observed, &plan)))
    }

    /// As on a kubelet, a pod has its cgroup while it waits for volumes. A node that is busy with starts skips this.
    async fn create_cgroup_early(&self, pod: &Pod) {
        let Ok(_turn) = self.context.starts.try_acquire() else { return };
        if self.context.cgroups.pod_cgroup(&self.id.uid).await.is_none()
            && let Err(error) = start::create_cgroup(&self.context, pod, &self.dirs).await
        {
            tracing::debug!(error, "cgroup not created; the start of the sandbox retries");
        }
    }

    fn notice_lost_sandbox(&mut self, pod: &Pod, observed: &Observed) {
        let Some(lost) = observed.sandboxes.first().filter(|newest| !newest.ready) else { return };
        // Such a pod normally ends once its containers have been stopped.
        let never_restarts = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) == Some("Never");
        if never_restarts && observed.anything_runs() {
            return;
        }
        if self.lost_sandbox.as_ref() != Some(&lost.id) && !plan::is_ending(pod, observed, &self.memory) {
            self.lost_sandbox = Some(lost.id.clone());
            let text = "Pod sandbox changed, it will be killed and re-created.";
            self.context.recorder.normal(reference(pod), "SandboxChanged", text);
        }
    }

    /// Returns whether the volumes are ready for a new sandbox.
    fn request_volumes(&mut self) -> bool {
        // A pod that seemed finished by an outdated checkpoint gets its resources again.
        self.context.terminated.forget(&self.id.uid);
        self.freed = Release::Nothing;
        self.removed_containers = None;
        self.released = false;

        self.volumes.as_mut().is_none_or(VolumeManager::request_all)
    }

    /// Returns the pod with its saved status, until the API shows that it has ended.
    fn with_saved_status(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        if self.saved_status.is_none() || is_over(pod) {
            return Arc::clone(pod);
        }
        Arc::new(Pod { status: self.saved_status.clone(), ..Pod::clone(pod) })
    }

    async fn observe(&mut self, pod: &Pod) -> Result<Observed, RuntimeError> {
        let mut observed = self.context.observe(&self.id.uid).await?;
        if let Some(containers) = &self.removed_containers {
            observed.containers.clone_from(containers);
            return Ok(observed);
        }
        if self.context.runtime.is_real() {
            mark_sandboxes_without_address(pod, &mut observed);
            let count = if self.oom_kills.needs_count(&observed) {
                Some(self.context.cgroups.oom_kills(&self.id.uid).await)
            } else {
                None
            };
            self.oom_kills.correct(pod, &mut observed, count);
        }
        if pod.metadata.deletion_timestamp.is_none() && self.memory.verdict.is_none() && !is_over(pod) {
            restart_all::mark(pod, &mut observed);
        }
        Ok(observed)
    }

    /// Returns the pod with its allocated resources: those of its spec, if they fit.
    async fn sized(&mut self, pod: &Arc<Pod>, observed: &Observed) -> Result<Arc<Pod>, RuntimeError> {
        let sizes = self.sizes.get_or_insert_with(|| Sizes::of(pod));
        if self.limits.is_none() && self.context.runtime.is_real() {
            self.limits = Some(self.context.cgroups.limits(&sizes.hold(pod)));
        }
        self.memory.pending = None;
        if sizes.differ(pod) {
            let host = start::host(&self.context, pod, Allocation::default()).await?;
            // Locked throughout, so that two pods cannot take the same room.
            let mut claims = self.context.claims.lock();
            let others = self.context.deferred.lock().enter(pod, claims.clone(), &host.allocatable, clock::now());
            self.memory.pending = sizes.take(pod, &Host { others, ..host });
            if let Some(own) = claims.get_mut(&self.id.uid) {
                *own = Allocation::of(&sizes.hold(pod));
            }
        }
        if self.memory.pending.is_none() {
            self.context.deferred.lock().leave(&self.id.uid);
        }
        let held = sizes.hold(pod);
        resize::adopt(&mut self.memory.given, &held, observed);
        let running = resize::as_running(&held, observed, &self.memory.given);
        if self.context.runtime.is_real() && pod.metadata.deletion_timestamp.is_none() {
            let error =
                Box::pin(self.resize_cgroup(&held, running.as_deref())).await.err().map(|error| error.to_string());
            if let Some(error) = &error {
                let text = format!("Failed to resize the pod's cgroup, will retry: {error}");
                self.context.recorder.warning(reference(pod.as_ref()), "ResizeError", text);
            }
            self.memory.resize_error = error;
        }
        let has = self.memory.pod_level.get_or_insert_with(|| resize::reported_pod_level(pod));
        if running.is_none() && self.memory.resize_error.is_none() {
            *has = resize::pod_level(&held);
        }
        Ok(held)
    }

    /// Raises the limits of the pod's cgroup before its containers grow, and lowers them after they have shrunk.
    /// `running` is the pod with the resources that its containers still have.
    async fn resize_cgroup(&mut self, pod: &Pod, running: Option<&Pod>) -> io::Result<()> {
        let cgroups = &self.context.cgroups;
        let mut limits = cgroups.limits(pod);
        if let Some(before) = &self.limits {
            cgroups.check_memory(&self.id.uid, before, &limits).await?;
        }
        if let Some(running) = running {
            limits = limits.covering(&cgroups.limits(running));
        }
        if self.limits.as_ref() != Some(&limits) {
            cgroups.resize_pod(&self.id.uid, &limits).await?;
            self.limits = Some(limits);
        }
        Ok(())
    }

    /// Decides whether the agent itself terminates the pod: on eviction, failed admission or `activeDeadlineSeconds`.
    async fn decide_termination(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        if self.memory.verdict.is_some() || is_over(pod) {
            return Ok(());
        }
        let requested = self.context.evictions.take_with_cause(&self.id.uid);
        let eviction =
            requested.or_else(|| preemption::interrupted_eviction(pod).map(|eviction| (eviction, Cause::Node)));
        if let Some((Eviction { reason, message, grace }, cause)) = eviction {
            self.context.recorder.warning(reference(pod), reason, message.clone());
            self.memory.verdict = Some(Verdict {
                reason: reason.to_owned(),
                message,
                evicted: Some(grace),
                is_disruption: cause == Cause::Node,
                ..Verdict::default()
            });
            return Ok(());
        }
        if let Some(arrival) = &self.admission {
            let began = |status: &PodStatus| {
                status.container_statuses.iter().flatten().any(|container| container.container_id.is_some())
            };
            if observed.sandboxes.is_empty() && !pod.status.as_ref().is_some_and(began) {
                let host = start::host(&self.context, pod, arrival.others.clone()).await?;
                self.memory.verdict = if arrival.is_confirmed {
                    let earlier_pods = arrival.earlier_pods.clone();
                    Box::pin(self.admit(pod, host, &earlier_pods)).await
                } else {
                    admission::refusal_without_server(pod, host)
                };
            }
            self.admission = None;
        }
        if let Some(verdict) = &self.memory.verdict {
            // At once, because later pods would be rejected until the API shows this one's end.
            self.context.claims.lock().remove(&self.id.uid);
            self.context.recorder.warning(reference(pod), &verdict.reason, verdict.message.clone());
            return Ok(());
        }
        if let Some(deadline) = pending_deadline(pod, observed, &self.memory)
            && deadline <= nanos()
        {
            let message = "Pod was active on the node longer than the specified deadline".to_owned();
            self.context.recorder.normal(reference(pod), "DeadlineExceeded", message.clone());
            self.memory.verdict =
                Some(Verdict { reason: "DeadlineExceeded".to_owned(), message, ..Verdict::default() });
        }
        Ok(())
    }

    /// Returns why the node rejects the pod. A critical pod waits here for the pods that it preempts.
    async fn admit(&mut self, pod: &Pod, mut host: Host, earlier_pods: &[String]) -> Option<Verdict> {
        if !admission::has_room(pod, &host) {
            self.context.pod_states.record(&self.id.uid, State::Undecided, &self.wanted);
            host.others = preemption::allocation_after_admission(&self.context, earlier_pods).await;
        }

        let deferred = preemption::defer_resource_check(pod, &mut host);
        let mut refusal = admission::refusal(pod, &host);
        // The agent's copy of the node may lack labels that the scheduler has seen.
        if refusal.as_ref().is_some_and(admission::is_about_node)
            && let Some(node) = self.context.fresh_node().await
        {
            refusal = admission::refusal(pod, &Host { node: Some(node), ..host });
        }
        if refusal.is_some() {
            return refusal;
        }

        let allocatable = deferred?;
        // A pod that was deleted during the waits above needs no victims.
        if self.wanted.borrow().pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let preempting = preemption::make_room(&self.context, &self.id.uid, pod, &allocatable);
        until_deleted(&mut self.wanted, preempting).await.flatten()
    }

    fn report(&mut self, pod: &Pod, observed: &Observed) -> PodStatus {
        let runtime = self.context.runtime_name.read().clone();
        let facts = status::Facts {
            observed,
            memory: &self.memory,
            runtime: &runtime,
            host_ips: &self.context.host_ips,
            termination_messages: &self.termination_messages,
            reported: self.reported.as_ref(),
            now: nanos(),
        };
        let mut status = status::compute(pod, &facts);
        if let Some(reported) = &self.reported {
            keep_transition_times(&mut status, reported, pod);
        }
        if let Some(arrived) = self.arrived.take_if(|_| status.phase.as_deref() == Some("Running")) {
            metrics::pod_started(arrived.elapsed());
        }
        let known = self.wanted.borrow().pod.status.as_ref() == Some(&status);
        let must_resend = std::mem::take(&mut self.must_resend);
        let is_new = self.reported.as_ref().map_or(!known, |reported| *reported != status || (must_resend && !known));

        let denial = self.context.statuses.take_denial(&self.id);
        if let Some(message) = &denial {
            let text = format!("The pod's status was not stored, will retry: {message}");
            self.context.recorder.warning(reference(pod), "FailedStatusUpdate", text);
        }
        if is_new && self.context.static_pods.holds(pod) {
            self.context.static_pods.set_status(pod, status.clone());
        } else if is_new || denial.is_some() {
            self.context.statuses.post(self.id.clone(), status.clone());
        }
        self.reported = Some(status.clone());
        status
    }

    async fn act(&mut self, pod: &Arc<Pod>, observed: &Observed, plan: Plan) -> Result<(), RuntimeError> {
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
                    self.note(plan::SANDBOX, result.map_err(|text| ("ContainerCreating", text)), RETRY_FIRST);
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
            let _ = clock::timeout(limits::SANDBOX_START_WAIT, starting).await;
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
        self.note(id, resized.map_err(|error| ("ResizeError", Chain(&error).to_string())), RETRY_FIRST);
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
            self.note(name, Err(("ContainerCreating", format!("waiting for volume {volume:?}"))), RETRY_FIRST);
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
                self.note(name, Ok(()), first);
                self.memory.given.insert(id.clone(), Given::of(pod, &container));
                let hook = Box::pin(start::post_start(&context, pod, &container, observed, id.clone()));
                match self.unless_terminated(pod, observed, hook).await {
                    Some(true) => true,
                    Some(false) => self.stop_after_failed_hook(pod, observed, name, id).await,
                    None => false,
                }
            }
            Err(trouble) => {
                self.note(name, Err(trouble), first);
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

    /// Records the Event `BackOff` for each container whose crash backoff has just begun.
    fn notice_backoffs(&mut self, pod: &Pod, status: &PodStatus) {
        let before = std::mem::take(&mut self.in_backoff);
        for container in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
            let reason = container.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
            let (Some("CrashLoopBackOff"), Some(id)) = (reason, &container.container_id) else { continue };
            self.in_backoff.insert(id.clone());
            if !before.contains(id)
                && let Some(member) = members::find(pod, &container.name)
            {
                self.context.recorder.warning(about(pod, &member), "BackOff", status::crash_event(pod, &member));
            }
        }
    }

    fn note(&mut self, name: &str, result: Result<(), (&'static str, String)>, first: Duration) {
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
    fn settle(&mut self, pod: &Pod) -> bool {
        let mut news = false;
        for (name, trouble) in self.memory.trouble.iter_mut().filter(|(_, trouble)| trouble.reason == plan::PULL_FAILED)
        {
            if let Some(container) = members::find(pod, name) {
                let text = format!("Back-off pulling image {:?}", container.image.as_deref().unwrap_or_default());
                self.context.recorder.normal(about(pod, &container), "BackOff", text);
                self.context.recorder.warning(about(pod, &container), "Failed", "Error: ImagePullBackOff");
            }
            trouble.reason = plan::PULL_BACKOFF;
            trouble.message = format!("Back-off pulling image: ErrImagePull: {}", trouble.message);
            news = true;
        }
        news
    }

    /// Ends the pull backoff of containers whose image has meanwhile been imported, or pulled for another pod.
    async fn notice_arrived_images(&mut self, pod: &Pod) {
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

    fn longest_wait(&self, pod: &Pod, observed: &Observed, plan: &Plan) -> Duration {
        let now = nanos();
        let until = |at: i64| Duration::from_nanos(u64::try_from(at.saturating_sub(now)).unwrap_or(0));
        let mut limit = limits::RESYNC * if self.context.runtime.is_real() { 1 } else { limits::SIMULATED_SLOWDOWN };
        for at in plan.wake.into_iter().chain(pending_deadline(pod, observed, &self.memory)) {
            limit = limit.min(until(at).max(Duration::from_millis(10)));
        }
        if self.memory.pending.is_some() || self.memory.resize_error.is_some() {
            limit = limit.min(limits::RESIZE_RETRY);
        }
        if plan.wake.is_some() && self.memory.trouble.values().any(|trouble| trouble.reason == plan::PULL_BACKOFF) {
            limit = limit.min(limits::START_RECHECK);
        }
        if has_young_init_container(pod, observed, now) {
            limit = limit.min(INIT_SYNC_INTERVAL);
        }
        limit
    }

    async fn wait(&mut self, pod: &Arc<Pod>, mut limit: Duration) {
        // Somebody else may have changed the status, such as a controller that considered this node dead. Our own
        // update has normally come back after `RESTORE_AFTER`; resend at most once per resource version.
        let foreign =
            self.wanted.borrow().pod.status != self.reported && self.restored != pod.metadata.resource_version;
        if foreign {
            limit = limit.min(RESTORE_AFTER);
        }
        tokio::select! {
            () = clock::sleep(limit) => {
                if foreign && limit == RESTORE_AFTER {
                    self.restored.clone_from(&pod.metadata.resource_version);
                    self.must_resend = true;
                }
            }
            () = self.wake.notified() => (),
            () = self.context.statuses.wait_for_denial(&self.id) => (),
            changed = self.wanted.changed() => {
                if changed.is_err() {
                    std::future::pending::<()>().await; // the agent is stopping
                }
            }
        }
    }

    /// Reads the termination message of each exited container, once.
    async fn read_termination_messages(&mut self, pod: &Pod, observed: &Observed) {
        self.termination_messages.retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
        for ended in observed.containers.iter().filter(|container| container.exited()) {
            if self.termination_messages.contains_key(&ended.id) {
                continue;
            }
            let spec = members::find(pod, &ended.name);
            let from_log = spec.as_ref().and_then(|spec| spec.termination_message_policy.as_deref())
                == Some("FallbackToLogsOnError")
                && ended.exit_code != 0;
            let (file, log) = (ended.termination_file.clone(), ended.log_path.clone());
            let words = tokio::task::spawn_blocking(move || {
                let written = file.and_then(|file| last_bytes(&file, limits::TERMINATION_MESSAGE)).unwrap_or_default();
                if written.is_empty() && from_log { container_logs::tail_text(&log) } else { written }
            });
            self.termination_messages.insert(ended.id.clone(), words.await.unwrap_or_default());
        }
    }
}

/// Treats a sandbox whose network namespace has been removed as dead, so that it is replaced.
fn mark_sandboxes_without_address(pod: &Pod, observed: &mut Observed) {
    // An orphan has no spec.
    if pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true)) {
        for sandbox in observed.sandboxes.iter_mut().filter(|sandbox| sandbox.ips.is_empty()) {
            sandbox.ready = false;
        }
    }
}

/// Preserves the reported time of each condition, unless somebody else has changed the condition since then.
fn keep_transition_times(status: &mut PodStatus, reported: &PodStatus, pod: &Pod) {
    let stored = pod.status.as_ref().and_then(|stored| stored.conditions.as_deref()).unwrap_or_default();
    for condition in status.conditions.iter_mut().flatten() {
        let old = reported
            .conditions
            .iter()
            .flatten()
            .find(|old| old.type_ == condition.type_ && old.status == condition.status);
        let Some(old) = old else { continue };
        let was_overwritten = stored.iter().any(|other| {
            other.type_ == old.type_
                && other.status != old.status
                && other.last_transition_time > old.last_transition_time
        });
        if !was_overwritten {
            condition.last_transition_time.clone_from(&old.last_transition_time);
        }
    }
}

/// Whether a regular (non-sidecar) init container is running, and started within [`INIT_SYNC_WINDOW`].
fn has_young_init_container(pod: &Pod, observed: &Observed, now: i64) -> bool {
    members::init(pod)
        .filter(|container| container.role == Role::Init)
        .filter_map(|container| observed.current(&container.name))
        .any(|current| current.running() && Duration::from_nanos(now.abs_diff(current.started_at)) < INIT_SYNC_WINDOW)
}

fn has_recursive_read_only_mount(pod: &Pod) -> bool {
    members::all(pod).any(|container| container.volume_mounts.iter().flatten().any(status::wants_recursive_read_only))
}

/// The end of `activeDeadlineSeconds`, nanoseconds since the epoch.
fn deadline(pod: &Pod) -> Option<i64> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    let started = pod.status.as_ref()?.start_time.as_ref()?.0.as_second();
    started.checked_add(seconds)?.checked_mul(1_000_000_000)
}

/// Returns the deadline if it can still fail the pod. A finished pod keeps its result, even if the API lacks it so far.
fn pending_deadline(pod: &Pod, observed: &Observed, memory: &Memory) -> Option<i64> {
    let at = deadline(pod)?;
    let has_finished = is_over(pod) || (!observed.anything_runs() && plan::outcome(pod, observed, memory).is_some());
    (memory.verdict.is_none() && !has_finished).then_some(at)
}

/// Awaits `work`, or gives it up when the pod's deletion arrives.
async fn until_deleted<T>(wanted: &mut watch::Receiver<Wanted>, work: impl Future<Output = T>) -> Option<T> {
    let mut watcher = wanted.clone();
    let deleted = async {
        let is_ending = |wanted: &Wanted| wanted.gone || wanted.pod.metadata.deletion_timestamp.is_some();
        if watcher.wait_for(is_ending).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        result = work => Some(result),
        () = deleted => None,
    }
}

fn last_bytes(path: &std::path::Path, limit: u64) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let size = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(limit))).ok()?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pods::observed::{ObservedSandbox, State};

    #[test]
    fn deadline_does_not_fail_a_pod_that_has_finished() {
        let spec = json!({ "restartPolicy": "Never", "activeDeadlineSeconds": 1, "containers": [{ "name": "a" }] });
        let status = json!({ "phase": "Running", "startTime": "1970-01-01T00:00:00Z" });
        let pod: Pod = serde_json::from_value(json!({ "spec": spec, "status": status })).expect("pod");
        for (state, want) in [(State::Running, Some(1_000_000_000)), (State::Exited, None)] {
            let containers = vec![ObservedContainer { name: "a".into(), state, ..Default::default() }];
            let observed = Observed { sandboxes: Vec::new(), containers };
            assert_eq!(pending_deadline(&pod, &observed, &Memory::default()), want);
        }
    }

    #[test]
    fn sandbox_without_an_address_is_dead_unless_the_pod_uses_the_host_network() {
        for (host_network, ips, want) in
            [(false, vec![], false), (true, vec![], true), (false, vec!["10.0.0.1".to_owned()], true)]
        {
            let pod: Pod = serde_json::from_value(json!({ "spec": { "hostNetwork": host_network, "containers": [] } }))
                .expect("pod");
            let sandboxes = vec![ObservedSandbox { ready: true, ips, ..ObservedSandbox::default() }];
            let mut observed = Observed { sandboxes, containers: Vec::new() };
            mark_sandboxes_without_address(&pod, &mut observed);
            assert_eq!(observed.sandbox().is_some(), want);
        }
    }

    #[test]
    fn transition_time_survives_a_slow_server_but_not_a_change_by_others() {
        let ready = |value: &str, second: u8| -> PodStatus {
            let time = format!("2020-01-01T00:00:0{second}Z");
            let condition = json!({ "type": "Ready", "status": value, "lastTransitionTime": time });
            serde_json::from_value(json!({ "conditions": [condition] })).expect("status")
        };
        for (stored, want) in [(1, 2), (3, 4)] {
            let pod = Pod { status: Some(ready("False", stored)), ..Pod::default() };
            let mut status = ready("True", 4);
            keep_transition_times(&mut status, &ready("True", 2), &pod);
            assert_eq!(status, ready("True", want));
        }
    }

    #[test]
    fn long_running_init_container_is_not_polled() {
        let spec = json!({ "initContainers": [{ "name": "i" }], "containers": [] });
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("pod");
        let observed = Observed {
            sandboxes: vec![ObservedSandbox { ready: true, ..ObservedSandbox::default() }],
            containers: vec![ObservedContainer { name: "i".into(), state: State::Running, ..Default::default() }],
        };

        assert!(has_young_init_container(&pod, &observed, 1_000_000_000));
        assert!(!has_young_init_container(&pod, &observed, 10_000_000_000));
    }
}
