//! Pods and nodes after the reboot, loss or removal of a machine.

use serde_json::{Value, json};

use super::between_objects::check;
use super::{ask, crashing, node};
use crate::finding::{Finding, Verdict};

/// The finding about a pod whose only container runs again. `kind` is `container` or `initContainer`.
fn after_restart(kind: &str, last_run: &Value) -> Finding {
    let (path, mut pod) = crashing();
    pod["spec"] = json!({"nodeName": "n", "restartPolicy": "Always"});
    pod["spec"][format!("{kind}s")] = json!([{"name": "c"}]);
    pod["status"] = json!({"phase": "Running"});
    pod["status"][format!("{kind}Statuses")] =
        json!([{"name": "c", "restartCount": 1, "state": {"running": {}}, "lastState": {"terminated": last_run}}]);
    ask("pod", vec![(path, pod), node("True")]).finding
}

#[test]
fn init_container_that_runs_again_is_blamed_only_for_a_failure() {
    check(&after_restart("initContainer", &json!({"exitCode": 0})), Verdict::Waiting, &["has been running"]);
    check(&after_restart("initContainer", &json!({"exitCode": 1})), Verdict::Broken, &["exit code 1"]);
    check(&after_restart("container", &json!({"exitCode": 0})), Verdict::Broken, &["ends with success"]);
}

#[test]
fn container_that_ended_with_its_machine_has_not_crashed() {
    let power_cut = json!({"exitCode": 255, "reason": "Unknown"});
    check(&after_restart("container", &power_cut), Verdict::Waiting, &["first probe"]);

    let crash = json!({"exitCode": 255, "reason": "Error"});
    check(&after_restart("container", &crash), Verdict::Broken, &["exit code 255"]);
}

#[test]
fn removed_node_is_told_from_a_wrong_node_name() {
    let (path, mut pod) = crashing();
    check(&ask("pod", vec![(path, pod.clone())]).finding, Verdict::Broken, &["spec.nodeName"]);

    pod["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "True"}]);
    check(&ask("pod", vec![(path, pod)]).finding, Verdict::Broken, &["node n was removed"]);
}

#[test]
fn advice_for_a_lost_machine_removes_its_server_and_revokes_its_node() {
    let (path, mut lost) = node("Unknown");
    let finding = ask("pod", vec![crashing(), (path, lost.clone())]).finding;
    check(&finding, Verdict::Broken, &["pintle node remove n --force"]);

    lost["metadata"]["labels"] = json!({"node-role.kubernetes.io/control-plane": ""});
    check(&ask("pod", vec![crashing(), (path, lost)]).finding, Verdict::Broken, &["replacing-a-server"]);
}
