//! The sending side: connections to peers, the requests on them, and what those measure.

use std::collections::HashMap;
use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::raft::{
    AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::answer::Outcome;
use pintle_proto::raft_v1::ask::Question;
use pintle_proto::raft_v1::leader_client::LeaderClient;
use tokio::sync::Notify;
use tonic::Status;
use tower::ServiceExt;

use super::connection::{Client, Connection, Dial, client, connect_error};
use super::exchange::{Exchange, Response};
use super::reachability::Reachability;
use super::{APPLIED_KEY, CLOCK_KEY, Me, SYNC_TIME_KEY};
use crate::core::{Record, TypeConfig};
use crate::history::{FOREIGN, METADATA_KEY};
use crate::integrity::IMPAIRED_KEY;
use crate::limits;
use crate::metrics::{LinkMetrics, PeerMetrics, Traffic};
use crate::samples::Samples;
use crate::wire;

/// The connections to one peer.
pub(crate) struct Link {
    me: Me,
    pub id: u64,
    name: String,
    addr: String,
    control: Client,
    pub(super) bulk: Client,
    pub(super) snapshot: Client,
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
    pub(super) snapshots: Mutex<HashMap<u64, u64>>,
    /// The highest commit index that was sent to any member.
    commit_sent: AtomicU64,
    /// Notified when a reader at a follower waits for the commit index.
    pub(super) hurry: Arc<Notify>,
    /// This member leads, and commands wait for its next entry.
    pub(super) filling: AtomicBool,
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
        let link = Arc::new(self.new_link(id, peer));
        links.insert(id, Arc::clone(&link));
        link
    }

    /// Replaces the connections to a peer, if there are any, and keeps what they have measured.
    pub fn reconnect(&self, id: u64, peer: &Record) {
        let mut links = self.links.lock();
        let Some(old) = links.get_mut(&id) else { return };

        let new = Link {
            rtt_micros: old.rtt_micros().into(),
            round_trips: Mutex::new(std::mem::take(&mut *old.round_trips.lock())),
            reachability: Mutex::new(std::mem::take(&mut *old.reachability.lock())),
            ..self.new_link(id, peer)
        };
        *old = Arc::new(new);
    }

    fn new_link(&self, id: u64, peer: &Record) -> Link {
        let traffic = Traffic::default();
        self.metrics.claim(&traffic, id);
        let connections = std::array::from_fn(|_| self.tagged((self.dial)(peer, traffic.clone())));
        let leader = LeaderClient::new(connections[0].clone());
        let [control, bulk, snapshot] = connections.map(client);
        Link {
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
        }
    }

    /// Whether member `id` responds at the address of `peer`. Its link is not affected.
    pub async fn responds_at(&self, id: u64, peer: &Record) -> bool {
        let mut control = client(self.tagged((self.dial)(peer, Traffic::default())));
        let request = pb::ProbeRequest { header: Some(self.me.header(id)), succession: None };
        // Twice the usual time, because the connection is new.
        let response = clock::timeout(limits::PROBE_TIMEOUT * 2, control.probe(request)).await;
        matches!(response, Ok(Ok(_)))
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
    pub(super) fn append(
        &self,
        header: Option<pb::Header>,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> pb::AppendRequest {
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
    /// The index of its last applied entry; `None` from releases that do not report it.
    pub applied: Option<u64>,
    /// See [`crate::integrity`]. It still votes, but should not lead.
    pub is_impaired: bool,
}

/// The highest term in which a peer may have voted.
pub(crate) struct NewestTerm {
    pub term: u64,
    /// See [`crate::lease`].
    pub delays_votes: bool,
}

impl Link {
    pub fn header(&self) -> pb::Header {
        self.me.header(self.id)
    }

    /// Forwards commands to the leader, whose response comes in one or more messages. The caller sets the timeout.
    pub async fn propose(&self, commands: Vec<bytes::Bytes>) -> Result<Vec<Outcome>, Status> {
        let response = self.large.send_request(|| self.header(), Question::Propose(pb::Commands { commands })).await?;
        Ok(response.outcomes)
    }

    pub async fn read_index(&self) -> Result<Option<Outcome>, Status> {
        self.send_request(limits::FORWARD_TIMEOUT, Question::ReadIndex(pb::Blank {})).await
    }

    /// Asks the peer for the highest term in which it may have voted, as of its response.
    pub async fn newest_term(&self, limit: Duration) -> Result<NewestTerm, Status> {
        let Response { mut outcomes, delays_votes } = self.exchange(limit, Question::NewestTerm(pb::Blank {})).await?;
        match outcomes.pop() {
            Some(Outcome::Term(term)) => Ok(NewestTerm { term, delays_votes }),
            Some(Outcome::Failed(reason)) => Err(Status::unavailable(reason)),
            _ => Err(Status::internal("invalid response to a term request")),
        }
    }

    pub(super) async fn heartbeat(&self, append: pb::AppendRequest) -> Result<pb::AppendResponse, Status> {
        let response = self.send_timed(limits::HEARTBEAT_TIMEOUT, Question::Heartbeat(append)).await;
        match response.inspect_err(|_| self.measured.heartbeat_failed())? {
            Some(Outcome::Appended(response)) => Ok(self.record_watched(response)),
            Some(Outcome::Failed(reason)) => Err(Status::unavailable(reason)),
            _ => Err(Status::internal("invalid response to a heartbeat")),
        }
    }

    /// Records the `watched` flag of a response.
    pub(super) fn record_watched(&self, response: pb::AppendResponse) -> pb::AppendResponse {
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
            // A new member is refused until the leader's first message gives it the cluster's history.
            let is_new = status.message() == FOREIGN && !self.me.history.tag().settled;
            if !is_new && self.reachability.lock().record_failure(&cause) {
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
        let outcome = self.send_timed(limits::ROUND_TRIP_EVERY, Question::NewestTerm(pb::Blank {})).await?;
        let took = began.elapsed();
        self.measured.record_round_trip(took);

        // A peer that refuses to name its term is of no use to reads, however near.
        let says = matches!(outcome, Some(Outcome::Term(_)));
        let rtt_micros = if says { u64::try_from(took.as_micros()).unwrap_or(u64::MAX) } else { u64::MAX };
        self.rtt_micros.store(rtt_micros, Ordering::Relaxed);
        Ok(took)
    }

    /// Sends a request, and records from its response that the peer is reachable, and the round-trip time.
    async fn send_timed(&self, limit: Duration, request: Question) -> Result<Option<Outcome>, Status> {
        let was_open = self.small.is_open();
        let began = clock::now();
        let outcome = self.send_request(limit, request).await?;

        // Waiting for the end of an outage or for a connection is no part of a round trip.
        if self.reachability.lock().record_response() {
            tracing::info!(member = format!("{:x}", self.id), name = self.name, "peer is reachable");
        } else if was_open {
            self.round_trips.lock().record(began.elapsed());
        }
        Ok(outcome)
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
        Ok(self.exchange(limit, request).await?.outcomes.pop())
    }

    async fn exchange(&self, limit: Duration, request: Question) -> Result<Response, Status> {
        let response = self.small.send_request(|| self.header(), request);
        clock::timeout(limit, response).await.unwrap_or_else(|_| Err(timed_out(limit)))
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
        self.send_probe(None, limits::PROBE_TIMEOUT).await.map(tonic::Response::into_inner)
    }

    /// Bounds the milliseconds by which the peer's wall clock is ahead of this machine's. A release that does not send
    /// its time counts as synchronized.
    pub async fn clock_offset(&self) -> Result<RangeInclusive<i64>, Status> {
        let sent = clock::unix_millis();
        let response = self.send_probe(None, limits::PROBE_TIMEOUT).await?;
        let received = clock::unix_millis();

        let theirs = response.metadata().get(CLOCK_KEY).and_then(|value| value.to_str().ok()?.parse::<i64>().ok());
        match theirs {
            Some(theirs) => Ok(theirs.saturating_sub_unsigned(received)..=theirs.saturating_sub_unsigned(sent)),
            None => Ok(0..=0),
        }
    }

    /// Probes whether the peer can count in a quorum now. The error is the cause.
    pub async fn check_health(&self) -> Result<Health, String> {
        let response = self.send_probe(None, limits::PROBE_TIMEOUT).await.map_err(|status| describe(&status))?;
        if response.get_ref().joining {
            return Err("it is still joining".to_owned());
        }

        let metadata = response.metadata();
        let applied = metadata.get(APPLIED_KEY).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        let micros = metadata.get(SYNC_TIME_KEY).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        match micros.map(|micros| Duration::from_micros(micros.into())) {
            Some(sync_time) if sync_time >= limits::SYNC_UNHEALTHY => {
                Err(format!("its disk needs {sync_time:.1?} to sync"))
            }
            sync_time => Ok(Health { sync_time, applied, is_impaired: metadata.contains_key(IMPAIRED_KEY) }),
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
    pub(super) fn network_time(&self) -> Duration {
        self.round_trip() * 4
    }

    async fn send_probe(
        &self,
        succession: Option<pb::Succession>,
        limit: Duration,
    ) -> Result<tonic::Response<pb::ProbeResponse>, Status> {
        let header = if self.me.history.tag().settled { self.header() } else { self.me.plain_header(self.id) };
        let request = pb::ProbeRequest { header: Some(header), succession };
        let limit = limit + self.network_time();
        clock::timeout(limit, self.control.clone().probe(request)).await.map_err(|_| timed_out(limit))?
    }

    /// Probes a peer of this member's settled history. The metadata says whether it is [impaired](crate::integrity).
    pub async fn probe_integrity(&self) -> Result<tonic::Response<pb::ProbeResponse>, Status> {
        self.send_probe(None, limits::INTEGRITY_PROBE_TIMEOUT).await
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
        let response = self.send_probe(Some(succession), limits::PROBE_TIMEOUT).await;
        response.is_ok_and(|response| response.get_ref().agrees)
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

pub(super) fn timed_out(limit: Duration) -> Status {
    Status::deadline_exceeded(format!("no response within {limit:.1?}"))
}

pub(super) fn describe(status: &Status) -> String {
    if let Some(error) = connect_error(status) {
        return error.to_string();
    }
    match std::error::Error::source(status) {
        Some(source) => format!("{}: {}", status.message(), pintle_base::error::Chain(source)),
        None => format!("{:?}: {}", status.code(), status.message()),
    }
}
