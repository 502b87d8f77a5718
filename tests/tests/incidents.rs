//! Regression tests for etcd incidents that need several real members or clock jumps. The others, and the full list,
//! are in `store/src/tests/incidents`.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::sys::signal::Signal;
use pintle_proto::etcdserverpb::auth_client::AuthClient;
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::{AuthenticateRequest, PutRequest, RangeRequest};
use pintle_tests::store::Store;
use serde_json::Value;
use tonic::transport::Channel;

/// How often the leader is frozen.
const ROUNDS: i64 = 6;
const READERS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);
const DEADLINE: Duration = Duration::from_secs(30);

fn client(store: &Store, at: usize) -> KvClient<Channel> {
    let address = format!("http://127.0.0.1:{}", store.members[at].client);
    KvClient::new(Channel::from_shared(address).expect("an address").connect_lazy())
}

async fn read(kv: &mut KvClient<Channel>) -> Option<i64> {
    let request = RangeRequest { key: Bytes::from_static(b"counter"), ..RangeRequest::default() };
    let response = tokio::time::timeout(TIMEOUT, kv.range(request)).await.ok()?.ok()?.into_inner();
    let value = response.kvs.first().map_or("0", |kv| std::str::from_utf8(&kv.value).expect("text"));
    Some(value.parse().expect("a number"))
}

/// Puts `value` through any of these members, retrying until it succeeds.
async fn write(store: &Store, members: &[usize], value: i64) {
    let mut clients: Vec<KvClient<Channel>> = members.iter().map(|at| client(store, *at)).collect();
    let put = || PutRequest {
        key: Bytes::from_static(b"counter"),
        value: Bytes::from(value.to_string()),
        ..PutRequest::default()
    };
    let began = Instant::now();
    loop {
        for kv in &mut clients {
            if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(2), kv.put(put())).await {
                return;
            }
        }
        assert!(began.elapsed() < DEADLINE, "nothing was written: {}", store.log(members[0]));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Offsets a member's wall clock, and returns the file that holds the offset.
fn set_clock(store: &Store, at: usize, seconds: i64) -> String {
    let file = store.home.path().join(format!("clock{at}"));
    std::fs::write(&file, seconds.to_string()).expect("set a clock");
    file.display().to_string()
}

fn start_with_a_clock(store: &mut Store, at: usize, seconds: i64) {
    let (file, library) = (set_clock(store, at, seconds), store.home.path().join("clock.so"));
    if !library.exists() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clock/clock.c");
        let compiled = Command::new("cc").args(["-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(source).status();
        assert!(compiled.expect("run cc").success());
    }
    let library = library.display().to_string();
    store.start_with_env(at, &[], &[("LD_PRELOAD", &library), ("WALL_CLOCK", &file)]);
}

/// Reads as root, with a token that another member issued.
async fn read_with(kv: &mut KvClient<Channel>, token: &str) -> Result<i64, tonic::Status> {
    let mut request =
        tonic::Request::new(RangeRequest { key: Bytes::from_static(b"counter"), ..RangeRequest::default() });
    request.metadata_mut().insert("token", token.parse().expect("a token"));
    kv.range(request).await.map(|response| response.into_inner().count)
}

/// Leases, authentication and ordering do not depend on wall clocks, even if these differ by hours or jump.
#[test]
fn clocks_that_differ_by_hours_and_jump_end_no_lease_and_no_login() {
    const HOUR: i64 = 3600;
    let mut store = Store::new(3);
    for (at, seconds) in [0, 2 * HOUR, -2 * HOUR].into_iter().enumerate() {
        start_with_a_clock(&mut store, at, seconds);
    }
    store.until_all_ready();
    store.etcdctl(&["put", "counter", "1"]).ok();
    let granted = |ttl: &str| store.etcdctl(&["lease", "grant", ttl]).ok().split(' ').nth(1).expect("an id").to_owned();
    let (long, short) = (granted("600"), granted("8"));
    store.etcdctl(&["put", "long", "1", &format!("--lease={long}")]).ok();
    store.etcdctl(&["put", "short", "1", &format!("--lease={short}")]).ok();
    store.enable_auth();
    let root = |arguments: &[&str]| store.etcdctl(&[&["--user=root:secret"], arguments].concat());
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let _inside = runtime.enter();
    let login = |at: usize| {
        let address = format!("http://127.0.0.1:{}", store.members[at].client);
        let channel = Channel::from_shared(address).expect("an address").connect_lazy();
        let request = AuthenticateRequest { name: "root".to_owned(), password: "secret".to_owned() };
        let response = runtime.block_on(AuthClient::new(channel).authenticate(request)).expect("a login");
        response.into_inner().token
    };
    let is_good = |token: &str, at: usize| runtime.block_on(read_with(&mut client(&store, at), token)).is_ok();
    let tokens = [0, 1, 2].map(login);
    for (token, at) in tokens.iter().flat_map(|token| [0, 1, 2].map(|at| (token, at))) {
        store.until("a member knows the login", || is_good(token, at));
    }

    for (at, seconds) in [5 * HOUR, -5 * HOUR, 0].into_iter().enumerate() {
        set_clock(&store, at, seconds);
    }
    assert!(tokens.iter().all(|token| (0..3).all(|at| is_good(token, at))), "a login ended with the clock");
    root(&["put", "counter", "2"]).ok();
    store.until("a lease ends in its time", || root(&["get", "short"]).stdout.is_empty());
    assert_eq!(root(&["get", "long", "--print-value-only"]).ok(), "1\n");
    let left = root(&["lease", "timetolive", &long]).ok();
    assert!(left.contains("granted with TTL(600s)"), "{left}");
}

/// A frozen etcd leader that resumed after it had been replaced served stale reads, confirmed by an earlier ReadIndex
/// round. In pintle a round serves only the reads that were waiting when it began. The test keeps reading at the frozen
/// leader; no read may miss a write that was acknowledged before the read was sent.
#[test]
fn etcd_20418_a_leader_that_was_frozen_answers_no_read_with_what_was() {
    let mut store = Store::new(3);
    store.start_all();
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let acknowledged = Arc::new(AtomicI64::new(0));
    // Per round, the number of reads that were sent to the frozen member and got a response.
    let completed: Arc<Vec<AtomicU64>> = Arc::new((0..=ROUNDS).map(|_| AtomicU64::default()).collect());
    for round in 1..=ROUNDS {
        let leader = store.leader();
        let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
        runtime.block_on(async {
            let stop = Arc::new(AtomicBool::new(false));
            let readers: Vec<_> = (0..READERS)
                .map(|_| {
                    let (mut kv, floor, stop) = (client(&store, leader), Arc::clone(&acknowledged), Arc::clone(&stop));
                    let completed = Arc::clone(&completed);
                    tokio::spawn(async move {
                        while !stop.load(Ordering::Relaxed) {
                            let least = floor.load(Ordering::SeqCst);
                            let Some(found) = read(&mut kv).await else { continue };
                            assert!(found >= least, "read {found} after {least} was acknowledged");
                            if least == round {
                                completed[usize::try_from(round).expect("small")].fetch_add(1, Ordering::Relaxed);
                            }
                        }
                    })
                })
                .collect();
            tokio::time::sleep(Duration::from_millis(100 + 37 * round.unsigned_abs())).await;
            store.signal(leader, Signal::SIGSTOP);
            write(&store, &others, round).await;
            acknowledged.store(round, Ordering::SeqCst);
            // These reads queue at the frozen member, and are the first that it handles.
            let late: Vec<_> = (0..READERS * 4)
                .map(|_| {
                    let mut kv = client(&store, leader);
                    tokio::spawn(async move { read(&mut kv).await })
                })
                .collect();
            tokio::time::sleep(Duration::from_millis(200)).await;
            store.signal(leader, Signal::SIGCONT);
            for read in late {
                let found = read.await.expect("no panic");
                assert!(found.is_none_or(|found| found == round), "read {found:?} after {round} was acknowledged");
            }
            let began = Instant::now();
            while completed[usize::try_from(round).expect("small")].load(Ordering::Relaxed) < 20 {
                assert!(began.elapsed() < DEADLINE, "the member that was frozen answers again");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            stop.store(true, Ordering::Relaxed);
            for reader in readers {
                reader.await.expect("a reader");
            }
        });
    }
}

/// The member list as one member reports it: each name, and whether it is a learner.
fn members_seen_by(store: &Store, at: usize) -> Option<Vec<(String, bool)>> {
    let output = store.etcdctl_of(&[at], &["member", "list", "-w", "json"]);
    let list: Value = serde_json::from_str(&output.stdout).ok().filter(|_| output.code == 0)?;
    let name = |member: &Value| member["name"].as_str().unwrap_or_default().to_owned();
    let mut members: Vec<(String, bool)> = list["members"]
        .as_array()?
        .iter()
        .map(|member| (name(member), member["isLearner"].as_bool().unwrap_or(false)))
        .collect();
    members.sort();
    Some(members)
}

fn id(store: &Store, name: &str) -> String {
    let list = store.json_of(&[0], &["member", "list"]);
    let found = list["members"].as_array().expect("members").iter().find(|member| member["name"] == name);
    format!("{:x}", found.expect("a member")["ID"].as_u64().expect("an id"))
}

/// etcd stored membership in two places, wrote some changes to only one, and used the other after an upgrade: removed
/// members came back, and promoted ones were learners again. pintle has one source: the log, applied in the same write
/// as the data. Removals and promotions survive restarts on every member, also after the log is purged.
#[test]
fn etcd_19557_20967_removed_members_stay_away_and_promoted_ones_go_on_voting() {
    let mut store = Store::growing(4);
    let short = ["--snapshot-count=50", "--snapshot-catchup-entries=5"];
    store.start(0, &short);
    store.until("it serves", || store.etcdctl_of(&[0], &["put", "a", "0"]).code == 0);
    for at in 1..4 {
        let (name, port) = (store.members[at].name.clone(), store.members[at].peer);
        let url = format!("--peer-urls=http://127.0.0.1:{port}");
        let learns: &[&str] = if at == 3 { &["--learner"] } else { &[] };
        store.etcdctl_of(&[0], &[&["member", "add", &name, &url], learns].concat()).ok();
        store.start(at, &short);
        store.until("it is told of", || {
            members_seen_by(&store, 0).is_some_and(|all| all.iter().any(|(one, _)| *one == name))
        });
        if at == 3 {
            let id = id(&store, &name);
            store.until("it is promoted", || store.etcdctl_of(&[0], &["member", "promote", &id]).code == 0);
        }
        store.until("it votes", || members_seen_by(&store, 0).is_some_and(|all| all.contains(&(name.clone(), false))));
    }
    let gone = id(&store, "m1");
    store.etcdctl_of(&[0], &["member", "remove", &gone]).ok();
    assert_eq!(store.ended(1), Some(0), "{}", store.log(1));
    let expected: Vec<(String, bool)> = ["m0", "m2", "m3"].map(|name| (name.to_owned(), false)).into();
    for round in 0..2 {
        let runtime = tokio::runtime::Runtime::new().expect("runtime");
        runtime.block_on(async {
            for value in 0..120 {
                write(&store, &[0, 2, 3], 1000 * round + value).await;
            }
        });
        for at in [0, 2, 3] {
            store.signal(at, Signal::SIGKILL);
            store.ended(at);
        }
        [0, 2, 3].into_iter().for_each(|at| store.start(at, &short));
        for at in [0, 2, 3] {
            store.until("it tells who is a member", || members_seen_by(&store, at).is_some());
            assert_eq!(
                members_seen_by(&store, at).as_ref(),
                Some(&expected),
                "as member {at} tells it, after restart {round}"
            );
        }
    }
    // The promoted member votes: the quorum holds with it when another member is down.
    store.signal(0, Signal::SIGKILL);
    store.ended(0);
    store.until("two of three go on", || store.etcdctl_of(&[2, 3], &["put", "a", "1"]).code == 0);
}
