//! Diagnoses one container from its status and Events. No I/O.

use pintle_api::names;
use serde_json::Value;

use crate::finding::{Cause, Finding, LogRef};
use crate::inquiry::{Events, items, number, quoted, text};
use crate::kind::Subject;

/// The waiting reasons that are normal during startup.
pub const STARTING: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];

/// Fragments of image pull errors, with their meaning and the next step. The first matching row wins.
const PULLS: [(&[&str], &str, &str); 5] = [
    (
        &["pull policy of never"],
        "is not on the node, and may not be pulled",
        "Load it onto the node, or set another imagePullPolicy.",
    ),
    (
        &["unauthorized", "denied", "forbidden"],
        "is refused by its registry",
        "Check its name. If it is private, name a login in imagePullSecrets.",
    ),
    (&["not found", "manifest unknown", "no match for platform"], "is not in its registry", "Check its name and tag."),
    (
        &["x509", "tls:", "http response to https"],
        "comes from a registry that the node does not trust",
        "Give the node's container runtime the registry's certificate.",
    ),
    (
        &["dial tcp", "no such host", "timeout"],
        "cannot be pulled, because the node does not reach its registry",
        "Check the registry's name, and the node's DNS and network.",
    ),
];

/// Returns the finding about a container, or `None` if it is healthy.
pub fn explain(me: &Subject, pod: &Value, spec: &Value, status: &Value, events: &Events) -> Option<Finding> {
    let name = text(spec, "/name");
    let log = |previous| Some(LogRef { pod: me.name.clone(), container: name.to_owned(), previous });
    let is_to_end = items(pod, "/spec/initContainers").contains(spec) && spec["restartPolicy"] != "Always";
    let (state, before) = (&status["state"], &status["lastState"]["terminated"]);
    if let Some(ended) = state.get("terminated") {
        let is_done = ended["exitCode"] == 0 && (is_to_end || pod["spec"]["restartPolicy"] != "Always");
        return (!is_done).then(|| Finding { log: log(false), ..end(me, spec, status, ended, events) });
    }
    if state.get("running").is_some() {
        if status["ready"] == true && !is_to_end {
            return None;
        }
        let kinds = if status["started"] == false { "Startup probe" } else { "Readiness probe" };
        return Some(match events.of_container(name, kinds) {
            Some(message) => {
                Finding { log: log(false), ..probe(Cause::ReadinessProbe, "runs, but is not ready", spec, message) }
            }
            None if before.is_object() => Finding { log: log(true), ..end(me, spec, status, before, events) },
            None if is_to_end => {
                Finding { log: log(false), ..Finding::waiting(format!("The init container {name} is still running.")) }
            }
            None => Finding::waiting(format!("The container {name} runs, and waits for its first probe.")),
        });
    }
    let message = text(state, "/waiting/message");
    Some(match text(state, "/waiting/reason") {
        "PodInitializing" if items(pod, "/spec/containers").contains(spec) => return None,
        reason if STARTING.contains(&reason) => match events.last(&["Pulling", "Pulled"]) {
            Some(("Pulling", message)) => Finding::waiting(format!("{}.", quoted(message))),
            _ if message.is_empty() => Finding::waiting(format!("The container {name} is being created.")),
            _ => Finding::waiting(format!("The container {name} is being created: {}.", quoted(message))),
        },
        "CrashLoopBackOff" => Finding { log: log(true), ..end(me, spec, status, before, events) },
        "RunContainerError" => cannot_start(name, message),
        reason if reason.contains("Image") => {
            image(text(spec, "/image"), events.of_container(name, "Failed to pull").unwrap_or(message))
        }
        _ => missing(me, message).unwrap_or_else(|| {
            Finding::broken(
                Cause::Configuration,
                format!("The container {name} cannot be created: {}.", quoted(message)),
                "Change the pod's spec accordingly.",
            )
        }),
    })
}

fn image(image: &str, message: &str) -> Finding {
    let lower = message.to_lowercase();
    let row = PULLS.iter().find(|(words, ..)| words.iter().any(|word| lower.contains(word)));
    let (what, next) = row.map_or(("cannot be used", "Check its name and tag."), |(_, what, next)| (*what, *next));
    // An error chain ends with its root cause.
    let cause = message.rsplit_once("\": ").map_or(message, |(_, cause)| cause);
    Finding::broken(Cause::Image, format!("The image {image} {what}: {}.", quoted(cause)), next)
}

/// The finding if `message` says that a ConfigMap or Secret, or a key of one, is not there.
pub fn missing(me: &Subject, message: &str) -> Option<Finding> {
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

fn cannot_start(name: &str, message: &str) -> Finding {
    let cause = message.find("exec: ").map_or(message, |at| &message[at..]);
    let sentence = format!("The container {name} cannot be started: {}.", quoted(cause));
    Finding::broken(Cause::Command, sentence, "Check `command` and the mounts against what the image holds.")
}

fn probe(cause: Cause, what: &str, spec: &Value, message: &str) -> Finding {
    let sentence = format!("The container {} {what}. {}.", text(spec, "/name"), quoted(message).trim_end_matches(':'));
    Finding::broken(
        cause,
        sentence,
        "Compare the probe's port, path or command with what the application serves. If it only starts slowly, give it a longer startupProbe.",
    )
}

/// Explains why a container has terminated.
fn end(me: &Subject, spec: &Value, status: &Value, ended: &Value, events: &Events) -> Finding {
    let (name, code) = (text(spec, "/name"), number(ended, "/exitCode"));
    let restarts = match number(status, "/restartCount") {
        0 => String::new(),
        1 => " It was restarted once.".to_owned(),
        count => format!(" It was restarted {count} times."),
    };
    // A probe may have failed once, long before a crash: only the agent's kill counts.
    let killed =
        events.of_container(name, &format!("Container {name} failed ")).filter(|_| matches!(code, 0 | 137 | 143));
    let deadly = killed.map(|why| if why.contains("startup") { "Startup probe" } else { "Liveness probe" });
    match (text(ended, "/reason"), deadly) {
        ("OOMKilled", _) => {
            let sentence = match text(spec, "/resources/limits/memory") {
                "" => format!("The container {name} was killed because its node had no memory left.{restarts}"),
                limit => format!(
                    "The container {name} was killed because it took more memory than its limit of {limit}.{restarts}"
                ),
            };
            Finding::broken(
                Cause::OutOfMemory,
                sentence,
                "Raise resources.limits.memory and its request, or make the application use less.",
            )
        }
        ("StartError" | "ContainerCannotRun", _) => cannot_start(name, text(ended, "/message")),
        (_, Some(kind)) => probe(
            Cause::LivenessProbe,
            "is killed again and again",
            spec,
            events.of_container(name, kind).unwrap_or(kind),
        ),
        _ if code == 0 => Finding::broken(
            Cause::Exits,
            format!("The container {name} ends with success, and its restart policy has it started again.{restarts}"),
            "Keep the program in the foreground. If it is meant to end, run it as a Job.",
        ),
        _ => {
            let previous = if status["state"].get("terminated").is_some() { "" } else { " --previous" };
            let logs = me.kubectl(format_args!("logs {} -c {name}{previous}", me.name));
            Finding::broken(
                Cause::Crash,
                format!("The container {name} fails with exit code {code}.{restarts}"),
                format!("Read its log: {logs}"),
            )
        }
    }
}
