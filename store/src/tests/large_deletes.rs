//! A deletion keeps only a bounded part of the deleted values in memory, and clients cannot tell.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, PutRequest};
use pintle_proto::store_v1::reply::Outcome;
use pintle_proto::store_v1::{ImportRecord, LeaseGrant};
use prost::Message;

use super::local::Local;
use crate::apply::Overlay;
use crate::command::Operation;
use crate::limits;
use crate::mvcc::key::Interval;
use crate::quota::Size;
use crate::watch::{WatchOptions, Watcher};

const VALUE_BYTES: usize = 1 << 20;
/// More values than a write keeps, but few enough for the ring.
const KEYS: usize = limits::DELETED_VALUE_BYTES / VALUE_BYTES + 3;
const LEASE: i64 = 7;

fn filled() -> Local {
    let local = Local::open();
    local.one(Operation::LeaseGrant(LeaseGrant { id: LEASE, ttl_seconds: 1000 }));
    for number in 0..KEYS {
        let key = Bytes::from(format!("k/{number:02}"));
        let put = PutRequest { key, value: vec![7; VALUE_BYTES].into(), lease: LEASE, ..PutRequest::default() };
        local.one(Operation::Put(put.encode_to_vec().into()));
    }
    local
}

fn delete_all(prev_kv: bool) -> Operation {
    let delete = DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv };
    Operation::DeleteRange(delete.encode_to_vec().into())
}

fn watch(local: &Local, start_revision: i64, prev_kv: bool) -> Watcher {
    let options =
        WatchOptions { key: "k/".into(), range_end: "k0".into(), start_revision, prev_kv, ..WatchOptions::default() };
    local.store.watch(options).expect("a watch")
}

/// The length of each previous value in the next batch.
async fn previous_lengths(watcher: &mut Watcher) -> Vec<Option<usize>> {
    let batch = tokio::time::timeout(Duration::from_secs(60), watcher.next()).await.expect("in time").expect("a batch");
    batch.events.iter().map(|event| event.prev_kv.as_ref().map(|kv| kv.value.len())).collect()
}

#[test]
fn plan_keeps_a_bounded_part_of_the_values_and_all_their_sizes() {
    let local = filled();
    let generation = local.engine().current();
    let view = generation.view().expect("a view");
    let mut overlay = Overlay::new(&view, Arc::default(), Arc::default(), ImportRecord::default());

    let deleted = overlay.delete_range(&Interval::From("k/".into())).expect("a scan");
    let changes = overlay.into_plan(Vec::new()).changes;

    assert_eq!(deleted, KEYS);
    let kept: usize = changes.iter().flat_map(|change| &change.previous).map(|kv| kv.value.len()).sum();
    assert_eq!(kept, limits::DELETED_VALUE_BYTES);
    for change in &changes {
        assert_eq!(change.size_before(), Size::of_length(change.key.len() + VALUE_BYTES));
    }
}

#[tokio::test]
async fn watchers_get_every_previous_value_that_they_requested() {
    for deletion in [delete_all(false), delete_all(true), Operation::LeaseRevoke(LEASE)] {
        let local = filled();
        let mut plain = watch(&local, 0, false);
        let mut synced = watch(&local, 0, true);

        let (revision, _) = local.one(deletion);
        let mut late = watch(&local, revision, true);

        assert_eq!(previous_lengths(&mut plain).await, [None; KEYS]);
        assert_eq!(previous_lengths(&mut synced).await, [Some(VALUE_BYTES); KEYS]);
        assert_eq!(previous_lengths(&mut late).await, [Some(VALUE_BYTES); KEYS]);

        let put = PutRequest { key: "k/new".into(), ..PutRequest::default() };
        local.one(Operation::Put(put.encode_to_vec().into()));
        for watcher in [&mut plain, &mut synced, &mut late] {
            assert_eq!(previous_lengths(watcher).await, [None]);
        }
    }
}

#[test]
fn response_has_every_previous_value_if_requested() {
    let (_, outcome) = filled().one(delete_all(true));

    let Outcome::Answer(encoded) = outcome else { panic!("the deletion failed: {outcome:?}") };
    let response = DeleteRangeResponse::decode(encoded).expect("a response");
    let lengths: Vec<usize> = response.prev_kvs.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(lengths, [VALUE_BYTES; KEYS]);
}
