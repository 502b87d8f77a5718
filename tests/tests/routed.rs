//! Two nodes with a router between them, and real containers: pods reach each other through a tunnel, over IPv4 and
//! IPv6.

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers};

/// Pods that serve a file of several full-size packets.
const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {name: server}}
spec:
  nodeName: w1
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: pintle.local/busybox:1
      command: [sh, -c, "dd if=/dev/zero of=/tmp/file bs=1000 count=3000 && exec httpd -f -p 8080 -h /tmp"]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: w2
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: "pintle.local/busybox:1", command: [sleep, "100000"]}]
"#;

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {selector: {name: server}, ipFamilyPolicy: RequireDualStack, ports: [{port: 8080}]}
";

#[test]
fn pods_reach_each_other_behind_a_router() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("routed", &["--port", "0", "--servers", "1", "--agents", "3", "--dual-stack"]);
    let state = cluster.state();
    let address = |worker: usize| state["agents"][worker]["address"].as_str().expect("address").to_owned();
    let host = format!("{}.1", address(0).rsplit_once('.').expect("an address").0);
    // The third node is the router; the other two have only it and the server as neighbours.
    for (name, own) in [("w1", address(0)), ("w2", address(1))] {
        let ip = |line: String| {
            cluster.on_node(name, &[&["ip"], line.split(' ').collect::<Vec<_>>().as_slice()].concat()).ok();
        };
        ip(format!("address replace {own}/32 dev eth0"));
        ip(format!("route replace {host} dev eth0 src {own}"));
        ip(format!("route replace {} dev eth0 src {own}", address(2)));
        ip(format!("route replace default via {}", address(2)));
        ip(format!("address delete {own}/24 dev eth0"));
        let second = |node: &str| cluster.fields(&format!("node/{node}"), ".status.addresses[1].address").remove(0);
        ip(format!("address delete {}/64 dev eth0", second(name)));
        ip(format!("address add {}/128 dev eth0 nodad", second(name)));
        ip(format!("route replace {} dev eth0", second("w3")));
        ip(format!("-6 route replace default via {}", second("w3")));
        // The kernel keeps routes that it would no longer accept.
        ip("route flush proto 112".to_owned());
        ip("-6 route flush proto 112".to_owned());
    }
    cluster.kubectl_with(&["apply", "-f", "-"], PODS).ok();
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod", "--all"]).ok();
    for worker in ["w1", "w2"] {
        cluster.until("there is a tunnel", 20, || {
            let routes = cluster.on_node(worker, &["ip", "route"]).ok();
            let straight = format!("via {} dev eth0 proto 112", address(2));
            let second = cluster.on_node(worker, &["ip", "-6", "route", "show", "proto", "112"]).ok();
            (routes.contains("dev pintle-vx") && second.contains("dev pintle-vx") && routes.contains(&straight))
                .then_some(())
        });
    }
    let both = cluster.fields("pod/server", ".status.podIPs[*].ip");
    for server in [both[0].clone(), format!("[{}]", both[1])] {
        let fetch = format!("timeout 10 wget -qO- http://{server}:8080/file | wc -c");
        let size = cluster.kubectl(&["exec", "client", "--", "sh", "-c", &fetch]).ok();
        assert_eq!(size.trim(), "3000000", "the whole file arrives from {server}");
    }

    println!("step: a node reaches a ClusterIP, although the router drops pod addresses");
    cluster.kubectl_with(&["apply", "-f", "-"], SERVICE).ok();
    let drop_pods = "add table inet router; add chain inet router forward { type filter hook forward priority 0; }";
    let drop_pods = format!(
        "{drop_pods}; add rule inet router forward ip saddr {} drop; add rule inet router forward ip6 saddr {} drop",
        both[0], both[1]
    );
    cluster.on_node("w3", &["nft", &drop_pods]).ok();
    let cluster_ips = cluster.fields("service/server", ".spec.clusterIPs[*]");
    for url in [format!("http://{}:8080/file", cluster_ips[0]), format!("http://[{}]:8080/file", cluster_ips[1])] {
        let curl = ["curl", "-sfg", "--noproxy", "*", "--max-time", "5", "-o", "/dev/null", &url];
        cluster.until(&url, 30, || (cluster.on_node("w2", &curl).code == 0).then_some(()));
    }

    println!("step: a pod's packets for a port that no Service has do not leave its node");
    let count = format!(
        "add table ip watch; add chain ip watch out {{ type filter hook postrouting priority 200; }}; \
         add rule ip watch out ip daddr {} tcp dport 81 counter drop",
        cluster_ips[0]
    );
    cluster.on_node("w2", &["nft", &count]).ok();
    let connect = format!("timeout 2 wget -qO- http://{}:81/ || echo failed", cluster_ips[0]);
    assert_eq!(cluster.kubectl(&["exec", "client", "--", "sh", "-c", &connect]).ok().trim(), "failed");
    let counted = cluster.on_node("w2", &["nft", "list", "table", "ip", "watch"]).ok();
    assert!(counted.contains("packets 0 "), "{counted}");

    println!("step: a node reaches the API's ClusterIP, although its route to Services has another source address");
    let api = cluster.fields("service/kubernetes", ".spec.clusterIP").remove(0);
    let other_network = "192.0.2.9";
    let drop_other = format!(
        "add table ip lan; add chain ip lan out {{ type filter hook postrouting priority 200; }}; \
         add rule ip lan out ip saddr {other_network} drop"
    );
    cluster.on_node("w2", &["nft", &drop_other]).ok();
    cluster.on_node("w2", &["ip", "address", "add", other_network, "dev", "lo"]).ok();
    cluster.on_node("w2", &["ip", "route", "add", &api, "via", &address(2), "src", other_network]).ok();
    let url = format!("https://{api}/livez");
    let curl = ["curl", "-sk", "--noproxy", "*", "--max-time", "5", &url];
    cluster.until(&url, 30, || (cluster.on_node("w2", &curl).code == 0).then_some(()));
}
