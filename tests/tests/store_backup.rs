//! Saving and restoring snapshots, with pintle's tools and with etcd's, and recovering from a lost quorum.

use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use pintle_base::testing::skip;
use pintle_tests::store::Store;
use pintle_tests::{Ran, etcd, pintle, ran};
use serde_json::Value;

fn tells(program: &Path, arguments: &[&str]) -> Ran {
    ran(etcd::command(program).args(arguments))
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// What is compared before and after: all keys with their revisions, as JSON without the header.
fn contents(store: &Store, members: &[usize]) -> Value {
    let mut all = store.json_of(members, &["get", "", "--prefix"]);
    all.as_object_mut().expect("an object").remove("header");
    all
}

/// Some keys with a history, one of them on a lease.
fn fill(store: &Store, members: &[usize]) {
    let granted = store.etcdctl_of(members, &["lease", "grant", "3600"]).ok();
    let lease = granted.split(' ').nth(1).expect("an id").to_owned();
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "1"), ("gone", "1")] {
        store.etcdctl_of(members, &["put", key, value]).ok();
    }
    store.etcdctl_of(members, &["put", "leased", "1", &format!("--lease={lease}")]).ok();
    store.etcdctl_of(members, &["del", "gone"]).ok();
    let large = "x".repeat(100_000);
    store.etcdctl_of(members, &["put", "large", &large]).ok();
    store.etcdctl_of(members, &["put", "a", "3"]).ok();
    store.etcdctl_of(members, &["compact", "4"]).ok();
}

fn revision(store: &Store, members: &[usize]) -> i64 {
    store.json_of(members, &["get", "a"])["header"]["revision"].as_i64().expect("a revision")
}

/// Restores `file` into the directories of all founders of `store`.
fn restore(store: &Store, file: &Path) -> Vec<String> {
    (0..store.founders).map(|at| restore_with(store, at, file, &[])).collect()
}

fn restore_with(store: &Store, at: usize, file: &Path, more: &[&str]) -> String {
    let member = &store.members[at];
    let all: Vec<String> =
        store.members.iter().map(|one| format!("{}=http://127.0.0.1:{}", one.name, one.peer)).collect();
    let arguments = [
        "store",
        "snapshot",
        "restore",
        &text(file),
        &format!("--name={}", member.name),
        &format!("--data-dir={}", text(&store.home.path().join(&member.name))),
        &format!("--initial-cluster={}", all.join(",")),
        "--initial-cluster-token=test",
        &format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", member.peer),
    ];
    tells(&pintle(), &[&arguments, more].concat()).ok()
}

#[test]
fn a_snapshot_is_restored_into_a_new_cluster_of_three_that_can_grow() {
    let mut before = Store::new(1).steady();
    before.start_all();
    fill(&before, &[0]);
    let file = before.home.path().join("backup.db");
    before.etcdctl(&["snapshot", "save", &text(&file)]).ok();
    let (saved, at) = (contents(&before, &[0]), revision(&before, &[0]));
    let hash = before.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].clone();

    let mut after = Store::new(4).steady();
    after.founders = 3;
    after.members.truncate(3);
    let output = restore(&after, &file);
    assert!(output[0].contains(&format!("revision {at}, compacted at 4, 4 keys")), "{}", output[0]);
    // All three hold the same, down to the hash.
    let what = |output: &String| output.split_once(": ").expect("a summary").1.to_owned();
    assert_eq!((what(&output[1]), what(&output[2])), (what(&output[0]), what(&output[0])));
    after.start_all();
    assert_eq!(contents(&after, &[1]), saved);
    assert_eq!(after.json(&["endpoint", "hashkv"])[2]["HashKV"]["hash"], hash);
    assert_eq!(after.etcdctl(&["get", "a", "--rev=5", "--print-value-only"]).ok(), "2\n");
    let compacted = after.etcdctl(&["get", "a", "--rev=3"]);
    assert!(compacted.stderr.contains("required revision has been compacted"), "{compacted:?}");
    let leases = after.etcdctl(&["lease", "list"]).ok();
    let lease = leases.lines().nth(1).expect("a lease").to_owned();
    assert!(after.etcdctl(&["lease", "timetolive", &lease, "--keys"]).ok().contains("leased"));
    after.etcdctl(&["lease", "revoke", &lease]).ok();
    assert_eq!(after.etcdctl(&["get", "leased"]).ok(), "");
    assert_eq!(after.etcdctl(&["put", "a", "4"]).ok(), "OK\n");
    assert_eq!(revision(&after, &[0]), at + 2);

    // A member that joins later gets the restored data, not only the log since then.
    let mut grown = Store::new(1).steady();
    let mut new = grown.members.remove(0);
    new.name = "m3".to_owned();
    after.members.push(new);
    let url = format!("--peer-urls=http://127.0.0.1:{}", after.members[3].peer);
    after.etcdctl_of(&[0], &["member", "add", "m3", &url]).ok();
    after.start(3, &[]);
    after.until("it serves what was restored", || after.etcdctl_of(&[3], &["get", "b"]).stdout == "b\n1\n");
    assert_eq!(contents(&after, &[3]), contents(&after, &[0]));

    let again = restore_refused(&after, &file);
    assert!(again.stderr.contains("not empty or could not be read"), "{again:?}");
}

fn restore_refused(store: &Store, file: &Path) -> Ran {
    let dir = store.home.path().join(&store.members[0].name);
    tells(&pintle(), &["store", "snapshot", "restore", &text(file), &format!("--data-dir={}", text(&dir))])
}

/// The real etcd and etcdutl; records a skip if they are missing.
fn etcds() -> Option<(PathBuf, PathBuf)> {
    match etcd::real() {
        Ok(programs) => Some((programs.join("etcd"), programs.join("etcdutl"))),
        Err(why) => {
            skip(why);
            None
        }
    }
}

#[test]
fn etcd_restores_what_is_saved_here() {
    let Some((server, utility)) = etcds() else { return };
    let mut before = Store::new(1).steady();
    before.start_all();
    fill(&before, &[0]);
    let endpoint = format!("--endpoints=http://127.0.0.1:{}", before.members[0].client);
    // Data that etcd does not know must not keep it from reading the rest.
    tells(&pintle(), &["store", &endpoint, "quota", "set", "a", "--keys=100"]).ok();
    let (saved, at) = (contents(&before, &[0]), revision(&before, &[0]));
    let file = before.home.path().join("backup.db");
    tells(&pintle(), &["store", &endpoint, "snapshot", "save", &text(&file)]).ok();
    let status = tells(&utility, &["snapshot", "status", &text(&file), "-w", "json"]).ok();
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["revision"], at, "{status}");

    let mut theirs = Store::new(1).steady();
    theirs.program = server;
    let url = format!("http://127.0.0.1:{}", theirs.members[0].peer);
    tells(
        &utility,
        &[
            "snapshot",
            "restore",
            &text(&file),
            "--name=m0",
            &format!("--data-dir={}", text(&theirs.home.path().join("m0"))),
            &format!("--initial-cluster=m0={url}"),
            "--initial-cluster-token=test",
            &format!("--initial-advertise-peer-urls={url}"),
        ],
    )
    .ok();
    theirs.start(0, &[]);
    theirs.until("etcd serves", || theirs.etcdctl(&["get", "a"]).code == 0);
    assert_eq!(contents(&theirs, &[0]), saved);
    assert_eq!(theirs.etcdctl(&["get", "a", "--rev=5", "--print-value-only"]).ok(), "2\n");
    assert_eq!(theirs.etcdctl(&["lease", "list"]).ok().lines().count(), 2);
}

#[test]
fn what_an_etcd_saved_is_restored_here() {
    let Some((server, _)) = etcds() else { return };
    let mut theirs = Store::new(1).steady();
    theirs.program = server;
    theirs.start(0, &[]);
    theirs.until("etcd serves", || theirs.etcdctl(&["get", "a"]).code == 0);
    fill(&theirs, &[0]);
    theirs.enable_auth();
    let root = |store: &Store, arguments: &[&str]| store.etcdctl(&[&["--user=root:secret"], arguments].concat());
    let file = theirs.home.path().join("backup.db");
    root(&theirs, &["snapshot", "save", &text(&file)]).ok();
    let all = |store: &Store| {
        let found = root(store, &["get", "", "--prefix", "-w", "json"]).ok();
        let mut all: Value = serde_json::from_str(&found).expect("JSON");
        all.as_object_mut().expect("an object").remove("header");
        all
    };
    let saved = all(&theirs);

    let mut ours = Store::new(1).steady();
    let output = restore(&ours, &file);
    assert!(output[0].contains("everybody has to log in again"), "{}", output[0]);
    ours.start_all();
    ours.until("a key to sign logins with is made", || root(&ours, &["get", "a"]).code == 0);
    assert_eq!(all(&ours), saved);
    let nobody = ours.etcdctl(&["get", "a"]);
    assert!(nobody.stderr.contains("etcdserver: user name is empty"), "{nobody:?}");
}

#[test]
fn the_data_of_an_etcd_is_not_passed_over_and_taken_as_is_said() {
    let Some((server, _)) = etcds() else { return };
    let mut store = Store::new(1).steady();
    let ours = std::mem::replace(&mut store.program, server);
    store.start(0, &[]);
    store.until("etcd serves", || store.etcdctl(&["get", "a"]).code == 0);
    fill(&store, &[0]);
    let saved = contents(&store, &[0]);
    store.signal(0, Signal::SIGTERM);
    store.ended(0);

    store.program = ours;
    store.start(0, &[]);
    assert_eq!(store.ended(0), Some(1));
    let data = store.home.path().join("m0");
    assert!(store.log(0).contains("is the data directory of an etcd"), "{}", store.log(0));
    std::fs::rename(&data, store.home.path().join("old")).expect("move the old data");
    restore_with(&store, 0, &store.home.path().join("old/member/snap/db"), &["--skip-hash-check"]);
    store.start(0, &[]);
    store.until("it serves", || store.etcdctl(&["get", "a"]).code == 0);
    assert_eq!(contents(&store, &[0]), saved);
}

/// Members with different data would give inconsistent responses, unnoticed for weeks.
#[test]
fn members_that_were_given_different_data_are_found() {
    let mut before = Store::new(1).steady();
    before.start_all();
    fill(&before, &[0]);
    let files = ["one.db", "other.db"].map(|name| before.home.path().join(name));
    before.etcdctl(&["snapshot", "save", &text(&files[0])]).ok();
    before.etcdctl(&["put", "b", "2"]).ok();
    before.etcdctl(&["snapshot", "save", &text(&files[1])]).ok();

    let mut after = Store::new(3).steady();
    for (at, file) in [(0, 0), (1, 0), (2, 1)] {
        restore_with(&after, at, &files[file], &[]);
        // As earlier releases restored: with this file, the members would refuse each other.
        std::fs::remove_file(after.home.path().join(format!("m{at}/raft/history"))).expect("remove");
    }
    (0..3).for_each(|at| after.start(at, &["--corrupt-check-time=1s"]));
    after.until("it serves", || after.etcdctl(&["get", "a"]).code == 0);
    after.until("the difference is found", || {
        after.etcdctl(&["put", "c", "1"]);
        after.etcdctl(&["alarm", "list"]).stdout.contains("alarm:CORRUPT")
    });
    let refused = after.etcdctl(&["put", "c", "1"]);
    assert!(refused.stderr.contains("etcdserver: corrupt cluster"), "{refused:?}");
}

#[test]
fn a_member_that_missed_a_restore_or_got_another_file_stops() {
    let mut store = Store::new(3).steady();
    store.start_all();
    fill(&store, &[0]);
    let files = ["backup.db", "later.db"].map(|name| store.home.path().join(name));
    store.etcdctl_of(&[0], &["snapshot", "save", &text(&files[0])]).ok();
    store.etcdctl(&["put", "b", "lost"]).ok();
    store.etcdctl_of(&[0], &["get", "b"]).ok();
    store.etcdctl_of(&[0], &["snapshot", "save", &text(&files[1])]).ok();
    store.kill_all();
    let wipe = |store: &Store, at: usize| {
        std::fs::remove_dir_all(store.home.path().join(format!("m{at}"))).expect("remove the old data");
    };
    for at in 0..2 {
        wipe(&store, at);
        restore_with(&store, at, &files[0], &[]);
    }
    let is_refused = |store: &mut Store| {
        store.start(2, &[]);
        assert_eq!(store.ended(2), Some(1));
        let log = store.log(2);
        assert!(log.lines().last().is_some_and(|line| line.contains("another history")), "{log}");
        wipe(store, 2);
    };
    (0..2).for_each(|at| store.start(at, &[]));
    is_refused(&mut store);
    restore_with(&store, 2, &files[1], &[]);
    is_refused(&mut store);

    store.start(2, &[]);
    store.until("it serves the restored data", || store.etcdctl_of(&[2], &["get", "b"]).stdout == "b\n1\n");
    assert_eq!(contents(&store, &[2]), contents(&store, &[0]));
}

/// kubeadm founds a store with one member, whose flags go on naming only itself.
#[test]
fn a_founder_that_lost_its_disk_stops_and_joins_as_advised() {
    let mut store = Store::growing(3).steady();
    store.start(0, &[]);
    store.until("it serves", || store.etcdctl_of(&[0], &["put", "a", "1"]).code == 0);
    for at in 1..3 {
        let url = format!("--peer-urls=http://127.0.0.1:{}", store.members[at].peer);
        store.etcdctl_of(&[0], &["member", "add", &format!("m{at}"), &url]).ok();
        store.start(at, &[]);
        store.until("it votes", || !store.etcdctl_of(&[0], &["member", "list"]).ok().contains("true"));
    }
    store.until("it warns of its flags", || store.log(0).contains("would bootstrap an empty store"));
    assert!(!store.log(1).contains("would bootstrap an empty store"));

    store.signal(0, Signal::SIGKILL);
    store.ended(0);
    let data = store.home.path().join("m0");
    std::fs::remove_dir_all(&data).expect("lose the disk");
    // The second start is that of a service manager.
    for _ in 0..2 {
        store.start(0, &[]);
        assert_eq!(store.ended(0), Some(1));
        let log = store.log(0);
        assert!(log.lines().last().is_some_and(|line| line.contains("its old cluster still runs")), "{log}");
    }
    store.until("the others write", || store.etcdctl_of(&[1], &["put", "b", "2"]).code == 0);

    std::fs::remove_dir_all(&data).expect("remove the new cluster");
    let peers = store.members.iter().map(|member| format!("{}=http://127.0.0.1:{}", member.name, member.peer));
    let peers = format!("--initial-cluster={}", peers.collect::<Vec<_>>().join(","));
    store.start(0, &[&peers, "--initial-cluster-state=existing"]);
    store.until("it has caught up", || store.etcdctl_of(&[0], &["get", "b"]).stdout == "b\n2\n");
    assert_eq!(contents(&store, &[0]), contents(&store, &[1]));
}

#[test]
fn the_last_member_of_three_goes_on_alone_and_is_joined_by_new_ones() {
    let mut store = Store::new(3).steady();
    store.start_all();
    fill(&store, &[0]);
    store.until("the last one has everything", || store.etcdctl_of(&[2], &["get", "a"]).stdout == "a\n3\n");
    let at = revision(&store, &[2]);
    for member in 0..3 {
        store.signal(member, Signal::SIGKILL);
        store.ended(member);
    }
    store.start(2, &["--force-new-cluster"]);
    store.until("it serves alone", || store.etcdctl_of(&[2], &["put", "a", "4"]).code == 0);
    assert_eq!(revision(&store, &[2]), at + 1);
    store.etcdctl_of(&[2], &["del", "a"]).ok();
    let members = store.json_of(&[2], &["member", "list"]);
    assert_eq!(members["members"].as_array().expect("members").len(), 1, "{members}");
    assert!(store.log(2).contains("must never start on it again"), "{}", store.log(2));

    // The flag may stay set for the next start; the member keeps its identity.
    store.signal(2, Signal::SIGKILL);
    store.ended(2);
    store.start(2, &["--force-new-cluster"]);
    store.until("it serves again", || store.etcdctl_of(&[2], &["get", "b"]).stdout == "b\n1\n");
    assert!(store.log(2).contains("is the only one already"), "{}", store.log(2));

    // A new member takes the place of a lost one.
    std::fs::remove_dir_all(store.home.path().join("m0")).expect("remove the old data");
    let url = format!("--peer-urls=http://127.0.0.1:{}", store.members[0].peer);
    store.etcdctl_of(&[2], &["member", "add", "m0", &url]).ok();
    store.start(0, &["--initial-cluster-state=existing"]);
    store.until("it has caught up", || store.etcdctl_of(&[0], &["get", "b"]).stdout == "b\n1\n");
    assert_eq!(contents(&store, &[0]), contents(&store, &[2]));
}

#[test]
fn nothing_is_forced_where_no_member_is() {
    let mut store = Store::new(1).steady();
    store.start(0, &["--force-new-cluster"]);
    assert_eq!(store.ended(0), Some(1));
    assert!(store.log(0).contains("holds no member"), "{}", store.log(0));
}

/// Data directories as released versions left them, by the number of their format. Each holds the same: five keys with
/// history and a lease, users, a quota, a snapshot and entries behind it. A new format adds a row; none is ever
/// removed.
const FORMATS: [(&str, u32); 1] = [("format-1", 2_882_284_541)];

#[test]
fn data_of_every_released_format_opens_whole() {
    for (format, hash) in FORMATS {
        let mut store = Store::new(1).steady();
        let (archive, data) =
            (pintle_tests::root().join(format!("tests/data/{format}.tar.gz")), store.home.path().join("m0"));
        std::fs::create_dir(&data).expect("make the data directory");
        tells(Path::new("tar"), &["-xzf", &text(&archive), "-C", &text(&data)]).ok();
        let verified = tells(&pintle(), &["store", "verify", "--data-dir", &text(&data), "-w", "json"]).ok();
        let verified: Value = serde_json::from_str(&verified).expect("JSON");
        assert_eq!((&verified["sound"], &verified["hash"]), (&true.into(), &hash.into()), "{format}: {verified}");

        store.start_all();
        assert_eq!(store.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"], hash, "{format}");
        assert_eq!(store.etcdctl(&["get", "/k/1", "--print-value-only"]).ok().trim(), "third-1", "{format}");
        assert_eq!(store.etcdctl(&["get", "/k/1", "--rev=6", "--print-value-only"]).ok().trim(), "first-1", "{format}");
        assert_eq!(store.etcdctl(&["user", "list"]).ok().split_whitespace().collect::<Vec<_>>(), ["alice", "root"]);
        assert!(store.etcdctl(&["lease", "list"]).ok().contains("found 1 leases"), "{format}");
        store.etcdctl(&["put", "/k/6", "new"]).ok();
        store.signal(0, Signal::SIGTERM);
        assert_eq!(store.ended(0), Some(0), "{format}: {}", store.log(0));
    }
}
