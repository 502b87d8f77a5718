//! The Node condition that names the peers which a node cannot reach. No I/O.
//!
//! Its message is `w1 cannot reach w2 (no reply), w3 (…)`. Agents and `pintle why` read the names from it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, NodeCondition};

use super::detector::{Status, Verdict};
use super::limits;

pub(super) const TYPE: &str = "NetworkPathBroken";

/// What is wrong with a path, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    NodeDown,
    PodsDown,
    PodsNeverReplied,
    LargePacketsLost,
    /// Nothing has ever replied, so the path may well work.
    Filtered,
}

impl Fault {
    pub fn of(verdict: &Verdict) -> Option<Self> {
        match (verdict.node, verdict.pods) {
            (Status::Down, _) => Some(Self::NodeDown),
            (_, Status::Down) => Some(Self::PodsDown),
            (node, Status::NeverReplied) if node.replies() => Some(Self::PodsNeverReplied),
            (_, pods) if pods.replies() => verdict.full_size.is_silent().then_some(Self::LargePacketsLost),
            (Status::NeverReplied, _) => Some(Self::Filtered),
            _ => None,
        }
    }

    pub fn text(self) -> &'static str {
        match self {
            Self::NodeDown => "no reply",
            Self::PodsDown => "no reply between pod addresses",
            Self::PodsNeverReplied => "never a reply between pod addresses",
            Self::LargePacketsLost => "full-size packets are lost",
            Self::Filtered => "never a reply to ICMP echo",
        }
    }
}

pub(super) fn find<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

pub(super) fn is_ready(node: &Node) -> bool {
    find(node, "Ready").is_some_and(|condition| condition.status == "True")
}

/// Returns the peers that `node` reports.
pub(super) fn reported(node: &Node) -> BTreeSet<&str> {
    let message = find(node, TYPE).and_then(|condition| condition.message.as_deref()).unwrap_or_default();
    let entries = message.split(')').filter_map(|entry| entry.split_once(" ("));
    entries.filter_map(|(before, _)| before.rsplit(' ').next()).collect()
}

/// Returns the condition of the node `own`, without its times.
pub(super) fn build(own: &str, faults: &BTreeMap<&str, Fault>) -> NodeCondition {
    let list = |is_filtered: bool| {
        let chosen = faults.iter().filter(|(_, fault)| (**fault == Fault::Filtered) == is_filtered);
        let mut entries: Vec<String> = chosen.map(|(peer, fault)| format!("{peer} ({})", fault.text())).collect();
        if entries.len() > limits::NAMED_PEERS {
            entries.truncate(limits::NAMED_PEERS);
            entries.push("and more".to_owned());
        }
        entries.join(", ")
    };
    let (status, reason, message) = match faults.values().min() {
        None => ("False", "NoBrokenPath", format!("{own} reports no broken path")),
        Some(Fault::Filtered) => ("Unknown", "ProbesUnanswered", format!("{own} cannot check {}", list(true))),
        Some(_) => ("True", "ProbesFailed", format!("{own} cannot reach {}", list(false))),
    };
    NodeCondition {
        type_: TYPE.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        ..NodeCondition::default()
    }
}
