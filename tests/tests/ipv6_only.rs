//! A cluster whose nodes, pods and Services have no IPv4 address, with real containers.

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, ran};

/// The server's file has several full-size packets.
const OBJECTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: web}}
spec:
  nodeName: w1
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: pintle.local/busybox:1
      command: [sh, -c, "dd if=/dev/zero of=/tmp/file bs=1000 count=300 && exec httpd -f -p 80 -h /tmp"]
      readinessProbe: {httpGet: {port: 80, path: /file}, periodSeconds: 1}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: w2
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: "pintle.local/busybox:1", command: [sleep, "100000"]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}
"#;

#[test]
fn a_cluster_works_without_ipv4() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("six", &["--port", "0", "--servers", "1", "--agents", "3", "--ipv6-only"]);
    cluster.kubectl_with(&["apply", "-f", "-"], OBJECTS).ok();
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod", "--all"]).ok();
    let field = |object: &str, path: &str| cluster.fields(object, path).remove(0);
    let ip = |node: &str, line: &str| cluster.on_node(node, &["sh", "-c", &format!("ip {line}")]).ok();
    assert_eq!(ip("w1", "-4 address show scope global"), "");
    let client = |script: &str| cluster.kubectl(&["exec", "client", "--", "sh", "-c", script]);
    let fetches = |host: &str| {
        let size = || client(&format!("timeout 5 wget -qO- http://{host}/file | wc -c")).stdout;
        cluster.until(&format!("the file arrives from {host}"), 30, || (size().trim() == "300000").then_some(()));
    };

    println!("step: a pod reaches another node's pod, its Service by name, and the API");
    let server = format!("[{}]", field("pod/server", ".status.podIP"));
    fetches(&server);
    fetches("web");
    let api = "echo | timeout 5 nc $KUBERNETES_SERVICE_HOST 443";
    cluster.until("the API accepts a connection", 30, || (client(api).code == 0).then_some(()));

    println!("step: one node announces the load balancer's address");
    let balancer = field("service/web", ".status.loadBalancer.ingress[0].ip");
    let mut curl = Command::new("curl");
    curl.args(["-sgf", "--noproxy", "*", "--max-time", "1", &format!("http://[{balancer}]/file")]);
    cluster.until("the load balancer responds", 30, || (ran(&mut curl).code == 0).then_some(()));
    let holders = || ["w1", "w2", "w3"].into_iter().filter(|node| ip(node, "address").contains(&balancer)).count();
    cluster.until("only one node holds the address", 30, || (holders() == 1).then_some(()));

    println!("step: the traffic goes through a tunnel once a router is between the nodes");
    let address = |node: &str| field(&format!("node/{node}"), ".status.addresses[0].address");
    for (node, other) in [("w1", "w2"), ("w2", "w1")] {
        cluster.on_node(node, &["sysctl", "-w", "net.ipv6.conf.eth0.accept_redirects=0"]).ok();
        ip(node, &format!("-6 route add {} via {}", address(other), address("w3")));
        ip(node, "-6 route flush proto 112");
    }
    for node in ["w1", "w2"] {
        cluster.until("there is a tunnel", 30, || ip(node, "-6 route").contains("dev pintle-vx").then_some(()));
    }
    fetches(&server);
}
