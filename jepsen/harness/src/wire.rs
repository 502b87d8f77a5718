//! The etcd client: converts between the history's requests and responses and etcd's gRPC messages.
//!
//! Always holds: an outcome is "refused" only if the store's status code says that nothing was done, or if no
//! connection was made.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use pintle_proto::etcdserverpb::cluster_client::ClusterClient;
use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::request_op::Request as Op;
use pintle_proto::etcdserverpb::response_op::Response as Reply;
use pintle_proto::etcdserverpb::watch_client::WatchClient;
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, HashKvResponse, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseRevokeRequest, MemberAddRequest, MemberRemoveRequest, MoveLeaderRequest, PutRequest,
    RangeRequest, RequestOp, ResponseHeader, StatusRequest, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use pintle_proto::mvccpb::event::EventType;
use pintle_proto::mvccpb::{Event as WatchEvent, KeyValue};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::history::{self, Change, Condition, Item, Keys, Outcome, Request, Response};
use crate::login::{self, Authorized, LoginSession, Token};
use crate::mix::{KEYS, Shares, after};
use crate::port::{Port, Watch};

const CONNECT: Duration = Duration::from_secs(1);
/// Keep-alive interval plus timeout. A partitioned member does not close its connections.
const SILENCE: Duration = Duration::from_secs(2);

/// A client of one member. Cheap to clone; clones share the connection, which comes about with the first request.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    session: Option<Arc<LoginSession>>,
}

/// TLS settings for external members; `None` means plain text.
#[derive(Clone, Debug, Default)]
pub struct Security(pub Option<Arc<rustls::ClientConfig>>);

impl Client {
    /// # Errors
    /// If `address` is no `host:port`.
    pub fn new(address: &str, security: &Security) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.with_context(|| format!("{address} is no address"))?;
        let endpoint = endpoint.connect_timeout(CONNECT).tcp_nodelay(true).http2_keep_alive_interval(SILENCE / 2);
        let endpoint = endpoint.keep_alive_timeout(SILENCE / 2).keep_alive_while_idle(true);
        let Some(config) = &security.0 else { return Ok(Self::over(endpoint.connect_lazy())) };
        let (host, _) = address.rsplit_once(':').with_context(|| format!("{address} has no port"))?;
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.with_context(|| format!("{host} is no host name"))?;
        let (tls, address) = (TlsConnector::from(Arc::clone(config)), address.to_owned());
        let connect = tower::service_fn(move |_| {
            let (tls, name, address) = (tls.clone(), name.clone(), address.clone());
            async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok::<_, std::io::Error>(TokioIo::new(tls.connect(name, stream).await?))
            }
        });
        Ok(Self::over(endpoint.connect_with_connector_lazy(connect)))
    }

    /// A client over a connection that is made elsewhere.
    pub fn over(channel: Channel) -> Self {
        Self { channel, session: None }
    }

    pub(crate) fn with_session(self, session: Option<Arc<LoginSession>>) -> Self {
        Self { session, ..self }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Makes a call with the user's token, if there is a user. If the token has expired, it logs in and calls again,
    /// which is safe because the first call was rejected.
    pub(crate) async fn call<T, F>(&self, call: impl Fn(Authorized) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let with = |token| call(Authorized::new(self.channel(), token));
        let Some(session) = &self.session else { return with(Token::default()).await };
        let token = session.token(&self.channel, None).await?;
        match with(token.clone()).await {
            Err(status) if login::has_expired(&status) => with(session.token(&self.channel, Some(&token)).await?).await,
            result => result,
        }
    }

    async fn send(channel: Authorized, request: &Request) -> Result<(Option<ResponseHeader>, Response), Status> {
        let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
        Ok(match request {
            Request::Put { key, value, lease } => {
                (kv.put(put(key, value, *lease)).await?.into_inner().header, Response::Put)
            }
            Request::Delete(keys) => {
                let response = kv.delete_range(delete(keys)).await?.into_inner();
                (response.header, Response::Deleted(response.deleted))
            }
            Request::Get { keys, revision, serializable } => {
                let response = kv.range(range(keys, *revision, *serializable)).await?.into_inner();
                (response.header, Response::Items(response.kvs.iter().map(item).collect()))
            }
            Request::Txn { when, then, otherwise } => {
                let ops = |requests: &[Request]| requests.iter().filter_map(op).collect();
                let compare = when.iter().map(compare).collect();
                let response = kv.txn(TxnRequest { compare, success: ops(then), failure: ops(otherwise) }).await?;
                let response = response.into_inner();
                (response.header, txn_answer(&response))
            }
            Request::Grant { lease, seconds } => {
                let response = leases.lease_grant(LeaseGrantRequest { ttl: *seconds, id: *lease }).await?.into_inner();
                (response.header, Response::Lease(response.ttl))
            }
            Request::Renew { lease } => {
                let once = tokio_stream::once(LeaseKeepAliveRequest { id: *lease });
                let mut responses = leases.lease_keep_alive(once).await?.into_inner();
                let response = responses.message().await?.ok_or_else(|| Status::unknown("the stream ended"))?;
                (response.header, Response::Lease(response.ttl))
            }
            Request::Revoke { lease } => {
                (leases.lease_revoke(LeaseRevokeRequest { id: *lease }).await?.into_inner().header, Response::Revoked)
            }
            Request::Compact { revision } => {
                let request = CompactionRequest { revision: *revision, physical: false };
                (kv.compact(request).await?.into_inner().header, Response::Compacted)
            }
        })
    }

    /// The member's status, and the id of its leader.
    ///
    /// # Errors
    /// If it does not respond.
    pub async fn status(&self, limit: Duration) -> Result<Member> {
        let call = |channel| async { MaintenanceClient::new(channel).status(StatusRequest::default()).await };
        let response = pintle_base::clock::timeout(limit, self.call(call)).await??.into_inner();
        let header = response.header.context("a status has a header")?;
        let leads = response.leader != 0 && response.leader == header.member_id;
        let status = history::Status { up: true, leads, term: response.raft_term, revision: header.revision };
        Ok(Member { id: header.member_id, leader: response.leader, status })
    }

    /// The hash of the member's data at a revision (`HashKV`).
    ///
    /// # Errors
    /// If it does not respond.
    pub async fn hash(&self, revision: i64, limit: Duration) -> Result<u32> {
        Ok(self.hash_kv(revision, limit).await?.hash)
    }

    pub(crate) async fn hash_kv(&self, revision: i64, limit: Duration) -> Result<HashKvResponse> {
        let call = |channel| async move { MaintenanceClient::new(channel).hash_kv(HashKvRequest { revision }).await };
        Ok(pintle_base::clock::timeout(limit, self.call(call)).await??.into_inner())
    }

    /// Removes a member from the cluster.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn remove_member(&self, id: u64, limit: Duration) -> Result<()> {
        let mut client = ClusterClient::new(self.channel());
        pintle_base::clock::timeout(limit, client.member_remove(MemberRemoveRequest { id })).await??;
        Ok(())
    }

    /// Adds a member, which must then be started, and returns its id.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn add_member(&self, peer: &str, limit: Duration) -> Result<u64> {
        let mut client = ClusterClient::new(self.channel());
        let request = MemberAddRequest { peer_ur_ls: vec![peer.to_owned()], is_learner: false };
        let response = pintle_base::clock::timeout(limit, client.member_add(request)).await??.into_inner();
        Ok(response.member.context("a member that was added has an id")?.id)
    }

    /// Asks this member, which must lead, to transfer leadership.
    ///
    /// # Errors
    /// If the request fails or times out.
    pub async fn move_leader(&self, to: u64, limit: Duration) -> Result<()> {
        let request = MoveLeaderRequest { target_id: to };
        let call = |channel| async move { MaintenanceClient::new(channel).move_leader(request).await };
        pintle_base::clock::timeout(limit, self.call(call)).await??;
        Ok(())
    }
}

impl Port for Client {
    const SHARES: Shares = &KEYS;

    async fn ask(&self, request: &Request, limit: Duration) -> Outcome {
        match pintle_base::clock::timeout(limit, self.call(|channel| Self::send(channel, request))).await {
            Err(_) => Outcome::Unknown(format!("no response within {} ms", limit.as_millis())),
            Ok(Ok((header, answer))) => {
                Outcome::Done { revision: header.map_or(0, |header: ResponseHeader| header.revision), answer }
            }
            Ok(Err(status)) => failure(&status),
        }
    }

    async fn follow(&self, prefix: &str, watch: &Watch) -> Result<()> {
        let create = WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: after(prefix).into(),
            start_revision: watch.next(),
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let open = |channel| {
            // The stream of requests stays open as long as the watch.
            let requests = futures::StreamExt::chain(tokio_stream::once(create.clone()), tokio_stream::pending());
            let mut request = tonic::Request::new(requests);
            // Without a leader a member would keep the watch silent for ever.
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            async { WatchClient::new(channel).watch(request).await }
        };
        let mut responses = self.call(open).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if response.canceled {
                if response.compact_revision > 0 {
                    watch.skip_to(response.compact_revision);
                }
                break;
            }
            show(&response, watch);
        }
        Ok(())
    }

    fn store(&self) -> &Client {
        self
    }
}

fn show(response: &WatchResponse, watch: &Watch) {
    for events in response.events.chunk_by(|one, other| revision_of(one) == revision_of(other)) {
        watch.show(revision_of(&events[0]), events.iter().filter_map(change).collect());
    }
    // A response without events is a progress notification, unless it confirms the creation.
    if response.events.is_empty() && !response.created {
        watch.pass(response.header.as_ref().map_or(0, |header| header.revision));
    }
}

fn revision_of(event: &WatchEvent) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn change(event: &WatchEvent) -> Option<Change> {
    let kv = item(event.kv.as_ref()?);
    Some(match event.r#type() {
        EventType::Put => Change::Put(kv),
        EventType::Delete => Change::Delete(kv.key),
    })
}

pub struct Member {
    pub id: u64,
    pub leader: u64,
    pub status: history::Status,
}

/// Status codes that mean that the store rejected the request without effect.
const REFUSALS: [Code; 7] = [
    Code::InvalidArgument,
    Code::NotFound,
    Code::AlreadyExists,
    Code::PermissionDenied,
    Code::Unauthenticated,
    Code::FailedPrecondition,
    Code::OutOfRange,
];

fn failure(status: &Status) -> Outcome {
    let text = format!("{}: {}", status.code(), status.message());
    let mut cause = std::error::Error::source(status);
    let mut unconnected = false;
    while let Some(error) = cause {
        let refused = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
        unconnected |= refused == Some(std::io::ErrorKind::ConnectionRefused);
        cause = error.source();
    }
    match unconnected || REFUSALS.contains(&status.code()) {
        true => Outcome::Refused(text),
        false => Outcome::Unknown(text),
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn item(kv: &KeyValue) -> Item {
    Item {
        key: text(&kv.key),
        value: text(&kv.value),
        created: kv.create_revision,
        modified: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..PutRequest::default() }
}

fn end_of(keys: &Keys) -> Bytes {
    keys.end.clone().unwrap_or_default().into()
}

fn delete(keys: &Keys) -> DeleteRangeRequest {
    DeleteRangeRequest { key: keys.key.clone().into(), range_end: end_of(keys), prev_kv: false }
}

fn range(keys: &Keys, revision: i64, serializable: bool) -> RangeRequest {
    let (key, range_end) = (keys.key.clone().into(), end_of(keys));
    RangeRequest { key, range_end, revision, serializable, ..RangeRequest::default() }
}

/// Converts a request into a transaction operation, if it can be one.
fn op(request: &Request) -> Option<RequestOp> {
    let request = match request {
        Request::Put { key, value, lease } => Op::RequestPut(put(key, value, *lease)),
        Request::Delete(keys) => Op::RequestDeleteRange(delete(keys)),
        Request::Get { keys, revision, serializable } => Op::RequestRange(range(keys, *revision, *serializable)),
        _ => return None,
    };
    Some(RequestOp { request: Some(request) })
}

fn compare(condition: &Condition) -> Compare {
    let (key, target, union) = match condition {
        Condition::Modified { key, is } => (key, CompareTarget::Mod, TargetUnion::ModRevision(*is)),
        Condition::Created { key, is } => (key, CompareTarget::Create, TargetUnion::CreateRevision(*is)),
        Condition::Value { key, is } => (key, CompareTarget::Value, TargetUnion::Value(is.clone().into())),
    };
    Compare {
        result: CompareResult::Equal as i32,
        target: target as i32,
        key: key.clone().into(),
        target_union: Some(union),
        ..Compare::default()
    }
}

fn txn_answer(response: &TxnResponse) -> Response {
    let responses = response.responses.iter().filter_map(|reply| reply.response.as_ref()).map(|reply| match reply {
        Reply::ResponsePut(_) => Response::Put,
        Reply::ResponseDeleteRange(response) => Response::Deleted(response.deleted),
        Reply::ResponseRange(response) => Response::Items(response.kvs.iter().map(item).collect()),
        Reply::ResponseTxn(response) => txn_answer(response),
    });
    Response::Txn { held: response.succeeded, answers: responses.collect() }
}
