use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Service;
use pintle_base::task::Group;
use pintle_dataplane::sockets::{OpenSockets, SocketId, Sockets};
use tokio::net::UnixStream;
use tokio::sync::watch;

use super::mirror::{Caches, Mirror};
use super::services::{Services, Sources};
use super::state::{Config, Inputs, Topology};
use super::wire::{self, SecretData, SecretRequest, ToProcess};
use crate::nft::testing::{DEADLINE, alone, eventually, sh};
use crate::proxy::health::Health;
use crate::proxy::model::HealthCheck;

fn service(name: &str) -> Arc<Service> {
    let mut service = Service::default();
    service.metadata.name = Some(name.to_owned());
    Arc::new(service)
}

fn names(caches: &Caches) -> Vec<String> {
    caches.services.keys().into_iter().map(|key| key.name).collect()
}

#[test]
fn mirror_sends_only_changes_after_the_first_list() {
    let caches = Caches::detached();
    let mut mirror = Mirror::new();
    let kept = service("kept");
    caches.apply(&mirror.update(vec![Arc::clone(&kept), service("removed")], true));

    let mut update = mirror.update(vec![kept, service("new")], true);
    assert_eq!(update.objects.len(), 1);
    update.objects.insert(0, "no JSON".to_owned());
    caches.apply(&update);
    assert_eq!(names(&caches), ["kept", "new"]);
}

#[test]
fn checkpoint_of_a_restarted_agent_does_not_replace_confirmed_objects() {
    let caches = Caches::detached();
    caches.apply(&Mirror::new().update(vec![service("confirmed")], true));

    let mut restarted = Mirror::new();
    caches.apply(&restarted.update(vec![service("old")], false));
    assert_eq!(names(&caches), ["confirmed"]);
    caches.apply(&restarted.update(vec![service("new")], true));
    assert_eq!(names(&caches), ["new"]);
}

#[test]
fn restarted_agent_keeps_the_inputs_that_it_does_not_know_yet() {
    let topology = Topology { is_confirmed: true, zone: "a".to_owned(), ..Topology::default() };
    let mut inputs = Inputs { topology, assignment: Some(Default::default()), ..Inputs::default() };
    inputs.health.insert("IPv4".to_owned(), Default::default());
    inputs.merge(Inputs { upstreams: vec![([192, 0, 2, 1], 53).into()], ..Inputs::default() });
    assert_eq!(inputs.topology.zone, "a");
    assert!(inputs.assignment.is_some());
    assert!(inputs.health.contains_key("IPv4"));
    assert_eq!(inputs.upstreams.len(), 1);
}

#[test]
fn successor_waits_for_the_assignment_of_addresses() {
    let config = Config { cluster_cidr: "10.244.0.0/16".to_owned(), holds_addresses: true, ..Config::default() };
    let mut inputs = Inputs::default();
    inputs.health.insert("IPv4".to_owned(), Default::default());
    assert!(!inputs.is_complete(&config));
    inputs.assignment = Some(Default::default());
    assert!(inputs.is_complete(&config));
}

#[tokio::test]
async fn passed_sockets_stay_open_and_keep_their_identity() {
    let tcp = TcpListener::bind("127.0.0.1:0").expect("bound");
    let udp = UdpSocket::bind("127.0.0.1:0").expect("bound");
    let ids = [SocketId::Tcp(tcp.local_addr().expect("bound")), SocketId::Udp(udp.local_addr().expect("bound"))];
    let (near, far) = UnixStream::pair().expect("a pair");
    wire::send_byte(&near, 7, &[tcp.as_raw_fd(), udp.as_raw_fd()]).await.expect("sent");
    drop((tcp, udp));

    let (byte, descriptors) = wire::receive_byte(&far).await.expect("received");
    let sockets = wire::identify(descriptors).expect("sockets");
    assert_eq!(byte, 7);
    assert!(sockets.keys().eq(&ids));
    TcpStream::connect(ids[0].address()).expect("still listening");
}

#[tokio::test]
async fn message_of_a_newer_release_is_skipped() {
    let (near, far) = UnixStream::pair().expect("a pair");
    let (_, writer) = wire::split(near);
    writer.send("Unknown").await.expect("sent");
    writer.send(ToProcess::Ping).await.expect("sent");
    assert!(matches!(wire::split(far).0.receive().await, Ok(ToProcess::Ping)));
}

#[test]
fn successor_opens_health_check_ports_in_standby() {
    alone(|| async {
        sh("ip link set lo up").await;
        let check = HealthCheck { namespace: "ns".into(), name: "web".into(), endpoints: 1 };
        let mut inputs = Inputs::default();
        inputs.health.insert("IPv4".to_owned(), Health { proxy: true, checks: [(30000, check)].into() });
        let sources = Sources {
            caches: Caches::detached(),
            inputs: watch::Sender::new(inputs),
            secrets: Arc::new(|_: SecretRequest| std::future::pending::<SecretData>().boxed()),
        };
        let group = Group::new("dataplane-test");

        Services::start(Config::default(), sources, Sockets::transferable(OpenSockets::new()), &group);
        eventually(async || tokio::net::TcpStream::connect("127.0.0.1:30000").await.is_ok()).await;
        group.stop(DEADLINE).await.expect("stops");
    });
}
