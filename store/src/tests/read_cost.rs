//! A repeated read costs what it returns, measured by the work that RocksDB counts.

use std::ops::Range;

use bytes::Bytes;
use pintle_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
use prost::Message;
use rocksdb::perf::set_perf_stats;
use rocksdb::{PerfContext, PerfMetric, PerfStatsLevel};

use super::local::Local;
use crate::command::Operation;
use crate::limits;
use crate::mvcc::scrub;

const LARGE_VALUE_BYTES: usize = 200_000;

fn key_of(number: usize) -> Bytes {
    Bytes::from(format!("q/{number:05}"))
}

fn prefix() -> RangeRequest {
    RangeRequest { key: "q/".into(), range_end: "q0".into(), serializable: true, ..RangeRequest::default() }
}

fn first_created() -> RangeRequest {
    RangeRequest { limit: 1, sort_order: SortOrder::Ascend.into(), sort_target: SortTarget::Create.into(), ..prefix() }
}

fn put(local: &Local, numbers: impl Iterator<Item = usize>, value_bytes: usize) {
    let put = |number| PutRequest { key: key_of(number), value: vec![7; value_bytes].into(), ..PutRequest::default() };
    let puts: Vec<Operation> = numbers.map(|number| Operation::Put(put(number).encode_to_vec().into())).collect();
    local.apply(&puts);
}

fn delete(local: &Local, numbers: Range<usize>) {
    let delete = DeleteRangeRequest { key: key_of(numbers.start), range_end: key_of(numbers.end), prev_kv: false };
    local.one(Operation::DeleteRange(delete.encode_to_vec().into()));
}

fn compact(local: &Local) {
    let other = PutRequest { key: "other".into(), ..PutRequest::default() };
    let (revision, _) = local.one(Operation::Put(other.encode_to_vec().into()));
    local.one(Operation::Compact(revision));
    scrub::run_now(local.engine(), true).expect("scrub");
}

/// What RocksDB does on this thread.
struct Work(PerfContext);

impl Work {
    fn start() -> Self {
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut context = PerfContext::default();
        context.reset();
        Self(context)
    }

    /// Every step of an iterator compares keys.
    fn comparisons(&self) -> u64 {
        self.0.metric(PerfMetric::UserKeyComparisonCount)
    }

    fn bytes(&self) -> u64 {
        self.0.metric(PerfMetric::IterReadBytes) + self.0.metric(PerfMetric::GetReadBytes)
    }
}

/// Repeats a read, and returns the response and the work of the last one. That must run inline, on this thread.
async fn repeated(local: &Local, request: &RangeRequest) -> (RangeResponse, Work) {
    let first = local.store.range(request.clone()).await.expect("range");
    for _ in 0..2 {
        assert_eq!(local.store.range(request.clone()).await.expect("range"), first);
    }

    // With a running clock, a busy core could push the read over its time limit.
    tokio::time::pause();
    let work = Work::start();
    let last = futures::poll!(Box::pin(tokio::task::unconstrained(local.store.range(request.clone()))));
    tokio::time::resume();

    let std::task::Poll::Ready(last) = last else { panic!("the read went to another thread: {request:?}") };
    assert_eq!(last.expect("range"), first);
    (first, work)
}

#[tokio::test]
async fn counts_keys_and_limits_read_no_other_values() {
    let local = Local::open().attached();
    put(&local, 0..1, 10);
    put(&local, 1..20, LARGE_VALUE_BYTES);

    let requests = [
        RangeRequest { count_only: true, ..prefix() },
        RangeRequest { keys_only: true, ..prefix() },
        RangeRequest { limit: 1, ..prefix() },
        first_created(),
    ];
    for request in requests {
        let (response, work) = repeated(&local, &request).await;
        assert_eq!(response.count, 20);
        assert!(work.bytes() < limits::BRIEF_BYTES, "{} bytes for {request:?}", work.bytes());
    }
}

#[tokio::test]
async fn past_revision_looks_up_no_keys_that_were_created_later() {
    let local = Local::open().attached();
    put(&local, 0..20, LARGE_VALUE_BYTES);
    let count = RangeRequest { count_only: true, ..prefix() };
    repeated(&local, &count).await;
    let revision = local.store.revision();
    put(&local, 20..500, 10);

    let (response, work) = repeated(&local, &RangeRequest { revision, ..count }).await;
    assert_eq!(response.count, 20);
    assert!(work.comparisons() < 100, "{}", work.comparisons());
}

#[tokio::test]
async fn head_of_a_queue_passes_over_no_deleted_keys() {
    for is_compacted in [false, true] {
        let local = Local::open().attached();
        put(&local, 0..5010, 10);
        delete(&local, 0..5000);
        if is_compacted {
            compact(&local);
        }

        for request in [RangeRequest { limit: 1, ..prefix() }, first_created()] {
            let (response, work) = repeated(&local, &request).await;
            assert_eq!((&response.kvs[0].key, &response.kvs[0].value[..]), (&key_of(5000), &[7; 10][..]));
            assert_eq!((response.count, response.more), (10, true));
            assert!(work.comparisons() < 1000, "{} for {request:?}", work.comparisons());
        }
    }
}

#[tokio::test]
async fn reads_pass_over_no_removed_versions() {
    let local = Local::open().attached();
    put(&local, std::iter::repeat_n(0, 5000).chain(std::iter::repeat_n(1, 5000)), 10);
    delete(&local, 1..2);
    compact(&local);
    local.store.shared().heads.clear();

    let deleted = RangeRequest { key: key_of(1), serializable: true, ..RangeRequest::default() };
    for (request, count) in [(prefix(), 1), (deleted, 0)] {
        let (response, work) = repeated(&local, &request).await;
        assert_eq!(response.count, count);
        assert!(work.comparisons() < 1000, "{} for {request:?}", work.comparisons());
    }
}

/// etcd's Go client takes a lock with such a transaction, which every member executes.
#[test]
fn applying_a_lock_passes_over_no_earlier_holders() {
    let local = Local::open();
    put(&local, 0..5000, 10);
    delete(&local, 0..5000);

    let mut comparisons = Vec::new();
    for holder in [100, 4000, 2500] {
        let put = Request::RequestPut(PutRequest { key: key_of(holder), ..PutRequest::default() });
        let success = [put, Request::RequestRange(first_created())].map(|request| RequestOp { request: Some(request) });
        let lock = TxnRequest { success: success.to_vec(), ..TxnRequest::default() };

        let work = Work::start();
        local.one(Operation::Txn(lock.encode_to_vec().into()));
        comparisons.push(work.comparisons());
        delete(&local, holder..holder + 1);
    }
    assert!(comparisons[0] > 5000 && comparisons[2] < 1000, "{comparisons:?}");
}
