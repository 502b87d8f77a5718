//! Tests of the proxy against the kernel, in a private network namespace. Skipped without root, nft and conntrack.

use nix::sched::{CloneFlags, unshare};
use pintle_base::task::Group;
use pintle_dataplane::reachability::Unreachable;
use serde_json::{Value, json};

use super::*;
use crate::nft::testing::{DEADLINE, alone, eventually, occupy, sh};
use crate::program;

fn service(timeout: u32) -> Service {
    let spec = json!({ "clusterIP": "10.96.0.5", "type": "NodePort", "sessionAffinity": "ClientIP",
        "sessionAffinityConfig": { "clientIP": { "timeoutSeconds": timeout } },
        "ports": [{ "port": 53, "nodePort": 30053, "protocol": "UDP" }] });
    let value = json!({ "metadata": { "name": "web", "namespace": "ns" }, "spec": spec });
    serde_json::from_value(value).expect("service")
}

fn slice(addresses: &[&str]) -> EndpointSlice {
    let endpoints: Vec<Value> = addresses.iter().map(|address| json!({ "addresses": [address] })).collect();
    let slice = json!({ "metadata": { "name": "web-1", "namespace": "ns", "labels": { "kubernetes.io/service-name": "web" } },
        "addressType": "IPv4", "ports": [{ "port": 53, "protocol": "UDP" }], "endpoints": endpoints });
    serde_json::from_value(slice).expect("slice")
}

fn settings() -> Settings {
    Settings { cluster_cidr: "10.244.0.0/16".into(), pod_cidr: "10.244.7.0/24".into(), ..Settings::default() }
}

struct World {
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    settings: watch::Sender<Settings>,
    group: Group,
}

impl World {
    fn new() -> Self {
        Self {
            services: SharedReflector::detached(),
            slices: SharedReflector::detached(),
            settings: watch::channel(settings()).0,
            group: Group::new("proxy-test"),
        }
    }

    fn start(&self) {
        let task = run(self.services.clone(), self.slices.clone(), self.settings.subscribe());
        self.group.spawn_until_stopped("proxy", task);
    }

    fn start_on(&self, host: HostViews) {
        let settings = self.settings.subscribe();
        let task = run_reporting(self.services.clone(), self.slices.clone(), settings, host, Readiness::default());
        self.group.spawn_until_stopped("proxy", task);
    }

    async fn stop(self) {
        self.group.stop(DEADLINE).await.expect("stops");
    }
}

async fn nft(text: &str) -> String {
    program::run("nft", &["-f", "-"], Some(text.to_owned()), DEADLINE).await.unwrap_or_default()
}

/// The kernel's handle of the proxy's table, which changes when the table is recreated.
async fn table() -> Option<u64> {
    let text = program::run("nft", &["--json", "list", "tables"], None, DEADLINE).await.expect("tables");
    let text: Value = serde_json::from_str(&text).expect("json");
    let tables = text["nftables"].as_array().expect("list").iter().map(|row| &row["table"]);
    tables.filter(|table| table["name"] == ruleset::TABLE).find_map(|table| table["handle"].as_u64())
}

async fn until_listed(what: &str, wanted: impl Fn(&str) -> bool) {
    while !wanted(&nft("list ruleset").await) {
        clock::sleep(Duration::from_millis(20)).await;
    }
    eprintln!("{what}");
}

#[test]
fn a_table_that_somebody_flushed_is_written_again() {
    alone(|| async {
        let world = World::new();
        world.services.replace(vec![service(60)]);
        world.slices.replace(vec![slice(&["10.244.7.2"])]);
        world.start();
        let complete =
            |text: &str| text.contains("10.96.0.5 . udp . 53 : goto") && text.contains("dnat to 10.244.7.2:53");
        until_listed("loaded", complete).await;
        let one = "delete element ip pintle services { 10.96.0.5 . udp . 53 }";
        for damage in ["flush ruleset", "flush table ip pintle", one] {
            let before = table().await;
            nft(damage).await;
            let began = clock::now();
            while table().await.is_none_or(|now| Some(now) == before) {
                clock::sleep(Duration::from_millis(20)).await;
            }
            until_listed(damage, complete).await;
            pintle_base::assert_speed!(
                began.elapsed() < 3 * limits::PROXY_VERIFY,
                "{damage} was noticed after {:?}",
                began.elapsed()
            );
        }
        world.services.apply(service(7200));
        until_listed("another timeout", |text| text.contains("timeout 2h") && !text.contains("timeout 1m")).await;
        world.settings.send_modify(|settings| settings.pod_cidr = "10.244.9.0/24".into());
        until_listed("another range", |text| complete(text) && text.contains("ip saddr 10.244.9.0/24")).await;
        world.stop().await;
    });
}

#[test]
fn the_node_is_not_ready_while_the_kernel_refuses_the_rules() {
    alone(|| async {
        let (world, readiness) = (World::new(), Readiness::default());
        world.services.replace(vec![service(60)]);
        world.slices.replace(Vec::new());
        let owner = occupy("ip pintle").await;
        let (services, slices) = (world.services.clone(), world.slices.clone());
        let proxy = run_reporting(services, slices, world.settings.subscribe(), HostViews::none(), readiness.clone());
        world.group.spawn_until_stopped("proxy", proxy);
        eventually(async || !readiness.problems().is_empty()).await;
        let problem = readiness.problems().remove(0);
        assert!(problem.contains("rules of Services") && problem.contains("not permitted"), "{problem}");
        drop(owner);
        eventually(async || readiness.problems().is_empty()).await;
        assert!(nft("list ruleset").await.contains("10.96.0.5"));
        world.stop().await;
    });
}

#[test]
fn a_checkpoint_is_written_only_where_nothing_is() {
    alone(|| async {
        let seeded = World::new();
        seeded.services.seed(vec![service(60)]);
        seeded.slices.seed(vec![slice(&["10.244.7.3"])]);
        let newer = |text: &str| text.contains("dnat to 10.244.7.2:53");
        let older = |text: &str| text.contains("dnat to 10.244.7.3:53");
        let model = model::build(&[service(60).into()], &[slice(&["10.244.7.2"]).into()], &settings());
        nft(&ruleset::complete(&settings(), &model)).await;
        seeded.start();
        clock::sleep(limits::CONFIRM_WAIT + limits::PROXY_VERIFY).await; // it must not act: nothing to wait for
        assert!(newer(&nft("list ruleset").await), "the earlier agent's rules were replaced by older ones");
        nft("flush ruleset").await;
        until_listed("written from the checkpoint", older).await;
        seeded.services.replace(vec![service(60)]);
        seeded.slices.replace(vec![slice(&["10.244.7.2"])]);
        until_listed("confirmed", |text| newer(text) && !older(text)).await;
        seeded.stop().await;
    });
}

#[test]
fn udp_connections_of_a_lost_endpoint_are_forgotten_also_on_node_ports() {
    alone(|| async {
        let run = async |program, line: &str| {
            let args: Vec<&str> = line.split(' ').collect();
            program::run(program, &args, None, DEADLINE).await.expect("runs")
        };
        let world = World::new();
        world.services.replace(vec![service(60)]);
        world.slices.replace(vec![slice(&["10.244.7.2", "10.244.7.3"])]);
        let track = async |client: u16, to: &str, port: u16, endpoint: &str| {
            let line = format!(
                "-I -p udp -s 192.0.2.9 -d {to} --sport {client} --dport {port} -r {endpoint} -q 192.0.2.9 --reply-port-src 53 --reply-port-dst {client} -t 600"
            );
            run("conntrack", &line).await;
        };
        // From the time of an earlier agent.
        track(1000, "10.96.0.5", 53, "10.244.7.9").await;
        track(1001, "192.0.2.1", 30053, "10.244.7.2").await;
        world.start();
        until_listed("loaded", |text| text.contains("dnat to 10.244.7.2:53")).await;
        while run("conntrack", "-L -p udp").await.contains("src=10.244.7.9 ") {
            clock::sleep(Duration::from_millis(20)).await;
        }
        track(1002, "192.0.2.2", 30053, "10.244.7.3").await;
        track(1003, "10.96.0.5", 53, "10.244.7.2").await;
        track(1004, "10.96.0.9", 53, "10.244.7.2").await;
        world.slices.apply(slice(&["10.244.7.3"]));
        loop {
            let left = run("conntrack", "-L -p udp").await;
            let has = |text: &str| left.contains(text);
            if !has("dst=192.0.2.1 ") && !has("dst=10.96.0.5 ") {
                assert!(has("dst=192.0.2.2 ") && has("dst=10.96.0.9 "), "too much is forgotten: {left}");
                break;
            }
            clock::sleep(Duration::from_millis(20)).await;
        }
        world.stop().await;
    });
}

#[test]
fn new_udp_service_clears_the_untranslated_entries_of_running_clients() {
    alone(|| async {
        sh("ip link add lan up type bridge; ip address add 192.0.2.1/24 dev lan").await;
        let world = World::new();
        world.services.replace(Vec::new());
        world.slices.replace(vec![slice(&["10.244.7.2"])]);
        world.start();
        until_listed("loaded", |text| text.contains("chain dispatch")).await;
        for (to, port) in [("10.96.0.5", 53), ("192.0.2.1", 30053), ("192.0.2.2", 30053)] {
            sh(&format!("conntrack -I -p udp -s 192.0.2.9 -d {to} --sport 1000 --dport {port} -t 600")).await;
        }

        world.services.apply(service(60));
        for cleared in ["dst=10.96.0.5 ", "dst=192.0.2.1 "] {
            eventually(async || !sh("conntrack -L -p udp").await.contains(cleared)).await;
        }
        assert!(sh("conntrack -L -p udp").await.contains("dst=192.0.2.2 "), "a flow to another machine stays");
        world.stop().await;
    });
}

/// A machine outside the cluster, and pods, on a thread with a network namespace of its own.
struct Clients(std::sync::mpsc::Sender<(&'static str, std::sync::mpsc::Sender<String>)>);

impl Clients {
    /// Joins the namespaces: clients are at 192.0.2.9 and 10.244.7.9, this side at 192.0.2.1.
    async fn new() -> Self {
        let (sender, questions) = std::sync::mpsc::channel::<(&'static str, std::sync::mpsc::Sender<String>)>();
        let (born, thread) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("network namespace");
            born.send(nix::unistd::gettid()).expect("told");
            for (from, response) in questions {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
                response.send(runtime.block_on(connect(from))).expect("told");
            }
        });
        let id = thread.recv().expect("lives");
        let here = [
            "link set lo up",
            "link add here type veth peer name there",
            "address add 192.0.2.1/24 dev here",
            "link set here up",
        ];
        let there = format!("link set there netns {id}");
        for line in here.into_iter().chain([there.as_str()]) {
            ip(line, "").await;
        }
        let inside = format!("--net=/proc/{id}/ns/net");
        for line in [
            "address add 192.0.2.9/24 dev there",
            "address add 10.244.7.9/32 dev there",
            "link set there up",
            "route add default via 192.0.2.1",
        ] {
            ip(line, &inside).await;
        }
        ip("route add 10.244.7.9/32 via 192.0.2.9", "").await;
        Self(sender)
    }

    /// The response that a client at `from` gets from the Service's load balancer address.
    async fn ask(&self, from: &'static str) -> String {
        let (response, responses) = std::sync::mpsc::channel();
        self.0.send((from, response)).expect("lives");
        tokio::task::spawn_blocking(move || responses.recv().expect("answers")).await.expect("ends")
    }
}

async fn ip(line: &str, inside: &str) {
    let args = line.split(' ');
    let (program, args): (_, Vec<&str>) = match inside {
        "" => ("ip", args.collect()),
        inside => ("nsenter", [inside, "ip"].into_iter().chain(args).collect()),
    };
    program::run(program, &args, None, DEADLINE).await.expect(line);
}

async fn connect(from: &str) -> String {
    let socket = tokio::net::TcpSocket::new_v4().expect("socket");
    socket.bind((from.parse::<std::net::IpAddr>().expect("address"), 0).into()).expect("bind");
    // Only the handshake has a timeout: the kernel completes it, however busy the listener's thread is.
    let connecting = socket.connect("198.51.100.1:80".parse().expect("address"));
    let Ok(connected) = clock::timeout(Duration::from_millis(900), connecting).await else {
        return "nothing".to_owned();
    };
    let exchange = async {
        let mut stream = connected?;
        let mut text = String::new();
        tokio::io::AsyncReadExt::read_to_string(&mut stream, &mut text).await.map(|_| text)
    };
    exchange.await.unwrap_or_else(|error| error.kind().to_string())
}

#[test]
fn a_local_policy_keeps_clients_from_outside_on_the_node_and_lets_pods_go_anywhere() {
    check_local_policy(0);
}

#[test]
fn a_service_without_nftables_sets_behaves_the_same() {
    // A port with session affinity and one endpoint takes two sets.
    check_local_policy(limits::PROXY_SETS / 2);
}

/// Sends traffic to a LoadBalancer Service, beside another Service with `other_ports`.
fn check_local_policy(other_ports: usize) {
    let ports: Vec<Value> = (1..=other_ports).map(|port| json!({ "name": format!("p{port}"), "port": port })).collect();
    let other: Service = serde_json::from_value(json!({ "metadata": { "name": "other", "namespace": "ns" },
        "spec": { "clusterIP": "10.96.0.6", "sessionAffinity": "ClientIP", "ports": ports } }))
    .expect("service");
    let other_slice: EndpointSlice = serde_json::from_value(json!({
        "metadata": { "name": "other-1", "namespace": "ns", "labels": { "kubernetes.io/service-name": "other" } },
        "addressType": "IPv4", "ports": ports, "endpoints": [{ "addresses": ["10.244.8.3"] }] }))
    .expect("slice");
    const OUTSIDE: &str = "192.0.2.9";
    const POD: &str = "10.244.7.9";
    let balanced = |ranges: Value| -> Service {
        let service = json!({ "metadata": { "name": "web", "namespace": "ns" },
            "spec": { "clusterIP": "10.96.0.5", "type": "LoadBalancer", "externalTrafficPolicy": "Local",
                "loadBalancerSourceRanges": ranges, "ports": [{ "port": 80 }] },
            "status": { "loadBalancer": { "ingress": [{ "ip": "198.51.100.1" }] } } });
        serde_json::from_value(service).expect("service")
    };
    let slice = |nodes: &[&str]| -> EndpointSlice {
        let endpoint = |node: &&str| json!({ "addresses": [if *node == "here" { "10.244.7.2" } else { "10.244.8.2" }], "nodeName": node });
        let slice = json!({ "metadata": { "name": "web-1", "namespace": "ns", "labels": { "kubernetes.io/service-name": "web" } },
            "addressType": "IPv4", "ports": [{ "port": 8080 }], "endpoints": nodes.iter().map(endpoint).collect::<Vec<_>>() });
        serde_json::from_value(slice).expect("slice")
    };
    alone(move || async move {
        let clients = Clients::new().await;
        // As with many load balancers, the node holds the address itself.
        ip("address add 198.51.100.1/32 dev lo", "").await;
        let world = World::new();
        world.settings.send_modify(|settings| settings.node_name = "here".into());
        for (address, name) in [("10.244.7.2", "here"), ("10.244.8.2", "far")] {
            ip(&format!("address add {address}/32 dev lo"), "").await;
            let listener = tokio::net::TcpListener::bind((address, 8080)).await.expect("bind");
            world.group.spawn_until_stopped("pod", async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, name.as_bytes()).await;
                }
            });
        }
        world.services.replace(vec![other.clone(), balanced(json!([]))]);
        world.slices.replace(vec![other_slice.clone(), slice(&["here", "far"])]);
        world.start();
        let until = async |what: &str, from, wanted: &str| {
            while clients.ask(from).await != wanted {
                clock::sleep(Duration::from_millis(20)).await;
            }
            eprintln!("{what}");
        };
        until("loaded", OUTSIDE, "here").await;
        assert_eq!(sh("nft list ruleset").await.contains("dnat ip to numgen"), other_ports == 0);
        assert_eq!([clients.ask(OUTSIDE).await, clients.ask(OUTSIDE).await], ["here", "here"]);
        let mut both = [clients.ask(POD).await, clients.ask(POD).await];
        both.sort();
        assert_eq!(both, ["far", "here"]);
        world.slices.replace(vec![other_slice.clone(), slice(&["far"])]);
        until("no endpoint here: dropped", OUTSIDE, "nothing").await;
        assert_eq!(clients.ask(POD).await, "far");
        world.slices.replace(vec![other_slice.clone(), slice(&[])]);
        until("no endpoint anywhere: refused", OUTSIDE, "connection refused").await;
        assert_eq!(clients.ask(POD).await, "connection refused");
        world.slices.replace(vec![other_slice.clone(), slice(&["here"])]);
        until("back", OUTSIDE, "here").await;
        world.services.replace(vec![other.clone(), balanced(json!(["203.0.113.0/24", "10.244.0.0/16"]))]);
        until("not from there", OUTSIDE, "nothing").await;
        assert_eq!(clients.ask(POD).await, "here");
        world.stop().await;
    });
}

#[test]
fn a_service_that_causes_a_panic_is_named_and_leaves_the_others() {
    alone(|| async {
        let mut broken = service(60);
        broken.metadata.name = Some("broken".to_owned());
        broken.metadata.generate_name = Some("panic".to_owned());
        let world = World::new();
        world.services.replace(vec![broken, service(60)]);
        world.slices.replace(vec![slice(&["10.244.7.2"])]);
        world.start();

        until_listed("loaded", |text| text.contains("dnat to 10.244.7.2:53")).await;
        assert!(pintle_client::failures::current().contains(&"Service ns/broken (service-proxy)".to_owned()));
        world.stop().await;
    });
}

#[test]
fn at_another_nodes_shared_address_only_pods_are_translated_and_keep_their_address() {
    let peer = json!({ "metadata": { "name": "peer", "labels": { "pintle.io/shared-address": "true" } },
        "status": { "addresses": [{ "type": "InternalIP", "address": "198.51.100.1" }] } });
    let service = json!({ "metadata": { "name": "web", "namespace": "ns" },
        "spec": { "clusterIP": "10.96.0.5", "type": "LoadBalancer", "ports": [{ "port": 80 }] },
        "status": { "loadBalancer": { "ingress": [{ "ip": "198.51.100.1" }] } } });
    alone(|| async {
        let clients = Clients::new().await;
        let world = World::new();
        for (name, address, port) in [("peer", "198.51.100.1", 80), ("endpoint", "10.244.8.2", 53)] {
            ip(&format!("address add {address}/32 dev lo"), "").await;
            let listener = tokio::net::TcpListener::bind((address, port)).await.expect("bind");
            world.group.spawn_until_stopped("server", async move {
                while let Ok((mut stream, client)) = listener.accept().await {
                    let response = format!("{name} sees {}", client.ip());
                    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, response.as_bytes()).await;
                }
            });
        }

        let mut endpoints = slice(&["10.244.8.2"]);
        endpoints.ports.as_mut().expect("ports")[0].protocol = None;
        world.slices.replace(vec![endpoints]);
        world.services.replace(vec![serde_json::from_value(service).expect("service")]);
        let host = HostViews::none();
        host.nodes.replace(vec![serde_json::from_value(peer).expect("node")]);
        world.start_on(host);

        eventually(async || clients.ask("10.244.7.9").await == "endpoint sees 10.244.7.9").await;
        eventually(async || connect("192.0.2.1").await == "peer sees 192.0.2.1").await;
        assert!(!nft("list ruleset").await.contains("set meta mark |"), "nothing is marked for masquerading");
        world.stop().await;
    });
}

#[test]
fn cluster_dns_works_beside_a_resolver_on_all_addresses() {
    use pintle_dataplane::dns;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream, UdpSocket};

    const QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x02ns\x03svc\x05local\0\0\x01\0\x01";
    alone(|| async {
        sh("ip link set lo up; ip address add 10.96.0.10/32 dev lo").await;
        let _resolver_udp = UdpSocket::bind("0.0.0.0:53").await.expect("bind");
        let _resolver_tcp = TcpListener::bind("0.0.0.0:53").await.expect("bind");
        let world = World::new();
        world.services.replace(vec![service(60)]);
        world.slices.replace(Vec::new());

        let address = std::net::Ipv4Addr::new(10, 96, 0, 10);
        let settings = dns::Settings { address, port: 53, domain: "local".into(), upstreams: vec![], stubs: vec![] };
        let server = dns::Handle::start(
            &settings,
            address.into(),
            world.services.clone(),
            world.slices.clone(),
            Default::default(),
            &world.group,
        );
        server.add_second_port((address, crate::options::SHARED_DNS_PORT).into(), &world.group);
        world.start_on(HostViews { dns_errors: server.socket_errors(), ..HostViews::none() });
        until_listed("redirected", |text| text.contains("10.96.0.10 . udp . 53")).await;

        let socket = UdpSocket::bind((address, 0)).await.expect("bind");
        socket.connect((address, 53)).await.expect("connect");
        socket.send(QUERY).await.expect("send");
        let mut response = Vec::with_capacity(512);
        socket.recv_buf(&mut response).await.expect("response");
        assert!(response.ends_with(&[10, 96, 0, 5]), "{response:?}");

        let mut stream = TcpStream::connect((address, 53)).await.expect("connect");
        stream.write_all(&[&[0, QUERY.len() as u8], QUERY].concat()).await.expect("send");
        assert_eq!(usize::from(stream.read_u16().await.expect("length")), response.len());
        world.stop().await;
    });
}

#[test]
fn node_port_with_a_local_endpoint_keeps_the_source_of_the_nodes_own_traffic() {
    alone(|| async {
        // Masquerading would choose cluster DNS's address on `lo`.
        sh("ip link set lo up; ip address add 10.96.0.10/32 dev lo").await;
        sh("ip link add eth0 type veth peer name other; ip address add 192.0.2.1/24 dev eth0").await;
        sh("ip link set eth0 up; ip link set other up").await;
        let endpoint = tokio::net::UdpSocket::bind("192.0.2.1:53").await.expect("bind");
        let world = World::new();
        world.services.replace(vec![service(60)]);
        world.slices.replace(vec![slice(&["192.0.2.1"])]);
        world.start();
        until_listed("served", |text| text.contains("30053")).await;

        let client = tokio::net::UdpSocket::bind("192.0.2.1:0").await.expect("bind");
        client.send_to(b"request", "192.0.2.1:30053").await.expect("send");
        let (_, source) =
            clock::timeout(DEADLINE, endpoint.recv_from(&mut [0; 16])).await.expect("in time").expect("read");
        assert_eq!(source, client.local_addr().expect("address"));
        world.stop().await;
    });
}

#[test]
fn unreachable_endpoint_loses_its_rules_udp_flows_and_handshakes() {
    alone(|| async {
        let world = World::new();
        world.services.replace(vec![service(60)]);
        world.slices.replace(vec![slice(&["10.244.8.2", "10.244.9.2"])]);
        let (sender, unreachable) = watch::channel(Unreachable::default());
        world.start_on(HostViews { unreachable, ..HostViews::none() });
        until_listed("loaded", |text| text.contains("10.244.8.2")).await;
        for (port, protocol) in [(1001, "udp"), (1002, "tcp --state SYN_SENT"), (1003, "tcp --state ESTABLISHED")] {
            sh(&format!(
                "conntrack -I -p {protocol} -s 192.0.2.9 -d 10.96.0.5 --sport {port} --dport 53 -t 600 \
                 -r 10.244.8.2 -q 192.0.2.9 --reply-port-src 53 --reply-port-dst {port}"
            ))
            .await;
        }

        sender.send_replace(Unreachable { addresses: ["10.244.8.2".parse().expect("address")].into() });
        until_listed("avoided", |text| text.contains("10.244.9.2") && !text.contains("10.244.8.2")).await;
        eventually(async || !sh("conntrack -L").await.contains("sport=1001")).await;
        let flows = sh("conntrack -L").await;
        assert!(flows.contains("ESTABLISHED") && !flows.contains("SYN_SENT"), "{flows}");

        sender.send_replace(Unreachable::default());
        until_listed("used again", |text| text.contains("10.244.8.2")).await;
        world.stop().await;
    });
}

#[test]
fn removed_tcp_endpoint_loses_only_its_unanswered_handshakes() {
    alone(|| async {
        let mut tcp_service = service(60);
        tcp_service.spec.as_mut().expect("spec").ports.as_mut().expect("ports")[0].protocol = Some("TCP".into());
        let tcp_slice = |addresses: &[&str]| {
            let mut slice = slice(addresses);
            slice.ports.as_mut().expect("ports")[0].protocol = Some("TCP".into());
            slice
        };
        let world = World::new();
        world.services.replace(vec![tcp_service]);
        world.slices.replace(vec![tcp_slice(&["10.244.8.2", "10.244.9.2"])]);
        world.start();
        until_listed("loaded", |text| text.contains("10.244.8.2")).await;

        let entries =
            [(1001, "SYN_SENT", "10.244.8.2"), (1002, "ESTABLISHED", "10.244.8.2"), (1003, "SYN_SENT", "10.244.9.2")];
        for (port, state, endpoint) in entries {
            sh(&format!(
                "conntrack -I -p tcp --state {state} -s 192.0.2.9 -d 10.96.0.5 --sport {port} --dport 53 -t 600 \
                 -r {endpoint} -q 192.0.2.9 --reply-port-src 53 --reply-port-dst {port}"
            ))
            .await;
        }

        world.slices.apply(tcp_slice(&["10.244.9.2"]));
        eventually(async || !sh("conntrack -L").await.contains("sport=1001")).await;
        let flows = sh("conntrack -L").await;
        assert!(flows.contains("sport=1002") && flows.contains("sport=1003"), "{flows}");
        world.stop().await;
    });
}

#[test]
fn adopted_table_follows_failed_paths_without_a_server() {
    alone(|| async {
        let world = World::new();
        world.services.seed(vec![service(60)]);
        world.slices.seed(vec![slice(&["10.244.8.2", "10.244.9.2"])]);
        let model = model::build(&[service(60).into()], &[slice(&["10.244.8.2"]).into()], &settings());
        nft(&ruleset::complete(&settings(), &model)).await;

        let (sender, unreachable) = watch::channel(Unreachable::default());
        world.start_on(HostViews { unreachable, ..HostViews::none() });
        sender.send_replace(Unreachable { addresses: ["10.244.8.2".parse().expect("address")].into() });
        until_listed("avoided", |text| text.contains("10.244.9.2") && !text.contains("10.244.8.2")).await;
        world.stop().await;
    });
}
