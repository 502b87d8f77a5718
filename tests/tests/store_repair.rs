//! One bad disk costs one member: damage does not spread, its member repairs itself, and a full disk raises NOSPACE.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use pintle_base::testing::skip;
use pintle_tests::ran;
use pintle_tests::store::Store;

const FLAGS: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

/// Text that RocksDB stores uncompressed.
fn noise(length: usize) -> String {
    (0..length).map(|_| char::from(b'0' + pintle_base::rng::below(75) as u8)).collect()
}

fn data_dir(store: &Store, at: usize) -> PathBuf {
    store.home.path().join(format!("m{at}"))
}

fn find(dir: &Path, tests: &[&str]) -> Vec<PathBuf> {
    ran(Command::new("find").arg(dir).args(tests)).stdout.lines().map(PathBuf::from).collect()
}

fn repairs(store: &Store, at: usize) -> usize {
    find(&data_dir(store, at), &["-maxdepth", "1", "-name", "damaged-*"]).len()
}

fn flip(path: &Path, at: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("open");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("read");
    file.write_all_at(&[byte[0] ^ 1], at).expect("write");
}

fn start_three(flags: &[&str]) -> Store {
    let mut store = Store::new(3).steady();
    (0..3).for_each(|at| store.start(at, flags));
    store.until_all_ready();
    store.until("all know their peers", || (0..3).all(|at| data_dir(&store, at).join("raft/roster").exists()));
    store
}

fn stop(store: &mut Store, at: usize) {
    store.signal(at, Signal::SIGTERM);
    store.ended(at);
}

fn until_served(store: &Store, at: usize, value: &str) {
    store.until("the member serves the value", || {
        store.etcdctl_of(&[at], &["get", "cold", "--print-value-only"]).stdout.trim_end() == value
    });
}

fn until_repaired(store: &Store, at: usize, count: usize) {
    store.until("the member has rejoined", || {
        let log = store.log(at);
        log.split("set the damaged files aside").nth(count).is_some_and(|since| since.contains("joined the cluster"))
    });
    assert_eq!(repairs(store, at), count);
}

fn compacted_index(store: &Store, at: usize) -> u64 {
    let log = store.log(at);
    let line = log.lines().rfind(|line| line.contains("compacted the raft log")).unwrap_or_default();
    serde_json::from_str::<serde_json::Value>(line).ok().and_then(|line| line["index"].as_u64()).unwrap_or(0)
}

fn until_metric(store: &Store, at: usize, sample: &str) {
    let url = format!("http://127.0.0.1:{}/metrics", store.members[at].client);
    store.until(sample, || {
        let scraped = ran(Command::new("curl").args(["-s", "--noproxy", "*", "--max-time", "30"]).arg(&url));
        scraped.stdout.lines().any(|line| line == sample)
    });
}

/// Returns three members, of which the returned leader has a damaged table and the one after it is stopped, and the
/// value in that table.
fn damaged_leader() -> (Store, usize, String) {
    let mut store = start_three(&FLAGS);
    let leader = store.leader();
    stop(&mut store, (leader + 1) % 3);
    let value = noise(60_000);
    store.etcdctl_of(&[leader], &["put", "cold", &value]).ok();
    for _ in 0..30 {
        store.etcdctl_of(&[leader], &["put", "warm", "1"]).ok();
    }
    store.until("the stopped member needs a snapshot", || compacted_index(&store, leader) >= 15);

    let tables = || find(&data_dir(&store, leader).join("state"), &["-name", "*.sst", "-size", "+50k"]);
    store.until("the value is in a table", || !tables().is_empty());
    flip(&tables()[0], 30_000);
    (store, leader, value)
}

#[test]
fn damaged_snapshot_is_not_copied_and_its_sender_repairs_itself() {
    let (mut store, leader, value) = damaged_leader();
    let lagging = (leader + 1) % 3;
    store.start(lagging, &FLAGS);

    until_served(&store, lagging, &value);
    until_repaired(&store, leader, 1);
    until_served(&store, leader, &value);
    assert_eq!(repairs(&store, lagging), 0);
}

#[test]
fn damaged_member_keeps_its_vote_until_others_can_spare_it() {
    let (mut store, damaged, value) = damaged_leader();
    // Nobody reads the value, so the scrub has to find it.
    store.until("the damage is found", || store.log(damaged).contains("cannot repair itself"));
    store.until("there is a quorum", || store.etcdctl_of(&[damaged], &["put", "warm", "2"]).code == 0);
    assert_eq!(repairs(&store, damaged), 0);
    until_metric(&store, damaged, "pintle_store_damaged 1");

    store.start((damaged + 1) % 3, &FLAGS);
    until_repaired(&store, damaged, 1);
    until_served(&store, damaged, &value);
}

#[test]
fn damage_found_at_start_is_repaired_in_any_file() {
    let mut store = start_three(&[]);
    store.etcdctl(&["put", "cold", "value"]).ok();
    let files = ["raft/identity", "raft/history", "raft/log/0000000000000001.log", "state/CURRENT"];
    for (count, file) in (1..).zip(files) {
        stop(&mut store, 0);
        flip(&data_dir(&store, 0).join(file), 3);
        store.start(0, &[]);
        until_repaired(&store, 0, count);
        until_served(&store, 0, "value");
    }
}

#[test]
fn unreadable_file_at_start_is_repaired_and_counted() {
    let mut store = start_three(&[]);
    store.etcdctl(&["put", "cold", "value"]).ok();
    let files = ["state/state-000001/CURRENT", "state/CURRENT", "raft/log/0000000000000001.log"];
    for (count, file) in (1..).zip(files) {
        stop(&mut store, 0);
        let path = data_dir(&store, 0).join(file);
        fs::remove_file(&path).expect("remove");
        // Nothing is mapped at address 0, so a read fails with EIO, as on a bad sector.
        std::os::unix::fs::symlink("/proc/self/mem", &path).expect("link");
        store.start(0, &[]);
        until_repaired(&store, 0, count);
        until_served(&store, 0, "value");
    }
    until_metric(&store, 0, "pintle_store_damaged_directories 3");
}

#[test]
fn damaged_roster_is_rewritten_while_member_runs() {
    let store = start_three(&[]);
    let path = data_dir(&store, 0).join("raft/roster");
    fs::write(&path, "damaged").expect("write");
    store.until("the roster is rewritten", || fs::read(&path).expect("read") != b"damaged");
}

#[test]
fn damaged_majority_names_the_file_and_moves_nothing() {
    let mut store = start_three(&[]);
    let file = "raft/log/0000000000000001.log";
    for at in 0..2 {
        stop(&mut store, at);
        flip(&data_dir(&store, at).join(file), 3);
    }
    (0..2).for_each(|at| store.start(at, &[]));

    for at in 0..2 {
        assert_eq!(store.ended(at), Some(1));
        let log = store.log(at);
        let last = log.lines().next_back().unwrap_or_default();
        assert!(last.contains(file) && last.contains("--force-new-cluster"), "{log}");
        assert_eq!(repairs(&store, at), 0);
    }
}

struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        // Lazily, because the member still runs.
        ran(Command::new("umount").arg("-l").arg(&self.0));
    }
}

fn small_disk(dir: PathBuf) -> Option<Mounted> {
    fs::create_dir(&dir).expect("make the mount point");
    if ran(Command::new("mount").args(["-t", "tmpfs", "-o", "size=60m,mode=700", "tmpfs"]).arg(&dir)).code != 0 {
        skip("a small disk can only be mounted by root");
        return None;
    }
    Some(Mounted(dir))
}

#[test]
fn leader_with_nearly_full_disk_hands_over_and_writes_continue() {
    let mut store = Store::new(3).steady();
    let Some(disks) = (0..3).map(|at| small_disk(data_dir(&store, at))).collect::<Option<Vec<_>>>() else { return };
    store.start_all();
    let leader = store.leader();

    fs::write(disks[leader].0.join("ballast"), vec![1_u8; 53 << 20]).expect("write");
    until_metric(&store, leader, "pintle_store_disk_space_low 1");
    until_metric(&store, leader, "etcd_server_is_leader 0");
    store.until("writes continue", || store.etcdctl(&["put", "k", "v"]).code == 0);
}

#[test]
fn nearly_full_disk_raises_nospace_until_keys_are_deleted_and_compacted() {
    let mut store = Store::new(1).steady();
    let Some(_disk) = small_disk(data_dir(&store, 0)) else { return };
    store.start_all();

    let value = noise(120_000);
    let refused = (0..600).map(|n| store.etcdctl(&["put", &format!("k{n}"), &value])).find(|put| put.code != 0);
    let refused = refused.expect("the disk fills");
    assert!(refused.stderr.contains("database space exceeded"), "{refused:?}");
    store.until("the alarm is raised", || store.log(0).contains("raised the NOSPACE alarm"));
    assert_eq!(store.etcdctl(&["get", "k0", "--print-value-only"]).ok().trim_end(), value);

    store.etcdctl(&["del", "k", "--prefix"]).ok();
    let revision = store.json(&["get", "x"])["header"]["revision"].to_string();
    store.etcdctl(&["compact", &revision]).ok();
    store.until("writes resume", || store.etcdctl(&["put", "k", &value]).code == 0);
}

#[test]
fn compaction_on_completely_full_disk_does_not_end_the_member() {
    let mut store = Store::new(1).steady();
    let Some(disk) = small_disk(data_dir(&store, 0)) else { return };
    // With a quota, a compaction during the alarm is followed by a flush.
    store.start(0, &["--quota-backend-bytes=2000000000"]);
    store.until_all_ready();
    store.etcdctl(&["put", "cold", "value"]).ok();
    store.etcdctl(&["put", "k", "v"]).ok();

    let ballast = disk.0.join("ballast");
    fs::write(&ballast, vec![1_u8; 60 << 20]).expect_err("the disk fills");
    store.until("the alarm is raised", || store.log(0).contains("raised the NOSPACE alarm"));
    store.etcdctl(&["compact", "3"]).ok();
    store.etcdctl(&["defrag", "--command-timeout=60s"]).ok();
    store.etcdctl(&["del", "k"]).ok();
    until_served(&store, 0, "value");

    fs::remove_file(ballast).expect("remove");
    store.until("writes resume", || store.etcdctl(&["put", "k", "v"]).code == 0);
}
