//! Removes what can quote a workload from objects and logs: its specification, and the output of its containers, probes
//! and hooks. Pure.
//!
//! A secret in such text has no pattern, so the lists here name what is kept.

use pintle_api::codec::parse_untrusted;
use serde_json::{Map, Value};

const REDACTED: &str = "REDACTED";

/// The text fields of pods and Events that hold names, times, addresses and enumerations.
const OBJECT_FIELDS: &str = "apiVersion kind namespace name uid resourceVersion creationTimestamp deletionTimestamp \
    finalizers nodeName nominatedNodeName phase qosClass type status reason startTime startedAt finishedAt \
    lastTransitionTime ip hostIP podIP containerID image imageID cpu memory component host reportingComponent \
    firstTimestamp lastTimestamp eventTime lastObservedTime";

/// The same for log lines. Their `message` is a constant.
const LOG_FIELDS: &str = "timestamp level target message name namespace uid kind resource object key pod container \
    volume claim service ingress secret node server peer address component controller webhook user verb version";

/// The modules that handle no workload, whose log lines are kept whole.
const INFRASTRUCTURE: [&str; 12] = [
    "openraft",
    "pintle_raft",
    "pintle_store",
    "pintle_backup",
    "pintle_cluster",
    "pintle::server",
    "pintle::backup",
    "pintle::install",
    "pintle_client::remote",
    "pintle_node::agent",
    "pintle_node::machine",
    "pintle_node::network",
];
/// Their submodules that do.
const WORKLOAD_MODULES: [&str; 3] = ["restore", "namespace", "manifests"];

/// Redacts the items of an API list.
pub(super) fn list(list: &mut Value) {
    let is_nodes = list["kind"] == "NodeList";
    for item in list.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        // Annotations may repeat a whole manifest.
        retain(item, "metadata", |key| !matches!(key, "annotations" | "managedFields"));
        if !is_nodes {
            retain(item, "metadata", |key| key != "labels");
            retain(item, "spec", |key| key == "nodeName");
            redact_texts("", item, OBJECT_FIELDS);
        }
    }
}

/// Redacts the log of a server or agent.
pub(super) fn log(log: &str) -> String {
    let mut redacted = String::new();
    // A panic's message, or a value in the text format, continues on further lines.
    let mut may_continue = false;

    for line in log.lines() {
        let first_word = line.split(' ').next().unwrap_or_default();
        let kept = match parse_untrusted(line.as_bytes()) {
            Ok(Value::Object(fields)) if module_of(&fields).is_some() => {
                may_continue = false;
                json_line(fields).to_string()
            }
            _ if first_word.parse::<jiff::Timestamp>().is_ok() && line.contains(" pintle") => {
                may_continue = true;
                line.split_once('=').map_or(line.to_owned(), |(head, _)| format!("{head}={REDACTED}"))
            }
            _ if may_continue => REDACTED.to_owned(),
            _ if first_word == "thread" => {
                may_continue = true;
                line.to_owned()
            }
            // The error with which the process exits, and systemd's lines about it.
            _ if first_word == "Error:" || first_word.ends_with(".service:") => line.to_owned(),
            _ => REDACTED.to_owned(),
        };
        redacted += &kept;
        redacted.push('\n');
    }
    redacted
}

fn module_of(fields: &Map<String, Value>) -> Option<&str> {
    fields.get("target")?.as_str()
}

fn json_line(fields: Map<String, Value>) -> Value {
    let module = module_of(&fields).unwrap_or_default();
    let is_kept_whole = INFRASTRUCTURE.iter().any(|prefix| module.starts_with(prefix))
        && !WORKLOAD_MODULES.iter().any(|name| module.contains(name))
        && !fields.contains_key("panic");
    // Libraries put values into their messages.
    let kept = if module.starts_with("pintle") { LOG_FIELDS } else { "timestamp level target" };

    let mut line = Value::Object(fields);
    if !is_kept_whole {
        redact_texts("", &mut line, kept);
    }
    line
}

fn retain(object: &mut Value, field: &str, keep: impl Fn(&str) -> bool) {
    if let Some(members) = object.get_mut(field).and_then(Value::as_object_mut) {
        members.retain(|key, _| keep(key));
    }
}

/// Replaces each string in the field `name`, unless its own field is one of the words in `kept`.
fn redact_texts(name: &str, value: &mut Value, kept: &str) {
    match value {
        Value::Object(members) => members.iter_mut().for_each(|(name, value)| redact_texts(name, value, kept)),
        Value::Array(items) => items.iter_mut().for_each(|item| redact_texts(name, item, kept)),
        Value::String(text) if !kept.split(' ').any(|field| field == name) => REDACTED.clone_into(text),
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_keep_their_events_and_lose_what_workloads_wrote() {
        for (text, kept) in [
            (r#"{"target":"pintle_node::pods","message":"hook failed","error":"hunter2"}"#, "hook failed"),
            (r#"{"target":"pintle_raft::log","error":"disk full"}"#, "disk full"),
            (r#"{"target":"pintle_cluster::restore::namespace","error":"hunter2"}"#, "restore"),
            (r#"{"target":"kube_client","message":"cannot parse hunter2"}"#, "kube_client"),
            ("2026-01-01T00:00:00Z WARN pintle_node::pods: hook failed error=hunter2\nError: hunter2", "hook failed"),
            ("thread 'main' panicked at a.rs:1:1:\nhunter2", "a.rs:1:1"),
            ("hunter2\"}\nError: the port is in use", "the port is in use"),
        ] {
            let redacted = log(text);
            assert!(redacted.contains(kept) && !redacted.contains("hunter2"), "{redacted}");
        }
    }
}
