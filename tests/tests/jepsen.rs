//! `pintle-jepsen` from the command line: real members, real faults, a verdict, and nothing left behind.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::testing::skip;
use pintle_harness::history::{Change, Event, Outcome, Reader, Response};
use pintle_harness::{disks, hosts};
use pintle_tests::store::Store;
use pintle_tests::{Cluster, Ran, home, pintle, ran};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(60);

fn program() -> PathBuf {
    pintle().with_file_name("pintle-jepsen")
}

/// Builds the command, with its own temporary directory.
fn jepsen(temporary: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program());
    command.env("TMPDIR", temporary).arg("--pintle").arg(pintle()).args(arguments);
    command
}

fn left(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("read the directory").flatten();
    let entries = entries.map(|entry| entry.path());
    entries
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("pintle-jepsen-")))
        .collect()
}

fn verdict(out: &Path) -> Value {
    let text = std::fs::read_to_string(out.join("verdict.json")).expect("a verdict");
    serde_json::from_str::<Value>(&text).expect("JSON")[0].take()
}

/// The revision of a put that was acknowledged before a watch showed a later one. Without such a revision the first
/// violation is its loss; without another it may be a later write that built on it, which takes long to shrink.
fn acknowledged_in_time(history: &Path) -> i64 {
    let (mut reader, mut newest) = (Reader::open(history).expect("a history"), 0);
    let (mut acknowledged, mut puts) = (BTreeSet::new(), BTreeSet::new());
    while let Some(record) = reader.next_record().expect("a record") {
        match record.event {
            Event::Shown { revision, changes, .. } => {
                newest = newest.max(revision);
                puts.extend(matches!(changes[..], [Change::Put(_)]).then_some(revision));
            }
            Event::End { outcome: Outcome::Done { revision, answer }, .. } if revision >= newest => {
                let wrote = matches!(answer, Response::Put);
                acknowledged.extend(wrote.then_some(revision));
            }
            _ => (),
        }
    }
    *acknowledged.intersection(&puts).find(|revision| **revision > 150).expect("such a put")
}

#[test]
fn a_store_under_faults_keeps_its_promises_and_the_history_shows_it() {
    let home = home();
    let out = home.path().join("out");
    let mut faults = "kill-leader,pause-leader,cut-leader,kill-all,move-leader".to_owned();
    // Members get their own disks and hosts where possible.
    match hosts::check().and_then(|()| disks::check(home.path())) {
        Ok(()) => faults += ",storm+cut-power-leader,fail-disk-leader",
        Err(why) => skip(format!("in part, no packet or disk faults: {why:#}")),
    }
    let arguments = ["--time", "25s", "--seed", "11", "--faults", &faults, "--heartbeat-interval", "50"];
    let timing = ["--election-timeout", "250", "--out"];
    let mut command = jepsen(home.path(), &[&arguments[..], &timing].concat());
    let output = ran(command.arg(&out));
    assert_eq!(output.code, 0, "{output:?}");
    assert!(output.stdout.contains("Passed: nothing was lost, stale or doubled in "), "{output:?}");
    let verdict = verdict(&out);
    let seen: Vec<_> =
        verdict["faults"].as_array().expect("faults").iter().map(|fault| fault["kind"].as_str()).collect();
    for fault in faults.split(',') {
        assert!(seen.contains(&Some(fault)), "{fault}: {seen:?}");
    }
    assert!(verdict["checked"]["acknowledged_writes"].as_u64() > Some(1000), "{verdict}");
    let page = std::fs::read_to_string(out.join("report.html")).expect("a page");
    assert!(page.contains("pid ") && page.contains("polyline") && !page.contains("http"), "only what is in it");

    // Checking the saved history gives the same verdict, and detects changes to it.
    let history = out.join("pintle.jsonl");
    let again = ran(Command::new(program()).arg("check").arg(&history));
    assert_eq!(again.code, 0, "{again:?}");
    let text = std::fs::read_to_string(&history).expect("a history");
    let lost = format!("\"revision\":{},\"changes\"", acknowledged_in_time(&history));
    let without: Vec<&str> = text.lines().filter(|line| !line.contains(&lost)).collect();
    std::fs::write(&history, without.join("\n") + "\n").expect("write");
    let again = ran(Command::new(program()).arg("check").arg(&history));
    assert!(again.code == 1 && again.stdout.contains("lost"), "{again:?}");
    let short = ran(Command::new(program()).arg("shrink").arg(&history));
    let requests = short.stdout.lines().find_map(|line| line.split_once(" requests are left of ")?.0.parse().ok());
    assert!(short.code == 1 && requests.is_some_and(|requests: usize| requests < 50), "{short:?}");
    assert_eq!(left(home.path()), Vec::<PathBuf>::new());
}

#[test]
fn a_cluster_keeps_the_promises_of_its_api() {
    let cluster = Cluster::up("broken", &["--port", "0", "--runtime", "simulated"]);
    let out = cluster.path("out");
    let faults = "kill-leader,pause-leader,terminate-leader";
    let mut command = cluster.command(&program());
    command.env("TMPDIR", cluster.path("")).arg("--pintle").arg(pintle()).args(["--cluster", cluster.name()]);
    let output = ran(command.args(["--time", "15s", "--seed", "7", "--faults", faults, "--out"]).arg(&out));
    assert!(output.code == 0 && output.stdout.contains("Kubernetes API: Passed"), "{output:?}");
    // Objects of the run are gone, and its Deployment made pods.
    let namespaces = cluster.kubectl(&["get", "namespaces", "-o", "name"]).ok();
    assert!(!namespaces.contains("pintle-jepsen"), "{namespaces}");
    let history = out.join("kubernetes-api.jsonl");
    let text = std::fs::read_to_string(&history).expect("a history");
    assert!(text.matches("\"lives\":true").count() >= 8, "two versions of four pods");

    // A surplus pod is detected, and reported on its own.
    let pod = text.lines().find(|line| line.contains("\"lives\":true")).expect("a pod");
    let mut pod: Value = serde_json::from_str(pod).expect("JSON");
    let mut doubled = String::new();
    for number in 0..6 {
        pod["pod"]["pod"] = format!("doubled-{number}").into();
        doubled.push_str(&format!("{pod}\n"));
    }
    std::fs::write(&history, text + &doubled).expect("write");
    let output = ran(Command::new(program()).arg("shrink").arg(&history));
    assert!(output.code == 1 && output.stdout.contains("which asked for "), "{output:?}");
    assert!(output.stdout.contains("\n0 requests are left of "), "{output:?}");
    let output = ran(Command::new(program()).arg("report").arg(out.join("store.jsonl")).arg("--beside").arg(&history));
    assert!(output.code == 1 && output.stdout.contains("which asked for "), "{output:?}");
}

#[test]
fn simulated_members_keep_their_promises() {
    let home = home();
    let out = home.path().join("out").display().to_string();
    let arguments = ["sim", "--seed", "1", "--seeds", "4", "--time", "60s", "--out", &out];
    let output = ran(Command::new(program()).args(arguments));
    assert!(output.code == 0 && output.stdout.contains("4 seeds, 0.07 simulated hours"), "{output:?}");
}

#[test]
fn simulated_members_survive_their_operators() {
    let home = home();
    for fault in ["many-leases", "lose-majority", "remove-leader", "restore", "wipe-founder", "crash-in-change"] {
        let arguments = ["sim", "--seed", "1", "--time", "30s", "--conditions", "none", "--faults", fault, "--out"];
        let output = ran(Command::new(program()).args(arguments).arg(home.path().join(fault)));
        assert!(output.code == 0 && !output.stdout.contains(" 0 faults"), "{fault}: {output:?}");
    }
}

#[test]
fn wiped_founder_serves_no_empty_store_on_a_slow_network() {
    let home = home();
    let mut command = Command::new(program());
    command.args(["sim", "--seed", "12", "--time", "6m", "--rate", "2", "--faults", "wipe-founder", "--conditions"]);
    command.arg("sync=30ms,rtt=250ms,jitter=20ms,lookup=3000ms,loss=1%,cpu=25%");
    let output = ran(command.arg("--out").arg(home.path().join("out")));
    assert_eq!(output.code, 0, "{output:?}");
}

/// The planned time alone has too few requests to the Kubernetes API for a verdict.
#[test]
fn simulated_members_survive_bit_rot_and_a_slow_apply() {
    let home = home();
    for fault in ["bit-rot", "slow-apply"] {
        let mut command = Command::new(program());
        command.args(["sim", "--seed", "1", "--time", "90s", "--rate", "12", "--conditions", "none"]);
        let output = ran(command.args(["--faults", fault, "--out"]).arg(home.path().join(fault)));
        assert_eq!(output.code, 0, "{fault}: {output:?}");
    }
}

#[test]
fn simulated_members_fail_over_on_slow_disks_and_networks() {
    let home = home();
    for conditions in ["sync=250ms", "rtt=250ms,jitter=20ms,loss=1%", "lookup=3000ms,cpu=5%"] {
        let mut command = Command::new(program());
        command.args(["sim", "--seed", "1", "--time", "60s", "--faults", "cut-power-leader,cut-leader"]);
        let output = ran(command.args(["--conditions", conditions, "--out"]).arg(home.path().join("out")));
        assert!(output.code == 0 && output.stdout.contains(conditions), "{output:?}");
    }
}

#[test]
fn availability_table_counts_the_election_after_a_kill() {
    let home = home();
    let out = home.path().join("out");
    let mut command = jepsen(home.path(), &["availability", "--conditions", "sync=10ms", "--faults", "kill-leader"]);
    let output = ran(command.args(["--time", "10s", "--out"]).arg(&out));
    assert_eq!(output.code, 0, "{output:?}");

    let table = std::fs::read_to_string(out.join("availability.md")).expect("a table");
    let row = table.lines().find_map(|line| line.strip_prefix("| sync=10ms | kill-leader |")).expect("a row");
    let cells: Vec<&str> = row.split_terminator('|').collect();
    assert!(cells.len() == 2 && cells.iter().all(|cell| !cell.starts_with(" 0 /")), "{table}");
    assert_eq!(left(home.path()), Vec::<PathBuf>::new());
}

#[test]
fn what_cannot_be_done_is_said_in_a_sentence() {
    let home = home();
    let out = home.path().join("out").display().to_string();
    let check = |arguments: &[&str], code, text: &str| {
        let output: Ran = ran(&mut jepsen(home.path(), &[arguments, &["--out", &out]].concat()));
        assert!(output.code == code && output.stderr.contains(text), "{arguments:?}: {output:?}");
        assert_eq!(left(home.path()), Vec::<PathBuf>::new(), "{arguments:?}");
    };
    check(&["--time", "soon"], 2, "soon is no time; write 500ms, 90s, 2m or 1h");
    check(&["--expect", "losses=0"], 2, "nothing is called losses");
    check(&["--conditions", "disk=1s"], 2, "there is no condition disk");
    check(&["--members", "0"], 2, "0 is not in 1..=7");
    check(&["--faults", "earthquake"], 2, "there is no fault earthquake; there are kill-leader,");
    check(&["--faults", "kill-node"], 2, "kill-node needs --nodes");
    check(&["--endpoints", "127.0.0.1:1", "--password", "secret"], 2, "--password needs --user");
    check(&["--members", "1", "--faults", "cut-leader"], 2, "cut-leader needs 3 members");
    check(&["sim", "--members", "1", "--faults", "lose-disk"], 2, "lose-disk needs 3 members");
    let output =
        ran(Command::new(program()).env("TMPDIR", home.path()).args(["--pintle", "/nowhere/pintle", "--out", &out]));
    assert!(output.code == 4 && output.stderr.contains("run /nowhere/pintle"), "{output:?}");
    // This binary accepts the flags and exits at once.
    let output = ran(Command::new(program()).env("TMPDIR", home.path()).args(["--pintle", "/bin/true", "--out", &out]));
    assert!(output.code == 4 && output.stderr.contains("m0 ended (exit status: 0)"), "{output:?}");
    let output = ran(Command::new(program()).args(["check", "/etc/passwd"]));
    assert!(output.code == 4 && output.stderr.contains("is no history of pintle-jepsen"), "{output:?}");
    assert_eq!(left(home.path()), Vec::<PathBuf>::new());
}

/// The PIDs that a run has recorded.
fn noted(dir: &Path) -> Vec<i32> {
    let notes = left(dir).first().and_then(|run| std::fs::read_to_string(run.join("left")).ok()).unwrap_or_default();
    notes.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect()
}

fn lives(process: &i32) -> bool {
    let state = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    state.rsplit(')').next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with(" Z"))
}

#[track_caller]
fn until(what: &str, test: impl Fn() -> bool) {
    let began = Instant::now();
    while !test() {
        assert!(began.elapsed() < DEADLINE, "{what}: not in time");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_harness_that_is_killed_leaves_nothing() {
    let home = home();
    let out = home.path().join("out").display().to_string();
    let mut command = jepsen(home.path(), &["--time", "1h", "--faults", "pause-leader", "--out", &out]);
    let mut harness = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start");
    until("three members run", || noted(home.path()).len() == 4);
    let processes = noted(home.path());
    kill(Pid::from_raw(i32::try_from(harness.id()).expect("a pid")), Signal::SIGKILL).expect("kill");
    harness.wait().expect("ended");
    until("its members are gone", || !processes.iter().any(lives));
    until("its directory is gone", || left(home.path()).is_empty());
}

#[test]
fn a_store_of_ones_own_is_tested_by_its_address() {
    let (home, mut store) = (home(), Store::new(1));
    store.start_all();
    let pid = home.path().join("pid");
    std::fs::write(&pid, store.pid(0).to_string()).expect("write");
    // A start script, as a user would write it.
    let start = home.path().join("start");
    let flags = store.flags(0).into_iter().map(|flag| format!("'{flag}'")).collect::<Vec<_>>().join(" ");
    let (program, pid) = (store.program.display(), pid.display());
    std::fs::write(&start, format!("setsid {program} {flags} > /dev/null 2>&1 &\necho $! > {pid}\n")).expect("write");
    let (endpoint, out) = (format!("127.0.0.1:{}", store.members[0].client), home.path().join("out"));
    let kill_it = format!("kill -9 $(cat {pid})");
    // The first start fails, as it does while the old process still holds its ports.
    let start_it = format!("mkdir {0}.tried || sh {0} $MEMBER $ENDPOINT", start.display());
    let mut command = jepsen(home.path(), &["--endpoints", &endpoint, "--kill", &kill_it, "--start", &start_it]);
    // The failed start takes about 15 s, and the verdict needs 500 responses, so the run goes on after it.
    let output = ran(command.args(["--time", "24s", "--faults", "kill-leader", "--out"]).arg(&out));
    let last: i32 = std::fs::read_to_string(home.path().join("pid")).expect("a pid").trim().parse().expect("a pid");
    let keys = store.etcdctl(&["get", "", "--prefix", "--keys-only"]);
    kill(Pid::from_raw(last), Signal::SIGKILL).expect("end the member");
    assert!(output.code == 0 && output.stdout.contains(&format!("{endpoint} does not answer")), "{output:?}");
    assert_eq!(keys.stdout.trim(), "", "its keys are gone");
}

#[test]
fn a_store_with_authentication_needs_a_login_that_stays_out_of_the_report() {
    let (home, mut store) = (home(), Store::new(3));
    store.start_all();
    let endpoints: Vec<_> = store.members.iter().map(|member| format!("127.0.0.1:{}", member.client)).collect();
    let out = home.path().join("out");
    let run = |user: &str| {
        let mut command = jepsen(home.path(), &["--endpoints", &endpoints.join(","), "--time", "5s", "--out"]);
        ran(command.arg(&out).env("ETCDCTL_USER", user))
    };
    // The variable may be meant for another store.
    let output = run("other");
    assert!(output.code == 0 && output.stderr.contains("ETCDCTL_USER is not used"), "{output:?}");
    store.enable_auth();
    for (user, text) in [("", "pass --user"), ("root", "has no password"), ("root:wrong", "refuses user root")] {
        let output = run(user);
        assert!(output.code == 2 && output.stderr.contains(text), "{user}: {output:?}");
    }
    let output = run("root:secret");
    assert!(output.code == 0 && output.stdout.contains("move-leader"), "{output:?}");
    let page = std::fs::read_to_string(out.join("report.html")).expect("a page");
    assert!(page.contains("--user root") && !page.contains("secret"));
}
