//! openraft's network, on top of the connections of [`super::client`].

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::client::{Link, Links, describe, timed_out};
use super::log_hint;
use super::outgoing::outgoing;
use crate::core::{Record, TypeConfig, Vote};
use crate::limits;
use crate::metrics::Transfer;
use crate::snapshot::{Snapshot, SnapshotDir, read_chunk};
use crate::wire::{self, WireError};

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

impl Network {
    fn new(links: &Arc<Links>, id: u64, node: &Record, purpose: Purpose) -> Self {
        let backoff = Backoff::new(limits::RECONNECT_FIRST, limits::RECONNECT_MAX);
        Self { links: Arc::clone(links), id, first: links.link(id, node), purpose, backoff }
    }

    /// The newest connections: the member may have another address by now, and openraft keeps this object nevertheless.
    fn link(&self) -> Arc<Link> {
        self.links.newest(self.id).unwrap_or_else(|| Arc::clone(&self.first))
    }

    /// Sends appends over one bidirectional stream. Its first message has the header for all of them.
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
        let opened = clock::timeout(limit, bulk.append(requests)).await;
        let responses = match opened.unwrap_or_else(|_| Err(timed_out(limit))) {
            Ok(responses) => responses,
            Err(status) => {
                // openraft pauses between requests; a stream that never began would be tried again without a pause.
                clock::sleep(self.backoff.next_delay()).await;
                return Err(unreachable(&status));
            }
        };
        self.backoff.reset();

        let mut last_entry = log_hint::read(responses.metadata());
        Ok(Box::pin(responses.into_inner().map(move |response| {
            let response = link.record_watched(response.map_err(|status| unreachable(&status))?);
            let mut result = wire::from_appended(response).map_err(|error| nonsense(&error))?;
            // It describes the log before the first request only.
            if let (Some(last), Err(AppendError::Conflict { log_id, hint })) = (last_entry.take(), &mut result) {
                *hint = log_hint::for_conflict(last, *log_id);
            }
            Ok(result)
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
        let mut cancel = std::pin::pin!(cancel);
        let link = self.link();
        let reachable = async { link.probe_integrity().await.map(drop).map_err(std::io::Error::other) };
        let verified = tokio::select! {
            biased;
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            verified = snapshot.snapshot.verify_for_sending(reachable) => verified,
        };
        // As unreachable, so that openraft pauses before the next attempt.
        verified.map_err(|error| StreamingError::from(unreachable(&Status::unavailable(error.to_string()))))?;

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
        if sent.is_err() || response.as_ref().is_err_and(|status| status.code() == tonic::Code::DataLoss) {
            snapshot.snapshot.distrust().await;
        }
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
