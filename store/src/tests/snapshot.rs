//! Snapshot files: their contents besides keys, and files that are rejected. The comparison with the model checks that
//! all revisions, leases and watches are restored.

use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use pintle_proto::authpb::permission::Type;
use pintle_proto::authpb::{Permission, UserAddOptions};
use pintle_proto::etcdserverpb::{
    AlarmType, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    DeleteRangeRequest, PutRequest,
};
use pintle_proto::mvccpb::KeyValue;
use pintle_proto::store_v1::auth_change::Change;
use pintle_proto::store_v1::{Alarm, AuthChange, LeaseGrant, SetAlarm};
use prost::Message;
use ring::digest::{SHA256, digest};

use super::local::{Local, founding};
use crate::bolt::{Bolt, Layout};
use crate::command::Operation;
use crate::engine::{Engine, EngineOptions};
use crate::mvcc::hash::hash_kv;
use crate::mvcc::view::Source;
use crate::snapshot::{ImportSource, RestoreOptions, Restored, STATE_DIR, restore, scan};

fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

fn put(key: &str, value: &str, lease: i64) -> Operation {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    Operation::Put(encode(&PutRequest { key, value, lease, ..PutRequest::default() }))
}

fn auth(change: Change) -> Operation {
    Operation::Auth(AuthChange { change: Some(change) })
}

/// A store with users, a role, leases, an alarm, and compacted history.
fn filled() -> Local {
    let local = Local::open();
    let user = |name: &str, hash: &str, no_password| {
        let (name, hashed_password) = (name.to_owned(), hash.to_owned());
        let options = Some(UserAddOptions { no_password });
        auth(Change::UserAdd(encode(&AuthUserAddRequest { name, hashed_password, options, ..Default::default() })))
    };
    let role = |name: &str| auth(Change::RoleAdd(encode(&AuthRoleAddRequest { name: name.to_owned() })));
    let grant = |user: &str, role: &str| {
        let (user, role) = (user.to_owned(), role.to_owned());
        auth(Change::UserGrantRole(encode(&AuthUserGrantRoleRequest { user, role })))
    };
    let perm = Some(Permission {
        perm_type: Type::Readwrite.into(),
        key: Bytes::from_static(b"a"),
        range_end: Bytes::from_static(b"b"),
    });
    let permission = AuthRoleGrantPermissionRequest { name: "writer".to_owned(), perm };
    for operation in [
        Operation::LeaseGrant(LeaseGrant { id: 7, ttl_seconds: 60 }),
        Operation::LeaseGrant(LeaseGrant { id: -8, ttl_seconds: 9 }),
        put("a", "1", 0),
        put("a", "2", 7),
        put("b", "1", -8),
        put("a", "3", 7),
        Operation::Compact(4),
        user("root", "hash", false),
        user("certified", "", true),
        role("root"),
        role("writer"),
        grant("root", "root"),
        grant("certified", "writer"),
        auth(Change::RoleGrantPermission(encode(&permission))),
        auth(Change::Enable(Bytes::from_static(b"key"))),
        alarm(AlarmType::Nospace),
        alarm(AlarmType::Corrupt),
    ] {
        local.one(operation);
    }
    local
}

fn alarm(kind: AlarmType) -> Operation {
    Operation::SetAlarm(SetAlarm { alarm: Some(Alarm { member: 5, kind: kind.into() }), active: true })
}

#[test]
fn users_roles_leases_and_alarms_are_restored() {
    let before = filled();
    let (users, roles) = (before.store.auth().users(), before.store.auth().roles());
    let role = before.store.auth().role("writer").cloned();
    let after = before.restored();
    let state = after.store.auth();
    assert_eq!((state.users(), state.roles(), state.role("writer").cloned()), (users, roles, role));
    assert!(state.enabled && state.lacks_key(), "nobody can forge a login with what is in the file");
    let certified = state.user("certified").expect("user");
    assert_eq!((certified.no_password, &certified.roles[..]), (true, &["writer".to_owned()][..]));
    assert_eq!(state.user("root").expect("user").password_hash, "hash");
    let generation = after.engine().current();
    let view = generation.view().expect("view");
    let leases: Vec<(i64, i64)> =
        view.leases().expect("leases").into_iter().map(|(id, record)| (id, record.ttl_seconds)).collect();
    assert_eq!(leases, [(7, 60), (-8, 9)]);
    assert_eq!(view.lease_keys(7).expect("keys"), [Bytes::from_static(b"a")]);
    assert_eq!(view.lease_keys(-8).expect("keys"), [Bytes::from_static(b"b")]);
    assert_eq!(view.alarms(), [Alarm { member: 5, kind: AlarmType::Corrupt.into() }]);
    drop(view);
    // The first leader creates a key; an existing one stays.
    for (key, lacks) in [(&b"new"[..], false), (b"other", false)] {
        after.one(auth(Change::Enable(Bytes::from_static(key))));
        assert_eq!(after.store.auth().lacks_key(), lacks);
    }
    assert_eq!(after.store.auth().token_key, Bytes::from_static(b"new"));
}

fn try_restore(file: &Path, options: &RestoreOptions) -> Result<Restored, String> {
    let target = tempfile::tempdir().expect("temporary directory");
    let restored = restore(file, target.path(), &founding(), options, &mut |_| ());
    let left: Vec<_> = std::fs::read_dir(target.path().parent().expect("parent"))
        .expect("list")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.contains(&*target.path().file_name().expect("name").to_string_lossy()))
        .filter(|name| name.ends_with(".restoring"))
        .collect();
    assert_eq!(left, Vec::<String>::new(), "nothing unfinished is left");
    restored.map_err(|error| pintle_base::error::Chain(&error).to_string())
}

#[test]
fn restore_can_bump_revision_and_mark_compacted() {
    let local = filled();
    let file = local.path().join("file");
    local.save(&file);
    let revision = local.store.revision();
    let plain = try_restore(&file, &RestoreOptions::default()).expect("restored");
    assert_eq!((plain.revision, plain.compact_revision, plain.keys), (revision, 4, 2));
    let options = RestoreOptions { bump_revision: 1000, mark_compacted: true, ..RestoreOptions::default() };
    let bumped = try_restore(&file, &options).expect("restored");
    assert_eq!((bumped.revision, bumped.compact_revision, bumped.keys), (revision + 1000, revision + 1000, 2));
    let options = RestoreOptions { bump_revision: i64::MAX, ..RestoreOptions::default() };
    assert_eq!(try_restore(&file, &options).expect_err("too large"), "the revision would be too large");
}

#[test]
fn restore_reports_hash_of_restored_state() {
    let local = filled();
    let delete = DeleteRangeRequest { key: Bytes::from_static(b"b"), ..DeleteRangeRequest::default() };
    local.one(Operation::DeleteRange(encode(&delete)));
    let file = local.path().join("file");
    local.save(&file);
    for (bump_revision, mark_compacted) in [(0, false), (9, false), (9, true)] {
        let target = tempfile::tempdir().expect("temporary directory");
        let options = RestoreOptions { bump_revision, mark_compacted, ..RestoreOptions::default() };
        let restored = restore(&file, target.path(), &founding(), &options, &mut |_| ()).expect("restored");
        let engine = Engine::open(&target.path().join(STATE_DIR), EngineOptions::default()).expect("open");
        let generation = engine.current();
        let hash = hash_kv(&generation.view().expect("view"), restored.revision, |_| ControlFlow::Continue(()));
        assert_eq!(restored.hash, hash.expect("hash"), "{options:?}");
    }
}

#[test]
fn corrupt_file_is_not_restored() {
    let local = filled();
    let file = local.path().join("file");
    local.save(&file);
    let good = std::fs::read(&file).expect("read");
    let refused = |content: &[u8], options: &RestoreOptions| {
        std::fs::write(&file, content).expect("write");
        try_restore(&file, options).expect_err("refused")
    };
    let checked = RestoreOptions::default();
    let unchecked = RestoreOptions { skip_hash_check: true, ..RestoreOptions::default() };
    let mut flipped = good.clone();
    flipped[3 * 4096 + 100] ^= 1;
    assert!(refused(&flipped, &checked).contains("checksum is wrong"), "flipped");
    assert!(refused(&good[..good.len() - 32], &checked).contains("without a checksum"), "as a copied database");
    assert!(refused(&good[..4096], &unchecked).contains("its end is missing"));
    assert!(
        refused(b"", &unchecked).contains("no bbolt database") || refused(b"", &unchecked).contains("read the file")
    );
    std::fs::write(&file, &good[..good.len() - 32]).expect("write");
    assert_eq!(try_restore(&file, &unchecked).expect("restored").keys, 2);
}

/// etcd 3.6 panics at its start unless this field is a semantic version.
#[test]
fn cluster_version_in_file_has_three_components() {
    let local = filled();
    let file = local.path().join("file");
    local.save(&file);
    let buckets = read_buckets(&file);
    let (_, rows) = buckets.iter().find(|(name, _)| name == "cluster").expect("bucket");
    assert_eq!(rows, &[(b"clusterVersion".to_vec(), b"3.5.0".to_vec())]);
}

#[test]
fn file_with_cluster_version_of_earlier_releases_is_restored() {
    let local = filled();
    let file = local.path().join("file");
    local.save(&file);
    let mut buckets = read_buckets(&file);
    let (_, rows) = buckets.iter_mut().find(|(name, _)| name == "cluster").expect("bucket");
    rows[0].1 = b"3.5.0.0".to_vec();
    write_buckets(&file, &buckets);
    let restored = try_restore(&file, &RestoreOptions::default()).expect("restored");
    assert_eq!((restored.revision, restored.keys), (local.store.revision(), 2));
}

/// The name and the rows of a bucket.
type Bucket = (String, Vec<(Vec<u8>, Vec<u8>)>);

fn read_buckets(file: &Path) -> Vec<Bucket> {
    let bolt = Bolt::open_snapshot(file, true).expect("open");
    let read = |name: Bytes| {
        let rows = bolt.bucket(&name).expect("read").expect("bucket").map(|row| row.expect("row"));
        (String::from_utf8_lossy(&name).into_owned(), rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect())
    };
    bolt.buckets().expect("buckets").into_iter().map(read).collect()
}

fn write_bucket(file: &Path, bucket: &str, rows: &[(Vec<u8>, Vec<u8>)]) {
    write_buckets(file, &[(bucket.to_owned(), rows.to_vec())]);
}

/// Writes a file with a valid checksum.
fn write_buckets(file: &Path, buckets: &[Bucket]) {
    let mut layout = Layout::builder();
    for (name, rows) in buckets {
        layout.bucket(name.as_bytes()).expect("bucket");
        rows.iter().for_each(|(key, value)| layout.item(key.len(), value.len()).expect("item"));
    }
    let mut out = layout.finish().expect("layout").write(Vec::new());
    for (name, rows) in buckets {
        out.bucket(name.as_bytes()).expect("bucket");
        rows.iter().for_each(|(key, value)| out.item(key, value).expect("item"));
    }
    let mut content = out.finish().expect("file");
    content.extend_from_slice(digest(&SHA256, &content).as_ref());
    std::fs::write(file, content).expect("write");
}

fn position(main: i64, sub: i64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()[..]].concat()
}

fn kv(key: &str, created: i64, modified: i64, version: i64) -> Vec<u8> {
    let key = Bytes::from(key.to_owned());
    let (create_revision, mod_revision) = (created, modified);
    KeyValue { key, create_revision, mod_revision, version, ..KeyValue::default() }.encode_to_vec()
}

#[test]
fn inconsistent_rows_and_too_large_revisions_are_rejected() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("file");
    let refused = |rows: &[(Vec<u8>, Vec<u8>)]| {
        write_bucket(&file, "key", rows);
        try_restore(&file, &RestoreOptions::default()).expect_err("refused")
    };
    let damaged = "snapshot: a row of bucket key cannot be read";
    let twice = [(position(2, 0), kv("k", 2, 2, 1)), (position(2, 1), kv("k", 2, 2, 1))];
    assert!(refused(&twice).contains("revision 2 changes a key twice; compact the source"));
    let put_and_deleted =
        [(position(2, 0), kv("k", 2, 2, 1)), ([&position(2, 0)[..], b"t"].concat(), kv("l", 0, 0, 0))];
    assert_eq!(refused(&put_and_deleted), damaged);
    assert_eq!(refused(&[(position(i64::MAX, 0), kv("k", 2, i64::MAX, 1))]), "the revision would be too large");
    write_bucket(&file, "key", &[(position(2, 0), kv("k", 2, 2, 1)), (position(2, 1), kv("l", 2, 2, 1))]);
    assert_eq!(try_restore(&file, &RestoreOptions::default()).expect("restored").keys, 2);
}

#[test]
fn invalid_content_with_valid_checksum_is_rejected() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("file");
    for (bucket, key, value) in [
        ("key", position(2, 0), kv("", 2, 2, 1)),
        ("key", position(2, 0), kv("k", 2, 3, 1)),
        ("key", position(2, 0), kv("k", 3, 2, 1)),
        ("key", position(2, 0), kv("k", 2, 2, 0)),
        ("key", position(-2, 0), kv("k", 2, 2, 1)),
        ("key", b"short".to_vec(), kv("k", 2, 2, 1)),
        ("key", position(2, 0), vec![0xff; 9]),
        ("lease", vec![0; 8], vec![0xff; 9]),
        ("lease", vec![0; 8], Vec::new()),
        ("authUsers", b"u".to_vec(), vec![0xff; 9]),
        ("meta", b"finishedCompactRev".to_vec(), b"x".to_vec()),
    ] {
        write_bucket(&file, bucket, &[(key, value)]);
        let refused = try_restore(&file, &RestoreOptions::default()).expect_err("refused");
        assert_eq!(refused, format!("snapshot: a row of bucket {bucket} cannot be read"));
    }
}

#[test]
fn revision_bump_of_etcdutl_and_compaction_at_zero_are_read() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let file = dir.path().join("file");
    let rows = [
        (position(2, 0), kv("k", 2, 2, 1)),
        (position(1002, 0), Vec::new()),
        (position(1003, 0), kv("l", 1003, 1003, 1)),
    ];
    for (count, compacted, revision, changes) in [(1, 0, 2, 1), (2, 1002, 1002, 1), (3, 1002, 1003, 2)] {
        let meta = vec![(b"scheduledCompactRev".to_vec(), position(compacted, 0))];
        write_buckets(&file, &[("key".to_owned(), rows[..count].to_vec()), ("meta".to_owned(), meta)]);
        let restored = try_restore(&file, &RestoreOptions::default()).expect("restored");
        assert_eq!((restored.revision, restored.compact_revision, restored.keys), (revision, compacted, changes));
        assert_eq!(scan(&file, &mut |key, _| assert!(!key.is_empty())).expect("scanned"), revision);

        let source = ImportSource::open(&file).expect("open");
        let (load, total) = source.outline().expect("outline");
        assert_eq!((load.revision, load.compact_revision, total), (revision, compacted, changes));
        let (hash, keys) = source.hash_and_count(revision, compacted).expect("hash");
        assert_eq!((hash, keys as u64), (restored.hash, changes));
    }
}
