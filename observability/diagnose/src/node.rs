//! Explains why a node accepts or runs no pods. It makes no requests.

use serde_json::Value;

use crate::fencing;
use crate::finding::{Cause, Finding};
use crate::inquiry::{Inquiry, condition, quoted, text};
use crate::kind::{Kind, ObjectRef};

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const PATH_BROKEN: &str = "NetworkPathBroken";
const PRESSURES: [(&str, &str); 3] =
    [("MemoryPressure", "memory"), ("DiskPressure", "disk"), ("PIDPressure", "process IDs")];

pub fn explain(inquiry: &mut Inquiry<'_>, node: &Value) -> Finding {
    let me = ObjectRef::of(Kind::Node, node);
    let name = &me.name;
    if let Some(unready) = condition(node, "Ready", "False") {
        inquiry.note(&me, "is not ready");
        let sentence = format!("The agent of {name} cannot run pods: {}.", quoted(text(unready, "/message")));
        return Finding::broken(
            Cause::Node,
            sentence,
            "Look at the logs of the agent and of the container runtime on that machine.",
        );
    }
    if condition(node, "Ready", "True").is_none() {
        let since =
            condition(node, "Ready", "Unknown").map(|lost| format!(" since {}", text(lost, "/lastTransitionTime")));
        inquiry.note(&me, format!("is silent{}", since.unwrap_or_default()));
        let removal = if node["metadata"]["labels"].get(CONTROL_PLANE).is_some() {
            "see docs/operate/members.md#replacing-a-server.".to_owned()
        } else {
            format!("pintle node remove {name} --force")
        };
        let next = format!(
            "Start its machine and agent, and check their connection to the servers. If it is gone for good: {removal}"
        );
        return Finding::broken(Cause::Node, format!("The agent of {name} does not report to the servers."), next);
    }
    inquiry.note(&me, "is ready");
    if let Some((_, what)) = PRESSURES.iter().find(|(kind, _)| condition(node, kind, "True").is_some()) {
        let next =
            format!("Free some on that machine. Its pods: kubectl get pods -A --field-selector spec.nodeName={name}");
        return Finding::broken(
            Cause::Node,
            format!("{name} is short of {what}: it takes no new pods, and may evict some."),
            next,
        );
    }
    if let Some(finding) = broken_path(node) {
        return finding;
    }
    if node["spec"]["unschedulable"] == true {
        return Finding::broken(
            Cause::Cordoned,
            format!("{name} is cordoned, and takes no new pods."),
            format!("kubectl uncordon {name}"),
        );
    }
    if let Some(unknown) = condition(node, PATH_BROKEN, "Unknown") {
        let sentence = format!("It is ready and takes pods, but {}.", quoted(text(unknown, "/message")));
        return Finding::doubt(sentence, "Allow ICMP echo between the nodes, so that traffic can avoid a failed one.");
    }
    if let Some(reason) = fencing::refusal(node) {
        let sentence = format!("{name} runs pods, but fencing is not armed on it: {reason}.");
        return Finding::broken(Cause::Node, sentence, "See docs/operate/fencing.md.");
    }
    Finding::fine("It is ready and takes pods.")
}

/// Returns what a Ready node reports about its paths to other nodes.
pub fn broken_path(node: &Value) -> Option<Finding> {
    condition(node, "Ready", "True")?;
    let message = text(condition(node, PATH_BROKEN, "True")?, "/message");
    let next = if message.contains("full-size") {
        "Correct the MTU of the network between these machines, or lower pod-mtu in their agents' configuration."
    } else if message.contains("pod addresses") {
        "Allow UDP port 4789 between these machines for the tunnel, and ICMP echo between their pod addresses."
    } else {
        "Check the link between these machines, and that their firewalls allow ICMP echo."
    };
    Some(Finding::broken(Cause::Node, format!("A network path is broken: {}.", quoted(message)), next))
}
