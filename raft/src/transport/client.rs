//! The sending side: connections to peers, and openraft's network on top of them.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::answer::Outcome;
use pintle_proto::raft_v1::ask::Question;
use pintle_proto::raft_v1::leader_client::LeaderClient;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tower::ServiceExt;

use super::connection::{Client, Connection, Dial, client, connect_error};
use super::exchange::Exchange;
use super::outgoing::outgoing;
use super::reachability::Reachability;
use super::{Me, SYNC_TIME_KEY};
use crate::core::{Record, TypeConfig, Vote};
use crate::history::METADATA_KEY;
use crate::limits;
use crate::metrics::{LinkMetrics, PeerMetrics, Traffic, Transfer};
use crate::samples::Samples;
use crate::snapshot::{Snapshot, SnapshotDir, read_chunk};
use crate::wire::{self, WireError};

/// The connections to one peer.
pub(crate) struct Link {
    me: Me,
    pub id: u64,
    name: String,
    addr: String,
    control: Client,
    bulk: Client,
    snapshot: Client,
    /// Shares the connection of `control`.
    leader: LeaderClient<Connection>,
    /// Request streams over `control` and over `bulk`.
    small: Exchange,
    large: Exchange,
    /// Whether the peer last reported that it has watchers.
    watched: AtomicBool,
    /// The last round-trip time in microseconds; `u64::MAX` if the peer was late.
    rtt_micros: AtomicU64,
    round_trips: Mutex<Samples>,
    reachability: Mutex<Reachability>,
    measured: LinkMetrics,
}

/// Connections to all peers. Use inside Raft's runtime only: it drives them.
pub(crate) struct Links {
    pub me: Me,
    dial: Dial,
    pub metrics: PeerMetrics,
    links: Mutex<HashMap<u64, Arc<Link>>>,
    /// Last entry of the snapshot that each member is being sent, or was sent last.
    snapshots: Mutex<HashMap<u64, u64>>,
    /// The highest commit index that was sent to any member.
    commit_sent: AtomicU64,
    /// Notified when a reader at a follower waits for the commit index.
    hurry: Arc<Notify>,
    /// This member leads, and commands wait for its next entry.
    filling: AtomicBool,
}

impl Links {
    pub fn new(me: Me, dial: Dial, metrics: PeerMetrics) -> Self {
        Self {
            me,
            dial,
            metrics,
            links: Mutex::default(),
            snapshots: Mutex::default(),
            commit_sent: AtomicU64::new(0),
            hurry: Arc::default(),
            filling: AtomicBool::new(false),
        }
    }

    /// The connections to a peer; new ones if its name or address changed.
    pub fn link(&self, id: u64, peer: &Record) -> Arc<Link> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&id)
            && link.name == peer.name
            && link.addr == peer.peer_addr
        {
            return Arc::clone(link);
        }
        let traffic = Traffic::default();
        self.metrics.claim(&traffic, id);
        let connections = std::array::from_fn(|_| self.tagged((self.dial)(peer, traffic.clone())));
        let leader = LeaderClient::new(connections[0].clone());
        let [control, bulk, snapshot] = connections.map(client);
        let link = Arc::new(Link {
            me: self.me.clone(),
            id,
            name: peer.name.clone(),
            addr: peer.peer_addr.clone(),
            small: Exchange::new(control.clone(), Arc::clone(&self.me.history)),
            large: Exchange::new(bulk.clone(), Arc::clone(&self.me.history)),
            control,
            bulk,
            snapshot,
            leader,
            watched: AtomicBool::new(false),
            rtt_micros: AtomicU64::new(0),
            round_trips: Mutex::default(),
            reachability: Mutex::default(),
            measured: self.metrics.of(id),
        });
        links.insert(id, Arc::clone(&link));
        link
    }

    /// Adds this member's current history to every call.
    fn tagged(&self, connection: Connection) -> Connection {
        let history = Arc::clone(&self.me.history);
        Connection::new(connection.map_request(move |mut request: http::Request<tonic::body::Body>| {
            let tag = http::HeaderValue::try_from(history.tag().to_string()).expect("a tag is ASCII");
            request.headers_mut().insert(METADATA_KEY, tag);
            request
        }))
    }
}

impl Links {
    /// Reconnects to a member whose address changed. Does not connect to a member that has no link yet.
    pub fn refresh(&self, id: u64, peer: &Record) {
        if self.newest(id).is_some() {
            self.link(id, peer);
        }
    }

    /// The last entry that a member has, or will have once it has taken over the snapshot it is being sent.
    pub fn snapshot_of(&self, id: u64) -> Option<u64> {
        self.snapshots.lock().get(&id).copied()
    }

    /// The highest commit index that another member may have learned from this one.
    pub fn commit_sent(&self) -> u64 {
        self.commit_sent.load(Ordering::SeqCst)
    }

    /// Sends a delayed commit index update to the followers at once.
    pub fn hurry(&self) {
        self.hurry.notify_waiters();
    }

    /// Records whether commands wait for the next entry, which will carry the commit index anyway.
    pub fn set_filling(&self, filling: bool) {
        self.filling.store(filling, Ordering::Relaxed);
    }

    /// Encodes an append. Its commit index is recorded before it is sent, because a read index must cover it.
    fn append(&self, header: Option<pb::Header>, request: AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
        self.commit_sent.fetch_max(request.leader_commit.map_or(0, |id| id.index), Ordering::SeqCst);
        wire::to_append(header, request)
    }

    /// The round trip within which a quorum of `voters` responds, or that to `leader` if it is longer.
    pub fn quorum_round_trip(&self, voters: &[u64], leader: Option<u64>) -> Duration {
        let reachable = voters.iter().filter_map(|id| self.newest(*id)).filter(|link| link.problem().is_none());
        let mut round_trips: Vec<Duration> = reachable.map(|link| link.round_trip()).collect();
        round_trips.sort_unstable();
        round_trips.truncate(voters.len() / 2);

        round_trips.extend(leader.and_then(|leader| self.newest(leader)).map(|link| link.round_trip()));
        round_trips.into_iter().max().unwrap_or_default()
    }

    /// The link to a member, if one was made.
    pub fn newest(&self, id: u64) -> Option<Arc<Link>> {
        self.links.lock().get(&id).cloned()
    }
}

/// Whether a peer still leads, as far as can be found out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// The peer responds and leads, or runs a version that does not report it.
    Held,
    /// Nothing listens on its port, or the process there does not lead.
    Ended,
    /// No response. It may still lead.
    Unknown,
}

/// What a peer reports that is fit to count in a quorum.
pub(crate) struct Health {
    /// `None` from releases that do not report it.
    pub sync_time: Option<Duration>,
}

impl Link {
    pub fn header(&self) -> pb::Header {
        self.me.header(self.id)
    }

    /// Forwards commands to the leader, whose response comes in one or more messages. The caller sets the timeout.
    pub async fn propose(&self, commands: Vec<bytes::Bytes>) -> Result<Vec<Outcome>, Status> {
        self.large.send_request(|| self.header(), Question::Propose(pb::Commands { commands })).await
    }

    pub async fn read_index(&self) -> Result<Option<Outcome>, Status> {
        self.send_request(limits::FORWARD_TIMEOUT, Question::ReadIndex(pb::Blank {})).await
    }

    /// Asks the peer for the highest term in which it may have voted, as of its response.
    pub async fn newest_term(&self, limit: Duration) -> Result<u64, Status> {
        match self.send_request(limit, Question::NewestTerm(pb::Blank {})).await? {
            Some(Outcome::Term(term)) => Ok(term),
            Some(Outcome::Failed(reason)) => Err(Status::unavailable(reason)),
            _ => Err(Status::internal("invalid response to a term request")),
        }
    }

    async fn heartbeat(&self, append: pb::AppendRequest) -> Result<pb::AppendResponse, Status> {
        let began = clock::now();
        let response = self.send_request(limits::HEARTBEAT_TIMEOUT, Question::Heartbeat(append)).await;
        if response.is_ok() {
            self.record_response(began.elapsed());
        }
        match response.inspect_err(|_| self.measured.heartbeat_failed())? {
            Some(Outcome::Appended(response)) => Ok(self.record_watched(response)),
            Some(Outcome::Failed(reason)) => Err(Status::unavailable(reason)),
            _ => Err(Status::internal("invalid response to a heartbeat")),
        }
    }

    /// Records the `watched` flag of a response.
    fn record_watched(&self, response: pb::AppendResponse) -> pb::AppendResponse {
        self.watched.store(response.watched, Ordering::Relaxed);
        response
    }

    /// Whether the peer has watchers.
    pub fn is_watched(&self) -> bool {
        self.watched.load(Ordering::Relaxed)
    }

    /// Measures the round trip with a request that the peer serves immediately.
    pub async fn measure(&self) {
        let mut result = self.measure_once().await;
        // An estimate needs two samples, and a surprising one may have included connecting.
        for _ in 0..2 {
            if result.as_ref().is_ok_and(|took| *took > self.round_trip() * 2 + limits::PRECONNECT_ROUND_TRIP) {
                result = self.measure_once().await;
            }
        }

        if let Err(status) = result {
            self.measured.failed();
            self.mark_late();
            let cause = describe(&status);
            if self.reachability.lock().record_failure(&cause) {
                tracing::warn!(member = format!("{:x}", self.id), name = self.name, cause, "peer is unreachable");
            }
        } else if self.round_trip() >= limits::PRECONNECT_ROUND_TRIP {
            let opening = self.large.send_request(|| self.header(), Question::NewestTerm(pb::Blank {}));
            // Whoever needs the connection opens it again.
            let _ = clock::timeout(limits::ROUND_TRIP_EVERY, opening).await;
        }
    }

    async fn measure_once(&self) -> Result<Duration, Status> {
        let began = clock::now();
        let outcome = self.send_request(limits::ROUND_TRIP_EVERY, Question::NewestTerm(pb::Blank {})).await?;
        let took = began.elapsed();
        self.measured.record_round_trip(took);
        self.record_response(took);

        // A peer that refuses to name its term is of no use to reads, however near.
        let says = matches!(outcome, Some(Outcome::Term(_)));
        let rtt_micros = if says { u64::try_from(took.as_micros()).unwrap_or(u64::MAX) } else { u64::MAX };
        self.rtt_micros.store(rtt_micros, Ordering::Relaxed);
        Ok(took)
    }

    fn record_response(&self, took: Duration) {
        // The first response after an outage has waited for its end, or for a connection.
        if self.reachability.lock().record_response() {
            tracing::info!(member = format!("{:x}", self.id), name = self.name, "peer is reachable");
        } else {
            self.round_trips.lock().record(took);
        }
    }

    /// The recent round-trip time, without outliers; zero until it is measured.
    pub fn round_trip(&self) -> Duration {
        self.round_trips.lock().estimate()
    }

    /// Why the peer does not respond, if it does not.
    pub fn problem(&self) -> Option<String> {
        self.reachability.lock().problem().map(str::to_owned)
    }

    /// The peer's last round-trip time in microseconds, for choosing the nearest voters.
    pub fn rtt_micros(&self) -> u64 {
        self.rtt_micros.load(Ordering::Relaxed)
    }

    /// Records a late response: the other peers count as nearer until the next measurement.
    pub fn mark_late(&self) {
        self.rtt_micros.store(u64::MAX, Ordering::Relaxed);
    }

    /// Sends a request whose response is a single message.
    async fn send_request(&self, limit: Duration, request: Question) -> Result<Option<Outcome>, Status> {
        let response = async { self.small.send_request(|| self.header(), request).await.map(tonic::Response::new) };
        within(limit, response).await.map(|mut outcomes| outcomes.pop())
    }

    pub async fn change(&self, change: pb::change_request::Change) -> Result<pb::ChangeResponse, Status> {
        let request = pb::ChangeRequest { header: Some(self.header()), change: Some(change) };
        within(limits::HANDOVER + limits::FORWARD_TIMEOUT, self.control.clone().change(request)).await
    }

    pub async fn call_leader(&self, body: bytes::Bytes) -> Result<pb::LeaderResponse, Status> {
        let request = pb::LeaderRequest { header: Some(self.header()), body };
        within(limits::FORWARD_TIMEOUT, self.leader.clone().call(request)).await
    }

    pub async fn probe(&self) -> Result<pb::ProbeResponse, Status> {
        self.send_probe(None).await.map(tonic::Response::into_inner)
    }

    /// Probes whether the peer can count in a quorum now. The error is the cause.
    pub async fn check_health(&self) -> Result<Health, String> {
        let response = self.send_probe(None).await.map_err(|status| describe(&status))?;
        if response.get_ref().joining {
            return Err("it is still joining".to_owned());
        }

        let micros = response.metadata().get(SYNC_TIME_KEY).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        match micros.map(|micros| Duration::from_micros(micros.into())) {
            Some(sync_time) if sync_time >= limits::SYNC_UNHEALTHY => {
                Err(format!("its disk needs {sync_time:.1?} to sync"))
            }
            sync_time => Ok(Health { sync_time }),
        }
    }

    /// Requests a vote or a pre-vote.
    pub async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        let began = clock::now();
        let request = wire::to_vote_request(self.header(), request, pre_vote);
        let response = within(limits::VOTE_TIMEOUT, self.control.clone().vote(request)).await?;
        // A process that was paused finds the response before it finds the timeout.
        if began.elapsed() > limits::VOTE_TIMEOUT {
            return Err(Status::deadline_exceeded("the vote came too late"));
        }
        wire::from_vote_response(response).map_err(|error| Status::internal(error.to_string()))
    }

    /// Tells the peer that leadership is being transferred. It campaigns if it is the target.
    pub async fn transfer_leader(
        &self,
        transfer: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
        use pb::transfer_leader_response::Refused;
        let expected = transfer.last_log_id().copied();
        let request = pb::TransferLeaderRequest {
            header: Some(self.header()),
            from_leader: Some(wire::to_vote(*transfer.from_leader())),
            last_log: expected.map(wire::to_log_id),
            target: *transfer.to_node_id(),
        };

        let response = within(limits::HANDOVER, self.control.clone().transfer_leader(request)).await?;
        Ok(match response.refused {
            None => Ok(()),
            Some(Refused::VoteChanged(vote)) => Err(TransferLeaderError::VoteChanged {
                expected: *transfer.from_leader(),
                actual: wire::from_vote(Some(vote)).map_err(|error| Status::internal(error.to_string()))?,
            }),
            Some(Refused::NotFlushed(id)) => {
                Err(TransferLeaderError::LogNotFlushed { expected, actual: Some(wire::from_log_id(id)) })
            }
            Some(Refused::NothingFlushed(_)) => Err(TransferLeaderError::LogNotFlushed { expected, actual: None }),
        })
    }

    /// What connecting and one request add to a timeout: TCP, TLS, the request, and one round trip to spare.
    fn network_time(&self) -> Duration {
        self.round_trip() * 4
    }

    async fn send_probe(
        &self,
        succession: Option<pb::Succession>,
    ) -> Result<tonic::Response<pb::ProbeResponse>, Status> {
        let header = if self.me.history.tag().settled { self.header() } else { self.me.plain_header(self.id) };
        let request = pb::ProbeRequest { header: Some(header), succession };
        let limit = limits::PROBE_TIMEOUT + self.network_time();
        clock::timeout(limit, self.control.clone().probe(request)).await.map_err(|_| timed_out(limit))?
    }

    /// Probes whether the peer still leads. A refused connection means that it does not.
    pub async fn leadership(&self) -> Leadership {
        match self.probe().await {
            Ok(response) if response.leads == Some(false) => Leadership::Ended,
            Ok(_) => Leadership::Held,
            Err(status) if connect_error(&status).is_some_and(|error| error.refused) => Leadership::Ended,
            Err(_) => Leadership::Unknown,
        }
    }

    /// Whether the peer agrees that this member succeeds the leader at once, see [`crate::succession`].
    pub async fn agrees(&self, succession: pb::Succession) -> bool {
        self.send_probe(Some(succession)).await.is_ok_and(|response| response.get_ref().agrees)
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match clock::timeout(limit, call).await {
        Ok(result) => result.map(tonic::Response::into_inner),
        Err(_) => Err(timed_out(limit)),
    }
}

fn timed_out(limit: Duration) -> Status {
    Status::deadline_exceeded(format!("no response within {limit:.1?}"))
}

/// Purpose of a network object of openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Replicate,
    Heartbeat,
    Snapshot,
}

/// Makes openraft's network objects.
pub(crate) struct NetworkFactory(pub Arc<Links>);

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &Record) -> Network {
        Network::new(&self.0, target, node, Purpose::Replicate)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Record) -> Network {
        Network::new(&self.0, target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Record) -> Network {
        Network::new(&self.0, target, node, Purpose::Snapshot)
    }
}

/// A snapshot on its way; if it does not arrive, the member does not have it.
struct Sending {
    links: Arc<Links>,
    id: u64,
    /// `None` once it arrived.
    measured: Option<Transfer>,
}

impl Sending {
    fn begin(links: &Arc<Links>, id: u64, last: u64) -> Self {
        links.snapshots.lock().insert(id, last);
        Self { links: Arc::clone(links), id, measured: Some(links.metrics.snapshots.sending(id)) }
    }

    fn done(mut self) {
        self.measured.take().into_iter().for_each(Transfer::done);
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if self.measured.is_some() {
            self.links.snapshots.lock().remove(&self.id);
        }
    }
}

/// openraft's client for one peer.
pub(crate) struct Network {
    links: Arc<Links>,
    id: u64,
    /// The connections it was made with.
    first: Arc<Link>,
    purpose: Purpose,
    backoff: Backoff,
}

type RpcError = RPCError<TypeConfig>;
type AppendResults<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>;

fn unreachable(status: &Status) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(describe(status)))
}

fn nonsense(error: &WireError) -> RpcError {
    RPCError::Network(NetworkError::new(error))
}

fn describe(status: &Status) -> String {
    if let Some(error) = connect_error(status) {
        return error.to_string();
    }
    match std::error::Error::source(status) {
        Some(source) => format!("{}: {}", status.message(), pintle_base::error::Chain(source)),
        None => format!("{:?}: {}", status.code(), status.message()),
    }
}

impl Network {
    fn new(links: &Arc<Links>, id: u64, node: &Record, purpose: Purpose) -> Self {
        let backoff = Backoff::new(limits::RECONNECT_FIRST, limits::RECONNECT_MAX);
        Self { links: Arc::clone(links), id, first: links.link(id, node), purpose, backoff }
    }

    /// The newest connections: the member may have another address by now, and openraft keeps this object nevertheless.
    fn link(&self) -> Arc<Link> {
        self.links.newest(self.id).unwrap_or_else(|| Arc::clone(&self.first))
    }

    /// Sends appends over one bidirectional stream, which [`super::outgoing`] ends. Its first message has the header
    /// for all of them.
    async fn pipeline<S>(&mut self, input: S) -> Result<AppendResults<'static>, RpcError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let (link, links) = (self.link(), Arc::clone(&self.links));
        let (watched, filling) = (Arc::clone(&link), Arc::clone(&links));
        let may_wait = move || !watched.is_watched() || filling.filling.load(Ordering::Relaxed);
        let requests = outgoing(input, Arc::clone(&self.links.hurry), may_wait);
        let mut header = Some(link.header());
        let requests = requests.map(move |request| links.append(header.take(), request));
        let mut bulk = link.bulk.clone();
        let limit = limits::CONNECT_TIMEOUT + limits::PING_TIMEOUT + link.network_time();
        let responses = match within(limit, bulk.append(requests)).await {
            Ok(responses) => responses,
            Err(status) => {
                // openraft pauses between requests; a stream that never began would be tried again without a pause.
                clock::sleep(self.backoff.next_delay()).await;
                return Err(unreachable(&status));
            }
        };
        self.backoff.reset();
        Ok(Box::pin(responses.map(move |response| match response {
            Ok(response) => wire::from_appended(link.record_watched(response)).map_err(|error| nonsense(&error)),
            Err(status) => Err(unreachable(&status)),
        })))
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Arc<SnapshotDir>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let previous = rpc.prev_log_id;
        let link = self.link();
        let request = self.links.append(None, rpc);
        let response = link.heartbeat(request).await.map_err(|status| unreachable(&status))?;
        match wire::from_appended(response).map_err(|error| nonsense(&error))? {
            Err(AppendError::Conflict { .. }) if previous.is_none() => {
                Err(nonsense(&WireError::Missing("entry that conflicts")))
            }
            result => Ok(result),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move { self.pipeline(input).await })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.link().request_vote(rpc, false).await.map_err(|status| unreachable(&status))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = Sending::begin(&self.links, self.id, snapshot.meta.last_log_id.map_or(0, |id| id.index));
        let (parts, receiver) = mpsc::channel(2);
        let start = pb::SnapshotStart {
            header: Some(self.link().header()),
            vote: Some(wire::to_vote(vote)),
            manifest: Some(snapshot.snapshot.manifest.clone()),
        };
        let mut client = self.link().snapshot.clone();
        let transfer = async {
            let call = client.snapshot(ReceiverStream::new(receiver));
            futures::join!(send_snapshot(parts, start, &snapshot.snapshot), call)
        };
        let (sent, response) = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            done = transfer => done,
        };
        if let Err(error) = sent {
            return Err(StreamingError::Network(NetworkError::new(&error)));
        }
        let response = response.map_err(|status| StreamingError::from(unreachable(&status)))?.into_inner();
        let vote = wire::from_vote(response.vote).map_err(|error| StreamingError::from(nonsense(&error)))?;
        sending.done();
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.link().transfer_leader(req).await.map_err(|status| unreachable(&status))
    }
}

/// Sends the manifest and the files. Ends early, without an error, if the receiver has ended the call: its response has
/// the reason.
async fn send_snapshot(
    parts: mpsc::Sender<pb::SnapshotChunk>,
    start: pb::SnapshotStart,
    snapshot: &Arc<SnapshotDir>,
) -> std::io::Result<()> {
    use pb::snapshot_chunk::Part;
    let send = async |part: Part| parts.send(pb::SnapshotChunk { part: Some(part) }).await.is_ok();
    if !send(Part::Start(start)).await {
        return Ok(());
    }
    for (number, file) in (0u32..).zip(&snapshot.manifest.files) {
        let mut open = Arc::new(snapshot.open(file)?);
        let mut offset = 0;
        while offset < file.size {
            let (reading, size) = (Arc::clone(&open), file.size);
            let read =
                tokio::task::spawn_blocking(move || read_chunk(&reading, number, offset, size).map(|c| (reading, c)));
            let (back, chunk) = read.await.map_err(std::io::Error::other)??;
            open = back;
            offset += chunk.data.len() as u64;
            if !send(Part::Data(chunk)).await {
                return Ok(());
            }
        }
    }
    Ok(())
}
