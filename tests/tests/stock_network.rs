//! Real containers on a node whose machine has a default-deny firewall, flushes its ruleset, or resets sysctls.

use std::path::Path;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers};

const IPTABLES: [&str; 4] = ["iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"];

/// `daemon` stands for a program of the machine: it listens at 127.0.0.1:9000, and at port 9001 of every address.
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
      command: [sh, -c, "echo hello > /tmp/index.html && exec httpd -f -p 8080 -h /tmp"]
      ports: [{containerPort: 8080, hostPort: 8000}, {containerPort: 8080, hostPort: 8001, hostIP: 127.0.0.1}]
---
apiVersion: v1
kind: Pod
metadata: {name: daemon, labels: {name: daemon}}
spec:
  nodeName: w1
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: pintle.local/busybox:1
      command:
        - sh
        - -c
        - echo hello > /tmp/index.html && httpd -p 127.0.0.1:9000 -h /tmp && exec httpd -f -p 9001 -h /tmp
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  nodeName: w1
  terminationGracePeriodSeconds: 0
  containers:
    - name: c
      image: pintle.local/busybox:1
      command: [sleep, "100000"]
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {type: NodePort, selector: {name: server}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}
---
apiVersion: v1
kind: Service
metadata: {name: daemon}
spec: {selector: {name: daemon}, ports: [{port: 80, targetPort: 9001}]}
"#;

const DENY_ALL: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all}
spec: {podSelector: {matchLabels: {name: server}}}
"#;

/// Whether `from`, a pod or a node, gets the page at `target`.
fn reaches(cluster: &Cluster, from: &str, target: &str) -> bool {
    let url = format!("http://{target}");
    let ran = match from {
        "w1" | "w2" => cluster.on_node(from, &["curl", "-sg", "--noproxy", "*", "--max-time", "2", &url]),
        _ => cluster.kubectl(&["exec", from, "--", "timeout", "2", "wget", "-qO-", &url]),
    };
    ran.stdout == "hello\n"
}

#[test]
fn pods_work_on_a_machine_that_others_manage_too() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    if let Some(program) = IPTABLES.iter().find(|program| !Path::new("/usr/sbin").join(program).exists()) {
        return skip(format!("needs {program}"));
    }
    let cluster = Cluster::up("stock", &["--port", "0", "--servers", "1", "--agents", "2", "--dual-stack"]);
    cluster.kubectl_with(&["apply", "-f", "-"], PODS).ok();
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=80s", "pod", "--all"]).ok();
    let sh = |node: &str, script: &str| cluster.on_node(node, &["sh", "-ec", script]).ok();
    let addresses = |node: &str| cluster.fields(&format!("node/{node}"), ".status.addresses[0:2].address");
    let (node, other, pod) = (addresses("w1"), addresses("w2"), cluster.fields("pod/server", ".status.podIPs[*].ip"));
    let paths = [
        ("client", "server.default.svc.cluster.local".to_owned()),
        ("client", "daemon.default.svc.cluster.local".to_owned()),
        ("client", format!("[{}]:8080", pod[1])),
        ("client", format!("{}:8000", node[0])),
        ("server", format!("{}:8000", node[0])),
        ("w1", "127.0.0.1:8000".to_owned()),
        ("w1", "127.0.0.1:8001".to_owned()),
        ("w2", format!("{}:8080", pod[0])),
        ("w2", format!("{}:8000", node[0])),
        ("w2", format!("[{}]:8000", node[1])),
        ("w1", format!("{}:30080", other[0])),
    ];
    let all_work = |when: &str| {
        for (from, target) in &paths {
            cluster.until(&format!("{when}: {from} reaches {target}"), 40, || {
                reaches(&cluster, from, target).then_some(())
            });
        }
    };
    let daemon = format!("{}:9001", node[0]);
    all_work("at first");
    assert!(reaches(&cluster, "client", &daemon));
    assert!(!reaches(&cluster, "w2", &format!("{}:8001", node[0])), "hostIP limits the port to one address");
    assert_eq!(sh("w1", "iptables-nft -t nat -S | grep -c CNI || true"), "0\n", "no CNI plugin writes rules");

    println!("step: host ports on 127.0.0.1 do not open the node's loopback address to pods");
    let pod_on_bridge = "unshare --net sh -ec '
        nsenter --net=/proc/$0/ns/net ip link add probe master pintle0 up type veth peer name eth0 netns $$
        sysctl -qw net.ipv4.conf.eth0.route_localnet=1
        ip address add $1.250/24 dev eth0; ip link set eth0 up; ip route add 127.0.0.1 via $1.1
        for host in $1.1:9001 127.0.0.1:9000; do curl -s --noproxy \\* -m 2 http://$host || echo closed; done' $$";
    let range = pod[0].rsplit_once('.').expect("an address").0;
    assert_eq!(sh("w1", &format!("{pod_on_bridge} {range}; true")), "hello\nclosed\n");

    println!("step: a flushed ruleset and sysctls that were turned off");
    sh("w1", "nft flush ruleset; sysctl -w net.ipv4.ip_forward=0 net.bridge.bridge-nf-call-iptables=0");
    sh("w1", "sysctl -w net.ipv6.conf.all.forwarding=0 net.bridge.bridge-nf-call-ip6tables=0");
    all_work("after the flush");

    println!("step: a firewall that denies incoming and forwarded packets, in both backends");
    for (node, program) in ["w1", "w2"].into_iter().flat_map(|node| IPTABLES.map(|program| (node, program))) {
        let allowed = ["-i lo", "-i eth0 -m conntrack --ctstate ESTABLISHED", "-i eth0 -p ipv6-icmp"];
        let allowed = allowed.map(|rule| format!("{program} -A INPUT {rule} -j ACCEPT")).join("; ");
        sh(node, &format!("{allowed}; {program} -P INPUT DROP; {program} -P FORWARD DROP"));
    }
    all_work("behind the firewall");
    assert!(!reaches(&cluster, "client", &daemon), "the machine's other ports stay closed to pods");

    println!("step: NetworkPolicies still deny");
    cluster.kubectl_with(&["apply", "-f", "-"], DENY_ALL).ok();
    for from in ["client", "w2"] {
        let target = format!("{}:8080", pod[0]);
        cluster.until(&format!("{from} is denied"), 40, || (!reaches(&cluster, from, &target)).then_some(()));
    }

    println!("step: the host port goes with its pod");
    cluster.kubectl(&["delete", "pod", "server"]).ok();
    cluster.until("no host port is left", 40, || (!sh("w1", "nft list tables").contains("host-ports")).then_some(()));

    println!("step: a chain that pintle cannot open makes the node NotReady until its command is run");
    sh(
        "w2",
        "nft 'add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }'",
    );
    cluster.kubectl(&["wait", "--for=condition=Ready=false", "--timeout=80s", "node/w2"]).ok();
    let message = cluster.fields("node/w2", r#".status.conditions[?(@.type=="Ready")].message"#).join(" ");
    sh("w2", message.split('`').nth(3).unwrap_or_else(|| panic!("no command in: {message}")));
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=80s", "node/w2"]).ok();
}
