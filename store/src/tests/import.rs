//! Imports from one store into another: the load of a snapshot, following, and the steps that must be rejected.

use bytes::Bytes;
use pintle_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest};
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportChange, ImportChanges, ImportLease, ImportLeases, ImportLoad, ImportStep};

use super::local::Local;
use crate::error::StoreError;
use crate::snapshot::ImportSource;
use crate::watch::WatchOptions;

const SESSION: u64 = 5;
const SOURCE: u64 = 0xe7cd;

async fn step(target: &Local, step: Step) -> Result<(), StoreError> {
    target.store.import(ImportStep { session: SESSION, step: Some(step) }).await.map(drop)
}

async fn refusal(target: &Local, refused: Step) -> String {
    step(target, refused).await.unwrap_err().to_string()
}

fn changes(changes: impl Into<Vec<ImportChange>>) -> Step {
    Step::Changes(ImportChanges { changes: changes.into() })
}

fn created(revision: i64, sub: i64, key: &'static str) -> ImportChange {
    ImportChange { revision, sub, key: key.into(), version: 1, create_revision: revision, ..ImportChange::default() }
}

fn put(key: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "v".into(), lease, ..PutRequest::default() }
}

fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

/// A store with overwritten, deleted and leased keys, compacted in the middle of its history.
async fn source() -> Local {
    let source = Local::open().attached();
    source.store.lease_grant(LeaseGrantRequest { id: 7, ttl: 1000 }).await.unwrap();
    for round in 0..40 {
        source.store.put(put(&format!("k{}", round % 7), if round % 5 == 0 { 7 } else { 0 })).await.unwrap();
        if round % 9 == 8 {
            let range = DeleteRangeRequest { key: "k2".into(), range_end: "k5".into(), prev_kv: false };
            source.store.delete_range(range).await.unwrap();
        }
    }
    source.store.compact(CompactionRequest { revision: 20, physical: false }).await.unwrap();
    source
}

/// The steps that load a snapshot of `source`, three changes at a time.
fn load_steps(source: &Local) -> Vec<Step> {
    let file = source.path().join("snapshot.db");
    source.save(&file);
    let (snapshot, mut all) = (ImportSource::open(&file).unwrap(), Vec::new());
    let (load, count) = snapshot.outline().unwrap();
    let mut collect = |change| {
        all.push(change);
        Ok(())
    };
    snapshot.changes(&mut collect).unwrap();
    let leases = ImportLeases { granted: vec![ImportLease { id: 7, ttl_seconds: 1000 }], ended: Vec::new() };
    let head = [Step::Claim(SOURCE), Step::Auth(snapshot.auth().unwrap()), Step::Load(load)];
    head.into_iter().chain(all.chunks(3).map(changes)).chain([Step::Loaded(count), Step::Leases(leases)]).collect()
}

async fn load(target: &Local, source: &Local) {
    for next in load_steps(source) {
        step(target, next).await.unwrap();
    }
}

async fn assert_same(source: &Local, target: &Local) {
    assert_eq!(source.store.hash_kv(0).await.unwrap(), target.store.hash_kv(0).await.unwrap());
    assert_eq!(source.store.compact_revision(), target.store.compact_revision());
    assert_eq!(source.store.range(everything()).await.unwrap(), target.store.range(everything()).await.unwrap());
    let count = |local: &Local| local.engine().current().state().unwrap().keys;
    assert_eq!(count(source), count(target));
}

#[tokio::test]
async fn import_target_is_read_only_keeps_leases_and_continues_source_revisions() {
    let (source, target) = (source().await, Local::open().attached());
    load(&target, &source).await;
    assert_same(&source, &target).await;
    let next = target.store.revision() + 1;
    let mut watcher = target.store.watch(WatchOptions { key: "new".into(), ..WatchOptions::default() }).unwrap();
    for _ in 0..2 {
        step(&target, changes([created(next, 0, "also"), created(next, 1, "new")])).await.unwrap();
    }
    assert_eq!((watcher.next().await.unwrap().revision, target.store.revision()), (next, next));
    assert!(target.store.put(put("own", 0)).await.unwrap_err().to_string().contains("read-only while it follows"));
    assert!(target.store.lease_keep_alive(7).await.is_err(), "the source would not know of it");
    step(&target, Step::Leases(ImportLeases { granted: Vec::new(), ended: vec![7] })).await.unwrap();
    tokio::time::pause();
    pintle_base::clock::sleep(std::time::Duration::from_secs(2000)).await;
    assert_eq!(target.store.revision(), next, "a lease with keys neither expires nor is dropped");

    step(&target, Step::Finish(next)).await.unwrap();
    assert_eq!(target.store.shared().leases.time_to_live(7), Some((1000, 1000)));
    tokio::time::resume();
    assert_eq!(target.store.put(put("own", 0)).await.unwrap().header.unwrap().revision, next + 1);
    target.store.lease_revoke(7).await.unwrap();
    assert!(target.store.range(everything()).await.unwrap().kvs.iter().all(|kv| kv.lease == 0));
    assert!(refusal(&target, Step::Claim(SOURCE)).await.contains("switched over already"));
}

#[tokio::test]
async fn partial_load_serves_nothing_after_restart_and_is_cleared_by_new_load() {
    let (source, target) = (source().await, Local::open().attached());
    load(&target, &source).await;
    source.store.delete_range(DeleteRangeRequest { key: "k0".into(), ..DeleteRangeRequest::default() }).await.unwrap();
    let revision = source.store.put(put("later", 0)).await.unwrap().header.unwrap().revision;
    source.store.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    for next in load_steps(&source).into_iter().take(4) {
        step(&target, next).await.unwrap();
    }
    let is_refused = async |target: &Local| {
        let one = RangeRequest { key: Bytes::from("k1"), serializable: true, ..RangeRequest::default() };
        let errors = [target.store.range(one).await.unwrap_err(), target.store.range(everything()).await.unwrap_err()];
        errors.iter().all(|error| error.to_string().contains("is loading"))
            && crate::snapshot::write(&target.store, &mut Vec::new()).is_err()
    };
    assert!(is_refused(&target).await);
    assert!(refusal(&target, Step::Loaded(1000)).await.contains("does not fit"));
    target.reinstall();
    assert!(is_refused(&target).await);
    load(&target, &source).await;
    assert_same(&source, &target).await;
}

#[tokio::test]
async fn steps_that_would_corrupt_target_are_rejected() {
    let (source, target) = (source().await, Local::open().attached());
    assert!(refusal(&source, Step::Claim(SOURCE)).await.contains("not empty"));
    assert!(refusal(&target, changes([created(2, 0, "a")])).await.contains("no migration has begun"));
    load(&target, &source).await;
    let next = target.store.revision() + 1;
    for (refused, want) in [
        (changes([created(next + 1, 0, "a")]), "does not follow"),
        (changes([created(next, 0, "a"), created(next, 2, "b")]), "does not follow"),
        (changes([created(next, 0, "a"), created(next, 1, "a")]), "changes a key twice"),
        (changes([created(next, 0, "a"), created(next, 1, "")]), "malformed"),
        (Step::Load(ImportLoad { revision: 5, compact_revision: 6 }), "out of range"),
        (Step::Compact(next), "does not fit"),
        (Step::Finish(next), "does not fit"),
        (Step::Claim(SOURCE + 1), "follows another cluster"),
    ] {
        let text = refusal(&target, refused).await;
        assert!(text.contains(want), "{want}: {text}");
    }
    target.store.import(ImportStep { session: SESSION + 1, step: Some(Step::Claim(SOURCE)) }).await.unwrap();
    assert!(refusal(&target, Step::Finish(next - 1)).await.contains("has taken over"));
    assert_same(&source, &target).await;
}

#[tokio::test]
async fn cluster_admitting_legacy_releases_rejects_import_and_logs_every_renewal() {
    let local = Local::open().attached();
    let client = local.store.acting_for(crate::auth::Actor::Anonymous, None);
    client.lease_grant(LeaseGrantRequest { id: 7, ttl: 60 }).await.unwrap();
    let logged_renewals = async || {
        let before = local.store.standing().last_log;
        for _ in 0..5 {
            assert_eq!(client.lease_keep_alive(7).await.unwrap().ttl, 60);
        }
        local.store.standing().last_log - before
    };
    assert_eq!(logged_renewals().await, 1);
    local.log.is_legacy.store(true, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(logged_renewals().await, 5);
    assert!(refusal(&local, Step::Claim(SOURCE)).await.contains("an older release"));
}
