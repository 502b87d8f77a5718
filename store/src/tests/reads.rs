//! Reads beside other requests: the data they may show, what they wait for, and counts of first lists.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock::{sleep, timeout};
use pintle_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RangeResponse,
};
use rocksdb::WriteBatch;

use super::local::Local;
use crate::engine::{KV, META, STATE_KEY};
use crate::error::StoreError;
use crate::limits;
use crate::mvcc::key;
use crate::mvcc::record::{Live, Version, encode_checked};

const DEADLINE: Duration = Duration::from_secs(60);

fn key_of(number: usize) -> Bytes {
    Bytes::from(format!("key/{number:05}"))
}

/// The apply thread writes a moment before it publishes the revision, so a range may return newer data than that.
#[tokio::test]
async fn serializable_get_is_no_older_than_preceding_range() {
    let local = Local::open().attached();
    let put =
        |value: u8| PutRequest { key: key_of(0), value: Bytes::copy_from_slice(&[value]), ..PutRequest::default() };
    local.store.put(put(1)).await.expect("put");
    let one = RangeRequest { key: key_of(0), serializable: true, ..RangeRequest::default() };
    local.store.range(one.clone()).await.expect("range"); // the key is in memory now

    let generation = local.engine().current();
    let mut state = generation.state().expect("state");
    state.revision += 1;
    let live = Live { created: 2, version: 2, lease: 0, value: Bytes::from_static(&[2]) };
    let version = Version { modified: state.revision, sub: 0, live: Some(live) };
    let mut batch = WriteBatch::default();
    batch.put_cf(generation.family(KV).expect("family"), key::version(&key_of(0), state.revision), version.encode());
    batch.put_cf(generation.family(META).expect("family"), STATE_KEY, encode_checked(&state));
    local.store.shared().writes(state.revision);
    generation.write(batch).expect("write");

    for range_end in [Bytes::from_static(&[0]), Bytes::new()] {
        let response = local.store.range(RangeRequest { range_end, ..one.clone() }).await.expect("range");
        assert_eq!((response.header.expect("header").revision, &response.kvs[0].value[..]), (3, &[2][..]));
    }
    let newest = local.store.range(RangeRequest { serializable: false, ..one }).await.expect("range");
    assert_eq!(newest.header.expect("header").revision, 2, "nothing after it was acknowledged");
}

/// A limited list returns the number of all keys. The first list has to count them, and concurrent ones wait for its
/// result.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_first_lists_all_return_total_count() {
    const KEYS: usize = 3000;
    let local = Local::open().attached();
    for number in 0..KEYS {
        let key = key_of(number);
        local.store.put(PutRequest { key, ..PutRequest::default() }).await.expect("put");
    }
    let mut lists = tokio::task::JoinSet::new();
    for number in 0..100 {
        let (store, from) = (local.store.clone(), number % 4 * 10);
        lists.spawn(async move {
            let (key, range_end) = (key_of(from), Bytes::from_static(&[0]));
            let response = store.range(RangeRequest { key, range_end, limit: 5, ..RangeRequest::default() }).await;
            usize::try_from(response.expect("range").count).expect("a count") + from
        });
    }
    while let Some(count) = timeout(DEADLINE, lists.join_next()).await.expect("in time") {
        assert_eq!(count.expect("it ends"), KEYS);
    }
}

#[tokio::test]
async fn short_list_runs_inline_and_long_list_waits_for_turn() {
    let local = Local::open().attached();
    let value = Bytes::from(vec![b'v'; usize::try_from(limits::BRIEF_BYTES).expect("a size")]);
    for (number, value) in [Bytes::new(), value, Bytes::new()].into_iter().enumerate() {
        local.store.put(PutRequest { key: key_of(number), value, ..PutRequest::default() }).await.expect("put");
    }
    // Many deleted keys, which every list has to pass over.
    let (first, end) = (100, 101 + usize::try_from(limits::BRIEF_PASSED).expect("a number"));
    for number in first..end {
        local.store.put(PutRequest { key: key_of(number), ..PutRequest::default() }).await.expect("put");
    }
    let gone = DeleteRangeRequest { key: key_of(first), range_end: key_of(end), prev_kv: false };
    local.store.delete_range(gone).await.expect("delete");
    // Occupies all turns.
    let (asker, mut others, mut ends) = (Arc::new(()), Vec::new(), Vec::new());
    for flow in 0..std::thread::available_parallelism().expect("cores").get() {
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let readers = &local.store.shared().readers;
        let mut one = Box::pin(readers.run(flow as u64, None, &asker, move |_| ended.recv().is_ok()));
        assert!(futures::poll!(&mut one).is_pending());
        others.push(one);
        ends.push(end);
    }
    let list = |from, to| {
        // A stale read needs no leader, so it can only wait for a turn.
        let (key, range_end) = (key_of(from), key_of(to));
        let request = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
        Box::pin(timeout(DEADLINE, local.store.range(request)))
    };
    let count =
        |response: Result<Result<RangeResponse, StoreError>, _>| response.expect("in time").expect("range").count;
    // With a running clock, a busy core could push the short list over `limits::BRIEF`.
    tokio::time::pause();
    assert_eq!(count(list(0, 1).await), 1);
    tokio::time::resume();
    let (mut long, mut empty) = (list(0, 3), list(first, end));
    assert!(futures::poll!(&mut long).is_pending() && futures::poll!(&mut empty).is_pending());
    ends.into_iter().for_each(|end| end.send(()).expect("it waits"));
    assert_eq!((count(long.await), count(empty.await)), (3, 0));
    for other in others {
        assert!(timeout(DEADLINE, other).await.expect("in time").expect("it ends"));
    }
}

/// Clients compare hashes whose compact revisions are equal. An old hash with a new compact revision would look like a
/// diverged member.
#[tokio::test]
async fn hash_kv_reports_compact_revision_of_hashed_view() {
    let local = Local::open().attached();
    for _ in 0..3 {
        local.store.put(PutRequest { key: key_of(0), ..PutRequest::default() }).await.expect("put");
    }
    let before = local.store.hash_kv_response(0).await.expect("hash");

    // All turns are occupied, so the first poll only queues the hash.
    let readers = &local.store.shared().readers;
    let (waiter_guard, mut blockers, mut releases) = (Arc::new(()), Vec::new(), Vec::new());
    for flow in 0..std::thread::available_parallelism().expect("cores").get() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let mut blocker = Box::pin(readers.run(flow as u64, None, &waiter_guard, move |_| released.recv().is_ok()));
        assert!(futures::poll!(&mut blocker).is_pending());
        blockers.push(blocker);
        releases.push(release);
    }
    let mut hashing = Box::pin(local.store.hash_kv_response(0));
    assert!(futures::poll!(&mut hashing).is_pending());
    drop(releases);
    let hashed = async {
        while readers.reading() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, hashed).await.expect("in time");

    // The compaction falls between the hash and its response.
    local.store.compact(CompactionRequest { revision: 3, physical: false }).await.expect("compact");
    let raced = hashing.await.expect("hash");
    assert_eq!((raced.hash, raced.compact_revision), (before.hash, -1));
    let after = local.store.hash_kv_response(0).await.expect("hash");
    assert_eq!(after.compact_revision, 3);
    assert_ne!(after.hash, before.hash);
    drop(blockers);
}

#[tokio::test]
async fn keys_of_small_lease_need_no_turn_and_those_of_large_lease_are_complete() {
    let local = Local::open().attached();
    let many = 2 * usize::try_from(limits::BRIEF_PASSED).expect("a number");
    for (id, numbers) in [(1, 0..1), (2, 1..many + 1)] {
        local.store.lease_grant(LeaseGrantRequest { id, ttl: 3600 }).await.expect("grant");
        for number in numbers {
            local.store.put(PutRequest { key: key_of(number), lease: id, ..PutRequest::default() }).await.expect("put");
        }
    }
    let count_keys = async |id: i64| {
        let response = local.store.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true });
        timeout(DEADLINE, response).await.expect("in time").expect("a lease").keys.len()
    };
    assert_eq!(count_keys(2).await, many);

    // The last key follows more tombstones than an inline read may skip.
    let others = DeleteRangeRequest { key: key_of(1), range_end: key_of(many), prev_kv: false };
    local.store.delete_range(others).await.expect("delete");
    assert_eq!(count_keys(2).await, 1);

    let readers = &local.store.shared().readers;
    let waiter_guard = Arc::new(());
    let mut blockers = Vec::new();
    for flow in 0..std::thread::available_parallelism().expect("cores").get() {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let mut blocker = Box::pin(readers.run(flow as u64, None, &waiter_guard, move |_| released.recv().is_ok()));
        assert!(futures::poll!(&mut blocker).is_pending());
        blockers.push((blocker, release));
    }
    assert_eq!(count_keys(1).await, 1);
    drop(blockers);
}

#[tokio::test]
async fn status_reports_last_measured_size() {
    let local = Local::open().attached();
    local.store.shared().cluster_info.set_reported_sizes((2, 1));
    assert_eq!(local.store.status().db_size, 2);

    let measured = local.store.measure_size();
    assert_eq!(local.store.status().db_size, measured);
}
