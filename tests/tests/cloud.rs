//! A node with an external cloud provider: it registers as configured, gets no pods until a cloud controller manager
//! has initialized its Node, and keeps the addresses that the manager sets. The test makes the manager's writes.

use pintle_tests::{Background, Cluster, pintle};
use serde_json::{Value, json};

#[test]
fn a_node_waits_for_its_cloud_and_keeps_what_the_cloud_says() {
    let cluster =
        Cluster::up_steady("cloud", &["--port", "0", "--servers", "1", "--agents", "0", "--runtime", "simulated"]);
    let settings = json!({
        "name": "vm", "runtime": "simulated", "node-ip": "10.0.0.7", "data-dir": cluster.path("vm"),
        "servers": [cluster.state()["servers"][0]["api"]], "token": cluster.pintle(&["token", "create"]).ok().trim(),
        "cloud-provider": "external", "provider-id": "sky://vm", "max-pods": 7,
        "node-labels": {"disk": "fast"}, "node-taints": ["team=a:PreferNoSchedule"],
    });
    let file = cluster.file("vm.yaml", settings.to_string().as_bytes());
    let start = || Background::start(&cluster, cluster.command(&pintle()).args(["agent", "--config"]).arg(&file));
    let node = || {
        serde_json::from_str::<Value>(&cluster.kubectl(&["get", "node", "vm", "-o", "json"]).stdout).unwrap_or_default()
    };
    let agent = start();
    let registered = cluster.until("the Node is ready but for the cloud", 120, || {
        Some(node()).filter(|node| node["spec"]["taints"].as_array().is_some_and(|taints| taints.len() == 2))
    });
    assert_eq!(registered["spec"]["providerID"], "sky://vm");
    assert_eq!(registered["metadata"]["labels"]["disk"], "fast");
    assert_eq!(registered["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"], "10.0.0.7");
    assert_eq!(registered["status"]["allocatable"]["pods"], "7");
    assert_eq!(registered["status"]["addresses"][0], json!({"type": "InternalIP", "address": "10.0.0.7"}));
    cluster.kubectl(&["run", "first", "--image=any:1"]).ok();
    assert_eq!(cluster.fields("pod/first", ".status.conditions[0].reason"), ["Unschedulable"]);

    let addresses =
        json!([{"type": "InternalIP", "address": "10.0.0.7"}, {"type": "ExternalIP", "address": "192.0.2.7"}]);
    let status = json!({"status": {"addresses": addresses, "nodeInfo": {"osImage": "stale"}}}).to_string();
    drop(agent);
    cluster.kubectl(&["patch", "node", "vm", "--subresource=status", "--type=merge", "-p", &status]).ok();
    cluster.kubectl(&["taint", "node", "vm", "node.cloudprovider.kubernetes.io/uninitialized-"]).ok();
    let _agent = start();
    cluster.kubectl(&["wait", "pod/first", "--for=condition=Ready", "--timeout=240s"]).ok();
    let reported = cluster.until("the agent has reported", 120, || {
        Some(node()).filter(|node| node["status"]["nodeInfo"]["osImage"] != "stale")
    });
    assert_eq!(reported["status"]["addresses"], addresses);
    assert!(!reported["spec"]["taints"].to_string().contains("uninitialized"), "{reported}");
}
