//! The pod worker: syncs one pod (observe the runtime, plan, act, report the status) until the pod is gone.
//!
//! Invariant: the pod is deleted from the API last, when nothing of it is left on this node, because whoever sees the
//! deletion may reuse its resources.

mod actions;
mod allocation;
mod interruption;
mod reporting;
mod teardown;
mod termination;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::{Group, catch_async};
use pintle_client::failures::Failure;
use pintle_client::object::reference;
use pintle_rules::fencing::unknown_choice;
use tokio::sync::{Notify, watch};

use super::admission::Allocation;
use super::observed::{Observed, ObservedContainer};
use super::oom::OomKills;
use super::plan::{self, Action, Memory, Plan};
use super::preemption::State;
use super::probers::Probers;
use super::resize::Sizes;
use super::restart_all;
use super::statuses::PodId;
use super::stop::EarlierStop;
use super::terminated::Release;
use super::volume_manager::VolumeManager;
use super::{Context, Wanted, final_status, start, status};
use crate::cgroups::Limits;
use crate::fencing_gate::NO_PERMIT;
use crate::pod_spec::is_over;
use crate::pod_spec::members::{self, Role};
use crate::runtime::RuntimeError;
use crate::volumes::PodDirs;
use crate::{blocking, limits, metrics};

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
    /// The runtime's state behind that status. Kept only while probes run.
    last_observed: Option<Observed>,
    /// Whether the pod arrived before a server had confirmed the pod list.
    is_from_checkpoint: bool,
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
    /// The part of the admission that waits for a server.
    postponed: Option<termination::Postponed>,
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
            last_observed: None,
            is_from_checkpoint: !arrival.is_confirmed,
            restored: None,
            must_resend: false,
            termination_messages: BTreeMap::new(),
            arrived_images: BTreeMap::new(),
            volumes,
            earlier_stop: None,
            lost_sandbox: None,
            in_backoff: BTreeSet::new(),
            admission: Some(arrival),
            postponed: None,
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
            // In this order, because the dispatcher sets the flag after it has sent the server's pod.
            self.memory.is_unconfirmed = !self.context.pods_confirmed.load(Ordering::Acquire);
            let wanted = self.wanted.borrow_and_update().clone();
            // Boxed, so that an idle worker does not hold the memory of a sync's future.
            let synced = match catch_async(Box::pin(self.sync(&wanted))).await {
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
    async fn sync(&mut self, wanted: &Wanted) -> Result<Next, SyncError> {
        let _timer = metrics::time_pod_sync();
        let pod = self.with_saved_status(&wanted.pod);
        let observed = self.observe(&pod).await;
        if observed.is_err() {
            self.report_readiness(&pod);
        }
        let observed = observed?;
        let pod = &self.allocate_resources(&pod, &observed).await?;
        let before = self.latest.send_replace(Arc::clone(pod));
        self.memory.forget_replaced_images(&before, pod);
        if let Some(warning) = unknown_choice(pod)
            && (self.reported.is_none() || before.metadata.annotations != pod.metadata.annotations)
        {
            self.context.recorder.warning(reference(pod.as_ref()), "InvalidFencingAnnotation", warning);
        }
        if let Some(status) = self.parting.clone().filter(|_| !observed.anything_runs()) {
            return Box::pin(self.clean_up(wanted, &observed, status)).await;
        }
        self.decide_termination(pod, &observed).await?;
        let state = if plan::is_ending(pod, &observed, &self.memory) { State::Terminating } else { State::Admitted };
        if self.admission.is_some() && state != State::Terminating {
            return Ok(Next::Wait(Arc::clone(pod), limits::START_RECHECK));
        }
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
        if self.begin_pull_backoffs(pod) {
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
        let Ok(_turn) = start::sandbox_queue(&self.context, pod).try_acquire() else { return };
        if self.context.cgroups.pod_cgroup(&self.id.uid).await.is_none()
            && let Err(error) = start::create_cgroup(&self.context, pod, &self.dirs).await
        {
            tracing::debug!(error, "cgroup not created; the start of the sandbox retries");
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
        let lacks_permit = self.memory.trouble.values().any(|trouble| trouble.message.ends_with(NO_PERMIT));
        tokio::select! {
            // The backoff grows to a minute during an outage of the servers.
            () = self.context.fencing.until_open(pod), if lacks_permit => {
                self.memory.trouble.retain(|_, trouble| !trouble.message.ends_with(NO_PERMIT));
            }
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
