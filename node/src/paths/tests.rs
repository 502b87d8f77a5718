//! From verdicts to avoided endpoints, conditions and tunnels.

use std::time::Duration;

use super::detector::Status::{self, Down, NeverReplied, Recovering, Unknown, Up};
use super::detector::Verdict;
use super::*;
use crate::network::fallback::Transport;

const HEALTHY: [Status; 4] = [Up, Up, Up, Unknown];
const DEAD: [Status; 4] = [Down, Down, Down, Unknown];

fn node(index: usize, ready: &str) -> Arc<Node> {
    let node = json!({
        "metadata": { "name": format!("w{index}"), "annotations": { (gateway::ANNOTATION): format!("10.244.{index}.1") } },
        "spec": { "podCIDR": format!("10.244.{index}.0/24") },
        "status": {
            "addresses": [{ "type": "InternalIP", "address": format!("10.0.0.{index}") }],
            "conditions": [{ "type": "Ready", "status": ready }],
        },
    });
    Arc::new(serde_json::from_value(node).expect("node"))
}

struct Cluster {
    nodes: Vec<Arc<Node>>,
    reporters: Vec<Reporter>,
    now: clock::Instant,
    condition_writes: usize,
}

impl Cluster {
    fn new(size: usize) -> Self {
        Self {
            nodes: (0..size).map(|index| node(index, "True")).collect(),
            reporters: (0..size).map(|_| Reporter::default()).collect(),
            now: clock::now(),
            condition_writes: 0,
        }
    }

    fn peers(&self, own: usize) -> peers::Peers {
        peers::of(&self.nodes[own], &self.nodes, &network::networks("10.244.0.0/16"))
    }

    fn verdicts(&self, own: usize, path_to: impl Fn(usize) -> [Status; 4]) -> Verdicts {
        let mut verdicts = Verdicts::new();
        for (address, peer) in self.peers(own) {
            let [node, pods, full_size, tunnel] = path_to(peer.name[1..].parse().expect("index"));
            let tunnel = if peer.target.tunnel.is_some() { tunnel } else { Unknown };
            verdicts.insert(address, Verdict { node, pods, full_size, tunnel });
        }
        verdicts
    }

    /// Lets every node report once a second.
    fn run(&mut self, seconds: u32, path: impl Fn(usize, usize) -> [Status; 4]) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for own in 0..self.nodes.len() {
                let verdicts = self.verdicts(own, |peer| path(own, peer));
                self.report(own, &verdicts);
            }
        }
    }

    fn report(&mut self, own: usize, verdicts: &Verdicts) {
        let peers = self.peers(own);
        let report = self.reporters[own].plan(&self.nodes[own], &self.nodes, &peers, verdicts, self.now);
        let node = Arc::make_mut(&mut self.nodes[own]);
        node.annotations_mut().insert(fallback::TRIALS.to_owned(), report.trials);
        node.annotations_mut().insert(fallback::PEERS.to_owned(), report.tunneled);
        if let Some(condition) = report.condition {
            let conditions = node.status.get_or_insert_default().conditions.get_or_insert_default();
            conditions.truncate(1);
            conditions.push(condition);
            self.condition_writes += 1;
        }
    }

    fn condition(&self, own: usize) -> String {
        let Some(found) = condition::find(&self.nodes[own], condition::TYPE) else { return String::new() };
        format!("{}: {}", found.status, found.message.as_deref().unwrap_or_default())
    }

    fn transport(&self, from: usize, to: usize) -> Transport {
        fallback::between(&self.nodes[from], &self.nodes[to])
    }
}

/// Only the link between w0 and w1 is not healthy.
fn link(status: [Status; 4]) -> impl Fn(usize, usize) -> [Status; 4] {
    move |from, to| if from + to == 1 { status } else { HEALTHY }
}

/// Returns what w0 avoids of a pod and a host endpoint on w1, and a pod on w2.
fn avoided(first: [Status; 4], second: [Status; 4]) -> String {
    let endpoints = [("10.0.0.1", "w1"), ("10.244.1.5", "w1"), ("10.244.2.5", "w2")]
        .map(|(address, node)| json!({ "addresses": [address], "nodeName": node }));
    let slice = json!({ "metadata": {}, "addressType": "IPv4", "endpoints": endpoints });
    let slice: EndpointSlice = serde_json::from_value(slice).expect("slice");
    let cluster = Cluster::new(3);
    let verdicts = cluster.verdicts(0, |peer| if peer == 1 { first } else { second });
    let found = Suspects::of(&cluster.peers(0), &verdicts).endpoints(&[Arc::new(slice)], &BTreeSet::new());
    Vec::from_iter(found.addresses.iter().map(ToString::to_string)).join(" ")
}

#[test]
fn endpoints_follow_the_probes_of_their_own_network() {
    assert_eq!(avoided(DEAD, HEALTHY), "10.0.0.1 10.244.1.5");
    assert_eq!(avoided([Up, Down, Down, Unknown], HEALTHY), "10.244.1.5");
    assert_eq!(avoided([Up, Up, Down, Unknown], HEALTHY), "10.244.1.5");
    assert_eq!(avoided([Down, Unknown, Unknown, Unknown], HEALTHY), "10.0.0.1 10.244.1.5", "another network plugin");
    assert_eq!(avoided([NeverReplied; 4], HEALTHY), "");
}

#[test]
fn recovering_node_is_preferred_to_a_dead_one() {
    assert_eq!(avoided([Recovering; 4], HEALTHY), "10.0.0.1 10.244.1.5");
    assert_eq!(avoided([Recovering; 4], DEAD), "10.244.2.5");
}

#[test]
fn rebooted_node_prefers_a_recovering_peer_to_its_own_lost_pods() {
    let endpoints = [("10.244.0.5", "w0"), ("10.244.1.5", "w1")]
        .map(|(address, node)| json!({ "addresses": [address], "nodeName": node }));
    let slice = json!({ "metadata": {}, "addressType": "IPv4", "endpoints": endpoints });
    let slices = [Arc::new(serde_json::from_value::<EndpointSlice>(slice).expect("slice"))];
    let cluster = Cluster::new(2);

    let lost = avoid::pod_endpoints_of(&cluster.nodes[0], &slices);
    let suspects = Suspects::of(&cluster.peers(0), &cluster.verdicts(0, |_| [Recovering; 4]));
    assert_eq!(suspects.endpoints(&slices, &lost).addresses, BTreeSet::from([IpAddr::from([10, 244, 0, 5])]));
}

/// Returns the nodes whose pod w0 avoids after its reboot. Each slice is a Service's name and the nodes of its pods.
fn avoided_after_reboot(peers: [[Status; 4]; 2], slices: &[(&str, &[u8])]) -> Vec<u8> {
    let pod = |node: u8| IpAddr::from([10, 244, node, 5]);
    let endpoint = |node: &u8| json!({ "addresses": [pod(*node)], "nodeName": format!("w{node}") });
    let mut all: Vec<Arc<EndpointSlice>> = Vec::new();
    for (service, nodes) in slices {
        let slice = json!({ "metadata": { "labels": { "kubernetes.io/service-name": service } },
            "addressType": "IPv4", "endpoints": Vec::from_iter(nodes.iter().map(endpoint)) });
        all.push(Arc::new(serde_json::from_value(slice).expect("slice")));
    }

    let cluster = Cluster::new(3);
    let suspects = Suspects::of(&cluster.peers(0), &cluster.verdicts(0, |peer| peers[peer - 1]));
    let found = suspects.endpoints(&all, &BTreeSet::from([pod(0)]));
    (0..3).filter(|node| found.contains(pod(*node))).collect()
}

#[test]
fn rebooted_node_prefers_its_own_pods_to_those_of_dead_nodes() {
    assert_eq!(avoided_after_reboot([DEAD, DEAD], &[("web", &[0, 1, 2])]), [1, 2]);
    assert_eq!(avoided_after_reboot([DEAD, HEALTHY], &[("web", &[0, 1, 2])]), [0, 1]);
}

#[test]
fn pod_that_is_alone_in_a_slice_is_still_avoided() {
    let peers = [[Recovering; 4], HEALTHY];
    assert_eq!(avoided_after_reboot(peers, &[("web", &[1, 2]), ("web-1", &[1])]), [1]);
    assert_eq!(avoided_after_reboot(peers, &[("web", &[1]), ("web", &[2])]), [1]);
}

#[test]
fn broken_link_is_a_condition_that_survives_an_agent_restart() {
    let mut cluster = Cluster::new(3);
    cluster.run(5, link(DEAD));
    assert_eq!(cluster.condition_writes, 0);
    cluster.run(10, link(DEAD));
    assert_eq!(cluster.condition(0), "True: w0 cannot reach w1 (no reply)");
    assert_eq!(cluster.transport(0, 1), Transport::Default);

    cluster.reporters[0] = Reporter::default();
    cluster.report(0, &Verdicts::new());
    cluster.run(20, link(DEAD));
    assert_eq!(cluster.condition_writes, 2);

    cluster.run(1, link(HEALTHY));
    assert_eq!(cluster.condition(0), "False: w0 reports no broken path");
}

#[test]
fn dead_node_is_reported_by_few_and_only_while_it_is_ready() {
    let mut cluster = Cluster::new(30);
    let path = |_: usize, to: usize| if to == 7 { DEAD } else { HEALTHY };
    cluster.run(20, path);
    assert_eq!(cluster.condition_writes, limits::REPORTERS);
    cluster.nodes[7] = node(7, "Unknown");
    cluster.run(20, path);
    assert_eq!(cluster.condition_writes, 2 * limits::REPORTERS);
}

#[test]
fn filtered_probes_are_reported_as_unknown_and_can_be_turned_off() {
    let mut cluster = Cluster::new(2);
    cluster.run(15, link([NeverReplied; 4]));
    assert_eq!(cluster.condition(0), "Unknown: w0 cannot check w1 (never a reply to ICMP echo)");
    Arc::make_mut(&mut cluster.nodes[1]).annotations_mut().insert("pintle.io/path-probes".into(), "false".into());
    assert!(cluster.peers(0).is_empty() && cluster.peers(1).is_empty());
}

#[test]
fn tunnel_is_used_only_after_it_has_replied_and_then_stays() {
    let mut cluster = Cluster::new(3);
    cluster.run(30, link([Up, NeverReplied, NeverReplied, NeverReplied]));
    assert_eq!(cluster.transport(0, 1), Transport::Trial);
    assert_eq!(cluster.condition(0), "True: w0 cannot reach w1 (never a reply between pod addresses)");
    cluster.run(1, link(HEALTHY));
    assert_eq!(cluster.transport(0, 1), Transport::Default);

    cluster.run(15, link([Up, Down, Down, Up]));
    cluster.reporters.fill_with(Reporter::default);
    cluster.run(15, link(HEALTHY));
    assert_eq!([cluster.transport(0, 1), cluster.transport(1, 0)], [Transport::Tunnel; 2]);
    assert_eq!(cluster.transport(0, 2), Transport::Default);
}

#[tokio::test]
async fn next_agent_knows_which_peers_have_replied() {
    let directory = tempfile::tempdir().expect("directory");
    assert!(saved::load(directory.path()).await.is_empty());

    let cluster = Cluster::new(4);
    let filtered = [NeverReplied; 4];
    let verdicts = cluster.verdicts(0, |peer| [HEALTHY, DEAD, filtered][peer - 1]);
    saved::store(directory.path(), &verdicts).await.expect("stored");

    let saved = saved::load(directory.path()).await;
    let mut detector = Detector::resume(&peers::targets(&cluster.peers(0)), &saved);
    for _ in 0..10 {
        detector.tick();
    }
    assert_eq!(detector.changed_verdicts(), Some(cluster.verdicts(0, |peer| [DEAD, DEAD, filtered][peer - 1])));
}

#[test]
fn restarted_agent_avoids_a_dead_node_from_the_start() {
    crate::nft::testing::alone(|| async {
        let directory = tempfile::tempdir().expect("directory");
        let cluster = Cluster::new(2);
        saved::store(directory.path(), &cluster.verdicts(0, |_| DEAD)).await.expect("stored");

        let nodes = SharedReflector::<Node>::detached();
        nodes.seed(cluster.nodes.into_iter().map(Arc::unwrap_or_clone).collect());
        let slices = SharedReflector::<EndpointSlice>::detached();
        let slice = json!({ "metadata": { "name": "web" }, "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.244.1.5"], "nodeName": "w1" }] });
        slices.seed(vec![serde_json::from_value(slice).expect("slice")]);

        let silent_server = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<std::io::Result<http::Response<kube::client::Body>>>()
        });
        let runtime = crate::options::RuntimeChoice::Simulated;
        let paths = Paths {
            options: Arc::new(NodeOptions::new("w0", directory.path().into(), [10, 0, 0, 0].into(), runtime)),
            client: kube::Client::new(silent_server, "default"),
            nodes,
            slices,
            has_quorum: watch::channel(false).1,
            unreachable: watch::Sender::default(),
        };
        let unreachable = paths.unreachable.subscribe();
        let group = Group::new("paths-test");

        paths.start(&group).await;
        assert!(unreachable.borrow().contains([10, 244, 1, 5].into()));
        group.stop(crate::nft::testing::DEADLINE).await.expect("stops");
    });
}
