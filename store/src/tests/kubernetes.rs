//! The requests of an unmodified kube-apiserver in their exact form, over a real connection. `pintle-tests`,
//! `differential`, compares the responses with those of a real etcd.

use std::time::Duration;

use bytes::Bytes;
use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::request_op::Request as Op;
use pintle_proto::etcdserverpb::response_op::Response as Answer;
use pintle_proto::etcdserverpb::watch_client::WatchClient;
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RangeResponse, RequestOp, StatusRequest, TxnRequest, TxnResponse, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use super::front::served;

const PODS: (&str, &str) = ("/registry/pods/", "/registry/pods0");
const COMPACTED: &str = "compact_rev_key";

fn pod(number: usize) -> String {
    format!("{}default/pod-{number:04}", PODS.0)
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: Bytes::from(key.to_owned()), ..RangeRequest::default() }
}

fn pods() -> RangeRequest {
    RangeRequest { range_end: PODS.1.into(), ..get(PODS.0) }
}

fn put(key: &str, value: &str, lease: i64) -> Op {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    Op::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
}

/// A transaction that does `then` if `key` has the expected revision or version, and otherwise reads the key, unless it
/// creates it.
fn guarded(key: &str, target: TargetUnion, then: Op) -> TxnRequest {
    let kind = if matches!(target, TargetUnion::Version(_)) { CompareTarget::Version } else { CompareTarget::Mod };
    let created = matches!(target, TargetUnion::ModRevision(0));
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: kind.into(),
        key: Bytes::from(key.to_owned()),
        target_union: Some(target),
        ..Compare::default()
    };
    let op = |request| RequestOp { request: Some(request) };
    let failure = if created { Vec::new() } else { vec![op(Op::RequestRange(get(key)))] };
    TxnRequest { compare: vec![compare], success: vec![op(then)], failure }
}

struct Client {
    kv: KvClient<Channel>,
    channel: Channel,
}

impl Client {
    fn new(channel: Channel) -> Self {
        Self { kv: KvClient::new(channel.clone()), channel }
    }

    /// Whether the transaction succeeded, its revision, and the existing object if it did not.
    async fn txn(&mut self, request: TxnRequest) -> (bool, i64, Option<RangeResponse>) {
        let TxnResponse { header, succeeded, responses } = self.kv.txn(request).await.unwrap().into_inner();
        let found = responses.into_iter().find_map(|response| match response.response {
            Some(Answer::ResponseRange(range)) => Some(range),
            _ => None,
        });
        (succeeded, header.unwrap().revision, found)
    }

    async fn create(&mut self, key: &str, lease: i64) -> i64 {
        let (created, revision, _) = self.txn(guarded(key, TargetUnion::ModRevision(0), put(key, "1", lease))).await;
        assert!(created);
        revision
    }

    async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.kv.range(request).await.unwrap().into_inner()
    }

    /// Watches all pods from a revision, as the watch cache does.
    async fn watch(&self, start_revision: i64) -> (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>) {
        let (send, requests) = mpsc::channel(16);
        let mut request = Request::new(ReceiverStream::new(requests));
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        let create = WatchCreateRequest {
            key: PODS.0.into(),
            range_end: PODS.1.into(),
            start_revision,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        send.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
        let mut responses = WatchClient::new(self.channel.clone()).watch(request).await.unwrap().into_inner();
        assert!(response(&mut responses).await.created);
        (send, responses)
    }
}

async fn response(responses: &mut Streaming<WatchResponse>) -> WatchResponse {
    tokio::time::timeout(Duration::from_secs(60), responses.message()).await.expect("in time").unwrap().expect("open")
}

#[tokio::test]
async fn objects_are_created_updated_and_deleted_by_mod_revision() {
    let (_local, channel) = served().await;
    let mut client = Client::new(channel);
    let key = pod(1);
    let created = client.create(&key, 0).await;
    let (again, _, nothing) = client.txn(guarded(&key, TargetUnion::ModRevision(0), put(&key, "2", 0))).await;
    assert_eq!((again, nothing), (false, None));
    let (updated, revision, _) = client.txn(guarded(&key, TargetUnion::ModRevision(created), put(&key, "2", 0))).await;
    assert_eq!((updated, revision), (true, created + 1));
    // The loser gets the existing object in the same response, to try again.
    let delete =
        Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() });
    let (deleted, _, now) = client.txn(guarded(&key, TargetUnion::ModRevision(created), delete.clone())).await;
    let now = now.unwrap().kvs.remove(0);
    assert_eq!((deleted, &now.value[..], now.mod_revision), (false, &b"2"[..], revision));
    assert!(client.txn(guarded(&key, TargetUnion::ModRevision(revision), delete)).await.0);
    let (conflict, _, gone) = client.txn(guarded(&key, TargetUnion::ModRevision(revision), put(&key, "3", 0))).await;
    assert_eq!((conflict, gone.unwrap().count), (false, 0));
}

#[tokio::test]
async fn paginated_list_has_one_revision_and_watch_resumes_from_it() {
    let (_local, channel) = served().await;
    let mut client = Client::new(channel);
    for number in 0..25 {
        client.create(&pod(number), 0).await;
    }
    let first = client.range(RangeRequest { limit: 10, ..pods() }).await;
    let revision = first.header.unwrap().revision;
    assert_eq!((first.kvs.len(), first.count, first.more), (10, 25, true));
    client.create(&pod(5000), 0).await;
    let (mut last, mut all) = (first.kvs.last().unwrap().key.clone(), first.kvs.len());
    loop {
        let key = Bytes::from([&last[..], b"\0"].concat());
        let page = client.range(RangeRequest { key, limit: 10, revision, ..pods() }).await;
        all += page.kvs.len();
        assert_eq!(page.count, i64::try_from(25 - all + page.kvs.len()).unwrap());
        last = page.kvs.last().unwrap().key.clone();
        if !page.more {
            break;
        }
    }
    assert_eq!(all, 25);
    assert_eq!(client.range(RangeRequest { count_only: true, ..pods() }).await.count, 26);

    let (send, mut responses) = client.watch(revision + 1).await;
    let key = pod(3);
    let known = client.range(get(&key)).await.kvs[0].mod_revision;
    let updated = client.txn(guarded(&key, TargetUnion::ModRevision(known), put(&key, "2", 0))).await.1;
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(response(&mut responses).await.events);
    }
    assert_eq!(events[0].kv.as_ref().unwrap().key, pod(5000));
    // The watch cache fails on a change without the previous value.
    assert_eq!(events[1].prev_kv.as_ref().unwrap().mod_revision, known);
    // A consistent read from the watch cache waits for this response.
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    send.send(WatchRequest { request_union: Some(progress) }).await.unwrap();
    let reply = response(&mut responses).await;
    assert_eq!((reply.events.len(), reply.header.unwrap().revision), (0, updated));
}

#[tokio::test]
async fn thousand_objects_of_one_lease_are_deleted_in_one_watch_response() {
    const OBJECTS: usize = 1000;
    let (_local, channel) = served().await;
    let mut leases = LeaseClient::new(channel.clone());
    let lease = leases.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await.unwrap().into_inner().id;
    let mut client = Client::new(channel);
    let mut revision = 0;
    for number in 0..OBJECTS {
        revision = client.create(&pod(number), lease).await;
    }
    let (_send, mut responses) = client.watch(revision + 1).await;
    // Revoked explicitly, as if it had expired.
    leases.lease_revoke(LeaseRevokeRequest { id: lease }).await.unwrap();
    let ended = response(&mut responses).await;
    assert_eq!((ended.events.len(), ended.fragment), (OBJECTS, false));
    assert!(ended.events.iter().all(|event| event.prev_kv.is_some()));
    assert!(ended.events.iter().all(|event| event.kv.as_ref().unwrap().mod_revision == revision + 1));
}

#[tokio::test]
async fn one_compactor_wins_and_late_clients_get_compacted_error() {
    let (_local, channel) = served().await;
    let mut client = Client::new(channel);
    let old = client.create(&pod(1), 0).await;
    let now = client.create(&pod(2), 0).await;
    let note = |version| guarded(COMPACTED, TargetUnion::Version(version), put(COMPACTED, &now.to_string(), 0));
    assert!(client.txn(note(0)).await.0);
    let (won, _, found) = client.txn(note(0)).await;
    assert_eq!((won, found.unwrap().kvs[0].version), (false, 1));
    client.kv.compact(CompactionRequest { revision: now, physical: false }).await.unwrap();

    let late = client.kv.range(RangeRequest { revision: old, ..pods() }).await.unwrap_err();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!((late.code(), late.message()), (Code::OutOfRange, compacted));
    let early = client.kv.range(RangeRequest { revision: now + 100, ..pods() }).await.unwrap_err();
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!((early.code(), early.message()), (Code::OutOfRange, future));
    let (_send, mut responses) = client.watch(old).await;
    let ended = response(&mut responses).await;
    assert_eq!((ended.canceled, ended.compact_revision), (true, now));
}

#[tokio::test]
async fn reported_version_supports_watch_progress_requests() {
    let (_local, channel) = served().await;
    let status = MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap().into_inner();
    let version: Vec<u32> = status.version.split('.').map(|part| part.parse().unwrap()).collect();
    assert!(version >= vec![3, 5, 13], "{}", status.version);
    assert!(status.db_size > 0);
    let health = Client::new(channel).range(get("/registry/health")).await;
    assert!(health.kvs.is_empty() && health.header.unwrap().revision > 0);
}
