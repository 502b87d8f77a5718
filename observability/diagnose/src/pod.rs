//! Explains why a pod does not run or is stuck terminating, by checking the stages of its lifecycle in order.

use serde_json::Value;

use crate::container::Facts;
use crate::finding::{Cause, Finding, LogRef, Verdict};
use crate::inquiry::{
    Events, Found, Inquiry, age, condition, is_terminating, items, joined, number, quoted, span, text,
};
use crate::kind::{Kind, ObjectRef};
use crate::symptoms::Member;
use crate::{
    container, contention, dependency, dns, fencing, image, local_volume, log, node, policy, references, scheduling,
    sockets, symptoms,
};

/// How many seconds a container may wait before it is suspected of waiting for ever.
const PATIENCE: i64 = 60;
/// The seconds of a ready container's log, and the last lines of them, that are searched for errors.
const RECENT_SECONDS: u32 = 120;
const RECENT_LINES: usize = 6;
/// Error fragments that suggest dropped packets.
const TIMEOUT_WORDS: [&str; 4] = ["timed out", "timeout", "etimedout", "deadline exceeded"];

/// The warnings that keep a pod's containers from being created: Event reasons, cause and next step.
const BEFORE_CONTAINERS: [(&[&str], Cause, &str); 3] = [
    (&["FailedMount"], Cause::Volume, "Fix the volume, or the pod's use of it."),
    (
        &["FailedAttachVolume", "SlowMount"],
        Cause::Volume,
        "Look at the log of the storage driver, and at: kubectl get volumeattachments",
    ),
    (
        &["FailedCreatePodSandBox"],
        Cause::Sandbox,
        "Look at the logs of the agent and of the container runtime on that node.",
    ),
];

pub async fn explain(inquiry: &mut Inquiry<'_>, pod: &Value) -> Finding {
    let (me, node_name) = (ObjectRef::of(Kind::Pod, pod), text(pod, "/spec/nodeName"));
    let phase = text(pod, "/status/phase");
    let state = match (is_terminating(pod), is_ready(pod), phase) {
        (true, ..) => "is being deleted",
        (_, true, _) => "is ready",
        (_, _, "Succeeded") => "has succeeded",
        (_, _, "Failed") => "has failed",
        (_, _, "Running") => "is not ready",
        _ => "waits",
    };
    inquiry.note(
        &me,
        if node_name.is_empty() { format!("{state}, without a node") } else { format!("{state} on {node_name}") },
    );
    if node_name.is_empty() && !is_terminating(pod) {
        return scheduling::explain(inquiry, pod).await;
    }
    let is_over = matches!(phase, "Succeeded" | "Failed");
    if (is_terminating(pod) || !(is_over || is_ready(pod)))
        && let Some(finding) = of_node(inquiry, &me, pod, node_name).await
    {
        return finding;
    }
    let events = inquiry.events(pod).await;
    if is_terminating(pod) {
        return terminating(&me, pod, &events);
    }
    let tiny_limit =
        || containers(pod).find_map(|(spec, _)| container::tiny_limit(Member { pod, spec })).filter(|_| !is_ready(pod));
    if let Some(finding) = tiny_limit().or_else(|| ended(&me, pod)) {
        return finding;
    }
    if let Some(finding) = before_containers(&me, pod, &events) {
        if let Some(finding) = local_volume::of_directory(inquiry, pod, &events).await {
            return finding;
        }
        // The mount times out while the volume cannot be attached, so the cause is not always the newest Event.
        let (_, message) = events.last(&["FailedAttachVolume", "SuccessfulAttachVolume"]).unwrap_or_default();
        let messages = format!("{message} {}", finding.sentence);
        return contention::of_message(inquiry, pod, &messages).await.unwrap_or(finding);
    }
    let inspection = match events.newest("Unhealthy") {
        Some(_) if !is_over => sockets::inspect(inquiry, pod, "").await.ok(),
        _ => None,
    };
    let sockets = inspection.and_then(|inspection| inspection.sockets);
    let findings = containers(pod).filter_map(|(spec, status)| {
        let facts = Facts { me: &me, member: Member { pod, spec }, status, events: &events, sockets: sockets.as_ref() };
        Some((container::explain(facts)?, facts))
    });
    match findings.min_by_key(|(finding, _)| std::cmp::Reverse(finding.verdict)) {
        Some((finding, facts)) if finding.cause == Cause::Image => {
            image::explain(inquiry, &me, facts.member, finding).await
        }
        Some((finding, facts)) => with_log(inquiry, facts, finding).await,
        None => match held_open(pod) {
            Some(finding) => finding,
            None if is_ready(pod) => of_ready(inquiry, &me, pod).await,
            None => settled(&me, pod),
        },
    }
}

/// Whether its status shows a problem.
pub fn is_suspect(pod: &Value) -> bool {
    let is_flapping = containers(pod).any(|(_, status)| container::is_flapping(status));
    is_flapping || !(is_ready(pod) || text(pod, "/status/phase") == "Succeeded")
}

pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready", "True").is_some()
}

/// Of `pods` that are not ready or keep restarting, the one most likely to show a cause: one that has failed before one that is just
/// starting, then the newest.
pub fn worst(pods: &[Value]) -> Option<&Value> {
    let has_failed = |pod: &Value| {
        let is_stuck = |status: &Value| !container::STARTING.contains(&text(status, "/state/waiting/reason"));
        condition(pod, "PodScheduled", "False").is_some()
            || containers(pod).any(|(_, status)| is_stuck(status) || status["restartCount"] != 0)
    };
    let unready = pods.iter().filter(|pod| is_suspect(pod));
    unready.max_by_key(|pod| {
        (
            !is_terminating(pod),
            text(pod, "/status/phase") != "Failed",
            has_failed(pod),
            text(pod, "/metadata/creationTimestamp"),
        )
    })
}

/// Spec and status of each container that has a status, init containers first.
fn containers(pod: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    let lists =
        [("/spec/initContainers", "/status/initContainerStatuses"), ("/spec/containers", "/status/containerStatuses")];
    lists.into_iter().flat_map(move |(specs, statuses)| {
        items(pod, specs)
            .iter()
            .filter_map(move |spec| Some((spec, items(pod, statuses).iter().find(|one| one["name"] == spec["name"])?)))
    })
}

/// Returns the finding about the pod's node, if that is missing or not ready.
async fn of_node(inquiry: &mut Inquiry<'_>, me: &ObjectRef, pod: &Value, name: &str) -> Option<Finding> {
    if name.is_empty() {
        return None;
    }
    match inquiry.find(&me.beside(Kind::Node, name).path()).await {
        Found::Object(found) if condition(&found, "Ready", "True").is_none() => {
            let mut finding = node::explain(inquiry, &found);
            if let Some(sentence) = fencing::of_pod(pod, &found) {
                finding.sentence = format!("{} {sentence}", finding.sentence);
            }
            Some(finding)
        }
        // The scheduler or the node sets this condition, so the node has existed.
        Found::Missing if condition(pod, "PodScheduled", "True").is_some() => {
            let next = "The pod is deleted within a minute. If it has a controller, that replaces it.";
            Some(Finding::broken(Cause::Node, format!("Its node {name} was removed."), next))
        }
        Found::Missing => {
            let next = "Name a node of `kubectl get nodes` in spec.nodeName, or leave that field to the scheduler.";
            Some(Finding::broken(
                Cause::Node,
                format!("The pod is meant for the node {name}, and there is none of that name."),
                next,
            ))
        }
        _ => None,
    }
}

fn terminating(me: &ObjectRef, pod: &Value, events: &Events) -> Finding {
    if let Some((_, message)) = events.last(&["FailedUnmount"]) {
        return Finding::broken(
            Cause::Volume,
            format!("A volume cannot be unmounted: {}.", quoted(message)),
            "Look at the log of the storage driver.",
        );
    }
    let runs = containers(pod).any(|(_, status)| status["state"]["running"].is_object());
    match held(me, pod) {
        Some(finding) if !runs => finding,
        _ => {
            let has_hook = items(pod, "/spec/containers").iter().any(|one| one["lifecycle"]["preStop"].is_object());
            let why =
                if has_hook { "run their preStop hook, or ignore SIGTERM" } else { "have not ended on SIGTERM yet" };
            let grace = span(number(pod, "/metadata/deletionGracePeriodSeconds"));
            Finding::waiting(format!(
                "Its containers {why}. They are killed after the termination grace period of {grace}."
            ))
        }
    }
}

/// The finding about an object that is being deleted and has finalizers.
pub fn held(me: &ObjectRef, object: &Value) -> Option<Finding> {
    let finalizers = Some(joined(items(object, "/metadata/finalizers"))).filter(|names| !names.is_empty())?;
    let remove = me.kubectl(format_args!("patch {me} --type=merge -p '{{\"metadata\":{{\"finalizers\":null}}}}'"));
    let next = format!(
        "Bring back the controller that is to remove it. If that is gone for good, and what it cleans up may stay: {remove}"
    );
    Some(Finding::broken(Cause::Finalizer, format!("{me} is held by the finalizer {finalizers}."), next))
}

/// Returns the finding about a pod that its node has terminated or rejected.
fn ended(me: &ObjectRef, pod: &Value) -> Option<Finding> {
    let (reason, message) = (text(pod, "/status/reason"), quoted(text(pod, "/status/message")));
    let (cause, next) = match (text(pod, "/status/phase"), reason) {
        ("Succeeded", _) => return Some(Finding::fine("All its containers have ended with success.")),
        ("Failed", "Evicted") => (
            Cause::Evicted,
            "Give the pod requests and limits for what it really takes, or free resources on the node.".to_owned(),
        ),
        ("Failed", "DeadlineExceeded") => {
            (Cause::Deadline, "Raise activeDeadlineSeconds, or find out why it takes so long.".to_owned())
        }
        ("Failed", reason) if reason.starts_with("OutOf") => {
            (Cause::NoRoom, "Leave the choice of the node to the scheduler, or lower the requests.".to_owned())
        }
        ("Failed", reason) if !reason.is_empty() => (
            Cause::Node,
            format!("Remove the pod, so that it can be recreated: {}", me.kubectl(format_args!("delete {me}"))),
        ),
        _ => return None,
    };
    Some(Finding::broken(cause, format!("Its node has ended it ({reason}): {message}."), next))
}

/// The finding about a pod whose volumes or sandbox are not there.
fn before_containers(me: &ObjectRef, pod: &Value, events: &Events) -> Option<Finding> {
    let lacks_sandbox = match text(pod, "/status/phase") {
        "Pending" => condition(pod, "PodReadyToStartContainers", "True").is_none(),
        // A pod keeps this phase while it is started again after a reboot.
        "Running" => condition(pod, "PodReadyToStartContainers", "False").is_some(),
        _ => false,
    };
    if !lacks_sandbox {
        return None;
    }

    let (reason, message) = events.last(&BEFORE_CONTAINERS.map(|(reasons, ..)| reasons).concat())?;
    let (_, cause, next) = BEFORE_CONTAINERS.iter().find(|(reasons, ..)| reasons.contains(&reason))?;
    Some(container::missing(me, message).unwrap_or_else(|| {
        Finding::broken(*cause, format!("The node cannot prepare the pod: {}.", quoted(message)), *next)
    }))
}

/// Looks for the cause behind a finding in the container's log.
async fn with_log(inquiry: &mut Inquiry<'_>, facts: Facts<'_>, finding: Finding) -> Finding {
    let (Some(location), Facts { me, member, status, .. }) = (finding.log.clone(), facts) else { return finding };
    let is_waiting = finding.verdict == Verdict::Waiting;
    if is_waiting && age(text(status, "/state/running/startedAt")).is_none_or(|age| age < PATIENCE) {
        return finding;
    }
    let log = inquiry.log(me, &location, None).await;
    let mut cause = match finding.cause {
        Cause::OutOfMemory | Cause::Command => None,
        // A running container has got past the errors at its start.
        Cause::ReadinessProbe | Cause::LivenessProbe | Cause::InProgress => {
            of_log(inquiry, member, &last_lines(&log)).await
        }
        _ => of_log(inquiry, member, &log).await,
    };
    if cause.is_none() && is_waiting {
        // Scripts that wait for a Service often hide their errors.
        for address in log::addresses(&member.command().join(" ")).iter().filter(|one| !one.is_loopback()).take(3) {
            if cause.is_none() {
                cause = dependency::explain(inquiry, member.pod, address).await;
            }
        }
    }
    let line = log::error_line(&log).map(quoted);
    match (cause, line) {
        (Some(cause), line) => {
            let logged =
                line.filter(|line| !cause.sentence.contains(line)).map(|line| format!(" Its log says: {line}"));
            inquiry.note(me, finding.sentence + &logged.unwrap_or_default());
            Finding { log: cause.log.clone().or(Some(location)), ..cause }
        }
        (None, Some(line)) => Finding { sentence: format!("{} Its log says: {line}", finding.sentence), ..finding },
        (None, None) => finding,
    }
}

fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(RECENT_LINES)..].join("\n")
}

/// A log line only raises a suspicion. It becomes the cause if the cluster's objects confirm it, or if it is unambiguous.
async fn of_log(inquiry: &mut Inquiry<'_>, member: Member<'_>, log: &str) -> Option<Finding> {
    let lower = log.to_lowercase();
    if let Some(host) = lower.lines().rev().find_map(dns::unresolved)
        && let Some(finding) = dns::explain(inquiry, member.pod, host).await
    {
        return Some(finding);
    }
    if let Some(finding) = contention::of_lock(inquiry, member, log).await {
        return Some(finding);
    }
    if let Some(finding) = references::explain(inquiry, member, log).await.or_else(|| symptoms::explain(member, log)) {
        return Some(finding);
    }
    if let Some(address) = log::failed_connection(log)
        && let Some(finding) = dependency::explain(inquiry, member.pod, &address).await
    {
        return Some(finding);
    }
    log::line_with(log, &TIMEOUT_WORDS)?;
    policy::egress_blocked(inquiry, member.pod).await
}

/// Without a probe a pod is ready whatever its application does, so look for errors that its log keeps ending with.
async fn of_ready(inquiry: &mut Inquiry<'_>, me: &ObjectRef, pod: &Value) -> Finding {
    let mut worst = Finding::fine("It runs and is ready.");
    for spec in items(pod, "/spec/containers").iter().take(4) {
        let member = Member { pod, spec };
        let location = LogRef { pod: me.name.clone(), container: member.name().to_owned(), previous: false };
        let log = last_lines(&inquiry.log(me, &location, Some(RECENT_SECONDS)).await);
        let errors: Vec<&str> =
            log.lines().filter(|line| log::is_error(line) || dns::unresolved(&line.to_lowercase()).is_some()).collect();
        // One error among other lines is everyday business.
        let Some(last) = errors.last().filter(|_| 3 * errors.len() >= log.lines().count()) else { continue };
        let logged = format!("The container {} is ready, but logs errors: {}.", member.name(), quoted(last));
        let finding = match of_log(inquiry, member, &log).await {
            Some(cause) => (inquiry.note(me, logged), cause).1,
            None => Finding::doubt(
                logged,
                format!("Read its log: {}", me.kubectl(format_args!("logs {} -c {}", me.name, member.name()))),
            ),
        };
        worst = worst.or_worse(Finding { log: finding.log.clone().or(Some(location)), ..finding });
    }
    worst
}

/// The finding about a pod that should end, in which one container has finished and another runs on.
fn held_open(pod: &Value) -> Option<Finding> {
    let statuses = items(pod, "/status/containerStatuses");
    let done = statuses.iter().find(|status| status["state"]["terminated"]["exitCode"] == 0)?;
    let open = text(statuses.iter().find(|status| status["state"]["running"].is_object())?, "/name");
    let ago = age(text(done, "/state/terminated/finishedAt")).unwrap_or(0);
    let sentence = format!(
        "The container {} finished {} ago, but {open} keeps running, so the pod does not complete.",
        text(done, "/name"),
        span(ago)
    );
    let next = format!(
        "If {open} is a sidecar, move it to initContainers with restartPolicy: Always. It then ends with the others."
    );
    Some(if ago < PATIENCE {
        Finding::waiting(sentence)
    } else {
        Finding::broken(Cause::Configuration, sentence, next)
    })
}

/// Returns the finding about a pod that is not ready, although its containers are healthy.
fn settled(me: &ObjectRef, pod: &Value) -> Finding {
    let mut gates = items(pod, "/spec/readinessGates").iter().map(|gate| text(gate, "/conditionType"));
    match gates
        .find(|gate| condition(pod, gate, "True").is_none())
        .filter(|_| condition(pod, "ContainersReady", "True").is_some())
    {
        Some(gate) => Finding::broken(
            Cause::Gated,
            format!(
                "Its containers are ready, but nobody has set the condition {gate}, which is a readiness gate of {me}."
            ),
            "Check whether the controller that sets this condition runs.",
        ),
        None => Finding::waiting("Its node is starting it."),
    }
}
