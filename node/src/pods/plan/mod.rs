//! Computes the next actions for one pod (the kubelet's `computePodActions`). No clock, no I/O.
//!
//! Invariants: nothing starts before its sandbox and the preceding init containers; a healthy container is never
//! touched; an exited container restarts only as its restart policy and backoff allow. That also holds if the sandbox
//! is lost: containers that have finished for good stay finished.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, ResourceRequirements};

use super::observed::{Observed, ObservedContainer, State};
use super::resize::{self, Given, Pending, ResizeAction};
use super::restart_all::{self, RestartAll};
use crate::limits;
use crate::pod_spec::is_over;
use crate::pod_spec::members::{self, Member, Role};
use crate::pod_spec::resources;

/// One step of a plan. Steps run in order, and the pod is synced again afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stops all containers in order, then the sandbox.
    StopPod,
    /// Stops and removes an unused sandbox, with the containers left in it.
    DropSandbox {
        id: String,
    },
    /// Stops a sandbox but keeps it, because its container records are still needed.
    StopSandbox {
        id: String,
    },
    RunSandbox {
        attempt: u32,
    },
    Start {
        name: String,
        attempt: u32,
    },
    Stop {
        id: String,
        name: String,
        why: StopReason,
    },
    Remove {
        id: String,
    },
    /// Gives a running container the resources of its spec.
    Resize {
        id: String,
        name: String,
    },
}

/// Why a running container is stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    Liveness(String),
    Startup(String),
    PostStartFailed,
    SpecChanged,
    /// The resize policy requires a restart.
    Resized,
    /// Another container's exit restarts all of them.
    RestartAll,
    Unknown,
}

/// The probe results of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probed {
    pub started: bool,
    pub ready: bool,
    pub failed: Option<StopReason>,
}

/// The crash-loop backoff of one container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Crashes {
    delay: i64,
    last: i64,
}

/// The agent's decision to terminate a pod, regardless of its containers' state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub reason: String,
    pub message: String,
    /// The pod failed admission.
    pub rejected: bool,
    /// The maximum grace period in seconds, if the pod is evicted for node pressure or for exceeding its own limits.
    pub evicted: Option<i64>,
    /// The node is the cause, so the pod gets the condition `DisruptionTarget`.
    pub is_disruption: bool,
}

/// The worker's state between syncs. As in the kubelet, it is lost when the agent restarts.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// Probe results, by container id.
    pub probed: BTreeMap<String, Probed>,
    /// The last failed start of each container, by name.
    pub trouble: BTreeMap<String, StartFailure>,
    pub verdict: Option<Verdict>,
    /// Resources that running containers have, by id.
    pub given: BTreeMap<String, Given>,
    /// The pod-level resources that the pod has, once they are known.
    pub pod_level: Option<ResourceRequirements>,
    /// Why the pod's cgroup cannot get its new limits. Its containers are not resized in place meanwhile.
    pub resize_error: Option<String>,
    /// Why a resize is pending.
    pub pending: Option<Pending>,
    /// Whether the runtime supports recursive read-only mounts. Only looked up for a pod that asks for one.
    pub recursive_read_only: Option<bool>,
    /// Whether no server has confirmed the pod list yet, so that the pod's spec may be older than its containers.
    pub(super) is_unconfirmed: bool,
    crashes: BTreeMap<String, Crashes>,
    /// The ids of app containers that were stopped in order to restart them.
    interrupted: BTreeSet<String>,
}

/// A start that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartFailure {
    pub reason: &'static str,
    pub message: String,
    /// The end of the backoff, in nanoseconds since the epoch.
    pub until: i64,
    pub delay: i64,
}

/// The waiting reason right after a failed pull.
pub(super) const PULL_FAILED: &str = "ErrImagePull";
/// The waiting reason from then until the next pull.
pub(super) const PULL_BACKOFF: &str = "ImagePullBackOff";

const FIRST: i64 = limits::BACKOFF_FIRST.as_nanos() as i64;
const MAX: i64 = limits::BACKOFF_MAX.as_nanos() as i64;
const FORGET: i64 = limits::BACKOFF_FORGET.as_nanos() as i64;

impl Memory {
    /// Returns the earliest restart time of a container that exited at `finished`, and its backoff.
    pub fn may_restart_at(&self, name: &str, finished: i64) -> Option<(i64, i64)> {
        let crashes = self.crashes.get(name)?;
        (finished.saturating_sub(crashes.last) <= FORGET)
            .then(|| (finished.saturating_add(crashes.delay), crashes.delay))
    }

    /// Records the restart of a container that exited at `finished`.
    pub fn restarted(&mut self, name: &str, finished: i64, now: i64) {
        let delay = match self.crashes.get(name) {
            Some(crashes) if finished.saturating_sub(crashes.last) <= FORGET => (crashes.delay * 2).min(MAX),
            _ => FIRST,
        };
        self.crashes.insert(name.to_owned(), Crashes { delay, last: now });
    }

    /// Records a failed start, and doubles the backoff.
    pub fn failed(&mut self, name: &str, reason: &'static str, message: String, first: i64, now: i64) {
        let has_same_cause = |earlier: &&StartFailure| {
            earlier.reason == reason || (earlier.reason == PULL_BACKOFF && reason == PULL_FAILED)
        };
        let earlier = self.trouble.get(name).filter(has_same_cause);
        let delay = earlier.map_or(first, |earlier| (earlier.delay * 2).min(max_delay(reason)));
        self.trouble.insert(name.to_owned(), StartFailure { reason, message, until: now.saturating_add(delay), delay });
    }

    /// Records which containers must run again after `action` has stopped them. This is decided beforehand, because
    /// their exit code will only be their response to SIGTERM.
    pub(super) fn expect_restarts(&mut self, pod: &Pod, observed: &Observed, action: &Action) {
        self.interrupted.retain(|id| observed.containers.iter().any(|container| container.id == *id));
        for app in members::apps(pod) {
            let Some(running) = observed.latest(&app.name).filter(|latest| latest.running()) else { continue };
            let may_restart = policy(pod.spec.as_ref(), &app) != Some("Never");
            let must_restart = match action {
                Action::Stop { id, why, .. } if *id == running.id => match why {
                    StopReason::SpecChanged | StopReason::Resized => true,
                    StopReason::Liveness(_) | StopReason::Startup(_) => may_restart,
                    StopReason::PostStartFailed | StopReason::RestartAll | StopReason::Unknown => false,
                },
                // Unless the pod is ending, it has lost its sandbox.
                Action::StopPod => may_restart && !is_ending(pod, observed, self),
                _ => false,
            };
            if must_restart {
                self.interrupted.insert(running.id.clone());
            }
        }
    }

    /// Whether an exited app container restarts whatever its exit code. An earlier agent's decision shows in the API,
    /// as a container that waits after this exit.
    pub(super) fn owes_restart(&self, pod: &Pod, exited: &ObservedContainer) -> bool {
        let mut apps = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        self.interrupted.contains(&exited.id) || apps.any(|app| waits_after(app) == Some(exited.id.as_str()))
    }

    /// Ends the backoff of each container whose image has changed, so that a correction takes effect at once.
    pub(super) fn forget_replaced_images(&mut self, before: &Pod, pod: &Pod) {
        for (old, new) in resources::containers(before).zip(resources::containers(pod)) {
            if old.image != new.image {
                self.trouble.remove(&new.name);
                self.crashes.remove(&new.name);
            }
        }
    }
}

/// Returns the id of a waiting container's predecessor.
fn waits_after(status: &ContainerStatus) -> Option<&str> {
    status.state.as_ref()?.waiting.as_ref()?;
    let id = status.last_state.as_ref()?.terminated.as_ref()?.container_id.as_deref()?;
    id.split_once("://").map(|(_runtime, id)| id)
}

/// Returns the ceiling of the backoff after a failed start, in nanoseconds.
fn max_delay(reason: &str) -> i64 {
    match reason {
        // Registries have rate limits, and a command that cannot be run is a crash loop.
        PULL_FAILED | "RunContainerError" => MAX,
        "CreateContainerConfigError" | "ErrImageNeverPull" => limits::START_RECHECK.as_nanos() as i64,
        _ => limits::RESYNC.as_nanos() as i64,
    }
}

/// The actions to run now, and the latest time for the next sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Nanoseconds since the epoch.
    pub wake: Option<i64>,
}

impl Plan {
    fn wake_at(&mut self, at: i64) {
        self.wake = Some(self.wake.map_or(at, |other| other.min(at)));
    }
}

/// Whether an exited container is restarted. An init container that succeeded never is, whatever the policy.
pub fn restarts(pod: &Pod, container: &Member<'_>, exit_code: i32) -> bool {
    match container.role {
        Role::Sidecar => true,
        Role::Ephemeral => false,
        _ if rule_action(container, exit_code) == Some(restart_all::ACTION) => true,
        Role::Init => exit_code != 0 && policy_restarts(pod.spec.as_ref(), container, exit_code),
        Role::App => policy_restarts(pod.spec.as_ref(), container, exit_code),
    }
}

/// The action of the first restart rule that matches `exit_code`.
pub fn rule_action(container: &Container, exit_code: i32) -> Option<&str> {
    // Rules apply only if the container has its own restart policy.
    let mut rules = container.restart_policy_rules.iter().flatten().filter(|_| container.restart_policy.is_some());
    let matching = rules.find(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            let listed = codes.values.iter().flatten().any(|code| *code == exit_code);
            match codes.operator.as_str() {
                "In" => listed,
                "NotIn" => !listed,
                _ => false,
            }
        })
    });
    matching.map(|rule| rule.action.as_str())
}

/// The container's own restart rules and policy take precedence over the pod's.
fn policy_restarts(spec: Option<&PodSpec>, container: &Container, exit_code: i32) -> bool {
    if rule_action(container, exit_code) == Some("Restart") {
        return true;
    }
    match policy(spec, container) {
        Some("Never") => false,
        Some("OnFailure") => exit_code != 0,
        _ => true,
    }
}

fn policy<'a>(spec: Option<&'a PodSpec>, container: &'a Container) -> Option<&'a str> {
    container.restart_policy.as_deref().or_else(|| spec?.restart_policy.as_deref())
}

/// A container's progress over the lifetime of its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// There is no record that it ever ran.
    NeverRan,
    Running,
    /// It has exited, and restarts whatever its exit code.
    Restarting,
    Ended(i32),
}

/// Exit code of a container whose exit was not observed: that of SIGKILL.
pub const UNSEEN_END: i32 = 137;

/// Uses the runtime's record of the container, or else its last status in the API.
fn fate(pod: &Pod, observed: &Observed, memory: &Memory, container: &Member<'_>) -> Fate {
    let Some(latest) = observed.latest(&container.name) else { return reported_fate(pod, &container.name) };
    match latest.state {
        State::Running => Fate::Running,
        State::Exited if restart_all::is_superseded(latest) => Fate::NeverRan,
        State::Exited if memory.owes_restart(pod, latest) => Fate::Restarting,
        State::Exited => Fate::Ended(latest.exit_code),
        // In a ready sandbox the container is stopped first, which gives it an exit code.
        State::Unknown if observed.current(&container.name).is_none() => Fate::Ended(UNSEEN_END),
        State::Unknown => Fate::Running,
        State::Created => Fate::NeverRan,
    }
}

/// Returns the pod's container statuses in the API.
fn reported(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        [&status.container_statuses, &status.init_container_statuses, &status.ephemeral_container_statuses]
            .into_iter()
            .flatten()
            .flatten()
    })
}

fn reported_fate(pod: &Pod, name: &str) -> Fate {
    let state = reported(pod).find(|status| status.name == name).and_then(|status| status.state.as_ref());
    match state {
        Some(state) if state.running.is_some() => Fate::Ended(UNSEEN_END),
        Some(state) => state.terminated.as_ref().map_or(Fate::NeverRan, |end| Fate::Ended(end.exit_code)),
        None => Fate::NeverRan,
    }
}

/// Whether an app or ephemeral container has exited and will not run again, even in a new sandbox.
pub fn is_settled(pod: &Pod, observed: &Observed, memory: &Memory, container: &Member<'_>) -> bool {
    matches!(container.role, Role::App | Role::Ephemeral)
        && matches!(fate(pod, observed, memory, container), Fate::Ended(code) if !restarts(pod, container, code))
}

/// Returns the pod's final result, if its containers have finished. `Some(true)` is success.
pub fn outcome(pod: &Pod, observed: &Observed, memory: &Memory) -> Option<bool> {
    let fates: Vec<(Member<'_>, Fate)> =
        members::apps(pod).map(|app| (app.clone(), fate(pod, observed, memory, &app))).collect();
    let began = fates.iter().any(|(_, fate)| *fate != Fate::NeverRan);
    let failed = |init: Member<'_>| matches!(fate(pod, observed, memory, &init), Fate::Ended(code) if code != 0 && !restarts(pod, &init, code));
    // Init containers run again in a new sandbox, so one can also fail after the app containers have run.
    let is_decisive = |init: &Member<'_>| !began || observed.latest(&init.name).is_some_and(ObservedContainer::exited);
    if members::init(pod).filter(is_decisive).any(failed) {
        return Some(false);
    }
    // With `Never`, no second sandbox is created once a container has run, so containers that never started count as
    // failed.
    let never = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) == Some("Never");
    let lost = never && began && observed.sandbox().is_none();
    let mut success = true;
    for (container, fate) in &fates {
        match fate {
            Fate::Ended(code) if !restarts(pod, container, *code) => success &= *code == 0,
            Fate::NeverRan if lost => success = false,
            _ => return None,
        }
    }
    (!fates.is_empty()).then_some(success)
}

/// Whether no container of the pod will start again.
pub fn is_ending(pod: &Pod, observed: &Observed, memory: &Memory) -> bool {
    pod.metadata.deletion_timestamp.is_some()
        || memory.verdict.is_some()
        || is_over(pod)
        || outcome(pod, observed, memory).is_some()
}

/// Makes the plan for `pod` at `now` (nanoseconds since the epoch).
pub fn plan(pod: &Pod, observed: &Observed, memory: &Memory, now: i64) -> Plan {
    let mut plan = Plan::default();
    if is_ending(pod, observed, memory) {
        if observed.anything_runs() {
            plan.actions.push(Action::StopPod);
        }
        return plan;
    }
    let Some(sandbox) = observed.sandbox() else {
        renew_sandbox(pod, observed, memory, now, &mut plan);
        return plan;
    };
    for old in observed.sandboxes.iter().filter(|other| other.id != sandbox.id) {
        match (holds_records(pod, observed, memory, &old.id), old.ready) {
            (false, _) => plan.actions.push(Action::DropSandbox { id: old.id.clone() }),
            (true, true) => plan.actions.push(Action::StopSandbox { id: old.id.clone() }),
            (true, false) => (),
        }
    }
    prune(pod, observed, &mut plan);
    // Ephemeral containers start at once, so that a pod that does not start can be debugged.
    for container in members::ephemeral(pod) {
        tend(pod, &container, observed, memory, now, &mut plan);
    }
    if holds_for_restart(pod, observed, memory, now, &mut plan) {
        return plan;
    }
    if init(pod, observed, memory, now, &mut plan) {
        for container in members::apps(pod) {
            tend(pod, &container, observed, memory, now, &mut plan);
        }
    }
    // Each start needs a new observation, because the container before may already have triggered a restart.
    if restart_all::is_possible(pod)
        && let Some(first) = plan.actions.iter().position(|action| matches!(action, Action::Start { .. }))
    {
        plan.actions.truncate(first + 1);
    }
    plan
}

/// Plans the stops and the backoff of a restart of all containers. Returns true while nothing may start.
fn holds_for_restart(pod: &Pod, observed: &Observed, memory: &Memory, now: i64, plan: &mut Plan) -> bool {
    let Some(restart) = RestartAll::of(pod, observed) else { return false };
    let left = observed.containers.iter().filter(|one| !one.exited() && restart.supersedes(pod, one));
    let ends = left.map(|one| match one.state {
        State::Created => Action::Remove { id: one.id.clone() },
        _ => Action::Stop { id: one.id.clone(), name: one.name.clone(), why: StopReason::RestartAll },
    });
    let ends: Vec<Action> = ends.collect();
    if !ends.is_empty() {
        plan.actions.extend(ends);
        return true;
    }
    let due = memory.may_restart_at(restart_all::BACKOFF, restart.trigger.finished_at).map(|(at, _)| at);
    due.filter(|at| restart.first.is_none() && *at > now).inspect(|at| plan.wake_at(*at)).is_some()
}

/// The key for start failures of the sandbox itself. No container can have this name.
pub const SANDBOX: &str = "";

/// Whether the sandbox holds the only record that a container has finished, or one from which a container's restart
/// count, `lastState` and previous log come.
fn holds_records(pod: &Pod, observed: &Observed, memory: &Memory, sandbox: &str) -> bool {
    members::init(pod).chain(members::apps(pod)).any(|container| {
        let Some(latest) = observed.latest(&container.name) else { return false };
        let has_ended = latest.exited() || is_settled(pod, observed, memory, &container);
        (has_ended && latest.sandbox_id == sandbox)
            || observed.before(latest).is_some_and(|previous| previous.sandbox_id == sandbox)
    })
}

/// Stops containers that outlived their sandbox, then plans a new one. Their exit codes decide what runs in it.
fn renew_sandbox(pod: &Pod, observed: &Observed, memory: &Memory, now: i64, plan: &mut Plan) {
    if observed.anything_runs() {
        plan.actions.push(Action::StopPod);
        return;
    }

    let backoff_end = memory.trouble.get(SANDBOX).map(|trouble| trouble.until).filter(|until| *until > now);
    for old in &observed.sandboxes {
        if !holds_records(pod, observed, memory, &old.id) {
            plan.actions.push(Action::DropSandbox { id: old.id.clone() });
        } else if backoff_end.is_none() {
            // A stopped sandbox looks like a dead one, so during the backoff this action would repeat without a pause.
            plan.actions.push(Action::StopSandbox { id: old.id.clone() });
        }
    }

    match backoff_end {
        Some(until) => plan.wake_at(until),
        None => {
            let attempt = observed.sandboxes.iter().map(|old| old.attempt.saturating_add(1)).max().unwrap_or(0);
            plan.actions.push(Action::RunSandbox { attempt });
        }
    }
}

/// Keeps the newest container of each name and the one that ended before it.
fn prune(pod: &Pod, observed: &Observed, plan: &mut Plan) {
    let restart = RestartAll::of(pod, observed);
    let is_needed = |old: &ObservedContainer| restart.as_ref().is_some_and(|restart| restart.needs(old));
    for spec in members::all(pod) {
        let ended = observed.containers.iter().filter(|container| container.name == spec.name).skip(1);
        for old in ended.filter(|container| !container.running()).skip(1).filter(|old| !is_needed(old)) {
            plan.actions.push(Action::Remove { id: old.id.clone() });
        }
    }
}

/// Plans the init containers. Returns true once the app containers may start.
fn init(pod: &Pod, observed: &Observed, memory: &Memory, now: i64, plan: &mut Plan) -> bool {
    for container in members::init(pod) {
        let current = observed.current(&container.name);
        if container.role == Role::Sidecar {
            tend(pod, &container, observed, memory, now, plan);
            let up = current.is_some_and(|current| current.running() && started(&container, memory, &current.id));
            // A sidecar that has started once does not hold up the later containers again.
            if !up && !has_successor(pod, observed, &container.name) {
                return false;
            }
            continue;
        }
        match current {
            Some(current) if current.exited() && current.exit_code == 0 => (),
            // It has succeeded, even if that record is lost.
            _ if has_successor(pod, observed, &container.name) => (),
            _ => {
                tend(pod, &container, observed, memory, now, plan);
                return false;
            }
        }
    }
    true
}

/// Whether the current sandbox has a container that comes after the init container `name`.
pub(super) fn has_successor(pod: &Pod, observed: &Observed, name: &str) -> bool {
    let later = members::init(pod).skip_while(|other| other.name != name).skip(1);
    later.chain(members::apps(pod)).any(|next| observed.current(&next.name).is_some())
}

/// True if the startup probe, if any, has passed.
pub fn started(container: &Container, memory: &Memory, id: &str) -> bool {
    memory.probed.get(id).map_or(container.startup_probe.is_none(), |probed| probed.started)
}

/// Plans one container towards its desired state: running, or finished for good.
fn tend(pod: &Pod, container: &Member<'_>, observed: &Observed, memory: &Memory, now: i64, plan: &mut Plan) {
    let start = |attempt| Action::Start { name: container.name.clone(), attempt };
    let Some(current) = observed.current(&container.name) else {
        if is_settled(pod, observed, memory, container) {
            return;
        }
        return later(memory, &container.name, now, plan, start(next_attempt(pod, observed, &container.name)));
    };
    match current.state {
        State::Running => {
            if let Some(why) = stop_reason(pod, container, current, memory) {
                plan.actions.push(Action::Stop { id: current.id.clone(), name: container.name.clone(), why });
            } else if memory.resize_error.is_none()
                && resize::action(pod, container, current, &memory.given) == Some(ResizeAction::InPlace)
            {
                let resize = Action::Resize { id: current.id.clone(), name: container.name.clone() };
                later(memory, &current.id, now, plan, resize);
            }
        }
        State::Created => {
            plan.actions.push(Action::Remove { id: current.id.clone() });
            later(memory, &container.name, now, plan, start(current.attempt));
        }
        State::Unknown => {
            let why = StopReason::Unknown;
            plan.actions.push(Action::Stop { id: current.id.clone(), name: container.name.clone(), why });
        }
        State::Exited if restarts(pod, container, current.exit_code) || memory.owes_restart(pod, current) => {
            match memory.may_restart_at(&container.name, current.finished_at) {
                Some((at, _)) if at > now => plan.wake_at(at),
                _ => later(memory, &container.name, now, plan, start(current.attempt.saturating_add(1))),
            }
        }
        State::Exited => (),
    }
}

/// Adds the action, or a wake-up time if it is in backoff.
fn later(memory: &Memory, name: &str, now: i64, plan: &mut Plan, start: Action) {
    match memory.trouble.get(name) {
        Some(trouble) if trouble.until > now => plan.wake_at(trouble.until),
        _ => plan.actions.push(start),
    }
}

fn stop_reason(pod: &Pod, container: &Member<'_>, current: &ObservedContainer, memory: &Memory) -> Option<StopReason> {
    // An init container runs to its end with the old image. If it were stopped, it might seem to have succeeded.
    let follows_spec = container.role != Role::Init && !memory.is_unconfirmed;
    if follows_spec && !current.hash.is_empty() && current.hash != hash(container) {
        return Some(StopReason::SpecChanged);
    }
    if resize::action(pod, container, current, &memory.given) == Some(ResizeAction::Restart) {
        return Some(StopReason::Resized);
    }
    memory.probed.get(&current.id)?.failed.clone()
}

/// Zero for the first container of a name; else one more than any that the runtime or the API knows of.
pub fn next_attempt(pod: &Pod, observed: &Observed, name: &str) -> u32 {
    let by_runtime = observed
        .containers
        .iter()
        .filter(|container| container.name == name)
        .map(|container| container.attempt.saturating_add(1))
        .max();
    let by_api = reported(pod)
        .filter(|status| status.name == name && was_created(status))
        .map(|status| u32::try_from(status.restart_count).unwrap_or(0).saturating_add(1))
        .max();
    by_runtime.max(by_api).unwrap_or(0)
}

/// Whether the container has ever existed. One that waits after the loss of its record has only a last state.
fn was_created(status: &ContainerStatus) -> bool {
    status.container_id.as_deref().is_some_and(|id| !id.is_empty())
        || status.last_state.as_ref().is_some_and(|state| state.terminated.is_some())
}

/// Identifies the parts of a container's spec that may change in place and demand a new container: name and image.
pub fn hash(container: &Container) -> String {
    use sha2::{Digest, Sha256};
    let mut hash = Sha256::new();
    hash.update(&container.name);
    hash.update([0]);
    hash.update(container.image.as_deref().unwrap_or_default());
    hex::encode(&hash.finalize()[..8])
}

#[cfg(test)]
mod tests;
