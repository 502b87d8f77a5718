//! Host ports in a network namespace of the test's own, with simulated sandboxes.

use pintle_base::task::Group;
use pintle_base::testing::skip;
use pintle_proto::cri_v1::{PodSandboxConfig, PodSandboxMetadata};
use serde_json::{Value, json};

use super::*;
use crate::nft::testing::{DEADLINE, alone, eventually, installed, sh};
use crate::options::RuntimeChoice;
use crate::runtime::SimulatedRuntime;

const PORTMAP: &str = "/usr/lib/cni/portmap";

fn pod(ports: Value) -> Pod {
    let spec = json!({ "containers": [{ "name": "c", "ports": ports }] });
    serde_json::from_value(json!({ "metadata": { "name": "p", "namespace": "a", "uid": "u" }, "spec": spec }))
        .expect("pod")
}

fn sandbox_config(uid: &str, attempt: u32) -> PodSandboxConfig {
    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata { name: "p".into(), uid: uid.into(), namespace: "a".into(), attempt }),
        labels: [(label::POD_UID.to_owned(), uid.to_owned())].into(),
        ..Default::default()
    }
}

struct World {
    host_ports: HostPorts,
    runtime: Arc<SimulatedRuntime>,
    group: Group,
}

impl World {
    fn start(pods: Vec<Pod>) -> Self {
        let (host_ports, group) = (HostPorts::new(SharedReflector::detached()), Group::new("host-ports-test"));
        host_ports.pods.replace(pods);
        let runtime = Arc::<SimulatedRuntime>::default();
        runtime.set_pod_cidr("10.244.7.0/24");
        let options = NodeOptions::new("w1", "/nowhere".into(), [192, 0, 2, 1].into(), RuntimeChoice::Simulated);
        let task = host_ports.clone().run(Arc::new(options), Some(Arc::clone(&runtime) as _), Readiness::default());
        group.spawn_until_stopped("host-ports", task);
        Self { host_ports, runtime, group }
    }

    /// Starts a sandbox and waits as its first container would; returns its id and address.
    async fn sandbox(&self, attempt: u32) -> (String, String) {
        let id = self.runtime.run_sandbox(sandbox_config("u", attempt), "").await.expect("sandbox");
        let address = self.runtime.sandbox(&id).await.expect("status").status.network.expect("network").ip;
        self.host_ports.wait_for("u", &[address.parse().expect("address")]).await.expect("in time");
        (id, address)
    }
}

#[test]
fn a_host_ip_limits_a_port_to_its_family() {
    let addresses = ["10.244.7.2", "fd00::2"].map(|text| text.parse().expect("address"));
    for (host_ip, expected) in [
        ("", "None 10.244.7.2:80, None [fd00::2]:80"),
        ("0.0.0.0", "None 10.244.7.2:80"),
        ("::", "None [fd00::2]:80"),
        ("127.0.0.1", "Some(127.0.0.1) 10.244.7.2:80"),
        ("2001:db8::1", "Some(2001:db8::1) [fd00::2]:80"),
        ("nonsense", ""),
    ] {
        let mut pod =
            pod(json!([{ "containerPort": 80, "hostPort": 8080, "hostIP": host_ip }, { "containerPort": 81 }]));
        let mappings = rules::mappings(&pod, &addresses);
        let shown: Vec<String> = mappings.iter().map(|one| format!("{:?} {}", one.host_ip, one.target)).collect();
        assert_eq!(shown.join(", "), expected);
        pod.spec.as_mut().expect("spec").host_network = Some(true);
        assert_eq!(rules::mappings(&pod, &addresses), []);
    }
}

#[test]
fn rules_follow_the_sandbox_and_return_after_a_flush() {
    alone(|| async {
        sh("ip link add pintle0 type bridge").await;
        let localnet = async || sh("cat /proc/sys/net/ipv4/conf/pintle0/route_localnet").await;
        let ports =
            ["TCP", "UDP", "SCTP"].map(|name| json!({ "containerPort": 80, "hostPort": 8080, "protocol": name }));
        let world = World::start(vec![pod(json!(ports))]);
        let (id, address) = world.sandbox(0).await;
        let loaded = sh("nft list ruleset").await;
        assert_eq!(loaded.matches(&format!("dport 8080 dnat to {address}:80")).count(), 3, "{loaded}");
        assert_eq!(localnet().await, "1\n");
        sh("nft flush ruleset").await;
        eventually(async || sh("nft list ruleset").await == loaded).await;
        world.runtime.stop_sandbox(&id).await.expect("stopped");
        eventually(async || sh("nft list ruleset").await.is_empty()).await;
        assert_eq!(localnet().await, "0\n");
        world.group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn host_port_of_a_pod_that_the_checkpoint_lacks_stays_until_a_server_responds() {
    alone(|| async {
        let world = World::start(vec![pod(json!([{ "containerPort": 80, "hostPort": 8080 }]))]);
        world.sandbox(0).await;
        world.group.stop(DEADLINE).await.expect("stops");

        let next = HostPorts::new(SharedReflector::detached());
        let mut other = pod(json!([{ "containerPort": 80, "hostPort": 8081 }]));
        other.metadata.uid = Some("other".to_owned());
        next.pods.seed(vec![other]);
        let options = NodeOptions::new("w1", "/nowhere".into(), [192, 0, 2, 1].into(), RuntimeChoice::Simulated);
        let task = next.clone().run(Arc::new(options), Some(Arc::clone(&world.runtime) as _), Readiness::default());
        let group = Group::new("host-ports-test");
        group.spawn_until_stopped("host-ports", task);
        world.runtime.run_sandbox(sandbox_config("other", 0), "").await.expect("sandbox");
        next.wake.notify_one();
        eventually(async || sh("nft list ruleset").await.contains("dport 8081")).await;
        assert!(sh("nft list ruleset").await.contains("dport 8080"));

        next.pods.replace(Vec::new());
        eventually(async || sh("nft list ruleset").await.is_empty()).await;
        group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn mappings_are_read_back_from_the_kernel() {
    alone(|| async {
        let ports = [("TCP", ""), ("UDP", "192.0.2.1"), ("SCTP", "2001:db8::1")]
            .map(|(name, ip)| json!({ "containerPort": 80, "hostPort": 443, "protocol": name, "hostIP": ip }));
        let options = NodeOptions::new("w1", "/nowhere".into(), [192, 0, 2, 1].into(), RuntimeChoice::Simulated);
        for family in nft::families() {
            let address: IpAddr = family.choose("10.244.7.2", "fd00::2").parse().expect("address");
            let mappings = rules::mappings(&pod(json!(ports)), &[address]);
            sh("nft flush ruleset").await;
            nft::load(rules::transaction(*family, &mappings, &options)).await.expect("loaded");
            assert_eq!(mappings_in_kernel().await.expect("listed"), mappings);
        }
    });
}

#[test]
fn udp_connections_move_to_the_new_pod() {
    alone(|| async {
        sh("ip link set lo up; ip address add 192.0.2.1/32 dev lo; ip address add 10.96.0.10/32 dev lo").await;
        let track = async |client: u16, to: &str, responder: &str| {
            let original = format!("-s 192.0.2.9 -d {to} --sport {client} --dport 53");
            let reply = format!("-r {responder} -q 192.0.2.9 --reply-port-src 53 --reply-port-dst {client}");
            sh(&format!("conntrack -I -p udp {original} {reply} -t 600")).await;
        };
        let tracked = async || {
            let listing = sh("conntrack -L -p udp").await;
            (1000..1005).filter(|client| listing.contains(&format!("sport={client} "))).collect::<Vec<_>>()
        };
        track(1000, "192.0.2.1", "192.0.2.1").await; // from before the pod
        track(1001, "192.0.2.1", "10.244.7.99").await; // to a pod that ended while no agent ran
        track(1002, "203.0.113.1", "203.0.113.1").await; // to another machine
        track(1003, "10.96.0.10", "10.96.0.10").await; // to cluster DNS
        let world = World::start(vec![pod(json!([{ "containerPort": 53, "hostPort": 53, "protocol": "UDP" }]))]);
        let (id, address) = world.sandbox(0).await;
        assert_eq!(tracked().await, [1002, 1003]);
        track(1004, "192.0.2.1", &address).await;
        world.runtime.stop_sandbox(&id).await.expect("stopped");
        eventually(async || tracked().await == [1002, 1003]).await;
        world.group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn portmap_rules_of_an_earlier_release_are_removed_and_those_of_others_stay() {
    if !std::path::Path::new(PORTMAP).exists() {
        return skip(format!("needs {PORTMAP}"));
    }
    if !installed(&["iptables", "ip6tables"]) {
        return;
    }
    alone(|| async {
        for (network, v4, v6) in [("pintle", "10.244.7.2", "fd00:244::2"), ("podman", "10.88.0.2", "fd00:88::2")] {
            let ports = ["tcp", "udp"].map(|name| json!({ "hostPort": 8080, "containerPort": 80, "protocol": name }));
            let ips = json!([{ "version": "4", "address": format!("{v4}/24") },
                { "version": "6", "address": format!("{v6}/64") }]);
            let conf = json!({ "cniVersion": "0.4.0", "name": network, "type": "portmap",
                "runtimeConfig": { "portMappings": ports }, "prevResult": { "cniVersion": "0.4.0", "ips": ips } });
            let env = "CNI_COMMAND=ADD CNI_CONTAINERID=abc CNI_NETNS=/nowhere CNI_IFNAME=eth0 CNI_PATH=/nowhere";
            sh(&format!("echo '{conf}' | {env} {PORTMAP}")).await;
            // As newer versions of the plugin write it on machines without iptables.
            let table = "add table ip cni_hostport; add chain ip cni_hostport hostports";
            sh(&format!("nft '{table}; add rule ip cni_hostport hostports tcp dport 8080 dnat to {v4}:80'")).await;
        }
        let rules = async || sh("iptables -t nat -S; ip6tables -t nat -S; nft list table ip cni_hostport").await;
        let others = |rules: &str| ["10.88.", "fd00:88:", "podman"].map(|other| rules.matches(other).count());
        let before = rules().await;
        assert!(before.contains("10.244.7.2:80") && before.contains("[fd00:244::2]:80"), "{before}");
        let world = World::start(Vec::new());
        let has_own = |rules: &str| ["10.244.", "fd00:244:", "pintle"].iter().any(|own| rules.contains(own));
        eventually(async || !has_own(&rules().await)).await;
        let after = rules().await;
        assert_eq!(others(&after), others(&before), "{after}");
        world.group.stop(DEADLINE).await.expect("stops");
    });
}

#[test]
fn conntrack_entries_of_a_removed_host_port_are_deleted_after_a_failure() {
    alone(|| async {
        sh("ip link add lan up type bridge; ip address add 192.0.2.1/24 dev lan").await;
        let options = NodeOptions::new("w1", "/nowhere".into(), [192, 0, 2, 1].into(), RuntimeChoice::Simulated);
        let mut tables = Tables::new(Arc::new(options));
        let target = "10.244.0.2:53".parse().expect("address");
        let mapping = Mapping { protocol: Protocol::Udp, host_ip: None, host_port: 5353, target };
        tables.update(vec![mapping]).await.expect("loaded");
        sh("conntrack -I -p udp -s 192.0.2.9 -d 192.0.2.1 --sport 1000 --dport 5353 -t 600 \
            -r 10.244.0.2 -q 192.0.2.9 --reply-port-src 53 --reply-port-dst 1000")
        .await;

        tables.conntrack.substitute("false");
        tables.update(Vec::new()).await.expect("the rules do not depend on conntrack");
        assert!(tables.needs_retry());

        tables.conntrack.substitute("conntrack");
        tables.verify().await;
        assert!(!sh("conntrack -L -p udp").await.contains("dport=5353"));
        assert!(!tables.needs_retry());
    });
}
