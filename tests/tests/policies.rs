//! NetworkPolicies with real containers on two nodes: which connections are allowed and which are denied.

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers};

/// A server on the first node, and clients on both nodes.
const PODS: &[(&str, &str, &str)] = &[
    ("server", "w1", "none"),
    ("friend", "w1", "friend"),
    ("stranger", "w1", "none"),
    ("far-friend", "w2", "friend"),
    ("far-stranger", "w2", "none"),
];

const ONLY_FRIENDS: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-friends}
spec:
  podSelector: {matchLabels: {name: server}}
  ingress:
    - from: [{podSelector: {matchLabels: {role: friend}}}]
      ports: [{port: http}]
"#;

const STAYS_INSIDE: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: stays-inside}
spec:
  podSelector: {matchLabels: {name: far-friend}}
  policyTypes: [Egress]
  egress: [{to: [{podSelector: {matchLabels: {name: friend}}}]}]
"#;

fn pod(name: &str, node: &str, role: &str) -> String {
    format!(
        r#"
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{name: {name}, role: {role}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: pintle.local/busybox:1
      command: [sh, -c, "echo hello > /tmp/index.html && exec httpd -f -p 8080 -h /tmp"]
      ports: [{{name: http, containerPort: 8080}}]
"#
    )
}

/// Which of the clients reach the server.
fn reached(cluster: &Cluster, server: &str) -> Vec<&'static str> {
    let url = format!("http://{server}:8080");
    let reaches = |client: &str| {
        cluster.kubectl(&["exec", client, "--", "timeout", "1", "wget", "-q", "-O", "-", &url]).stdout == "hello\n"
    };
    PODS.iter().skip(1).map(|(name, ..)| *name).filter(|name| reaches(name)).collect()
}

#[test]
fn policies_decide_who_reaches_whom() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("policies", &["--port", "0", "--servers", "1", "--agents", "2"]);
    let manifest: String = PODS.iter().map(|(name, node, role)| pod(name, node, role)).collect();
    cluster.kubectl_with(&["apply", "-f", "-"], &manifest).ok();
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod", "--all"]).ok();
    cluster.kubectl(&["expose", "pod", "server", "--port=8080"]).ok();
    let address = cluster.kubectl(&["get", "pod", "server", "-o", "jsonpath={.status.podIP}"]).ok();
    let until = |what: &str, server: &str, want: &[&str]| {
        cluster.until(&format!("{what}: {want:?}"), 30, || (reached(&cluster, server) == want).then_some(()));
    };
    until("without policies", &address, &["friend", "stranger", "far-friend", "far-stranger"]);

    println!("step: the server answers friends only, on both workers, also through its Service");
    cluster.kubectl_with(&["apply", "-f", "-"], ONLY_FRIENDS).ok();
    until("by address", &address, &["friend", "far-friend"]);
    until("by name", "server", &["friend", "far-friend"]);

    println!("step: a changed label counts");
    cluster.kubectl(&["label", "pod", "stranger", "role=friend", "--overwrite"]).ok();
    until("with the label", &address, &["friend", "stranger", "far-friend"]);

    println!("step: a client that may not go there does not get there, and still finds names");
    cluster.kubectl_with(&["apply", "-f", "-"], STAYS_INSIDE).ok();
    until("one client stays inside", &address, &["friend", "stranger"]);
    let name = ["exec", "far-friend", "--", "nslookup", "server.default.svc.cluster.local"];
    assert!(cluster.kubectl(&name).stdout.contains("Address"), "cluster DNS stays open");

    println!("step: without policies everything is open again");
    cluster.kubectl(&["delete", "networkpolicy", "--all"]).ok();
    until("everybody", &address, &["friend", "stranger", "far-friend", "far-stranger"]);
    cluster.until("the address lists are gone", 15, || {
        let slices = cluster.kubectl(&["get", "endpointslices", "-o", "name", "-l", "pintle.io/policy-peer"]).ok();
        slices.is_empty().then_some(())
    });
}
