//! What add-ons expect of a node: container logs below `/var/log`, and the control-plane label.

use pintle_base::testing::skip;
use pintle_tests::{Background, Cluster, can_run_containers, pintle};
use serde_json::json;

#[test]
fn log_collector_reads_var_log_on_a_local_node() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up_steady("var-log", &["--port", "0", "--servers", "1", "--agents", "1"]);
    let container = json!({"name": "c", "image": "pintle.local/busybox:1",
        "command": ["sh", "-c", "echo hello; exec sleep 100000"],
        "volumeMounts": [{"name": "logs", "mountPath": "/var/log", "readOnly": true}]});
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container],
        "volumes": [{"name": "logs", "hostPath": {"path": "/var/log"}}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    cluster.kubectl_with(&["apply", "-f", "-"], &pod.to_string()).ok();

    let read = "cat /var/log/pods/default_p_*/c/0.log /var/log/containers/p_default_c-*.log";
    cluster.until("the pod reads its log by both paths", 120, || {
        let text = cluster.kubectl(&["exec", "p", "--", "sh", "-c", read]).stdout;
        (text.matches("stdout F hello").count() == 2).then_some(())
    });

    cluster.kubectl(&["delete", "pod", "p", "--timeout=120s"]).ok();
    let links = cluster.path("w1/data/var-log/containers");
    cluster.until("the link is removed", 60, || (links.read_dir().expect("listed").count() == 0).then_some(()));
}

#[test]
fn only_the_node_of_a_server_has_the_control_plane_label() {
    let arguments = ["--port", "0", "--servers", "1", "--agents", "0", "--runtime", "simulated"];
    let cluster = Cluster::up_steady("role", &arguments);
    let label = "node-role.kubernetes.io/control-plane";
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("the boot ID");
    let former = json!({"name": "s9", "labels": {label: ""}, "annotations": {"pintle.io/control-plane-labelled": ""}});
    for metadata in [json!({"name": "a-worker"}), former] {
        let status = json!({"nodeInfo": {"bootID": boot_id.trim()}});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status});
        cluster.kubectl_with(&["create", "--validate=false", "-f", "-"], &node.to_string()).ok();
    }
    let _agent = start_agent_named_s1(&cluster, "s1/agent.yaml");
    cluster.until("s1 alone has the label", 60, || {
        (cluster.kubectl(&["get", "nodes", "-l", label, "-o", "name"]).ok().trim() == "node/s1").then_some(())
    });
}

#[test]
fn name_and_boot_id_of_a_server_do_not_earn_the_control_plane_label() {
    let arguments = ["--port", "0", "--servers", "1", "--agents", "0", "--runtime", "simulated"];
    let cluster = Cluster::up_steady("role-proof", &arguments);
    let own_agent = json!({"data-dir": cluster.path("empty")});
    std::fs::write(cluster.path("s1/agent.yaml"), own_agent.to_string()).expect("write");
    let _agent = start_agent_named_s1(&cluster, "elsewhere.yaml");
    cluster.until("the label is withheld", 60, || {
        cluster.kubectl(&["get", "events", "-A"]).ok().contains("has no node certificate").then_some(())
    });
    let labelled = cluster.kubectl(&["get", "nodes", "-l", "node-role.kubernetes.io/control-plane", "-o", "name"]);
    assert_eq!(labelled.ok().trim(), "");
}

fn start_agent_named_s1<'a>(cluster: &'a Cluster, config_file: &str) -> Background<'a> {
    let settings = json!({
        "name": "s1", "runtime": "simulated", "node-ip": "10.0.0.7", "data-dir": cluster.path("agent"),
        "servers": [cluster.state()["servers"][0]["api"]], "token": cluster.pintle(&["token", "create"]).ok().trim(),
    });
    let file = cluster.path(config_file);
    std::fs::write(&file, settings.to_string()).expect("write");
    Background::start(cluster, cluster.command(&pintle()).args(["agent", "--config"]).arg(&file))
}
