//! Explains why a pod does not run or is stuck terminating, by checking the stages of its lifecycle in order.

use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Events, Found, Inquiry, condition, is_terminating, items, joined, quoted, text};
use crate::kind::{Kind, Subject};
use crate::{container, network, node, scheduling};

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
    let (me, node_name) = (Subject::of(Kind::Pod, pod), text(pod, "/spec/nodeName"));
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
        && let Some(finding) = of_node(inquiry, &me, node_name).await
    {
        return finding;
    }
    let events = inquiry.events(pod).await;
    if is_terminating(pod) {
        return terminating(&me, pod, &events);
    }
    if let Some(finding) = ended(&me, pod).or_else(|| before_containers(&me, pod, &events)) {
        return finding;
    }
    let mut worst: Option<Finding> = None;
    for (spec, status) in containers(pod) {
        let Some(finding) = container::explain(&me, pod, spec, status, &events) else { continue };
        if worst.as_ref().is_none_or(|worst| finding.verdict > worst.verdict) {
            worst = Some(finding);
        }
    }
    match worst {
        Some(finding) => with_log_tail(inquiry, &me, pod, finding).await,
        None => settled(&me, pod),
    }
}

pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready", "True").is_some()
}

/// Of `pods` that are not ready, the one most likely to show a cause: one that has failed before one that is just
/// starting, then the newest.
pub fn worst(pods: &[Value]) -> Option<&Value> {
    let has_failed = |pod: &Value| {
        let is_stuck = |status: &Value| !container::STARTING.contains(&text(status, "/state/waiting/reason"));
        condition(pod, "PodScheduled", "False").is_some()
            || containers(pod).any(|(_, status)| is_stuck(status) || status["restartCount"] != 0)
    };
    let unready = pods.iter().filter(|pod| !is_ready(pod) && text(pod, "/status/phase") != "Succeeded");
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
async fn of_node(inquiry: &mut Inquiry<'_>, me: &Subject, name: &str) -> Option<Finding> {
    if name.is_empty() {
        return None;
    }
    match inquiry.find(&me.beside(Kind::Node, name).path()).await {
        Found::Object(found) if condition(&found, "Ready", "True").is_none() => Some(node::explain(inquiry, &found)),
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

fn terminating(me: &Subject, pod: &Value, events: &Events) -> Finding {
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
        _ => Finding::waiting("Its containers are terminating, within their grace period."),
    }
}

/// The finding about an object that is being deleted and has finalizers.
pub fn held(me: &Subject, object: &Value) -> Option<Finding> {
    let finalizers = Some(joined(items(object, "/metadata/finalizers"))).filter(|names| !names.is_empty())?;
    let remove = me.kubectl(format_args!("patch {me} --type=merge -p '{{\"metadata\":{{\"finalizers\":null}}}}'"));
    let next = format!(
        "Bring back the controller that is to remove it. If that is gone for good, and what it cleans up may stay: {remove}"
    );
    Some(Finding::broken(Cause::Finalizer, format!("{me} is held by the finalizer {finalizers}."), next))
}

/// Returns the finding about a pod that its node has terminated or rejected.
fn ended(me: &Subject, pod: &Value) -> Option<Finding> {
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
fn before_containers(me: &Subject, pod: &Value, events: &Events) -> Option<Finding> {
    if condition(pod, "PodReadyToStartContainers", "True").is_some() || text(pod, "/status/phase") != "Pending" {
        return None;
    }
    let (reason, message) = events.last(&BEFORE_CONTAINERS.map(|(reasons, ..)| reasons).concat())?;
    let (_, cause, next) = BEFORE_CONTAINERS.iter().find(|(reasons, ..)| reasons.contains(&reason))?;
    Some(container::missing(me, message).unwrap_or_else(|| {
        Finding::broken(*cause, format!("The node cannot prepare the pod: {}.", quoted(message)), *next)
    }))
}

/// Adds the last line of the container's log. A DNS or connection error there may turn the cause into a network one.
async fn with_log_tail(inquiry: &mut Inquiry<'_>, me: &Subject, pod: &Value, finding: Finding) -> Finding {
    let Some(location) = finding.log.clone().filter(|_| finding.verdict == Verdict::Broken) else { return finding };
    let log = inquiry.log(me, &location).await;
    let cause = match finding.cause {
        Cause::OutOfMemory => None,
        _ => network::explain(inquiry, pod, &format!("{log}\n{}", finding.sentence)).await,
    };
    if cause.is_some() {
        inquiry.note(me, finding.sentence.clone());
    }
    if let Some(last) = log.lines().rfind(|line| !line.trim().is_empty()) {
        inquiry.note(me, format!("last line of {}: {}", location.container, quoted(last)));
    }
    Finding { log: Some(location), ..cause.unwrap_or(finding) }
}

/// Returns the finding about a pod whose containers are all healthy.
fn settled(me: &Subject, pod: &Value) -> Finding {
    if is_ready(pod) {
        return Finding::fine("It runs and is ready.");
    }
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
