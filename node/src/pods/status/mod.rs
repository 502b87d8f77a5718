//! Computes a pod's status from its observed state and the worker's memory. No I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    HostIP, Pod, PodCondition, PodIP, PodStatus, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::observed::{Observed, ObservedContainer, State};
use super::plan::{self, Memory, Verdict};
use super::resize;
use super::restart_all::{self, RestartAll};
use crate::pod_spec::is_over;
use crate::pod_spec::members::{self, Member, Role};
use crate::pod_spec::resources::{self, Qos};

/// The inputs of a status, beside the pod.
pub struct Facts<'a> {
    pub observed: &'a Observed,
    pub memory: &'a Memory,
    /// `containerd`, the prefix of container ids.
    pub runtime: &'a str,
    pub host_ips: &'a [String],
    /// Termination messages of exited containers, by id.
    pub termination_messages: &'a BTreeMap<String, String>,
    /// The status last queued for sending, which the API may not show yet.
    pub reported: Option<&'a PodStatus>,
    /// Nanoseconds since the epoch.
    pub now: i64,
}

fn time(nanos: i64) -> Option<Time> {
    // Kubernetes' times have whole seconds.
    (nanos > 0).then(|| Timestamp::from_second(nanos / 1_000_000_000).ok().map(Time)).flatten()
}

/// Computes the whole status. Conditions that others own are preserved from `pod`.
///
/// Invariant: a terminal phase is reported only when nothing of the pod runs any more, because whoever sees it may
/// start a replacement that needs the pod's resources.
pub fn compute(pod: &Pod, facts: &Facts<'_>) -> PodStatus {
    let old = pod.status.clone().unwrap_or_default();
    if let Some(verdict) = facts.memory.verdict.as_ref().filter(|verdict| verdict.rejected) {
        return rejected(pod, &old, verdict, facts);
    }
    let statuses = |members: &mut dyn Iterator<Item = Member<'_>>| -> Vec<ContainerStatus> {
        members
            .map(|member| ContainerStatus {
                volume_mounts: volume_mounts(&member, facts.memory),
                ..container_status(pod, &member, &old, facts)
            })
            .collect()
    };
    let mut init = statuses(&mut members::init(pod));
    let mut apps = statuses(&mut members::apps(pod));
    let mut ephemeral = statuses(&mut members::ephemeral(pod));
    ephemeral.iter_mut().for_each(|status| (status.ready, status.started) = (false, None));
    let over = plan::is_ending(pod, facts.observed, facts.memory) && !facts.observed.anything_runs();
    if over {
        conclude(pod, &mut init, &mut apps);
    }
    let (phase, reason, message) = phase_to_report(pod, &old, &init, &apps, over, facts);
    let ips = ips(pod, &old, &phase, facts);
    let pod_level = facts.memory.pod_level.clone().filter(|has| *has != Default::default());
    let actual_resources = pod_level.or_else(|| {
        let is_resizing = resizing(pod, facts).iter().any(|condition| condition.kind == RESIZE[1]);
        let has_run = phase == "Running" || (is_final(&phase) && old.phase.as_deref() == Some("Running"));
        if is_resizing || is_over(pod) { old.resources.clone() } else { resources::status_totals(pod, has_run) }
    });
    let mut status = PodStatus {
        phase: Some(phase),
        reason,
        message,
        host_ip: facts.host_ips.first().cloned(),
        host_ips: Some(facts.host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect()),
        start_time: start_time(&old, facts),
        qos_class: Some(old.qos_class.clone().unwrap_or_else(|| Qos::of(pod).as_str().to_owned())),
        observed_generation: pod.metadata.generation,
        allocated_resources: resources::allocated(pod),
        resources: actual_resources,
        nominated_node_name: old.nominated_node_name.clone(),
        init_container_statuses: (!init.is_empty()).then_some(init),
        container_statuses: (!apps.is_empty()).then_some(apps),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        ..PodStatus::default()
    };
    status.conditions = Some(conditions(pod, &status, &old, facts));
    status
}

/// Returns the status of a pod that failed admission. It has no container statuses.
fn rejected(pod: &Pod, old: &PodStatus, verdict: &Verdict, facts: &Facts<'_>) -> PodStatus {
    const OURS: [&str; 5] = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready", "PodScheduled"];
    let others = old.conditions.iter().flatten().filter(|condition| !OURS.contains(&condition.type_.as_str()));
    PodStatus {
        phase: Some("Failed".to_owned()),
        reason: Some(verdict.reason.clone()),
        message: Some(format!("Pod was rejected: {}", verdict.message)),
        start_time: start_time(old, facts),
        qos_class: Some(old.qos_class.clone().unwrap_or_else(|| Qos::of(pod).as_str().to_owned())),
        observed_generation: pod.metadata.generation,
        conditions: Some(others.cloned().collect()),
        ..PodStatus::default()
    }
}

/// Returns the earliest known start time. The API may lack it so far, and so may the checkpoint of a restarted agent.
fn start_time(old: &PodStatus, facts: &Facts<'_>) -> Option<Time> {
    let known = facts.reported.into_iter().chain([old]).filter_map(|status| status.start_time.clone());
    let first_sandbox = || facts.observed.sandboxes.iter().filter_map(|sandbox| time(sandbox.created_at)).min();
    known.min().or_else(first_sandbox).or_else(|| time(facts.now))
}

fn ips(pod: &Pod, old: &PodStatus, phase: &str, facts: &Facts<'_>) -> Vec<String> {
    let host_network = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
    // A short-lived pod may end before the API shows its address.
    let last = facts.reported.and_then(|reported| reported.pod_ips.as_ref()).or(old.pod_ips.as_ref());
    let known = || last.into_iter().flatten().map(|ip| ip.ip.clone()).collect();
    let observed = facts.observed.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
    match (host_network, facts.observed.sandbox()) {
        (true, Some(_)) => facts.host_ips.to_vec(),
        (true, None) => known(),
        (false, _) if observed.is_empty() && is_final(phase) => known(),
        (false, _) => observed,
    }
}

fn is_final(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

fn end_of(state: Option<&ContainerState>) -> Option<&ContainerStateTerminated> {
    state.and_then(|state| state.terminated.as_ref())
}

fn waits(status: &ContainerStatus) -> bool {
    status.state.as_ref().is_none_or(|state| state.running.is_none() && state.terminated.is_none())
}

/// Phase, reason and message.
fn phase_to_report(
    pod: &Pod,
    old: &PodStatus,
    init: &[ContainerStatus],
    apps: &[ContainerStatus],
    over: bool,
    facts: &Facts<'_>,
) -> (String, Option<String>, Option<String>) {
    if is_over(pod) && facts.memory.verdict.is_none() {
        return (old.phase.clone().unwrap_or_default(), old.reason.clone(), old.message.clone());
    }
    let (phase, reason, message) = match &facts.memory.verdict {
        Some(verdict) => {
            ("Failed", Some(verdict.reason.clone()), Some(verdict.message.clone()).filter(|text| !text.is_empty()))
        }
        None => match phase(pod, init, apps, facts) {
            // A deleted pod gets a terminal phase too, even if its containers would have been restarted.
            phase if over && !is_final(phase) => {
                let done = apps.iter().all(|app| end_of(app.state.as_ref()).is_some_and(|end| end.exit_code == 0));
                (if done && !apps.is_empty() { "Succeeded" } else { "Failed" }, None, None)
            }
            phase => (phase, None, None),
        },
    };
    if is_final(phase) && !over {
        let before = facts.reported.unwrap_or(old);
        let phase = before.phase.clone().filter(|phase| !phase.is_empty()).unwrap_or_else(|| "Pending".to_owned());
        return (phase, before.reason.clone(), before.message.clone());
    }
    (phase.to_owned(), reason, message)
}

fn phase(pod: &Pod, init: &[ContainerStatus], apps: &[ContainerStatus], facts: &Facts<'_>) -> &'static str {
    let observed = facts.observed;
    let restarts = |member: &Member<'_>, end: &ContainerStateTerminated| {
        plan::restarts(pod, member, end.exit_code)
            || observed.latest(&member.name).is_some_and(|latest| {
                // A container that was created but not started yet still shows its predecessor's exit.
                latest.state == State::Created
                    || restart_all::is_superseded(latest)
                    || facts.memory.owes_restart(pod, latest)
            })
    };
    let began = apps.iter().any(|app| app.container_id.is_some());
    let (mut waiting, mut running, mut ended, mut succeeded, mut restarting) = (0, 0, 0, 0, 0);
    for (member, status) in members::init(pod).zip(init) {
        let last = end_of(status.last_state.as_ref());
        let runs = status.state.as_ref().is_some_and(|state| state.running.is_some());
        match (member.role, end_of(status.state.as_ref()).or(last)) {
            (Role::Sidecar, _) if runs => {
                running += 1;
                waiting += usize::from(status.started != Some(true) && !began);
            }
            (Role::Sidecar, None) => waiting += 1,
            (Role::Sidecar, Some(_)) => (),
            (_, Some(end)) if !runs => {
                if end.exit_code != 0 && !restarts(&member, end) {
                    return "Failed";
                }
            }
            // Init containers run again in a new sandbox.
            _ if runs && RestartAll::of(pod, observed).is_none() => waiting += 1,
            _ => waiting += usize::from(!began),
        }
    }
    for (member, status) in members::apps(pod).zip(apps) {
        let last = end_of(status.last_state.as_ref());
        if status.state.as_ref().is_some_and(|state| state.running.is_some()) {
            running += 1;
        } else if let Some(end) = end_of(status.state.as_ref()).or(last) {
            ended += 1;
            succeeded += usize::from(end.exit_code == 0);
            restarting += usize::from(restarts(&member, end));
        } else {
            waiting += 1;
        }
    }
    match () {
        () if waiting > 0 => "Pending",
        () if running > 0 || restarting > 0 => "Running",
        () if ended == 0 => "Pending",
        () if ended == succeeded => "Succeeded",
        () => "Failed",
    }
}

/// Marks containers as terminated in a pod that has stopped: the app containers if initialisation was complete, and the
/// init containers up to the last one that started. The others stay waiting.
fn conclude(pod: &Pod, init: &mut [ContainerStatus], apps: &mut [ContainerStatus]) {
    let touched = |status: &ContainerStatus| !waits(status) || end_of(status.last_state.as_ref()).is_some();
    let last_succeeded = members::init(pod).zip(init.iter()).last().is_none_or(|(member, status)| match member.role {
        Role::Sidecar => touched(status),
        _ => [&status.state, &status.last_state]
            .into_iter()
            .any(|state| end_of(state.as_ref()).is_some_and(|end| end.exit_code == 0 && !follows_deletion(pod, end))),
    });
    if last_succeeded || apps.iter().any(touched) {
        apps.iter_mut().for_each(end_unseen);
    }
    let begun = init.iter().rposition(touched).map_or(1, |index| index + 1).min(init.len());
    init[..begun].iter_mut().for_each(end_unseen);
}

/// Whether a container ended after its pod's deletion, so that its exit code may only be its response to SIGTERM.
fn follows_deletion(pod: &Pod, end: &ContainerStateTerminated) -> bool {
    let (Some(deadline), Some(finished)) = (&pod.metadata.deletion_timestamp, &end.finished_at) else { return false };
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    finished.0.as_second() >= deadline.0.as_second().saturating_sub(grace)
}

/// Marks a container whose exit was not observed as terminated.
fn end_unseen(status: &mut ContainerStatus) {
    let state = status.state.take().unwrap_or_default();
    if state.terminated.is_some() {
        status.state = Some(state);
        return;
    }
    (status.ready, status.started) = (false, Some(false));
    status.state = Some(ended_state(ContainerStateTerminated {
        exit_code: plan::UNSEEN_END,
        reason: Some("ContainerStatusUnknown".to_owned()),
        message: Some("The container could not be located when the pod was terminated".to_owned()),
        started_at: state.running.and_then(|running| running.started_at),
        ..ContainerStateTerminated::default()
    }));
}

fn container_status(pod: &Pod, container: &Member<'_>, old: &PodStatus, facts: &Facts<'_>) -> ContainerStatus {
    let reported = [&old.container_statuses, &old.init_container_statuses, &old.ephemeral_container_statuses];
    let old = reported.into_iter().flatten().flatten().find(|old| old.name == container.name);
    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        restart_count: old.map_or(0, |old| old.restart_count),
        started: Some(false),
        ..ContainerStatus::default()
    };
    let Some(latest) = facts.observed.latest(&container.name) else {
        let ending = plan::is_ending(pod, facts.observed, facts.memory);
        if let Some(old) = old.filter(|_| ending || plan::is_settled(pod, facts.observed, facts.memory, container)) {
            // The last known status of a container whose record the runtime has already dropped.
            let ready = container.role == Role::Init && old.ready;
            let mut last = ContainerStatus { ready, started: Some(false), ..old.clone() };
            if !ending {
                end_unseen(&mut last);
            }
            return last;
        }
        if container.role == Role::Init && plan::has_successor(pod, facts.observed, &container.name) {
            // Its record is lost, but no later container would have started if it had not succeeded.
            status.state = old.and_then(|old| old.state.clone()).filter(|state| state.terminated.is_some());
            status.state.get_or_insert_with(|| {
                ended_state(ContainerStateTerminated {
                    reason: Some("Completed".to_owned()),
                    ..ContainerStateTerminated::default()
                })
            });
            status.ready = true;
            return status;
        }
        status.state = Some(waiting(container, pod, facts));
        // The runtime has lost the earlier container, so its status becomes the last state.
        status.last_state = old.and_then(past_of);
        return status;
    };
    status.restart_count = i32::try_from(latest.attempt).unwrap_or(i32::MAX);
    status.container_id = Some(format!("{}://{}", facts.runtime, latest.id));
    if !latest.image.is_empty() && !latest.image.starts_with("sha256:") {
        status.image.clone_from(&latest.image);
    }
    status.image_id.clone_from(&latest.image_id);
    if container.role != Role::Ephemeral {
        let wanted = container.resources.clone().unwrap_or_default();
        status.allocated_resources.clone_from(&wanted.requests);
        status.resources = Some(facts.memory.given.get(&latest.id).map_or(wanted, |given| given.own.clone()));
    }
    let previous = facts.observed.before(latest).map(|previous| terminated(previous, facts));
    status.last_state = previous.map(ended_state).or_else(|| {
        let old = old?;
        if old.container_id == status.container_id { old.last_state.clone() } else { past_of(old) }
    });
    match latest.state {
        State::Running => {
            status.started = Some(plan::started(container, facts.memory, &latest.id));
            // An init container is ready only once it has succeeded.
            status.ready = container.role != Role::Init
                && status.started == Some(true)
                && facts
                    .memory
                    .probed
                    .get(&latest.id)
                    .map_or(container.readiness_probe.is_none(), |probed| probed.ready);
            let running = ContainerStateRunning { started_at: time(latest.started_at) };
            status.state = Some(ContainerState { running: Some(running), ..ContainerState::default() });
        }
        State::Created | State::Unknown => status.state = Some(waiting(container, pod, facts)),
        State::Exited => exited(pod, container, latest, facts, &mut status),
    }
    status
}

fn volume_mounts(container: &Container, memory: &Memory) -> Option<Vec<VolumeMountStatus>> {
    let mounts = container.volume_mounts.as_ref().filter(|mounts| !mounts.is_empty())?;
    let statuses = mounts.iter().map(|mount| {
        let mut status = VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            ..VolumeMountStatus::default()
        };
        if mount.read_only == Some(true) {
            let is_recursive = wants_recursive_read_only(mount) && memory.recursive_read_only == Some(true);
            status.read_only = Some(true);
            status.recursive_read_only = Some(if is_recursive { "Enabled" } else { "Disabled" }.to_owned());
        }
        status
    });
    Some(statuses.collect())
}

pub(super) fn wants_recursive_read_only(mount: &VolumeMount) -> bool {
    matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"))
}

/// Returns the last state for the successor of a container that the runtime no longer has.
fn past_of(old: &ContainerStatus) -> Option<ContainerState> {
    let state = old.state.as_ref()?;
    if let Some(running) = &state.running {
        return Some(ended_state(ContainerStateTerminated {
            exit_code: plan::UNSEEN_END,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some("The container was running, but the runtime no longer has a record of it".to_owned()),
            started_at: running.started_at.clone(),
            ..ContainerStateTerminated::default()
        }));
    }
    if state.terminated.is_some() { Some(state.clone()) } else { old.last_state.clone() }
}

fn exited(
    pod: &Pod,
    container: &Member<'_>,
    latest: &ObservedContainer,
    facts: &Facts<'_>,
    status: &mut ContainerStatus,
) {
    let end = terminated(latest, facts);
    let has_trouble = facts.memory.trouble.contains_key(&container.name);
    if restart_all::is_superseded(latest) {
        status.last_state = Some(ended_state(end));
        status.state = Some(if has_trouble {
            waiting(container, pod, facts)
        } else {
            waiting_state("RestartingAllContainers", None)
        });
        return;
    }
    status.ready = container.role == Role::Init && end.exit_code == 0;
    let restarts_by_policy = plan::restarts(pod, container, end.exit_code);
    let again = (restarts_by_policy || facts.memory.owes_restart(pod, latest))
        && !plan::is_ending(pod, facts.observed, facts.memory);
    let held = facts.memory.may_restart_at(&container.name, latest.finished_at).filter(|(at, _)| *at > facts.now);
    match (again, held) {
        (true, Some((_, delay))) => {
            status.last_state = Some(ended_state(end));
            status.state = Some(waiting_state("CrashLoopBackOff", Some(crash_message(pod, container, delay))));
        }
        // The API never lets a container leave the state `terminated` against its restart policy.
        (true, None) if has_trouble || !restarts_by_policy => {
            status.last_state = Some(ended_state(end));
            status.state = Some(waiting(container, pod, facts));
        }
        _ => status.state = Some(ended_state(end)),
    }
}

/// Returns the message for `CrashLoopBackOff`.
fn crash_message(pod: &Pod, container: &Container, delay: i64) -> String {
    let seconds = delay / 1_000_000_000;
    let shown = if seconds < 60 { format!("{seconds}s") } else { format!("{}m{}s", seconds / 60, seconds % 60) };
    format!("back-off {shown} restarting failed container={} pod={}", container.name, identity(pod))
}

/// Returns the message of the `BackOff` event. It has no duration, because only identical events are aggregated.
pub fn crash_event(pod: &Pod, container: &Container) -> String {
    format!("Back-off restarting failed container {} in pod {}", container.name, identity(pod))
}

fn identity(pod: &Pod) -> String {
    let meta = &pod.metadata;
    let part = |value: &Option<String>| value.clone().unwrap_or_default();
    format!("{}_{}({})", part(&meta.name), part(&meta.namespace), part(&meta.uid))
}

fn terminated(container: &ObservedContainer, facts: &Facts<'_>) -> ContainerStateTerminated {
    let words = facts.termination_messages.get(&container.id).cloned().filter(|words| !words.is_empty());
    let reason = match (container.reason.as_str(), container.exit_code) {
        ("", 0) => "Completed",
        ("", _) => "Error",
        (reason, _) => reason,
    };
    ContainerStateTerminated {
        container_id: Some(format!("{}://{}", facts.runtime, container.id)),
        exit_code: container.exit_code,
        reason: Some(reason.to_owned()),
        message: words.or_else(|| Some(container.message.clone()).filter(|message| !message.is_empty())),
        started_at: time(container.started_at),
        finished_at: time(container.finished_at),
        signal: None,
    }
}

fn ended_state(end: ContainerStateTerminated) -> ContainerState {
    ContainerState { terminated: Some(end), ..ContainerState::default() }
}

fn waiting_state(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting { reason: Some(reason.to_owned()), message };
    ContainerState { waiting: Some(waiting), ..ContainerState::default() }
}

fn waiting(container: &Container, pod: &Pod, facts: &Facts<'_>) -> ContainerState {
    if let Some(trouble) = facts.memory.trouble.get(&container.name) {
        return waiting_state(trouble.reason, Some(trouble.message.clone()));
    }
    let has_init =
        pod.spec.as_ref().and_then(|spec| spec.init_containers.as_ref()).is_some_and(|init| !init.is_empty());
    waiting_state(if has_init { "PodInitializing" } else { "ContainerCreating" }, None)
}

struct Wanted {
    kind: &'static str,
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

fn conditions(pod: &Pod, status: &PodStatus, old: &PodStatus, facts: &Facts<'_>) -> Vec<PodCondition> {
    let phase = status.phase.as_deref().unwrap_or_default();
    let wanted = [
        sandboxed(facts),
        initialized(pod, status, phase),
        containers_ready(pod, status, phase),
        ready(pod, status, old, phase),
        Wanted { kind: "PodScheduled", status: true, reason: None, message: None },
    ];
    let mut conditions: Vec<PodCondition> = old.conditions.clone().unwrap_or_default();
    let resizing = resizing(pod, facts);
    let evicted = facts.memory.verdict.as_ref().filter(|verdict| verdict.is_disruption).map(|verdict| Wanted {
        kind: "DisruptionTarget",
        status: true,
        reason: Some("TerminationByKubelet"),
        message: Some(match verdict.reason.as_str() {
            crate::evictions::PREEMPTING => crate::evictions::PREEMPTED_CONDITION.to_owned(),
            _ => verdict.message.clone(),
        }),
    });
    conditions.retain(|condition| {
        !RESIZE.contains(&condition.type_.as_str()) || resizing.iter().any(|want| want.kind == condition.type_)
    });
    for want in wanted.into_iter().chain(resizing).chain(evicted).chain(restarting(pod, facts)) {
        let value = if want.status { "True" } else { "False" };
        let index = conditions.iter().position(|condition| condition.type_ == want.kind);
        let previous = index.and_then(|index| conditions.get(index)).filter(|condition| condition.status == value);
        let since = previous.and_then(|condition| condition.last_transition_time.clone()).or_else(|| time(facts.now));
        let fresh = PodCondition {
            type_: want.kind.to_owned(),
            status: value.to_owned(),
            reason: want.reason.map(str::to_owned),
            message: want.message,
            last_transition_time: since,
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        };
        match index {
            Some(index) => conditions[index] = fresh,
            None => conditions.push(fresh),
        }
    }
    conditions
}

/// The condition of a pod that has a `RestartAllContainers` rule.
fn restarting(pod: &Pod, facts: &Facts<'_>) -> Option<Wanted> {
    restart_all::is_possible(pod).then(|| {
        let is_pending = RestartAll::of(pod, facts.observed).is_some_and(|restart| restart.first.is_none());
        let status = is_pending && !plan::is_ending(pod, facts.observed, facts.memory);
        let message = status.then(|| "container exited with restart policy rule".to_owned());
        Wanted {
            kind: "AllContainersRestarting",
            status,
            reason: status.then_some("RestartAllContainersStarted"),
            message,
        }
    })
}

pub(super) const RESIZE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// Whether the agent maintains this condition.
pub(super) fn is_own(condition: &PodCondition) -> bool {
    match condition.type_.as_str() {
        "PodReadyToStartContainers" | "Initialized" | "ContainersReady" | "Ready" | "PodScheduled" => true,
        "DisruptionTarget" => condition.reason.as_deref() == Some("TerminationByKubelet"),
        other => other == "AllContainersRestarting" || RESIZE.contains(&other),
    }
}

/// Returns the resize conditions, which exist only while a resize is pending or in progress.
fn resizing(pod: &Pod, facts: &Facts<'_>) -> Vec<Wanted> {
    let pending = facts.memory.pending.iter().map(|pending| Wanted {
        kind: RESIZE[0],
        status: true,
        reason: Some(pending.reason),
        message: Some(pending.message.clone()),
    });
    let mut open = members::all(pod).filter_map(|container| {
        let current = facts.observed.current(&container.name).filter(|current| current.running())?;
        resize::action(pod, &container, current, &facts.memory.given).map(|_| &current.id)
    });
    let (container, pod_level) = (open.next(), facts.memory.pod_level.as_ref());
    let under_way = (container.is_some() || pod_level.is_some_and(|has| *has != resize::pod_level(pod))).then(|| {
        let trouble = container.and_then(|id| facts.memory.trouble.get(id)).map(|trouble| trouble.message.clone());
        let message = facts.memory.resize_error.clone().or(trouble);
        Wanted { kind: RESIZE[1], status: true, reason: message.as_ref().map(|_| "Error"), message }
    });
    pending.chain(under_way).collect()
}

fn sandboxed(facts: &Facts<'_>) -> Wanted {
    let kind = "PodReadyToStartContainers";
    if facts.observed.sandbox().is_some() {
        return Wanted { kind, status: true, reason: None, message: None };
    }
    let message =
        if facts.observed.sandboxes.is_empty() { "no pod sandbox exists" } else { "pod sandbox is not ready" };
    Wanted { kind, status: false, reason: Some("PodSandboxNotReady"), message: Some(message.to_owned()) }
}

fn initialized(pod: &Pod, status: &PodStatus, phase: &str) -> Wanted {
    let kind = "Initialized";
    if phase == "Succeeded" {
        return Wanted { kind, status: true, reason: Some("PodCompleted"), message: None };
    }
    let began = status.container_statuses.iter().flatten().any(|app| app.container_id.is_some());
    let open: Vec<&str> = members::init(pod)
        .zip(status.init_container_statuses.iter().flatten())
        .filter(|(member, status)| match member.role {
            Role::Sidecar => status.started != Some(true),
            _ => !status.ready,
        })
        .map(|(_, status)| status.name.as_str())
        .collect();
    if began || open.is_empty() {
        return Wanted { kind, status: true, reason: None, message: None };
    }
    let message = format!("containers with incomplete status: [{}]", open.join(" "));
    Wanted { kind, status: false, reason: Some("ContainersNotInitialized"), message: Some(message) }
}

fn containers_ready(pod: &Pod, status: &PodStatus, phase: &str) -> Wanted {
    let kind = "ContainersReady";
    match phase {
        "Succeeded" => return Wanted { kind, status: false, reason: Some("PodCompleted"), message: None },
        "Failed" => return Wanted { kind, status: false, reason: Some("PodFailed"), message: None },
        _ => (),
    }
    let init = members::init(pod).zip(status.init_container_statuses.iter().flatten());
    let unready: Vec<&str> = init
        .filter(|(member, _)| member.role == Role::Sidecar)
        .map(|(_, status)| status)
        .chain(status.container_statuses.iter().flatten())
        .filter(|status| !status.ready)
        .map(|status| status.name.as_str())
        .collect();
    if unready.is_empty() {
        return Wanted { kind, status: true, reason: None, message: None };
    }
    let message = format!("containers with unready status: [{}]", unready.join(" "));
    Wanted { kind, status: false, reason: Some("ContainersNotReady"), message: Some(message) }
}

fn ready(pod: &Pod, status: &PodStatus, old: &PodStatus, phase: &str) -> Wanted {
    let containers = containers_ready(pod, status, phase);
    if !containers.status {
        return Wanted { kind: "Ready", ..containers };
    }
    let open: Vec<String> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.readiness_gates.iter().flatten())
        .filter_map(|gate| {
            let name = &gate.condition_type;
            let condition = old.conditions.iter().flatten().find(|condition| condition.type_ == *name);
            match condition.map(|condition| condition.status.as_str()) {
                Some("True") => None,
                Some(other) => Some(format!("the status of pod readiness gate {name:?} is not \"True\", but {other}")),
                None => Some(format!("corresponding condition of pod readiness gate {name:?} does not exist.")),
            }
        })
        .collect();
    if open.is_empty() {
        return Wanted { kind: "Ready", status: true, reason: None, message: None };
    }
    Wanted { kind: "Ready", status: false, reason: Some("ReadinessGatesNotReady"), message: Some(open.join(", ")) }
}

#[cfg(test)]
mod tests;
