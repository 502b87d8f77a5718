//! Cluster DNS on this node (the role of CoreDNS), served from the agent's cache of Services and EndpointSlices.
//!
//! Flow: query → [`zone`] (cluster names) or [`forward`] (all others) → response, over UDP and TCP. The cache starts
//! from the checkpoint and stays usable when no server is reachable (I10).
//!
//! Invariant: NXDOMAIN is returned only once the cache is known to be complete. Until then the response is SERVFAIL,
//! which resolvers retry instead of caching.

pub mod zone;

mod cache;
mod forward;
mod nodes;
mod shared;
mod tcp;

pub use forward::lookup_srv;
pub use shared::is_of_agents;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::RwLock;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::task::{Group, catch_async, supervise};
use pintle_client::SharedReflector;
use tokio::sync::watch;

use crate::isolation::Isolation;
use crate::permits::Permits;
use crate::reachability::Unreachable;
use crate::sockets::{Phase, SocketErrors, Sockets};
use crate::{limits, metrics};
use forward::{Forward, Transport};
use nodes::NodeNames;
use zone::{Answer, Zone};

/// The DNS server's address, cluster domain and upstream resolvers.
#[derive(Clone, Debug)]
pub struct Settings {
    pub address: Ipv4Addr,
    pub port: u16,
    pub domain: String,
    /// Resolvers for all other names.
    pub upstreams: Vec<SocketAddr>,
    /// Stub domains, each with its own resolvers.
    pub stubs: Vec<(String, Vec<SocketAddr>)>,
}

/// A snapshot of the zone.
struct View {
    zone: Zone,
    /// Whether the zone was built from complete lists, or the wait for them timed out.
    complete: bool,
}

struct Server {
    /// `None` for a server that forwards all names.
    view: RwLock<Option<Arc<View>>>,
    /// `.svc.DOMAIN.`, in lower case.
    service_suffix: String,
    forward: Arc<Forward>,
    queries: Permits,
    /// Signals each change of `view`.
    rebuilt: watch::Sender<()>,
    unreachable: RwLock<Unreachable>,
    nodes: RwLock<NodeNames>,
    sockets: Sockets,
    socket_errors: SocketErrors,
    /// See [`Handle::add_second_port`].
    second: OnceLock<SocketAddr>,
}

/// Internal. A running DNS server.
#[doc(hidden)]
pub struct Handle(Arc<Server>);

impl Handle {
    /// As [`start`], at `own`, which may be IPv6.
    pub fn start(
        settings: &Settings,
        own: IpAddr,
        services: SharedReflector<Service>,
        slices: SharedReflector<EndpointSlice>,
        sockets: Sockets,
        group: &Group,
    ) -> Self {
        Self(serve(settings, own, services, slices, sockets, group))
    }

    /// Resolves once the server knows all cluster names.
    pub async fn complete(&self) {
        let is_complete = |_: &()| self.0.view.read().as_ref().is_none_or(|view| view.complete);
        // The server has the sender, so this cannot fail.
        let _ = self.0.rebuilt.subscribe().wait_for(is_complete).await;
    }

    /// Sets the endpoints that the answers for headless Services leave out.
    pub fn set_unreachable(&self, unreachable: Unreachable) {
        *self.0.unreachable.write() = unreachable;
    }

    /// Sets the addresses to which the nodes' names resolve.
    pub fn set_nodes(&self, nodes: BTreeMap<String, Vec<IpAddr>>) {
        *self.0.nodes.write() = NodeNames(nodes);
    }

    /// See [`start_shared`].
    pub fn share(
        &self,
        slices: SharedReflector<EndpointSlice>,
        address: SocketAddr,
        is_in_cluster: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
        group: &Group,
    ) {
        let server = Arc::clone(&self.0);
        let tasks = group.clone();
        group.spawn_until_stopped("dns-shared", async move {
            let listen = || server.listen(address, &is_in_cluster, &tasks);
            let close = || server.sockets.close(|open| open == address);
            shared::while_listed(&slices, address.ip(), listen, close).await;
        });
    }

    /// Also listens at `address`, and forwards all queries that arrive there.
    pub fn start_forwarder(&self, address: SocketAddr, group: &Group) -> Self {
        let server = Arc::new(Server {
            view: RwLock::new(None),
            service_suffix: self.0.service_suffix.clone(),
            forward: Arc::clone(&self.0.forward),
            queries: Permits::elastic(limits::DNS_IN_FLIGHT, limits::DNS_QUERY_SHARE),
            rebuilt: watch::Sender::default(),
            unreachable: RwLock::default(),
            nodes: RwLock::default(),
            sockets: self.0.sockets.clone(),
            socket_errors: self.0.socket_errors.clone(),
            second: OnceLock::new(),
        });
        let forwarder = Self(server);
        forwarder.listen_at(address, group);
        forwarder
    }

    /// Also listens at `address`, to which the caller redirects queries if another program has the first port.
    pub fn add_second_port(&self, address: SocketAddr, group: &Group) {
        self.listen_at(*self.0.second.get_or_init(|| address), group);
    }

    fn listen_at(&self, address: SocketAddr, group: &Group) {
        let server = Arc::clone(&self.0);
        let tasks = group.clone();
        group.spawn_until_stopped("dns", async move { server.listen(address, &|_| true, &tasks).await });
    }

    /// Replaces [`Settings::upstreams`].
    pub fn set_upstreams(&self, upstreams: &[SocketAddr]) {
        self.0.forward.set_upstreams(upstreams);
    }

    /// Describes each upstream resolver that does not work.
    pub fn resolver_problems(&self) -> Vec<String> {
        self.0.forward.problems()
    }

    /// The sockets that this server and its forwarder cannot open.
    pub fn socket_errors(&self) -> SocketErrors {
        self.0.socket_errors.clone()
    }
}

/// Serves until the group stops. The address must be one of this machine.
pub fn start(
    settings: &Settings,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    group: &Group,
) {
    serve(settings, settings.address.into(), services, slices, Sockets::default(), group);
}

/// As [`start`], at `own`, which may be IPv6. While `address` is an endpoint of the Service `kube-dns`, also serves the clients there that
/// `is_in_cluster` accepts. The network can reach that address, and must not find an open resolver.
pub fn start_shared(
    settings: &Settings,
    own: IpAddr,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    address: SocketAddr,
    is_in_cluster: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    group: &Group,
) {
    let server = Handle::start(settings, own, services, slices.clone(), Sockets::default(), group);
    server.share(slices, address, is_in_cluster, group);
}

fn serve(
    settings: &Settings,
    own: IpAddr,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    sockets: Sockets,
    group: &Group,
) -> Arc<Server> {
    let view = View { zone: Zone::build(&settings.domain, &[], &[]), complete: false };
    let server = Arc::new(Server {
        view: RwLock::new(Some(Arc::new(view))),
        service_suffix: format!(".svc.{}.", settings.domain.trim_matches('.').to_ascii_lowercase()),
        rebuilt: watch::Sender::default(),
        unreachable: RwLock::default(),
        nodes: RwLock::default(),
        sockets,
        socket_errors: SocketErrors::default(),
        second: OnceLock::new(),
        forward: Arc::new(Forward::new(&settings.upstreams, &settings.stubs, group)),
        queries: Permits::elastic(limits::DNS_IN_FLIGHT, limits::DNS_QUERY_SHARE),
    });
    let address = SocketAddr::from((own, settings.port));
    let followed = Arc::clone(&server);
    let domain = settings.domain.clone();
    let start = move || follow(Arc::clone(&followed), domain.clone(), services.clone(), slices.clone());
    group.spawn_until_stopped("dns-view", supervise("agent", "dns-view", start));
    let (listener, tasks) = (Arc::clone(&server), group.clone());
    group.spawn_until_stopped("dns", async move { listener.listen(address, &|_| true, &tasks).await });
    server
}

async fn follow(
    server: Arc<Server>,
    domain: String,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
) {
    let (mut service_changes, mut slice_changes) = (services.changes(), slices.changes());
    let mut settled = pin!(async { tokio::join!(crate::settled(&services), crate::settled(&slices)) });
    let mut complete = false;
    let mut isolation = Isolation::new("dns");
    loop {
        let zone = {
            let services = services.list();
            let slices = slices.list();
            isolation.build(|filter| Zone::build(&domain, &filter.admit(&services), &filter.admit(&slices)))
        };
        *server.view.write() = Some(Arc::new(View { zone, complete }));
        server.rebuilt.send_replace(());
        tokio::select! {
            _ = &mut settled, if !complete => {
                complete = true;
                continue;
            }
            () = service_changes.changed() => (),
            () = slice_changes.changed() => (),
        }
        clock::sleep(limits::PROXY_SETTLE).await;
    }
}

/// Decides which clients are served.
type Clients<'a> = &'a (dyn Fn(IpAddr) -> bool + Sync);

impl Server {
    /// Serves until the sockets drain.
    async fn listen(self: &Arc<Self>, address: SocketAddr, clients: Clients<'_>, group: &Group) {
        let _work = self.sockets.begin_work();
        let both = futures::future::join(
            self.retry_forever(address, "udp", || Arc::clone(self).serve_udp(address, clients, group)),
            self.retry_forever(address, "tcp", || Arc::clone(self).serve_tcp(address, clients, group)),
        );
        tokio::select! {
            biased;
            () = self.sockets.reached(Phase::Draining) => (),
            _ = both => (),
        }
    }

    /// Restarts `serve` after each error, because the address may be assigned after the agent starts.
    async fn retry_forever<F: Future<Output = io::Error>>(
        &self,
        address: SocketAddr,
        transport: &'static str,
        serve: impl Fn() -> F,
    ) {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            let error = serve().await;
            if !self.socket_errors.current().contains_key(&address) {
                tracing::warn!(%address, transport, %error, "cluster DNS cannot listen, will retry");
            }
            self.socket_errors.record(address, transport, &error);
            clock::sleep(backoff.next_delay()).await;

            // Taking the port while its program restarts would keep that from starting.
            while error.kind() == io::ErrorKind::AddrInUse && self.has_substitute_for(address) {
                clock::sleep(backoff.next_delay()).await;
            }
        }
    }

    fn has_substitute_for(&self, address: SocketAddr) -> bool {
        let Some(second) = self.second.get() else { return false };
        second.ip() == address.ip() && !self.socket_errors.current().contains_key(second)
    }

    async fn serve_udp(self: Arc<Self>, address: SocketAddr, clients: Clients<'_>, group: &Group) -> io::Error {
        let socket = match self.sockets.udp(address).await {
            Ok(socket) => Arc::new(socket),
            Err(error) => return error,
        };
        self.socket_errors.clear(address, "udp");
        self.sockets.reached(Phase::Serving).await;

        let mut buffer = vec![0; limits::DNS_QUERY_BYTES];
        loop {
            let (count, from) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                // An undeliverable response is reported on the next receive; the socket itself is fine.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => continue,
                Err(error) => return error,
            };
            let Some(permit) = clients(from.ip()).then(|| self.queries.take(from.ip())).flatten() else {
                metrics::count_dropped_dns_query();
                continue;
            };
            let (server, socket, query) = (Arc::clone(&self), Arc::clone(&socket), buffer[..count].to_vec());
            let work = self.sockets.begin_work();
            group.spawn_until_stopped("dns-query", async move {
                let _work = work;
                let mut transport = Transport::Udp(permit);
                if let Some(answer) = server.answer(&query, &mut transport).await
                    && let Err(error) = socket.send_to(&answer, from).await
                {
                    tracing::debug!(%error, "DNS response not sent");
                }
            });
        }
    }

    async fn serve_tcp(self: Arc<Self>, address: SocketAddr, clients: Clients<'_>, group: &Group) -> io::Error {
        let listener = match self.sockets.tcp(address).await {
            Ok(listener) => listener,
            Err(error) => return error,
        };
        self.socket_errors.clear(address, "tcp");
        self.sockets.reached(Phase::Serving).await;

        let connections = Permits::new(limits::DNS_CONNECTIONS, limits::DNS_CONNECTIONS / limits::DNS_SHARE);
        loop {
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => return error,
            };
            let Some(permit) = clients(from.ip()).then(|| connections.take(from.ip())).flatten() else {
                metrics::count_dropped_dns_query();
                continue;
            };
            let server = Arc::clone(&self);
            let tasks = group.clone();
            let work = self.sockets.begin_work();
            group.spawn_until_stopped("dns-connection", async move {
                let _work = work;
                if let Err(error) = tcp::serve(server, stream, permit, tasks).await {
                    tracing::debug!(%error, "connection ended");
                }
            });
        }
    }

    /// Returns the encoded response, or `None` if the message must be ignored.
    async fn answer(&self, bytes: &[u8], transport: &mut Transport) -> Option<Vec<u8>> {
        let response = match catch_async(self.resolve(bytes, transport)).await {
            Ok(response) => response?,
            Err(panic) => {
                tracing::error!(%panic, "a DNS query caused a panic");
                metrics::count_dropped_dns_query();
                return None;
            }
        };
        // The response code is the low half of the header's fourth byte.
        metrics::count_dns_response(ResponseCode::from_low(response.get(3)? & 0x0f));
        Some(response)
    }

    async fn resolve(&self, bytes: &[u8], transport: &mut Transport) -> Option<Vec<u8>> {
        let query = match Message::from_vec(bytes) {
            Ok(query) if query.metadata.message_type == MessageType::Query => query,
            Ok(_) => return None, // never respond to a response
            Err(_) => return malformed(bytes),
        };
        let max_size = match (&query.edns, transport.is_tcp()) {
            (_, true) => usize::from(u16::MAX),
            (Some(edns), false) => usize::from(edns.max_payload()).clamp(limits::DNS_UDP_PLAIN, limits::DNS_UDP_EDNS),
            (None, false) => limits::DNS_UDP_PLAIN,
        };
        let mut reply = Message::response(query.metadata.id, query.metadata.op_code);
        reply.metadata.recursion_desired = query.metadata.recursion_desired;
        reply.metadata.recursion_available = true;
        if query.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(limits::DNS_UDP_EDNS as u16);
            reply.edns = Some(edns);
        }
        let [question] = query.queries.as_slice() else {
            reply.metadata.response_code = ResponseCode::FormErr;
            return reply.to_vec().ok();
        };
        reply.queries.push(question.clone());
        if query.metadata.op_code != OpCode::Query {
            reply.metadata.response_code = ResponseCode::NotImp;
            return reply.to_vec().ok();
        }
        if question.query_class() != DNSClass::IN {
            reply.metadata.response_code = ResponseCode::Refused;
            return reply.to_vec().ok();
        }
        let view = self.view.read().clone();
        let Some(view) = view else { return self.forward.forward(&query, &reply, transport, max_size).await };
        let of_node = self.nodes.read().answer(question.name(), question.query_type());
        match of_node.unwrap_or_else(|| view.zone.answer(question.name(), question.query_type())) {
            Answer::NoData(_) | Answer::NoName(_) if !view.complete => {
                reply.metadata.response_code = ResponseCode::ServFail;
            }
            // The address may yet turn out to belong to the cluster.
            Answer::Elsewhere if !view.complete && question.query_type() == RecordType::PTR => {
                reply.metadata.response_code = ResponseCode::ServFail;
            }
            // Clients append the host's search domains to a Service's full name before they try the name itself, and
            // musl gives up at the first failure. Services must resolve without the host's resolvers.
            Answer::Elsewhere if question.name().to_lowercase().to_ascii().contains(&self.service_suffix) => {
                if !self.forward.is_down(question.name()) {
                    let response = self.forward.forward(&query, &reply, transport, max_size).await?;
                    if !forward::is_failure(&response) {
                        return Some(response);
                    }
                }
                reply.metadata.response_code = ResponseCode::NXDomain;
            }
            Answer::Elsewhere => return self.forward.forward(&query, &reply, transport, max_size).await,
            Answer::Records { answers, additionals } => {
                match self.follow_aliases(&view, answers, question.query_type(), transport).await {
                    Some(mut answers) => {
                        remove_unreachable(&mut answers, &self.unreachable.read());
                        forward::shuffle_addresses(&mut answers);
                        reply.metadata.authoritative = true;
                        reply.answers = answers;
                        reply.additionals = additionals;
                    }
                    None => reply.metadata.response_code = ResponseCode::ServFail,
                }
            }
            Answer::NoData(soa) => {
                reply.metadata.authoritative = true;
                reply.authorities.push(soa);
            }
            Answer::NoName(soa) => {
                reply.metadata.authoritative = true;
                reply.metadata.response_code = ResponseCode::NXDomain;
                reply.authorities.push(soa);
            }
        }
        forward::fit(reply, max_size)
    }

    /// Returns `records`, followed by those of the target if they are an ExternalName's. Returns `None` if the target's
    /// records are unknown: a client would take the CNAME alone as proof that there are none.
    async fn follow_aliases(
        &self,
        view: &View,
        mut records: Vec<Record>,
        kind: RecordType,
        transport: &mut Transport,
    ) -> Option<Vec<Record>> {
        // Each alias adds one record.
        for followed in 0..=limits::DNS_ALIASES {
            let Some(target) = zone::alias_of(records.get(followed..)?, kind) else { return Some(records) };
            match view.zone.answer(&target, kind) {
                Answer::Records { answers, .. } => records.extend(answers),
                Answer::NoData(_) | Answer::NoName(_) => return view.complete.then_some(records),
                Answer::Elsewhere => {
                    records.extend(self.forward.resolve(&target, kind, transport).await?);
                    return Some(records);
                }
            }
        }
        None
    }
}

/// Removes the records of unreachable addresses, unless there are no other addresses.
fn remove_unreachable(records: &mut Vec<Record>, unreachable: &Unreachable) {
    let address = |record: &Record| match &record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        RData::AAAA(address) => Some(IpAddr::V6(address.0)),
        _ => None,
    };
    if records.iter().filter_map(address).any(|address| !unreachable.contains(address)) {
        records.retain(|record| address(record).is_none_or(|address| !unreachable.contains(address)));
    }
}

/// Builds a FORMERR response for an unparsable query, if at least its id is readable.
fn malformed(bytes: &[u8]) -> Option<Vec<u8>> {
    let id = u16::from_be_bytes(*bytes.first_chunk::<2>()?);
    // Never respond to a response (QR bit set): two servers could keep each other busy.
    if bytes.get(2)? & 0x80 != 0 {
        return None;
    }
    Message::error_msg(id, OpCode::Query, ResponseCode::FormErr).to_vec().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::Query;
    use hickory_proto::rr::Name;
    use pintle_base::ports;
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream, UdpSocket};

    fn settings(port: u16, upstreams: Vec<SocketAddr>) -> Settings {
        Settings { address: Ipv4Addr::LOCALHOST, port, domain: "cluster.local".into(), upstreams, stubs: Vec::new() }
    }

    async fn running(upstreams: Vec<SocketAddr>) -> (SocketAddr, Group) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free().expect("a port")));
        let group = Group::new("dns-test");
        let services = SharedReflector::<Service>::detached();
        let slices = SharedReflector::<EndpointSlice>::detached();
        let settings = settings(address.port(), upstreams);
        let service = json!({ "metadata": { "name": "web", "namespace": "default" }, "spec": { "clusterIP": "10.96.0.5", "ports": [{ "port": 80 }] } });
        services.replace(vec![serde_json::from_value(service).expect("service")]);
        let many: Vec<_> = (1..=200).map(|last| json!({ "addresses": [format!("10.244.0.{last}")] })).collect();
        let headless = json!({ "metadata": { "name": "all", "namespace": "default" }, "spec": { "clusterIP": "None", "ports": [{ "port": 80 }] } });
        services.apply(serde_json::from_value(headless).expect("service"));
        let slice = json!({ "metadata": { "name": "all-1", "namespace": "default", "labels": { "kubernetes.io/service-name": "all" } },
            "addressType": "IPv4", "ports": [{ "port": 80 }], "endpoints": many });
        slices.replace(vec![serde_json::from_value(slice).expect("slice")]);
        start(&settings, services, slices, &group);
        (address, group)
    }

    fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let mut query = Message::new(7, MessageType::Query, OpCode::Query);
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(Name::from_ascii(name).expect("name"), kind));
        query.to_vec().expect("bytes")
    }

    /// Retries the query until the server is up and has its zone.
    async fn ask(address: SocketAddr, bytes: &[u8]) -> Message {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("bind");
        let mut buffer = vec![0; 4096];
        for _ in 0..600 {
            let _ = socket.send_to(bytes, address).await;
            if let Ok(Ok(count)) = clock::timeout(Duration::from_millis(100), socket.recv(&mut buffer)).await {
                let message = Message::from_vec(&buffer[..count]).expect("answer");
                if message.metadata.response_code != ResponseCode::ServFail {
                    return message;
                }
            }
        }
        panic!("no answer");
    }

    /// Connects as soon as the server listens, which may be later for TCP than for UDP.
    async fn connect(address: SocketAddr) -> TcpStream {
        for _ in 0..600 {
            if let Ok(stream) = TcpStream::connect(address).await {
                return stream;
            }
            clock::sleep(Duration::from_millis(100)).await;
        }
        panic!("nothing listens");
    }

    #[tokio::test]
    async fn names_over_udp_and_long_answers_over_tcp() {
        let (address, group) = running(vec![]).await;
        let reply = ask(address, &query("web.default.svc.cluster.local.", RecordType::A)).await;
        assert_eq!(reply.answers.len(), 1);
        assert!(reply.metadata.authoritative && reply.metadata.recursion_available);
        let cut = ask(address, &query("all.default.svc.cluster.local.", RecordType::A)).await;
        assert!(cut.metadata.truncation && cut.answers.len() < 200);
        let mut stream = connect(address).await;
        let bytes = query("all.default.svc.cluster.local.", RecordType::A);
        stream.write_u16(bytes.len() as u16).await.expect("size");
        stream.write_all(&bytes).await.expect("query");
        let size = stream.read_u16().await.expect("size");
        let mut answer = vec![0; usize::from(size)];
        stream.read_exact(&mut answer).await.expect("answer");
        assert_eq!(Message::from_vec(&answer).expect("message").answers.len(), 200);
        let reply = ask(address, b"\x00\x08\x01\x00garbage").await;
        assert_eq!(reply.metadata.response_code, ResponseCode::FormErr);
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    fn framed(name: &str) -> Vec<u8> {
        let bytes = query(name, RecordType::A);
        [(bytes.len() as u16).to_be_bytes().as_slice(), bytes.as_slice()].concat()
    }

    async fn receive(stream: &mut TcpStream) -> ResponseCode {
        let size = clock::timeout(Duration::from_secs(60), stream.read_u16()).await.expect("in time").expect("size");
        let mut answer = vec![0; usize::from(size)];
        stream.read_exact(&mut answer).await.expect("answer");
        Message::from_vec(&answer).expect("message").metadata.response_code
    }

    #[tokio::test]
    async fn dead_resolver_holds_up_no_cluster_name_over_tcp() {
        let service = "web.default.svc.cluster.local.";
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let (address, group) = running(vec![silent.local_addr().expect("address")]).await;
        ask(address, &query(service, RecordType::A)).await;

        let mut pipelined = connect(address).await;
        pipelined.write_all(&[framed("www.example."), framed(service)].concat()).await.expect("queries");
        pipelined.shutdown().await.expect("half closed");
        assert_eq!(receive(&mut pipelined).await, ResponseCode::NoError, "the second query overtakes the first");

        // More connections than the client's share.
        let mut streams = Vec::new();
        for _ in 0..=limits::DNS_CONNECTIONS / limits::DNS_SHARE {
            let mut stream = connect(address).await;
            stream.write_all(&[framed("www.example."), framed(service)].concat()).await.expect("queries");
            while receive(&mut stream).await != ResponseCode::NoError {}
            streams.push(stream);
        }

        drop(silent);
        assert_eq!(receive(&mut pipelined).await, ResponseCode::ServFail);
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    /// Returns the response code and the number of answers for `name`.
    async fn code(server: &Server, name: &str) -> (ResponseCode, usize) {
        let bytes = server.answer(&query(name, RecordType::A), &mut Transport::udp()).await.expect("answer");
        let message = Message::from_vec(&bytes).expect("message");
        (message.metadata.response_code, message.answers.len())
    }

    async fn until(server: &Server, name: &str, want: (ResponseCode, usize)) {
        let wait = async {
            while code(server, name).await != want {
                clock::sleep(Duration::from_millis(1)).await;
            }
        };
        clock::timeout(Duration::from_secs(60), wait).await.unwrap_or_else(|_| panic!("{name} never {want:?}"));
    }

    #[tokio::test(start_paused = true)]
    async fn no_name_is_denied_before_all_are_known() {
        let failed = (ResponseCode::ServFail, 0);
        let group = Group::new("dns-test");
        let services = SharedReflector::<Service>::detached();
        let slices = SharedReflector::<EndpointSlice>::detached();
        let server = serve(
            &settings(0, vec![]),
            Ipv4Addr::LOCALHOST.into(),
            services.clone(),
            slices.clone(),
            Sockets::default(),
            &group,
        );
        for name in ["web.default.svc.cluster.local.", "default.svc.cluster.local.", "cluster.local."] {
            assert_eq!(code(&server, name).await, failed, "{name}");
        }
        let service =
            json!({ "metadata": { "name": "web", "namespace": "default" }, "spec": { "clusterIP": "10.96.0.5" } });
        services.replace(vec![serde_json::from_value(service).expect("service")]);
        until(&server, "web.default.svc.cluster.local.", (ResponseCode::NoError, 1)).await;
        assert_eq!(code(&server, "no.default.svc.cluster.local.").await, failed, "endpoints are not known yet");
        slices.replace(Vec::new());
        until(&server, "no.default.svc.cluster.local.", (ResponseCode::NXDomain, 0)).await;
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test(start_paused = true)]
    async fn a_checkpoint_answers_at_once_and_denies_when_no_server_has_said_more() {
        let group = Group::new("dns-test");
        let services = SharedReflector::<Service>::detached();
        let slices = SharedReflector::<EndpointSlice>::detached();
        let service =
            json!({ "metadata": { "name": "web", "namespace": "default" }, "spec": { "clusterIP": "10.96.0.5" } });
        services.seed(vec![serde_json::from_value(service).expect("service")]);
        slices.seed(Vec::new());
        let server =
            serve(&settings(0, vec![]), Ipv4Addr::LOCALHOST.into(), services, slices, Sockets::default(), &group);
        let began = clock::now();
        until(&server, "web.default.svc.cluster.local.", (ResponseCode::NoError, 1)).await;
        assert!(began.elapsed() < limits::CONFIRM_WAIT);
        assert_eq!(code(&server, "no.default.svc.cluster.local.").await, (ResponseCode::ServFail, 0));
        until(&server, "no.default.svc.cluster.local.", (ResponseCode::NXDomain, 0)).await;
        assert!(began.elapsed() >= limits::CONFIRM_WAIT);
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test]
    async fn a_resolver_outage_does_not_end_the_search_for_a_service() {
        let group = Group::new("dns-test");
        let own = Ipv4Addr::LOCALHOST.into();
        let server = serve(
            &settings(0, vec![]),
            own,
            SharedReflector::detached(),
            SharedReflector::detached(),
            Sockets::default(),
            &group,
        );
        assert_eq!(code(&server, "web.default.svc.cluster.local.corp.example.").await, (ResponseCode::NXDomain, 0));
        assert_eq!(code(&server, "www.corp.example.").await, (ResponseCode::ServFail, 0));
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test]
    async fn first_address_of_a_headless_service_varies() {
        let (address, group) = running(vec![]).await;
        let mut firsts = std::collections::BTreeSet::new();
        for _ in 0..10 {
            let reply = ask(address, &query("all.default.svc.cluster.local.", RecordType::A)).await;
            firsts.insert(reply.answers[0].data.to_string());
        }
        assert!(firsts.len() > 1, "{firsts:?}");
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    /// Serves ExternalName Services in the namespace `a`, given as name and target.
    async fn with_aliases(aliases: &[(&str, &str)], settings: &Settings, group: &Group) -> Arc<Server> {
        let service = |(name, target): &(&str, &str)| {
            let spec = json!({ "type": "ExternalName", "externalName": target });
            let service = json!({ "metadata": { "name": name, "namespace": "a" }, "spec": spec });
            serde_json::from_value::<Service>(service).expect("service")
        };
        let services = SharedReflector::<Service>::detached();
        services.replace(aliases.iter().map(service).collect::<Vec<_>>());
        let slices = SharedReflector::<EndpointSlice>::detached();
        slices.replace(Vec::new());

        let server = serve(settings, Ipv4Addr::LOCALHOST.into(), services, slices, Sockets::default(), group);
        until(&server, &format!("no.a.svc.{}.", settings.domain), (ResponseCode::NXDomain, 0)).await;
        server
    }

    #[tokio::test]
    async fn external_names_follow_chains_and_fail_if_the_target_is_unknown() {
        let group = Group::new("dns-test");
        let aliases = [
            ("first", "second.a.svc.cluster.local"),
            ("second", "10-244-0-9.a.pod.cluster.local"),
            ("dangling", "no.a.svc.cluster.local"),
            ("loop", "loop.a.svc.cluster.local"),
            ("outage", "www.example"),
        ];
        let server = with_aliases(&aliases, &settings(0, vec![]), &group).await;
        assert_eq!(code(&server, "first.a.svc.cluster.local.").await, (ResponseCode::NoError, 3));
        assert_eq!(code(&server, "dangling.a.svc.cluster.local.").await, (ResponseCode::NoError, 1));
        assert_eq!(code(&server, "loop.a.svc.cluster.local.").await, (ResponseCode::ServFail, 0));
        assert_eq!(code(&server, "outage.a.svc.cluster.local.").await, (ResponseCode::ServFail, 0));
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test]
    async fn truncated_target_of_an_external_name_is_resolved_over_tcp() {
        let (upstream, group) = running(vec![]).await;
        ask(upstream, &query("all.default.svc.cluster.local.", RecordType::A)).await;
        connect(upstream).await;
        let settings = Settings { domain: "other.local".into(), ..settings(0, vec![upstream]) };
        let server = with_aliases(&[("big", "all.default.svc.cluster.local")], &settings, &group).await;

        let bytes = server.answer(&query("big.a.svc.other.local.", RecordType::A), &mut Transport::tcp()).await;
        let answers = Message::from_vec(&bytes.expect("answer")).expect("message").answers;
        assert_eq!((answers[0].record_type(), answers.len()), (RecordType::CNAME, 201));
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test]
    async fn a_service_that_causes_a_panic_leaves_the_other_names() {
        let service = |name: &str| {
            let metadata = json!({ "name": name, "generateName": name, "namespace": "a" });
            let service = json!({ "metadata": metadata, "spec": { "clusterIP": "10.96.0.5" } });
            serde_json::from_value(service).expect("service")
        };
        let services = SharedReflector::detached();
        services.replace(vec![service("panic"), service("web")]);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free().expect("a port")));
        let group = Group::new("dns-test");
        start(&settings(address.port(), Vec::new()), services, SharedReflector::detached(), &group);

        assert_eq!(ask(address, &query("web.a.svc.cluster.local.", RecordType::A)).await.answers.len(), 1);
        assert!(pintle_client::failures::current().contains(&"Service a/panic (dns)".to_owned()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_resolver_that_restarts_gets_its_port_back() {
        let [first, second] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free().expect("a port"))));
        let resolver = UdpSocket::bind(first).await.expect("bind");
        let group = Group::new("dns-test");
        let settings = settings(first.port(), Vec::new());
        let server = Handle::start(
            &settings,
            first.ip(),
            SharedReflector::detached(),
            SharedReflector::detached(),
            Sockets::default(),
            &group,
        );
        server.add_second_port(second, &group);
        clock::sleep(Duration::from_secs(1)).await;

        drop(resolver);
        clock::sleep(Duration::from_secs(60)).await;
        UdpSocket::bind(first).await.expect("the port is free");
    }

    #[tokio::test]
    async fn aliases_stop_exactly_at_their_limit() {
        let group = Group::new("dns-test");
        let most = limits::DNS_ALIASES;
        let name = |length: usize| format!("s{length}.a.svc.cluster.local");
        let mut chain = vec![("s1".to_owned(), "10-244-0-9.a.pod.cluster.local".to_owned())];
        chain.extend((1..=most).map(|length| (format!("s{}", length + 1), name(length))));
        let aliases: Vec<_> = chain.iter().map(|(alias, target)| (alias.as_str(), target.as_str())).collect();
        let server = with_aliases(&aliases, &settings(0, vec![]), &group).await;

        for length in most - 1..=most + 1 {
            let want = if length <= most { (ResponseCode::NoError, length + 1) } else { (ResponseCode::ServFail, 0) };
            assert_eq!(code(&server, &format!("{}.", name(length))).await, want);
        }
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }

    #[tokio::test]
    async fn tcp_queries_stop_exactly_at_their_limit() {
        let (address, group) = running(vec![]).await;
        let most = limits::DNS_QUERY_BYTES;
        for size in most - 1..=most + 1 {
            let mut bytes = query("web.default.svc.cluster.local.", RecordType::A);
            bytes.resize(size, 0);
            let mut stream = connect(address).await;
            stream.write_all(&[&(size as u16).to_be_bytes()[..], &bytes].concat()).await.expect("query");

            let response = clock::timeout(Duration::from_secs(60), stream.read_u16()).await.expect("in time");
            assert_eq!(response.is_ok(), size <= most, "{size}");
        }
        group.stop(Duration::from_secs(60)).await.expect("stops");
    }
}
