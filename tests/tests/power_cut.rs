//! Power cuts under load. Each member has its own file system, which is shut down abruptly so that unsynced data is
//! lost. Killing a process cannot test that, because the kernel still flushes its writes. Afterwards every member must
//! have every acknowledged write.
//!
//! Needs root, loop devices, mkfs.ext4, filefrag and perl (for one ioctl), and records a skip without them.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use pintle_base::testing::skip;
use pintle_harness::disks::Disk;
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::{PutRequest, RangeRequest};
use pintle_tests::store::Store;
use pintle_tests::{Ran, home, pintle, ran};
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinSet;

/// Snapshots and purges of the log happen between any two cuts.
const FLAGS: [&str; 4] =
    ["--heartbeat-interval=50", "--election-timeout=250", "--snapshot-count=200", "--snapshot-catchup-entries=50"];

const WRITERS: usize = 12;
/// Acknowledged writes before a cut, so that it comes under load.
const BEFORE_CUT: usize = 400;
const DEADLINE: Duration = Duration::from_secs(30);

/// Members whose power can be cut. On drop, they are killed and their disks are unmounted.
struct Powered {
    store: Store,
    disks: Vec<Disk>,
    images: TempDir,
}

impl Powered {
    /// `None`, after recording a skip, if this machine cannot cut the power of a disk.
    fn new(members: usize) -> Option<Self> {
        if !nix::unistd::geteuid().is_root() {
            skip("only root can mount the disks whose power is cut");
            return None;
        }
        let mut powered = Self { store: Store::new(members), disks: Vec::new(), images: home() };
        for at in 0..members {
            let image = powered.images.path().join(format!("disk{at}"));
            match Disk::make(image, powered.store.home.path().join(format!("m{at}"))) {
                Ok(disk) => powered.disks.push(disk),
                Err(why) => {
                    skip(format!("no disk whose power can be cut: {why:#}"));
                    return None;
                }
            }
        }
        // Checks on a disk that is not in use yet whether a cut works at all.
        if let Err(why) = Disk::cut(&[&powered.disks[0]]) {
            skip(format!("the power cannot be cut: {why:#}"));
            return None;
        }
        powered.disks[0].power_up().expect("power again");
        powered.start(&(0..members).collect::<Vec<_>>());
        Some(powered)
    }

    fn start(&mut self, members: &[usize]) {
        for at in members {
            let _ = std::fs::remove_file(self.store.home.path().join(format!("m{at}.log")));
            self.store.start(*at, &FLAGS);
        }
        for at in members {
            self.store.until("a member serves", || self.store.log(*at).contains("ready to serve client requests"));
        }
    }

    /// Cuts the power of these members at the same time, and then restores their disks.
    fn cut(&mut self, members: &[usize]) {
        let disks: Vec<&Disk> = members.iter().map(|at| &self.disks[*at]).collect();
        Disk::cut(&disks).expect("cut the power");
        for at in members {
            // Its process may have ended by itself, as its disk failed.
            if self.store.try_wait(*at).is_none() {
                self.store.signal(*at, Signal::SIGKILL);
                self.store.ended(*at);
            }
            self.disks[*at].power_up().expect("power again");
            let verified = verify(&self.disks[*at].at);
            assert_eq!(verified.code, 0, "after the cut: {verified:?}");
        }
    }

    /// Asserts that the next log write goes to blocks that were written, if only with zeros. With blocks that are
    /// merely allocated, a sync during the shutdown may succeed and still read back as zeros: one in a hundred cuts
    /// lost a write that way.
    fn next_write_is_prepared(&self) {
        for disk in &self.disks {
            let logs = std::fs::read_dir(disk.at.join("raft/log")).expect("the log");
            let newest = logs.map(|file| file.expect("a file").path()).max().expect("files of the log");
            let content = std::fs::read(&newest).expect("read the log");
            let written = content.iter().rposition(|byte| *byte != 0).expect("writes") >> 10;
            let mut command = Command::new("filefrag");
            let output = ran(command.args(["-v", "-k"]).arg(&newest));
            let aside = output.stdout.lines().filter(|line| line.contains("unwritten"));
            let first = aside.filter_map(|line| line.split(':').nth(1)?.split('.').next()?.trim().parse().ok()).min();
            assert!(first.is_some_and(|first: usize| first > written + 64), "{written} KiB are written: {output:?}");
        }
    }

    /// Asserts that all members return the same hash at the same revision.
    fn agree(&self) {
        let mut seen = Value::Null;
        self.store.until("the members agree", || {
            let output = self.store.etcdctl(&["endpoint", "hashkv", "-w", "json"]);
            seen = serde_json::from_str(&output.stdout).unwrap_or_default();
            let Some(hashes) = seen.as_array() else { return false };
            let of = |one: &Value| (one["HashKV"]["hash"].clone(), one["HashKV"]["header"]["revision"].clone());
            let Some(first) = hashes.first().map(of) else { return false };
            hashes.len() == self.disks.len() && first.0.is_u64() && hashes.iter().all(|one| of(one) == first)
        });
        println!("    agreed: {seen}");
    }

    /// Every acknowledged write is there, read from each member.
    fn nothing_is_lost(&self, acknowledged: &Acknowledged) {
        let runtime = runtime();
        for at in 0..self.disks.len() {
            let found = runtime.block_on(read_all(&self.address(at)));
            let missing: Vec<&String> =
                acknowledged.iter().filter(|(key, value)| found.get(*key) != Some(value)).map(|(key, _)| key).collect();
            let (lost, all) = (missing.len(), acknowledged.len());
            assert!(missing.is_empty(), "member {at} lost {lost} of {all} acknowledged writes: {missing:?}");
        }
        println!("    {} acknowledged writes, none lost", acknowledged.len());
    }

    fn address(&self, at: usize) -> String {
        format!("http://127.0.0.1:{}", self.store.members[at].client)
    }

    /// Writes until the disks of `members` have lost their power and a little longer; adds what was acknowledged.
    fn write_and_cut(&mut self, round: usize, members: &[usize], acknowledged: &mut Acknowledged) {
        let addresses: Vec<String> = (0..self.disks.len()).map(|at| self.address(at)).collect();
        let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let load = {
            let (stop, count) = (Arc::clone(&stop), Arc::clone(&count));
            std::thread::spawn(move || runtime().block_on(write(round, addresses, stop, count)))
        };
        let wait_for = |least: usize, what: &str| {
            let began = Instant::now();
            while count.load(Ordering::Relaxed) < least && !load.is_finished() {
                assert!(began.elapsed() < DEADLINE, "{what}: {} writes", count.load(Ordering::Relaxed));
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        // Cuts at a different position in the log and snapshot cycle each time.
        wait_for(BEFORE_CUT + 37 * round, "load before the cut");
        self.cut(members);
        if members.len() < self.disks.len() {
            let before = count.load(Ordering::Relaxed);
            wait_for(before + BEFORE_CUT, "the others go on");
        }
        stop.store(true, Ordering::Relaxed);
        let written = load.join().expect("the writers");
        assert!(written.len() >= BEFORE_CUT, "{} writes", written.len());
        acknowledged.extend(written);
        self.start(members);
        self.nothing_is_lost(acknowledged);
        self.agree();
        self.next_write_is_prepared();
    }
}

impl Drop for Powered {
    fn drop(&mut self) {
        // The members must stop before their disks are unmounted, and the home that holds the disks is removed last.
        self.store.kill_all();
        self.disks.clear();
    }
}

fn verify(dir: &Path) -> Ran {
    let mut command = Command::new("timeout");
    ran(command.args(["--kill-after=5", "60"]).arg(pintle()).args(["store", "verify", "--data-dir"]).arg(dir))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Values by key.
type Acknowledged = BTreeMap<String, String>;

/// Runs several writers, each with one write at a time, and returns the acknowledged writes.
async fn write(round: usize, addresses: Vec<String>, stop: Arc<AtomicBool>, count: Arc<AtomicUsize>) -> Acknowledged {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write_one(round, writer, addresses.clone(), Arc::clone(&stop), Arc::clone(&count)));
    }
    let mut all = Acknowledged::new();
    while let Some(written) = writers.join_next().await {
        all.extend(written.expect("a writer"));
    }
    all
}

async fn write_one(
    round: usize,
    writer: usize,
    addresses: Vec<String>,
    stop: Arc<AtomicBool>,
    count: Arc<AtomicUsize>,
) -> Acknowledged {
    let mut written = Acknowledged::new();
    let (mut number, mut member) = (0, writer);
    while !stop.load(Ordering::Relaxed) {
        let address = addresses[member % addresses.len()].clone();
        member += 1;
        let connecting = tokio::time::timeout(Duration::from_millis(500), KvClient::connect(address)).await;
        let Ok(Ok(mut client)) = connecting else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        loop {
            number += 1;
            let key = format!("w/{round}/{writer}/{number}");
            let value = format!("{key}{}", "v".repeat(number * 31 % 2000));
            let put = PutRequest { key: key.clone().into(), value: value.clone().into(), ..PutRequest::default() };
            let response = tokio::time::timeout(Duration::from_secs(2), client.put(put)).await;
            // After any other response, the outcome is unknown.
            let Ok(Ok(_)) = response else { break };
            written.insert(key, value);
            count.fetch_add(1, Ordering::Relaxed);
            if stop.load(Ordering::Relaxed) {
                break;
            }
        }
    }
    written
}

async fn read_all(address: &str) -> BTreeMap<String, String> {
    let client = KvClient::connect(address.to_owned()).await.expect("connect");
    let mut client = client.max_decoding_message_size(usize::MAX);
    let range = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..RangeRequest::default() };
    let found = client.range(range).await.expect("read").into_inner();
    let text = |bytes: &bytes::Bytes| String::from_utf8_lossy(bytes).into_owned();
    found.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

#[test]
fn a_cut_holds_while_another_mount_namespace_has_the_disk() {
    let Some(mut powered) = Powered::new(1) else { return };
    let mut other = Command::new("unshare");
    other.args(["--mount", "sh", "-c", "echo; read end"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut other = other.spawn().expect("unshare");
    other.stdout.take().expect("piped").read_exact(&mut [0]).expect("it has its namespace");
    powered.cut(&[0]);
    other.wait().expect("it ends with its input");
}

#[test]
fn one_member_alone_loses_nothing_that_was_acknowledged() {
    let Some(mut powered) = Powered::new(1) else { return };
    let mut acknowledged = Acknowledged::new();
    for round in 0..5 {
        powered.write_and_cut(round, &[0], &mut acknowledged);
    }
}

#[test]
fn three_members_lose_nothing_when_one_or_all_of_them_are_cut() {
    let Some(mut powered) = Powered::new(3) else { return };
    let mut acknowledged = Acknowledged::new();
    for round in 0..3 {
        let leader = powered.store.leader();
        powered.write_and_cut(2 * round, &[leader], &mut acknowledged);
        powered.write_and_cut(2 * round + 1, &[0, 1, 2], &mut acknowledged);
    }
    let follower = (powered.store.leader() + 1) % 3;
    powered.write_and_cut(6, &[follower], &mut acknowledged);
}
