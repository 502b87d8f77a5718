//! Forwards queries for names outside the cluster to a stub domain's resolvers, or to the host's.
//!
//! Queries go to the first healthy resolver. One that does not respond is skipped and probed in the background until it
//! recovers, so that no query waits for it. If none is healthy, all are queried concurrently.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::cache::{Cache, CacheKey};
use crate::limits;

/// The upstream resolvers and the cache of their responses.
pub struct Forward {
    /// Sorted most specific domain first. The last is the root, with the host's resolvers.
    domains: Vec<(Name, Vec<Arc<Resolver>>)>,
    cache: Mutex<Cache>,
    /// Timeout of one exchange with a resolver.
    timeout: Duration,
    group: Group,
}

struct Resolver {
    address: SocketAddr,
    /// Set while the resolver is unresponsive and a background task probes it.
    unresponsive: AtomicBool,
}

impl Forward {
    /// Ignores stub domains that are not valid DNS names.
    pub fn new(upstreams: &[SocketAddr], stubs: &[(String, Vec<SocketAddr>)], group: &Group) -> Self {
        let resolver =
            |address: &SocketAddr| Arc::new(Resolver { address: *address, unresponsive: AtomicBool::new(false) });
        let stub = |(domain, servers): &(String, Vec<SocketAddr>)| match Name::from_ascii(format!(
            "{}.",
            domain.trim_matches('.')
        )) {
            Ok(name) if name.num_labels() > 0 => Some((name, servers.iter().map(resolver).collect())),
            _ => {
                tracing::warn!(domain, "ignoring a stub domain that is not a valid DNS name");
                None
            }
        };
        let mut domains: Vec<(Name, Vec<_>)> = stubs.iter().filter_map(stub).collect();
        domains.sort_by_key(|(name, _)| std::cmp::Reverse(name.num_labels()));
        domains.push((Name::root(), upstreams.iter().map(resolver).collect()));
        Self { domains, cache: Mutex::default(), timeout: limits::DNS_UPSTREAM, group: group.clone() }
    }

    /// Returns the first upstream response to `query`, or a SERVFAIL built from `reply`.
    pub async fn forward(&self, query: &Message, reply: &Message, tcp: bool, max_size: usize) -> Option<Vec<u8>> {
        match self.answer(query, tcp).await {
            Some(answer) if answer.len() <= max_size => Some(answer),
            // Too long for this client, which should retry over TCP.
            Some(_) => {
                let mut short = reply.clone();
                short.metadata.truncation = true;
                short.to_vec().ok()
            }
            None => {
                let mut failure = reply.clone();
                failure.metadata.response_code = ResponseCode::ServFail;
                failure.to_vec().ok()
            }
        }
    }

    /// Returns the records of `name`; none if the lookup fails.
    pub async fn resolve(&self, name: &Name, kind: RecordType) -> Vec<Record> {
        let query = question(name.clone(), kind);
        let answer = self.answer(&query, false).await;
        answer.and_then(|answer| Message::from_vec(&answer).ok()).map(|answer| answer.answers).unwrap_or_default()
    }

    async fn answer(&self, query: &Message, tcp: bool) -> Option<Vec<u8>> {
        let question = CacheKey::of(query);
        let cached = question.as_ref().and_then(|question| self.cache.lock().get(question));
        if let Some(mut cached) = cached {
            cached.metadata.id = query.metadata.id;
            // Echo the client's spelling of the name: some clients compare case.
            cached.queries.clone_from(&query.queries);
            cached.edns = cached.edns.filter(|_| query.edns.is_some());
            return cached.to_vec().ok();
        }
        let mut answer = self.exchange(query, tcp).await?;
        if let (Some(question), Ok(message)) = (question, Message::from_vec(&answer)) {
            self.cache.lock().put(question, &answer, &message);
        }
        answer.get_mut(..2)?.copy_from_slice(&query.metadata.id.to_be_bytes());
        Some(answer)
    }

    async fn exchange(&self, query: &Message, tcp: bool) -> Option<Vec<u8>> {
        let name = query.queries.first()?.name();
        let (_, resolvers) = self.domains.iter().find(|(domain, _)| domain.zone_of(name))?;
        // The response is cached for other clients, so the id that guards against spoofing must not be the client's
        // choice.
        let mut query = query.clone();
        query.metadata.id = rng::below(1 << 16) as u16;
        let bytes = query.to_vec().ok()?;
        let (unresponsive, working): (Vec<_>, Vec<_>) =
            resolvers.iter().partition(|resolver| resolver.unresponsive.load(Ordering::Relaxed));
        for resolver in working {
            match resolver.exchange(&query, &bytes, tcp, self.timeout).await {
                Ok(answer) => return Some(answer),
                Err(error) => {
                    tracing::debug!(resolver = %resolver.address, %error, "resolver does not respond");
                    // Not every resolver serves TCP.
                    if !tcp {
                        self.mark_unresponsive(resolver);
                    }
                }
            }
        }
        let mut answers: FuturesUnordered<_> =
            unresponsive.into_iter().map(|resolver| resolver.exchange(&query, &bytes, tcp, self.timeout)).collect();
        while let Some(answer) = answers.next().await {
            if let Ok(answer) = answer {
                return Some(answer);
            }
        }
        None
    }

    fn mark_unresponsive(&self, resolver: &Arc<Resolver>) {
        if resolver.unresponsive.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::info!(resolver = %resolver.address, "resolver does not respond; using the others until it recovers");
        let (resolver, timeout) = (Arc::clone(resolver), self.timeout);
        self.group.spawn_until_stopped("dns-resolver", async move {
            let mut backoff = Backoff::new(Duration::from_millis(500), limits::DNS_UPSTREAM_PAUSE);
            loop {
                let probe = question(Name::root(), RecordType::NS);
                if let Ok(bytes) = probe.to_vec()
                    && resolver.exchange(&probe, &bytes, false, timeout).await.is_ok()
                {
                    break;
                }
                clock::sleep(backoff.next_delay()).await;
            }
            tracing::info!(resolver = %resolver.address, "resolver recovered");
            resolver.unresponsive.store(false, Ordering::Relaxed);
        });
    }
}

/// Looks up the targets and ports of the SRV records of the fully qualified `name`; none if it does not exist.
///
/// # Errors
/// The name is invalid, or no resolver gives a definite response.
pub async fn lookup_srv(resolvers: &[SocketAddr], name: &str) -> io::Result<Vec<(String, u16)>> {
    let query = question(Name::from_ascii(name).map_err(io::Error::other)?, RecordType::SRV);
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let mut failure = io::Error::other("no resolver is configured");
    for address in resolvers {
        let resolver = Resolver { address: *address, unresponsive: AtomicBool::new(false) };
        let ask = async |tcp| {
            let response = resolver.exchange(&query, &bytes, tcp, limits::DNS_UPSTREAM).await?;
            Message::from_vec(&response).map_err(io::Error::other)
        };
        let response = match ask(false).await {
            Ok(response) if response.metadata.truncation => ask(true).await,
            response => response,
        };
        failure = match response {
            Ok(found) if matches!(found.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain) => {
                let target = |record: &Record| match &record.data {
                    RData::SRV(srv) => Some((srv.target.to_ascii().trim_end_matches('.').to_owned(), srv.port)),
                    _ => None,
                };
                return Ok(found.answers.iter().filter_map(target).collect());
            }
            Ok(refusal) => io::Error::other(format!("resolver {address}: {}", refusal.metadata.response_code)),
            Err(error) => io::Error::other(format!("resolver {address}: {error}")),
        };
    }
    Err(failure)
}

fn question(name: Name, kind: RecordType) -> Message {
    let mut query = Message::new(rng::below(1 << 16) as u16, MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, kind));
    query
}

impl Resolver {
    /// `bytes` is the encoded `query`.
    async fn exchange(&self, query: &Message, bytes: &[u8], tcp: bool, timeout: Duration) -> io::Result<Vec<u8>> {
        let exchange = async {
            match tcp {
                true => self.by_tcp(query, bytes).await,
                false => self.by_udp(query, bytes, timeout / 2).await,
            }
        };
        clock::timeout(timeout, exchange).await?
    }

    async fn by_udp(&self, query: &Message, bytes: &[u8], repeat: Duration) -> io::Result<Vec<u8>> {
        let any: SocketAddr =
            if self.address.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(self.address).await?;
        let mut buffer = vec![0; 4096];
        loop {
            socket.send(bytes).await?;
            // One packet may be lost, but a healthy resolver rarely loses two in a row.
            let repeat = clock::now() + repeat;
            while let Ok(received) = clock::timeout_at(repeat, socket.recv(&mut buffer)).await {
                let count = received?;
                // Ignore anything that does not match the query: it may be spoofed.
                if answers(query, &buffer[..count]) {
                    buffer.truncate(count);
                    return Ok(buffer);
                }
            }
        }
    }

    async fn by_tcp(&self, query: &Message, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(self.address).await?;
        let size = u16::try_from(bytes.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
        stream.write_u16(size).await?;
        stream.write_all(bytes).await?;
        let size = stream.read_u16().await?;
        let mut answer = vec![0; usize::from(size)];
        stream.read_exact(&mut answer).await?;
        if answers(query, &answer) { Ok(answer) } else { Err(io::Error::from(io::ErrorKind::InvalidData)) }
    }
}

fn answers(query: &Message, bytes: &[u8]) -> bool {
    Message::from_vec(bytes).is_ok_and(|answer| {
        let repeats = query.queries == answer.queries;
        // Refusals may leave the question out.
        let refuses = answer.queries.is_empty() && answer.metadata.response_code != ResponseCode::NoError;
        query.metadata.id == answer.metadata.id
            && answer.metadata.message_type == MessageType::Response
            && (repeats || refuses)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::rr::rdata::A;
    use std::sync::atomic::AtomicUsize;

    /// Answers every name with the address 192.0.2.`last`, and counts the queries.
    async fn serve(socket: &UdpSocket, last: u8, calls: &AtomicUsize) {
        let mut buffer = vec![0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let query = Message::from_vec(&buffer[..length]).expect("query");
            let mut reply = Message::response(query.metadata.id, OpCode::Query);
            let name = query.queries[0].name().clone();
            reply.answers.push(Record::from_rdata(name, 20, RData::A(A::new(192, 0, 2, last))));
            reply.queries = query.queries;
            calls.fetch_add(1, Ordering::Relaxed);
            socket.send_to(&reply.to_vec().expect("bytes"), from).await.expect("send");
        }
    }

    async fn bind() -> (SocketAddr, UdpSocket) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("bind");
        (socket.local_addr().expect("address"), socket)
    }

    async fn resolver(last: u8) -> (SocketAddr, Arc<AtomicUsize>) {
        let ((address, socket), calls) = (bind().await, Arc::new(AtomicUsize::new(0)));
        let count = Arc::clone(&calls);
        tokio::spawn(async move { serve(&socket, last, &count).await });
        (address, calls)
    }

    /// The last octet of the address that is found.
    async fn found(forward: &Forward, name: &str) -> Option<u8> {
        let query = question(Name::from_ascii(name).expect("name"), RecordType::A);
        let reply = Message::response(query.metadata.id, OpCode::Query);
        let bytes = forward.forward(&query, &reply, false, 512).await.expect("answer");
        let message = Message::from_vec(&bytes).expect("message");
        assert_eq!(message.metadata.id, query.metadata.id);
        match message.answers.first().map(|record| &record.data) {
            Some(RData::A(A(address))) => Some(address.octets()[3]),
            _ => None,
        }
    }

    #[tokio::test]
    async fn a_silent_resolver_holds_up_one_query_and_is_used_again_once_it_answers() {
        let group = Group::new("dns-test");
        let ((first, socket), (second, _)) = (bind().await, resolver(2).await);
        let timeout = Duration::from_millis(400);
        let forward = Forward { timeout, ..Forward::new(&[first, second], &[], &group) };
        assert_eq!(found(&forward, "a.example.org.").await, Some(2));
        let began = clock::now();
        for name in ["b.example.org.", "c.example.org.", "d.example.org."] {
            assert_eq!(found(&forward, name).await, Some(2));
        }
        assert!(began.elapsed() < timeout, "{:?}", began.elapsed());
        let calls = AtomicUsize::new(0);
        let wait = async {
            for number in 0.. {
                if found(&forward, &format!("{number}.example.org.")).await == Some(1) {
                    break;
                }
                clock::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = serve(&socket, 1, &calls) => panic!("socket lost"),
            waited = clock::timeout(Duration::from_secs(30), wait) => waited.expect("in time"),
        }
        group.stop(Duration::from_secs(5)).await.expect("stops");
    }

    #[tokio::test]
    async fn with_no_resolver_left_all_are_asked_and_the_failure_is_reported() {
        let group = Group::new("dns-test");
        let ((first, _one), (second, _two)) = (bind().await, bind().await);
        let timeout = Duration::from_millis(50);
        let forward = Forward { timeout, ..Forward::new(&[first, second], &[], &group) };
        assert_eq!(found(&forward, "a.example.org.").await, None);
        assert!(forward.domains[0].1.iter().all(|resolver| resolver.unresponsive.load(Ordering::Relaxed)));
        assert_eq!(found(&forward, "a.example.org.").await, None);
        group.stop(Duration::from_secs(5)).await.expect("stops");
    }

    #[tokio::test]
    async fn answers_are_kept_and_domains_may_have_resolvers_of_their_own() {
        let group = Group::new("dns-test");
        let ((root, calls), (corp, _), (deep, _)) = (resolver(1).await, resolver(2).await, resolver(3).await);
        let stubs = [("corp.example".to_owned(), vec![corp]), (".deep.corp.example.".to_owned(), vec![deep])];
        let forward = Forward::new(&[root], &stubs, &group);
        for (name, last) in [
            ("www.example.", 1),
            ("WWW.example.", 1),
            ("corp.example.", 2),
            ("a.Corp.example.", 2),
            ("notcorp.example.", 1),
            ("a.deep.corp.example.", 3),
        ] {
            assert_eq!(found(&forward, name).await, Some(last), "{name}");
        }
        assert_eq!(calls.load(Ordering::Relaxed), 2, "one name was asked for twice");
        group.stop(Duration::from_secs(5)).await.expect("stops");
    }
}
