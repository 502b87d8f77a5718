//! `pintle store migrate --follow` and `--switch-over` from a real etcd. `make etcd-versions` runs it with 3.6 and 3.7.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::testing::skip;
use pintle_tests::store::Store;
use pintle_tests::{KillOnDrop, Ran, etcd, pintle, ran, tool};
use serde_json::Value;

const ROOT: &str = "--user=root:secret";
/// The id of the lease whose revocation ends the hold, as in the manual.
const HOLD: &str = "70696e746c654844";
/// Long enough for a holder on a busy machine to keep its lock.
const LOCK_TTL: u64 = 10;

struct Migration {
    source: Store,
    target: Store,
}

/// A running `--follow`.
struct Follower {
    process: KillOnDrop,
    log: PathBuf,
}

/// The background process of a switchover, which is killed on drop.
struct Monitor(Pid);

impl Migration {
    fn start(members: usize) -> Option<Self> {
        let programs = etcd::real().map_err(skip).ok()?;
        let (mut source, mut target) = (Store::new(1), Store::new(members));
        source.program = programs.join("etcd");
        source.start(0, &["--bcrypt-cost=4"]);
        target.start_all();
        source.until_all_ready();
        for (key, value) in [("a", "1"), ("a", "2"), ("gone", "1"), ("b", "1")] {
            source.etcdctl(&["put", key, value]).ok();
        }
        source.etcdctl(&["del", "gone"]).ok();
        source.etcdctl(&["compact", "3"]).ok();
        Some(Self { source, target })
    }

    fn arguments(&self, mode: &str, more: &[&str]) -> Vec<String> {
        let urls = |store: &Store| {
            store.members.iter().map(|one| format!("http://127.0.0.1:{}", one.client)).collect::<Vec<_>>().join(",")
        };
        let (from, to) = (format!("--from-etcd={}", urls(&self.source)), format!("--to={}", urls(&self.target)));
        [&["store", "migrate", mode, &from, &to], more].concat().iter().map(|word| (*word).to_owned()).collect()
    }

    fn run(&self, mode: &str, more: &[&str]) -> Ran {
        ran(etcd::command(&pintle()).env("TMPDIR", self.target.home.path()).args(self.arguments(mode, more)))
    }

    /// Returns once the target has caught up.
    fn follow(&self, more: &[&str]) -> Follower {
        let log = self.target.home.path().join("follow.log");
        let mut command = Command::new(pintle());
        command.args(self.arguments("--follow", more)).stderr(File::create(&log).expect("a log"));
        let follower = Follower { process: KillOnDrop(command.spawn().expect("start")), log };
        self.target.until("it follows", || follower.log().contains("lag 0 revisions"));
        follower
    }

    /// Whether keys, revisions, versions and leases are the same on both sides.
    fn is_same(&self, login: &[&str]) -> bool {
        let contents = |store: &Store| {
            let all = store.etcdctl(&[login, &["get", "", "--prefix", "-w", "json"]].concat());
            serde_json::from_str::<Value>(&all.stdout)
                .ok()
                .map(|all| (all["header"]["revision"].clone(), all["kvs"].clone()))
        };
        contents(&self.source).is_some_and(|source| Some(source) == contents(&self.target))
    }

    #[track_caller]
    fn until_caught_up(&self, follower: &Follower) {
        self.target.until("the target has caught up", || {
            let log = follower.log();
            assert!(!log.contains("Error: "), "the follower has failed: {log}");
            self.is_same(&[])
        });
    }

    fn revision(&self) -> i64 {
        self.source.json(&["get", "a"])["header"]["revision"].as_i64().expect("a revision")
    }
}

impl Follower {
    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("the log")
    }

    /// Returns the exit code and the output.
    fn ended(mut self, store: &Store) -> (Option<i32>, String) {
        store.until("the follower ends", || self.process.0.try_wait().expect("wait").is_some());
        (self.process.0.wait().expect("wait").code(), self.log())
    }
}

impl Monitor {
    fn of(summary: &str) -> Self {
        let pid = summary.split_once("Process ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        Self(Pid::from_raw(pid.unwrap_or_else(|| panic!("no process in: {summary}"))))
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = kill(self.0, Signal::SIGKILL);
    }
}

/// Returns a client that holds the lock `name` until it is killed.
fn lock(store: &Store, name: &str) -> KillOnDrop {
    let mut command = Command::new(tool("sid", "etcdctl"));
    command.arg(format!("--endpoints=http://127.0.0.1:{}", store.members[0].client));
    command.args(["lock", name]).arg(format!("--ttl={LOCK_TTL}")).stdout(Stdio::null());
    let holder = KillOnDrop(command.spawn().expect("start"));
    store.until("the lock is taken", || has_prefix(store, name));
    holder
}

fn has_prefix(store: &Store, prefix: &str) -> bool {
    !store.etcdctl(&["get", "--prefix", prefix]).ok().is_empty()
}

/// Waits until a new lease has expired that lasts longer than a lock.
fn outlast_locks(store: &Store) {
    let lease = grant(store, &(2 * LOCK_TTL).to_string());
    store.etcdctl(&["put", "timer", "1", &format!("--lease={lease}")]).ok();
    store.until("a new lease expires", || !has_prefix(store, "timer"));
}

fn metrics(store: &Store) -> String {
    let url = format!("http://127.0.0.1:{}/metrics", store.members[0].client);
    ran(Command::new("curl").args(["--silent", "--max-time", "60", "--noproxy", "*"]).arg(url)).ok()
}

fn grant(store: &Store, seconds: &str) -> String {
    store.etcdctl(&["lease", "grant", seconds]).ok().split(' ').nth(1).expect("an id").to_owned()
}

#[track_caller]
fn assert_has(text: &str, want: &str) {
    assert!(text.contains(want), "{want:?} is not in: {text}");
}

#[test]
fn a_store_under_load_moves_with_its_revisions_and_leases_through_a_failover_of_the_target() {
    let Some(mut migration) = Migration::start(3) else { return };
    let held = grant(&migration.source, "1000");
    migration.source.etcdctl(&["put", "lock", "holder", &format!("--lease={held}")]).ok();
    let follower = migration.follow(&[]);
    assert!(migration.is_same(&[]));
    assert_has(&migration.target.etcdctl(&["put", "own", "1"]).fails(), "read-only while it follows");
    assert_has(&migration.target.etcdctl(&["get", "a", "--rev=2"]).fails(), "has been compacted");

    let leader = migration.target.leader();
    migration.target.signal(leader, Signal::SIGKILL);
    migration.target.ended(leader);
    let short = grant(&migration.source, "5");
    migration.source.etcdctl(&["put", "expires", "1", &format!("--lease={short}")]).ok();
    migration.source.etcdctl(&["put", "large", &"x".repeat(100_000)]).ok();
    migration.source.etcdctl(&["del", "a", "c"]).ok();
    migration.source.etcdctl(&["compact", &(migration.revision() - 1).to_string()]).ok();
    migration.source.until("the lease expires", || migration.source.etcdctl(&["get", "expires"]).ok().is_empty());
    migration.until_caught_up(&follower);
    migration.target.start(leader, &[]);
    migration.target.until("the member is back", || migration.target.etcdctl_of(&[leader], &["get", "a"]).code == 0);

    let (keyless, before, is_over) = (grant(&migration.source, "500"), migration.revision(), AtomicBool::new(false));
    let Migration { source, target } = &migration;
    let switched = std::thread::scope(|scope| {
        let write = || source.etcdctl(&["put", "busy", "1"]).code == 0;
        let is_over = &is_over;
        scope.spawn(move || (0..10_000).take_while(|_| !is_over.load(Ordering::Relaxed) && write()).count());
        source.until("a client writes", || migration.revision() > before);
        let switched = migration.run("--switch-over", &[]);
        is_over.store(true, Ordering::Relaxed);
        switched
    });
    let summary = switched.ok();
    let _monitor = Monitor::of(&summary);
    assert_has(&summary, &format!("Switched over at revision {}", migration.revision()));
    assert!(migration.is_same(&[]));
    assert_has(&source.etcdctl(&["put", "late", "1"]).fails(), "corrupt cluster");
    let (code, output) = follower.ended(target);
    assert_eq!(code, Some(0), "{output}");
    assert_has(&target.etcdctl(&["lease", "keep-alive", "--once", &held]).ok(), "TTL(1000)");
    assert_has(&target.etcdctl(&["lease", "keep-alive", "--once", &keyless]).ok(), "TTL(500)");
    assert_has(&target.etcdctl(&["lease", "list"]).ok(), "found 2 leases");
    assert_eq!(target.json(&["put", "own", "1"])["header"]["revision"], migration.revision() + 1);
    target.etcdctl(&["lease", "revoke", &held]).ok();
    assert_eq!(target.etcdctl(&["get", "lock"]).ok(), "");

    let summary = migration.run("--switch-over", &[]).ok();
    let _second_monitor = Monitor::of(&summary);
    assert_has(&summary, "Switched over already");
    source.etcdctl(&["alarm", "disarm"]).ok();
    source.etcdctl(&["put", "late", "1"]).ok();
    assert_has(&migration.run("--switch-over", &[]).fails(), "the source was written to after the switchover");
}

#[test]
fn a_target_that_misses_a_compaction_right_after_it_has_caught_up_loads_again() {
    let Some(mut migration) = Migration::start(1) else { return };
    let follower = migration.follow(&[]);
    migration.target.kill_all();
    migration.source.etcdctl(&["put", "b", "2"]).ok();
    migration.target.until("the follower has closed its watch", || follower.log().contains("retrying"));
    migration.source.etcdctl(&["put", "b", "3"]).ok();
    migration.source.etcdctl(&["compact", &migration.revision().to_string()]).ok();
    migration.target.start_all();
    migration.until_caught_up(&follower);
    assert_has(&follower.log(), "loading a new snapshot");
}

#[test]
fn users_move_with_their_passwords_also_if_they_change_meanwhile() {
    let Some(migration) = Migration::start(1) else { return };
    let Migration { source, target } = &migration;
    source.enable_auth();
    assert_has(&migration.run("--follow", &["--from-user=root:wrong"]).fails(), "invalid user ID or password");
    let _follower = migration.follow(&["--from-user=root:secret"]);
    assert_has(&target.etcdctl(&["get", "a"]).fails(), "user name is empty");
    for line in ["user add app:pw", "role add reads", "role grant-permission reads read a", "user grant-role app reads"]
    {
        source.etcdctl(&[ROOT].into_iter().chain(line.split(' ')).collect::<Vec<_>>()).ok();
    }
    target.until("the user is there", || target.etcdctl(&["--user=app:pw", "get", "a"]).code == 0);
    source.etcdctl(&[ROOT, "role", "grant-permission", "reads", "write", "own"]).ok();
    migration.run("--switch-over", &["--from-user=root:secret"]).ok();
    assert!(migration.is_same(&[ROOT]));
    target.etcdctl(&["--user=app:pw", "put", "own", "1"]).ok();
    assert_has(&target.etcdctl(&["--user=app:pw", "get", "b"]).fails(), "permission denied");
}

#[test]
fn expired_token_of_the_target_is_replaced_without_starting_over() {
    let Some(mut migration) = Migration::start(1) else { return };
    migration.target = Store::new(1);
    // It expires between two polls of the follower.
    migration.target.start(0, &["--auth-token-ttl=1"]);
    migration.target.until_all_ready();
    let Migration { source, target } = &migration;
    source.enable_auth();
    let follower = migration.follow(&["--from-user=root:secret"]);

    source.etcdctl(&[ROOT, "lease", "grant", "1000"]).ok();
    target.until("a poll copies the lease", || target.etcdctl(&[ROOT, "lease", "list"]).stdout.contains("found 1"));
    assert!(!follower.log().contains("invalid auth token"), "{}", follower.log());
}

#[test]
fn the_same_command_continues_after_a_kill_a_compaction_and_a_dead_source() {
    let Some(mut migration) = Migration::start(1) else { return };
    drop(migration.follow(&[]));
    migration.source.etcdctl(&["put", "b", "2"]).ok();
    assert!(!migration.follow(&[]).log().contains("loaded revision"), "it continues without a snapshot");

    migration.source.etcdctl(&["del", "b"]).ok();
    migration.source.etcdctl(&["put", "c", "1"]).ok();
    migration.source.etcdctl(&["compact", &migration.revision().to_string()]).ok();
    let follower = migration.follow(&["--command-timeout=1s"]);
    migration.until_caught_up(&follower);
    assert_has(&follower.log(), "loading a new snapshot");

    migration.source.kill_all();
    let (code, output) = follower.ended(&migration.target);
    assert_eq!(code, Some(2), "{output}");
    assert_has(&output, "the same command continues the migration");
    migration.source.start(0, &[]);
    migration.source.until("etcd is back", || migration.source.etcdctl(&["put", "d", "1"]).code == 0);
    migration.run("--switch-over", &[]).ok();
    assert!(migration.is_same(&[]));
}

#[test]
fn a_target_that_is_not_empty_or_differs_is_not_opened_and_the_source_stays_writable() {
    let Some(mut migration) = Migration::start(1) else { return };
    migration.target.etcdctl(&["put", "own", "1"]).ok();
    assert_has(&migration.run("--switch-over", &[]).fails(), "the target is not empty");
    assert_eq!(migration.target.etcdctl(&["get", "own"]).ok(), "own\n1\n");

    migration.target = Store::new(1);
    migration.target.start_all();
    drop(migration.follow(&[]));
    // The source loses its data, and gets another history of the same length.
    let revision = migration.revision();
    migration.source.kill_all();
    std::fs::remove_dir_all(migration.source.home.path().join("m0")).expect("remove the data");
    migration.source.start(0, &[]);
    migration.source.until("etcd is back", || migration.source.etcdctl(&["get", "a"]).code == 0);
    assert_has(&migration.run("--switch-over", &[]).fails(), "it was restored");
    while migration.revision() < revision {
        migration.source.etcdctl(&["put", "other", "1"]).ok();
    }
    let refused = migration.run("--switch-over", &[]).fails();
    assert_has(&refused, &format!("the hashes of revision {revision} differ"));
    assert!(!refused.contains("stopping writes"), "the hashes are compared before the freeze: {refused}");
    migration.source.etcdctl(&["put", "other", "2"]).ok();
    assert_has(&migration.target.etcdctl(&["put", "own", "1"]).fails(), "read-only");
}

#[test]
fn switchover_compares_a_source_that_writes_deletes_and_compacts_meanwhile() {
    let Some(migration) = Migration::start(1) else { return };
    let _follower = migration.follow(&[]);
    let is_over = AtomicBool::new(false);
    let first = migration.revision();
    let switched = std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in (0..1000_i64).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                // These fail once the source is frozen.
                let _ = migration.source.etcdctl(&["put", "busy/1", "1"]);
                let _ = migration.source.etcdctl(&["put", "busy/2", ""]);
                let _ = migration.source.etcdctl(&["del", "--prefix", "busy/"]);
                let _ = migration.source.etcdctl(&["compact", &(first + round).to_string()]);
            }
        });
        migration.source.until("there is history to compact", || migration.revision() > first + 30);
        let switched = migration.run("--switch-over", &[]);
        is_over.store(true, Ordering::Relaxed);
        switched
    });
    assert_has(&switched.ok(), "equal changes since");
    // etcd's own hash would have blocked its writes.
    assert_has(&metrics(&migration.source), "etcd_mvcc_hash_rev_duration_seconds_count 0");
    let hash = |store: &Store| store.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].as_u64().expect("a hash");
    assert_eq!(hash(&migration.source), hash(&migration.target));
}

#[test]
fn lock_of_a_client_on_the_source_is_kept_until_the_client_or_the_source_stops() {
    let Some(mut migration) = Migration::start(1) else { return };
    let _stays = lock(&migration.source, "stays");
    let dies = lock(&migration.source, "dies");
    let _monitor = Monitor::of(&migration.run("--switch-over", &[]).ok());

    drop(dies);
    migration.target.until("the dead client's lock is free", || !has_prefix(&migration.target, "dies"));
    assert!(has_prefix(&migration.target, "stays"), "a second client could take the lock");

    migration.source.kill_all();
    migration.target.until("the other lock is free", || !has_prefix(&migration.target, "stays"));
}

#[test]
fn lock_of_a_client_that_returns_to_the_source_is_kept_until_the_client_stops() {
    let Some(migration) = Migration::start(1) else { return };
    let target = &migration.target;
    let holder = lock(&migration.source, "returns");
    let _monitor = Monitor::of(&migration.run("--switch-over", &[]).ok());
    let key = target.etcdctl(&["get", "--prefix", "--keys-only", "returns/"]).ok();
    target.etcdctl(&["lease", "keep-alive", "--once", key.trim().trim_start_matches("returns/")]).ok();

    outlast_locks(target);
    assert!(has_prefix(target, "returns"), "a second client could take the lock");
    drop(holder);
    target.until("the lock is free", || !has_prefix(target, "returns"));
}

#[test]
fn lock_of_a_client_on_the_source_survives_a_killed_command_and_a_restarted_target() {
    let Some(mut migration) = Migration::start(1) else { return };
    let _stays = lock(&migration.source, "stays");
    drop(Monitor::of(&migration.run("--switch-over", &[]).ok()));
    migration.target.kill_all();
    migration.target.start_all();
    migration.target.until("the target is back", || migration.target.etcdctl(&["put", "own", "1"]).code == 0);

    outlast_locks(&migration.target);
    assert!(has_prefix(&migration.target, "stays"), "a second client could take the lock");
    migration.target.until("it names the remedy", || migration.target.log(0).contains(&format!("revoke {HOLD}")));
    assert_has(&metrics(&migration.target), "pintle_store_migration_held_leases 1");

    migration.source.kill_all();
    migration.target.etcdctl(&["lease", "revoke", HOLD]).ok();
    migration.target.until("the lock is free", || !has_prefix(&migration.target, "stays"));
}
