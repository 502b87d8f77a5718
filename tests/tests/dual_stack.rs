//! A dual-stack cluster with real containers: whatever works over IPv4 also works over IPv6.

use std::process::Command;
use std::time::{Duration, Instant};

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, gateways, ran};
use serde_json::json;

/// The longest allowed outage on a busy machine. A neighbour that misses the advertisement of the move needs more than
/// 15 s to resolve the address again.
const MOVED: Duration = Duration::from_secs(7);

const WAYS_IN: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, ipFamilyPolicy: RequireDualStack, selector: {name: server}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: six}
spec: {ipFamilies: [IPv6], selector: {name: server}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: all}
spec: {type: LoadBalancer, ipFamilies: [IPv6], externalTrafficPolicy: Local, selector: {app: all}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: six, port: {number: 80}}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec: {gatewayClassName: pintle, listeners: [{name: http, port: 80, protocol: HTTP}]}
"#;

const ONLY_FAR: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-far}
spec:
  podSelector: {matchLabels: {name: server}}
  ingress: [{from: [{podSelector: {matchLabels: {name: far}}}], ports: [{port: http}]}]
"#;

fn pod(name: &str, node: &str) -> String {
    let command = ["sh", "-c", "echo hello > /tmp/index.html && exec httpd -f -p 80 -h /tmp"];
    let container = json!({ "name": "c", "image": "pintle.local/busybox:1", "command": command,
        "ports": [{ "name": "http", "containerPort": 80 }] });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "labels": { "name": name, "app": "all" } },
        "spec": { "nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container] } })
    .to_string()
}

/// Whether this machine gets a response with `status` from an IPv6 address.
fn answers(address: &str, port: &str, status: &str) -> Option<()> {
    let mut curl = Command::new("curl");
    curl.args(["-sg", "--noproxy", "*", "--max-time", "0.5", "-o", "/dev/null", "-w", "%{http_code}"]);
    (ran(curl.arg(format!("http://[{address}]:{port}"))).stdout == status).then_some(())
}

#[test]
fn pods_and_services_have_addresses_of_both_families() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("dual", &["--port", "0", "--servers", "1", "--agents", "2", "--dual-stack"]);
    for (name, node) in [("server", "w1"), ("near", "w1"), ("far", "w2")] {
        cluster.kubectl_with(&["apply", "-f", "-"], &pod(name, node)).ok();
    }
    gateways::install(&cluster);
    cluster.kubectl_with(&["apply", "-f", "-"], WAYS_IN).ok();
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod", "--all"]).ok();
    let field = |object: &str, path: &str| cluster.fields(object, path).remove(0);
    let reaches = |client: &str, host: &str| {
        let ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | timeout 2 nc $0 80";
        cluster.kubectl(&["exec", client, "--", "sh", "-c", ask, host]).stdout.ends_with("hello\n")
    };

    println!("step: pods reach a pod, its Service at both addresses, and by name one of IPv6 alone");
    let server = field("pod/server", ".status.podIPs[1].ip");
    let service = cluster.fields("service/web", ".spec.clusterIPs[*]");
    for client in ["server", "near", "far"] {
        for host in [&server, &service[0], &service[1], "six"] {
            cluster.until(&format!("{client} reaches {host}"), 30, || reaches(client, host).then_some(()));
        }
    }

    println!("step: clients outside reach node ports, load balancers, Ingresses and Gateways");
    let worker = field("node/w2", ".status.addresses[1].address");
    let moving = field("service/all", ".status.loadBalancer.ingress[0].ip");
    for (address, port, status) in [
        (&worker, &*field("service/web", ".spec.ports[0].nodePort"), "200"),
        (&worker, &field("service/all", ".spec.healthCheckNodePort"), "200"),
        (&field("service/web", ".status.loadBalancer.ingress[1].ip"), "80", "200"),
        (&field("ingress/web", ".status.loadBalancer.ingress[1].ip"), "80", "200"),
        // The Gateway has no route, and must not be mistaken for the Ingress.
        (&field("gateway/web", ".status.addresses[1].value"), "80", "404"),
    ] {
        cluster.until(&format!("{address} answers at {port}"), 30, || answers(address, port, status));
    }

    println!("step: a policy holds for IPv6, link-local addresses included");
    let shown = cluster.kubectl(&["exec", "server", "--", "ip", "-6", "address", "show", "dev", "eth0"]).ok();
    let local = format!("{}%eth0", shown.split([' ', '/']).find(|word| word.starts_with("fe80:")).expect("an address"));
    cluster.until("without a policy it is open", 20, || reaches("near", &local).then_some(()));
    cluster.kubectl_with(&["apply", "-f", "-"], ONLY_FAR).ok();
    cluster.until("only one gets in", 30, || (!reaches("near", &server) && reaches("far", &server)).then_some(()));
    assert!(!reaches("near", &local));
    cluster.kubectl(&["delete", "networkpolicy", "only-far"]).ok();

    println!("step: an address moves when its worker loses its network");
    cluster.until("it answers", 20, || answers(&moving, "80", "200"));
    let holder = cluster.until("one worker has it", 20, || {
        let mut workers = vec!["w1", "w2"];
        workers.retain(|worker| cluster.on_node(worker, &["ip", "address"]).ok().contains(&moving));
        (workers.len() == 1).then(|| workers[0])
    });
    cluster.on_node(holder, &["ip", "link", "set", "eth0", "down"]).ok();
    let cut = Instant::now();
    cluster.until("the other one answers", 30, || answers(&moving, "80", "200"));
    println!("answered again after {:?}", cut.elapsed());
    assert!(cut.elapsed() < MOVED);
}
