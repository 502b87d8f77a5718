//! Diagnoses one container from its status and Events. No I/O.

use pintle_api::names;
use serde_json::Value;

use crate::finding::{Cause, Finding, LogRef};
use crate::inquiry::{Events, age, items, joined, number, quoted, span, text};
use crate::kind::ObjectRef;
use crate::sockets::Sockets;
use crate::symptoms::Member;
use crate::{image, probe, runtime};

/// The waiting reasons that are normal during startup.
pub const STARTING: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];
/// A restarted container has recovered once it has run twice as long as before, and this many seconds more.
const RECOVERY_SECONDS: i64 = 30;

/// What is known of one container.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub me: &'a ObjectRef,
    pub member: Member<'a>,
    pub status: &'a Value,
    pub events: &'a Events,
    /// Those of the pod, if a probe has failed.
    pub sockets: Option<&'a Sockets>,
}

/// Whether it is an init container that must end before the others start.
pub fn is_to_end(member: Member<'_>) -> bool {
    items(member.pod, "/spec/initContainers").contains(member.spec) && member.spec["restartPolicy"] != "Always"
}

/// Whether a running container has been restarted, and may well fail again as it did.
pub fn is_flapping(status: &Value) -> bool {
    let before = &status["lastState"]["terminated"];
    let [started, finished, running] =
        [text(before, "/startedAt"), text(before, "/finishedAt"), text(status, "/state/running/startedAt")].map(age);
    let is_recent = || Some(running? < 2 * (started? - finished?) + RECOVERY_SECONDS && running? < 3600);
    (number(status, "/restartCount") > 1 || before["reason"] == "OOMKilled") && is_recent() == Some(true)
}

/// Whether the runtime did not see the container end, as when its machine loses power.
fn is_lost(ended: &Value) -> bool {
    matches!(text(ended, "/reason"), "Unknown" | "ContainerStatusUnknown")
}

/// Returns the finding about a container, or `None` if it is healthy.
pub fn explain(facts: Facts<'_>) -> Option<Finding> {
    let Facts { me, member, status, events, .. } = facts;
    let name = member.name();
    let log = |previous| Some(LogRef { pod: me.name.clone(), container: name.to_owned(), previous });
    let (state, before) = (&status["state"], &status["lastState"]["terminated"]);
    if let Some(ended) = state.get("terminated") {
        let is_done = ended["exitCode"] == 0 && (is_to_end(member) || member.pod["spec"]["restartPolicy"] != "Always");
        return (!is_done).then(|| Finding { log: log(false), ..end(facts, ended) });
    }
    if state.get("running").is_some() {
        let crashed = || Finding { log: log(true), ..end(facts, before) };
        // An init container runs again in each new sandbox, such as after a reboot.
        let has_succeeded = is_to_end(member) && before["exitCode"] == 0;
        let has_failed = before.is_object() && !has_succeeded && !is_lost(before);
        let keeps_failing = has_failed && is_flapping(status);
        if status["ready"] == true && !is_to_end(member) {
            return keeps_failing.then(crashed);
        }
        let kinds = if status["started"] == false { "Startup probe" } else { "Readiness probe" };
        return Some(match events.of_container(name, kinds) {
            _ if killer(facts, before).is_some() || keeps_failing => crashed(),
            Some(message) => Finding { log: log(false), ..probe::explain(member, false, message, facts.sockets) },
            None if has_failed => crashed(),
            None if is_to_end(member) => {
                let time = span(age(text(state, "/running/startedAt")).unwrap_or(0));
                Finding {
                    log: log(false),
                    ..Finding::waiting(format!("The init container {name} has been running for {time}."))
                }
            }
            None => Finding::waiting(format!("The container {name} runs, and waits for its first probe.")),
        });
    }
    let message = text(state, "/waiting/message");
    Some(match text(state, "/waiting/reason") {
        "PodInitializing" if items(member.pod, "/spec/containers").contains(member.spec) => return None,
        reason if STARTING.contains(&reason) => match events.last(&["Pulling", "Pulled", "Started"]) {
            Some(("Pulling", message)) => Finding::waiting(format!("{}.", quoted(message))),
            Some(("Started", _)) if member.spec["lifecycle"]["postStart"].is_object() => {
                Finding::waiting(format!("The container {name} waits for its postStart hook to end."))
            }
            _ if message.is_empty() => Finding::waiting(format!("The container {name} is being created.")),
            _ => Finding::waiting(format!("The container {name} is being created: {}.", quoted(message))),
        },
        "CrashLoopBackOff" => Finding { log: log(true), ..end(facts, before) },
        "RunContainerError" => runtime::cannot_start(member, message),
        reason if reason.contains("Image") => {
            image::of_error(text(member.spec, "/image"), events.of_container(name, "Failed to pull").unwrap_or(message))
        }
        _ => missing(me, message).unwrap_or_else(|| {
            let sentence = format!("The container {name} cannot be created: {}.", quoted(message));
            let next = match message.contains("runAsNonRoot") {
                true => "Set a numeric runAsUser other than 0, or use an image with such a user.",
                false => "Change the pod's spec accordingly.",
            };
            Finding::broken(Cause::Configuration, sentence, next)
        }),
    })
}

/// The finding if `message` says that a ConfigMap or Secret, or a key of one, is not there.
pub fn missing(me: &ObjectRef, message: &str) -> Option<Finding> {
    if message.contains("couldn't find key") || message.contains("non-existent") {
        let next = "Add the key, or mark the reference with `optional: true`.";
        return Some(Finding::broken(
            Cause::MissingReference,
            format!("The pod refers to a key that is not there: {}.", quoted(message)),
            next,
        ));
    }
    let (front, name) = message.split_once("\" not found")?.0.rsplit_once(" \"")?;
    let (kind, create) = match front.rsplit(' ').next()?.trim_end_matches('s') {
        "configmap" => ("ConfigMap", "configmap"),
        "secret" => ("Secret", "secret generic"),
        _ => return None,
    };
    // A volume may name any text, and people paste the next step into a shell.
    if !names::dns_subdomain(name).is_empty() {
        return Some(Finding::broken(
            Cause::MissingReference,
            format!("The pod needs a {kind} by a name that none can have: {}.", quoted(name)),
            "Correct the name.",
        ));
    }
    let create = me.kubectl(format_args!("create {create} {name} --from-literal=KEY=VALUE"));
    let sentence = format!("The pod needs the {kind} {name}, and its namespace has none of that name.");
    Some(Finding::broken(
        Cause::MissingReference,
        sentence,
        format!("Create it, and the pod starts by itself: {create}"),
    ))
}

/// The error of the probe that has had the container killed. A probe may have failed once, long before a crash, so only
/// the agent's kill counts.
fn killer<'a>(Facts { member, events, .. }: Facts<'a>, ended: &Value) -> Option<&'a str> {
    let killed = events.of_container(member.name(), &format!("Container {} failed ", member.name()));
    let why = killed.filter(|_| matches!(ended["exitCode"].as_i64(), Some(0 | 137 | 143)))?;
    let kind = if why.contains("startup") { "Startup probe" } else { "Liveness probe" };
    Some(events.of_container(member.name(), kind).unwrap_or(kind))
}

/// Explains why a container has terminated.
fn end(facts: Facts<'_>, ended: &Value) -> Finding {
    let Facts { me, member, status, events, sockets } = facts;
    let (name, code) = (member.name(), number(ended, "/exitCode"));
    let restarts = match number(status, "/restartCount") {
        0 => String::new(),
        1 => " It was restarted once.".to_owned(),
        count => format!(" It was restarted {count} times."),
    };
    let hook = &member.spec["lifecycle"]["postStart"];
    match (text(ended, "/reason"), killer(facts, ended)) {
        ("OOMKilled", _) => out_of_memory(member, &restarts),
        ("StartError" | "ContainerCannotRun", _) => runtime::cannot_start(member, text(ended, "/message")),
        (_, Some(message)) => probe::explain(member, true, message, sockets),
        _ if hook.is_object()
            && matches!(code, 0 | 137 | 143)
            && events.of_container(name, "PostStartHook").is_some() =>
        {
            let action = Some(joined(items(hook, "/exec/command")))
                .filter(|words| !words.is_empty())
                .unwrap_or_else(|| hook.to_string());
            let sentence = format!(
                "The container {name} is killed because its postStart hook fails: {}.{restarts}",
                quoted(&action)
            );
            let next = "The hook starts together with the container, maybe before the application listens. Its output is in the agent's log on that node.";
            Finding::broken(Cause::Command, sentence, next)
        }
        _ if code == 0 => Finding::broken(
            Cause::Exits,
            format!("The container {name} ends with success, and its restart policy has it started again.{restarts}"),
            match member.command()[..] {
                [_, "-c", script, _, ..] if !script.contains(' ') => {
                    "After -c, the shell runs only the next item. Write the whole script as one string."
                }
                _ => "Give it a command that keeps running in the foreground. If it is meant to end, run it as a Job.",
            },
        ),
        _ => {
            let previous = if status["state"].get("terminated").is_some() { "" } else { " --previous" };
            let logs = me.kubectl(format_args!("logs {} -c {name}{previous}", me.name));
            let signals = [
                (132, " (illegal instruction)"),
                (134, " (abort)"),
                (137, " (killed)"),
                (139, " (segmentation fault)"),
            ];
            let signal = signals.iter().find(|(known, _)| *known == code).map_or("", |(_, name)| name);
            let sentence = format!("The container {name} fails with exit code {code}{signal}.{restarts}");
            Finding::broken(Cause::Crash, sentence, format!("Read its log: {logs}"))
        }
    }
}

fn out_of_memory(member: Member<'_>, restarts: &str) -> Finding {
    let (name, limit) = (member.name(), text(member.spec, "/resources/limits/memory"));
    let sentence = match limit {
        "" => format!("The container {name} was killed because its node had no memory left.{restarts}"),
        _ => {
            format!("The container {name} was killed because it took more memory than its limit of {limit}.{restarts}")
        }
    };
    let next = match member.mounts().find(|mount| mount.volume["emptyDir"]["medium"] == "Memory") {
        Some(mount) => format!(
            "The files in {} count as its memory. Raise resources.limits.memory, or remove `medium: Memory`.",
            mount.describe()
        ),
        None => "Raise resources.limits.memory and its request, or make the application use less.".to_owned(),
    };
    Finding::broken(Cause::OutOfMemory, sentence, next)
}

/// The finding about a memory limit that lacks its unit, or has `m` for `Mi`. No container can start with it.
pub fn tiny_limit(member: Member<'_>) -> Option<Finding> {
    let limit = text(member.spec, "/resources/limits/memory");
    limit.parse::<pintle_api::quantity::Quantity>().ok().filter(|bytes| (1..100_000).contains(&bytes.units()))?;
    let sentence = format!(
        "The memory limit {limit} of the container {} is in bytes, or with m in thousandths of a byte, and too low to start.",
        member.name()
    );
    Some(Finding::broken(Cause::OutOfMemory, sentence, "Write the unit Mi or Gi."))
}
