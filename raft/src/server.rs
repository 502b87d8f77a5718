//! The peer server, the receiving side of [`crate::transport`]: accepts connections and passes their messages to Raft.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::answer::Outcome;
use pintle_proto::raft_v1::ask::Question;
use pintle_proto::raft_v1::consensus_server::{Consensus, ConsensusServer};
use pintle_proto::raft_v1::leader_server::{Leader, LeaderServer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::core::TypeConfig;
use crate::describe::Description;
use crate::history::{METADATA_KEY, Tag};
use crate::integrity::LAST_INDEX_KEY;
use crate::members::Change;
use crate::node::Node;
use crate::options::Peering;
use crate::propose::to_messages;
use crate::refusal::{Refused, refusal};
use crate::snapshot::{Incoming, Snapshot};
use crate::transport::peer_policy::PeerAccess;
use crate::transport::tls::{self, Accepted, Caller, ServerTls};
use crate::transport::{APPLIED_KEY, CLOCK_KEY, DELAYS_VOTES_KEY, SYNC_TIME_KEY, log_hint};
use crate::wire::{self, WireError};
use crate::{fence, limits, peer_certificates};

/// Serves peers on `listeners` until `stop`. Open connections are cut, not drained: peers reconnect elsewhere.
pub(crate) async fn serve(
    listeners: Vec<TcpListener>,
    peering: &Peering,
    node: Arc<Node>,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let (accepted, connections) = mpsc::channel(limits::HANDSHAKES);
    let server_tls = ServerTls::new(peering, Arc::<Node>::clone(&node), node.peer_policy.subscribe());
    let accepting = listeners.into_iter().map(|listener| accept(listener, server_tls.clone(), accepted.clone()));
    let accepting = futures::future::join_all(accepting);
    let serving = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(limits::PING_INTERVAL))
        .http2_keepalive_timeout(Some(limits::PING_TIMEOUT))
        .initial_stream_window_size(limits::WINDOW_BYTES)
        .initial_connection_window_size(limits::WINDOW_BYTES)
        .add_routes(service(node))
        .serve_with_incoming(ReceiverStream::new(connections));
    tokio::select! {
        () = stop.cancelled() => Ok(()),
        _ = accepting => Ok(()),
        served = serving => served,
    }
}

/// The peer services. Each request must carry the [`Caller`] of its sender.
pub(crate) fn service(node: Arc<Node>) -> Routes {
    let service = Arc::new(Service { node, forwarded: Arc::new(Semaphore::new(limits::FORWARDED_IN_FLIGHT)) });
    let consensus = ConsensusServer::from_arc(Arc::clone(&service))
        .max_decoding_message_size(limits::MESSAGE_BYTES)
        .max_encoding_message_size(limits::MESSAGE_BYTES);
    Routes::new(consensus).add_service(LeaderServer::from_arc(service)).prepare()
}

/// Accepts connections; handshakes run beside each other, a bounded number at once.
async fn accept(listener: TcpListener, server_tls: ServerTls, accepted: mpsc::Sender<io::Result<Accepted>>) {
    let handshakes = Arc::new(Semaphore::new(limits::HANDSHAKES));
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                // Out of file descriptors, most likely: not spinning helps.
                tracing::warn!(%error, "cannot accept a peer's connection");
                clock::sleep(limits::PROBE_RETRY).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await else { return };
        let (server_tls, accepted) = (server_tls.clone(), accepted.clone());
        tokio::spawn(async move {
            handshake(tcp, from, server_tls, accepted).await;
            drop(permit);
        });
    }
}

async fn handshake(
    tcp: TcpStream,
    from: std::net::SocketAddr,
    server_tls: ServerTls,
    accepted: mpsc::Sender<io::Result<Accepted>>,
) {
    match tls::accept(server_tls, tcp).await {
        // The server may be stopping; then the connection is dropped.
        Ok(stream) => drop(accepted.send(Ok(stream)).await),
        Err(error) => tracing::debug!(%from, %error, "refused a connection to the peer port"),
    }
}

struct Service {
    node: Arc<Node>,
    forwarded: Arc<Semaphore>,
}

type RpcResult<T> = Result<Response<T>, Status>;

fn invalid(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn sender<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = any_sender(request)?;
    if caller.access != PeerAccess::Full {
        return Err(Status::permission_denied(
            "the sender was removed from the cluster, and its certificate is revoked",
        ));
    }
    Ok(caller)
}

/// Also admits a revoked certificate.
fn any_sender<T>(request: &Request<T>) -> Result<Caller, Status> {
    request.extensions().get::<Caller>().cloned().ok_or_else(|| Status::unauthenticated("no certificate"))
}

/// The sender's history. Releases without history ids send none.
fn history<T>(request: &Request<T>) -> Result<Tag, Status> {
    let Some(value) = request.metadata().get(METADATA_KEY) else { return Ok(Tag::LEGACY) };
    value.to_str().ok().and_then(Tag::parse).ok_or_else(|| Status::invalid_argument("malformed history tag"))
}

impl Service {
    /// Unwraps a message if it is for this member and its history, and its sender matches the certificate.
    fn check<T>(&self, request: Request<T>, header: impl Fn(&T) -> Option<&pb::Header>) -> Result<T, Status> {
        let (peer, tag) = (sender(&request)?, history(&request)?);
        let message = request.into_inner();
        let from = self.node.check_header(header(&message), &peer)?;
        self.node.check_history(from, tag)?;
        Ok(message)
    }
}

#[tonic::async_trait]
impl Consensus for Service {
    type AppendStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;
    type ExchangeStream = BoxStream<'static, Result<pb::Answer, Status>>;

    async fn append(&self, request: Request<Streaming<pb::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        let (peer, tag) = (sender(&request)?, history(&request)?);
        self.node.check_may_receive()?;
        let node = Arc::clone(&self.node);
        // A rejected request ends the input. Its error follows the responses to the earlier requests.
        let refused: Arc<Mutex<Option<Status>>> = Arc::default();
        let refusal = Arc::clone(&refused);
        let mut is_known = false;
        let requests = tokio_stream::StreamExt::map_while(request.into_inner(), move |request| {
            let checked = request.and_then(|request| {
                // The first message's header applies to later messages that have none.
                if !is_known || request.header.is_some() {
                    let from = node.check_header(request.header.as_ref(), &peer)?;
                    node.check_history(from, tag)?;
                    is_known = true;
                }
                let append = wire::from_append(request).map_err(invalid)?;
                node.follow_append(tag, &append)?;
                node.record_leader_message(append.vote);
                Ok(append)
            });
            checked.map_err(|status| *refusal.lock() = Some(status)).ok()
        });
        let node = Arc::clone(&self.node);
        let requests = requests.then(move |append| after_backlog(Arc::clone(&node), append));

        let last_entry = self.node.last_entry();
        let applying = Arc::clone(&self.node.applying);
        let responses = self.node.raft.stream_append(requests).map(move |response| match response {
            Ok(result) => Ok(wire::to_appended(result, applying.is_watched())),
            Err(fatal) => Err(stopped(fatal)),
        });
        let end = stream::once(async move { refused.lock().take() }).filter_map(|status| async { status.map(Err) });
        let mut response = Response::new(responses.chain(end).boxed());
        log_hint::write(response.metadata_mut(), last_entry);
        Ok(response)
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> RpcResult<pb::VoteResponse> {
        let request = self.check(request, |m| m.header.as_ref())?;
        self.node.check_may_vote()?;
        let pre_vote = request.pre_vote;
        let vote = wire::from_vote_request(request).map_err(invalid)?;
        let response = if pre_vote { Ok(self.node.serve_pre_vote(&vote)) } else { self.node.serve_vote(vote).await };
        Ok(Response::new(wire::to_vote_response(response.map_err(stopped)?)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> RpcResult<pb::TransferLeaderResponse> {
        use pb::transfer_leader_response::Refused;
        let request = self.check(request, |m| m.header.as_ref())?;
        self.node.check_may_vote()?;
        let from_leader = wire::from_vote(request.from_leader).map_err(invalid)?;
        let last = request.last_log.map(wire::from_log_id);
        let transfer = TransferLeaderRequest::new(from_leader, request.target, last);
        let refused = match self.node.raft.handle_transfer_leader(transfer).await.map_err(stopped)? {
            Ok(()) => None,
            Err(TransferLeaderError::VoteChanged { actual, .. }) => Some(Refused::VoteChanged(wire::to_vote(actual))),
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => Some(
                actual.map_or(Refused::NothingFlushed(pb::Blank {}), |id| Refused::NotFlushed(wire::to_log_id(id))),
            ),
        };
        Ok(Response::new(pb::TransferLeaderResponse { refused }))
    }

    async fn snapshot(&self, request: Request<Streaming<pb::SnapshotChunk>>) -> RpcResult<pb::SnapshotResponse> {
        let (peer, tag) = (sender(&request)?, history(&request)?);
        let Ok(_only) = self.node.receiving.try_lock() else {
            return Err(Status::resource_exhausted("another snapshot is being received"));
        };
        let mut parts = request.into_inner();
        let Some(pb::snapshot_chunk::Part::Start(start)) = next_part(&mut parts).await? else {
            return Err(invalid(WireError::Missing("snapshot's manifest")));
        };
        let from = self.node.check_header(start.header.as_ref(), &peer)?;
        self.node.check_history(from, tag)?;
        self.node.check_may_receive()?;
        let vote = wire::from_vote(start.vote).map_err(invalid)?;
        self.node.follow_history(tag, vote)?;
        let manifest = start.manifest.ok_or_else(|| invalid(WireError::Missing("snapshot's manifest")))?;
        tracing::info!(
            from = start.header.as_ref().map(|header| &*header.from_name),
            files = manifest.files.len(),
            "receiving a snapshot"
        );
        let measured = self.node.links.metrics.snapshots.receiving(from);
        let snapshot = receive(&self.node, manifest, &mut parts).await?;
        measured.done();
        let install = self.node.raft.install_full_snapshot(vote, snapshot);
        let installed = clock::timeout(limits::SNAPSHOT_INSTALL, install).await;
        let response = installed.map_err(stopped)?.map_err(stopped)?;
        Ok(Response::new(pb::SnapshotResponse { vote: Some(wire::to_vote(response.vote)) }))
    }

    async fn exchange(&self, request: Request<Streaming<pb::Ask>>) -> RpcResult<Self::ExchangeStream> {
        let (peer, tag) = (sender(&request)?, history(&request)?);
        let mut asks = request.into_inner();
        let first = clock::timeout(limits::HELLO_TIMEOUT, asks.message());
        let first = first.await.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let Some(pb::Ask { question: Some(Question::Hello(header)), .. }) = first else {
            return Err(invalid(WireError::Missing("hello")));
        };
        let from = self.node.check_header(Some(&header), &peer)?;
        self.node.check_history(from, tag)?;
        if self.node.leader() == Some(from) {
            self.node.liveness.record_leader_message();
        }
        let forwarded = Arc::clone(&self.forwarded);
        let open = StreamOfPeer(Arc::clone(&self.node));
        let responses = asks
            .map(move |ask| {
                // This member may have settled on another history since the hello.
                let ask = open.0.check_history(from, tag).and(ask);
                serve_request(Arc::clone(&open.0), Arc::clone(&forwarded), tag, ask)
            })
            .buffer_unordered(limits::REQUESTS_IN_FLIGHT)
            .flat_map(stream::iter);

        let mut response = Response::new(responses.boxed());
        response.metadata_mut().insert(DELAYS_VOTES_KEY, 1_u32.into());
        Ok(response)
    }

    async fn change(&self, request: Request<pb::ChangeRequest>) -> RpcResult<pb::ChangeResponse> {
        let request = self.check(request, |m| m.header.as_ref())?;
        let change = Change::try_from(request.change).map_err(invalid)?;
        let refusal = self.node.change_as_leader(change).await.err().map(|refused| refusal(&refused));
        Ok(Response::new(pb::ChangeResponse { refusal }))
    }

    async fn describe(&self, _: Request<pb::DescribeRequest>) -> RpcResult<pb::DescribeResponse> {
        let Description { cluster_id, members, index } = Description::of(&self.node);
        let members = members.iter().map(wire::to_member).collect();
        Ok(Response::new(pb::DescribeResponse { cluster_id, members, index }))
    }

    async fn probe(&self, request: Request<pb::ProbeRequest>) -> RpcResult<pb::ProbeResponse> {
        let peer = if request.get_ref().succession.is_some() { sender(&request)? } else { any_sender(&request)? };
        let tag = history(&request)?;
        let request = request.into_inner();
        let checked = self.node.check_header(request.header.as_ref(), &peer);
        // A server that joined after a restore has a new id at its old address. The sender must learn that its history
        // is over, not only that the id is wrong.
        let is_own_cluster =
            checked.as_ref().err().is_none_or(|status| status.code() == tonic::Code::FailedPrecondition);
        if is_own_cluster && (request.succession.is_some() || !tag.may_join(self.node.history())) {
            self.node.check_history(request.header.as_ref().map_or(0, |header| header.from), tag)?;
        }
        let candidate = checked?;
        let agrees = match request.succession {
            Some(succession) => self.node.agrees_to(candidate, succession).await,
            None => false,
        };

        let mut response = Response::new(pb::ProbeResponse { agrees, ..fence::probe_response(&self.node) });
        let sync_micros = u32::try_from(self.node.sync_time().as_micros()).unwrap_or(u32::MAX);
        self.node.snapshots.integrity.mark(response.metadata_mut());
        response.metadata_mut().insert(LAST_INDEX_KEY, self.node.current().last_log.into());
        peer_certificates::mark(response.metadata_mut());
        response.metadata_mut().insert(SYNC_TIME_KEY, sync_micros.into());
        response.metadata_mut().insert(APPLIED_KEY, self.node.applying.last().into());
        response.metadata_mut().insert(CLOCK_KEY, clock::unix_millis().into());
        Ok(response)
    }
}

#[tonic::async_trait]
impl Leader for Service {
    async fn call(&self, request: Request<pb::LeaderRequest>) -> RpcResult<pb::LeaderResponse> {
        let request = self.check(request, |m| m.header.as_ref())?;
        Ok(Response::new(match self.node.serve_leader_call(request.body).await {
            Ok(body) => pb::LeaderResponse { refusal: None, body },
            Err(refused) => pb::LeaderResponse { refusal: Some(refusal(&refused)), body: Bytes::new() },
        }))
    }
}

/// Guard for a peer's request stream. When the stream ends, the peer's process may have ended too.
struct StreamOfPeer(Arc<Node>);

impl Drop for StreamOfPeer {
    fn drop(&mut self) {
        self.0.liveness.stream_ended.notify_one();
    }
}

/// Serves one request and returns its response messages. An error ends the stream.
async fn serve_request(
    node: Arc<Node>,
    forwarded: Arc<Semaphore>,
    sender: Tag,
    ask: Result<pb::Ask, Status>,
) -> Vec<Result<pb::Answer, Status>> {
    let (id, request) = match ask {
        Ok(pb::Ask { id, question: Some(request) }) => (id, request),
        Ok(pb::Ask { question: None, .. }) => return vec![Err(invalid(WireError::Missing("question")))],
        Err(status) => return vec![Err(status)],
    };
    let outcomes = match request {
        Question::Hello(_) => return vec![Err(Status::invalid_argument("a second hello"))],
        Question::Heartbeat(append) => match heartbeat(&node, sender, append).await {
            Ok(response) => vec![Outcome::Appended(response)],
            Err(status) => vec![Outcome::Failed(status.message().to_owned())],
        },
        Question::Propose(pb::Commands { commands }) => match propose(&node, &forwarded, commands).await {
            Ok(replies) => to_messages(replies).into_iter().map(Outcome::Replies).collect(),
            Err(refused) => vec![Outcome::Refusal(refusal(&refused))],
        },
        Question::NewestTerm(pb::Blank {}) => match node.newest_term() {
            Ok(term) => vec![Outcome::Term(term)],
            Err(status) => vec![Outcome::Failed(status.message().to_owned())],
        },
        Question::ReadIndex(pb::Blank {}) => match node.read_index_as_leader().await {
            Ok(index) => {
                node.links.hurry(); // the follower waits until it has applied this index
                vec![Outcome::Index(index)]
            }
            Err(refused) => vec![Outcome::Refusal(refusal(&refused))],
        },
    };
    let last = outcomes.len().saturating_sub(1);
    let message = |(at, outcome)| Ok(pb::Answer { id, more: at < last, outcome: Some(outcome) });
    outcomes.into_iter().enumerate().map(message).collect()
}

/// Delays `append` while this member has too much left to apply.
async fn after_backlog(node: Arc<Node>, append: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
    let Some(last) = append.entries.last() else { return append };
    let sizes = append.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });

    let awaited = node.backlog.lock().add(last.log_id.index, sizes.sum(), node.applying.last());
    // Uncommitted entries may need this very request to commit.
    if let Some(index) = awaited.filter(|index| *index <= node.current().committed) {
        node.stop.run_until_cancelled(node.applying.reached(index)).await;
    }
    append
}

async fn heartbeat(node: &Node, leader: Tag, append: pb::AppendRequest) -> Result<pb::AppendResponse, Status> {
    node.check_may_receive()?;
    let append = wire::from_append(append).map_err(invalid)?;
    node.follow_append(leader, &append)?;

    let vote = append.vote;
    node.record_leader_message(vote);
    let _serving = node.liveness.serve_heartbeat();
    let result = node.raft.append_entries(append).await.map_err(stopped)?;
    node.record_heartbeat_response(vote);
    Ok(wire::to_appended(result, node.applying.is_watched()))
}

async fn propose(node: &Node, forwarded: &Semaphore, commands: Vec<Bytes>) -> Result<Vec<Bytes>, Refused> {
    let bytes: usize = commands.iter().map(Bytes::len).sum();
    let too_large = bytes > limits::BATCH_BYTES.max(limits::COMMAND_BYTES) || commands.len() > limits::BATCH_COMMANDS;
    if commands.is_empty() || too_large {
        return Err(Refused::Invalid(format!("a batch of {} commands and {bytes} bytes", commands.len())));
    }
    node.check_settled()?;
    let Ok(_permit) = forwarded.try_acquire() else { return Err(Refused::Overloaded) };
    node.propose_as_leader(commands).await
}

async fn next_part(parts: &mut Streaming<pb::SnapshotChunk>) -> Result<Option<pb::snapshot_chunk::Part>, Status> {
    let next = clock::timeout(limits::SNAPSHOT_SILENCE, parts.message()).await;
    let message = next.map_err(|_| Status::deadline_exceeded("the snapshot's sender fell silent"))??;
    message.map(|m| m.part.ok_or_else(|| invalid(WireError::Missing("snapshot's part")))).transpose()
}

async fn receive(
    node: &Node,
    manifest: pb::SnapshotManifest,
    parts: &mut Streaming<pb::SnapshotChunk>,
) -> Result<Snapshot, Status> {
    let io = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => Status::invalid_argument(error.to_string()),
        _ => Status::internal(error.to_string()),
    };
    let began = clock::now();
    let mut incoming = Incoming::new(&node.snapshots, manifest).map_err(io)?;
    while let Some(part) = next_part(parts).await? {
        let pb::snapshot_chunk::Part::Data(chunk) = part else {
            return Err(invalid(WireError::Missing("snapshot's data")));
        };
        let written = tokio::task::spawn_blocking(move || incoming.write(&chunk).map(|()| incoming));
        incoming = written.await.map_err(stopped)?.map_err(io)?;
    }
    let complete = began.elapsed();
    let finished = tokio::task::spawn_blocking(move || incoming.finish());
    let snapshot = finished.await.map_err(stopped)?.map_err(io)?;
    let took = began.elapsed();
    node.links.metrics.snapshots.received(took.saturating_sub(complete), took);

    let verified = tokio::task::spawn_blocking(move || snapshot.verify(&mut |_| Ok(())).map(|()| snapshot));
    let snapshot = verified.await.map_err(stopped)?.map_err(|error| {
        tracing::error!(%error, "refused a snapshot; check the leader's disk and this member's");
        Status::data_loss(error.to_string())
    })?;
    Ok(Snapshot { meta: snapshot.meta.clone(), snapshot })
}
