//! Compares `/metrics` with a real etcd after the same workload. Every etcd metric must exist with the same name, type
//! and labels, except those in [`ABSENT`], and request counters must have the same values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use pintle_base::testing::skip;
use pintle_tests::store::Store;
use pintle_tests::{KillOnDrop, etcd, ran, tool};

/// Prefixes of etcd metrics that pintle lacks, with the reason.
const ABSENT: &[(&str, &str)] = &[
    ("go_", "of Go's runtime"),
    ("promhttp_", "of Go's library for metrics"),
    ("process_network_", "of Go's library for metrics"),
    ("process_virtual_memory_max_bytes", "of Go's library for metrics"),
    ("etcd_server_go_version", "there is none"),
    ("etcd_grpc_proxy_", "of another program, which only has them in common"),
    ("etcd_debugging_store_", "of version 2 of the protocol"),
    ("etcd_debugging_snap_save_", "of version 2 of the protocol"),
    ("etcd_debugging_disk_backend_commit_", "parts of a write of bbolt"),
    ("etcd_debugging_mvcc_index_compaction_pause_", "no index is in memory that could be compacted"),
];

/// Metrics that must have the same values. The others depend on time, sizes or peer traffic.
const SAME: &[&str] = &[
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total_sum",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_network_known_peers",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_is_learner",
    "etcd_server_learner_promote_successes",
    "etcd_server_version",
    "etcd_cluster_version",
];

/// A metric family: its type, its label names, and its values by labels.
#[derive(Default, Debug)]
struct Family {
    kind: String,
    labels: BTreeSet<String>,
    values: BTreeMap<String, f64>,
}

type Families = BTreeMap<String, Family>;

fn scrape(store: &Store, at: usize) -> Families {
    let mut families = Families::new();
    let mut current = String::new();
    for line in get(store, at, "/metrics").lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').expect("a name and a kind");
            name.clone_into(&mut current);
            kind.clone_into(&mut families.entry(current.clone()).or_default().kind);
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').expect("a name and a value");
            let family = families.get_mut(&current).expect("its kind came before it");
            let labels = series.split_once('{').map_or("", |(_, labels)| labels.trim_end_matches('}'));
            let names = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0.to_owned()));
            family.labels.extend(names);
            family.values.insert(series.to_owned(), value.parse().expect("a number"));
        }
    }
    families
}

fn get(store: &Store, at: usize, path: &str) -> String {
    let url = format!("http://127.0.0.1:{}{path}", store.members[at].client);
    ran(Command::new("curl").args(["--silent", "--show-error", "--max-time", "30", &url])).ok()
}

/// A cluster that has done a little of everything.
fn used(program: Option<&Path>) -> Store {
    let mut store = Store::growing(2).steady();
    if let Some(program) = program {
        program.clone_into(&mut store.program);
    }
    store.start(0, &[]);
    store.until("it serves", || store.log(0).contains("ready to serve client requests"));
    let run = |store: &Store, line: &str| store.etcdctl_of(&[0], &line.split(' ').collect::<Vec<_>>()).ok();
    for line in
        ["put a 1", "put a 2", "put b 1", "get a", "get a --prefix", "del b", "lease grant 100 --write-out=json"]
    {
        run(&store, line);
    }
    let granted = run(&store, "lease grant 50 --write-out=json");
    let granted: serde_json::Value = serde_json::from_str(&granted).expect("JSON");
    let id = format!("{:x}", granted["ID"].as_i64().expect("an id"));
    for line in
        [&format!("put c 1 --lease={id}"), &format!("lease keep-alive {id} --once"), &format!("lease revoke {id}")]
    {
        run(&store, line);
    }
    for line in ["compaction 4", "defrag", "endpoint hashkv", "endpoint health", "alarm list", "user add u:p"] {
        run(&store, line);
    }
    run(&store, &format!("snapshot save {}", store.home.path().join("saved.db").display()));
    for path in ["/health", "/livez", "/readyz"] {
        get(&store, 0, path);
    }
    let peer = format!("--peer-urls=http://127.0.0.1:{}", store.members[1].peer);
    run(&store, &format!("member add m1 {peer} --learner"));
    let members = store.json_of(&[0], &["member", "list"]);
    let learner = members["members"].as_array().expect("a list").iter().find(|one| one["isLearner"] == true);
    let learner = format!("{:x}", learner.expect("a learner")["ID"].as_u64().expect("an id"));
    store.etcdctl_of(&[0], &["member", "promote", &learner]).fails(); // it has not caught up
    store.start(1, &[]);
    store.until("the learner votes", || store.etcdctl_of(&[0], &["member", "promote", &learner]).code == 0);
    store
}

/// Starts a watch at a past revision, and waits until it has caught up. Each revision changed one key.
fn watching(store: &Store) -> KillOnDrop {
    let spawned = Command::new(tool("sid", "etcdctl"))
        .arg(format!("--endpoints=127.0.0.1:{}", store.members[0].client))
        .args(["watch", "", "--prefix", "--rev=5"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn();
    let watch = KillOnDrop(spawned.expect("start a watch"));
    store.until("the watch has received everything", || {
        let families = scrape(store, 0);
        let value = |name: &str| families[name].values[name];
        value("etcd_debugging_mvcc_events_total") >= value("etcd_debugging_mvcc_current_revision") - 4.0
            && value("etcd_debugging_mvcc_slow_watcher_total") == 0.0
    });
    watch
}

#[test]
fn everything_is_measured_that_etcd_measures_and_counted_as_it_counts() {
    let programs = match etcd::real() {
        Ok(programs) => programs,
        Err(why) => return skip(why),
    };
    let stores = [used(Some(&programs.join("etcd"))), used(None)];
    let _watches = stores.each_ref().map(watching);
    // The round-trip time to the peer is measured every few seconds.
    let measured = |families: &Families| {
        families.get("etcd_network_active_peers").is_some_and(|family| family.values.values().any(|value| *value > 0.0))
    };
    for store in &stores {
        store.until("the other member answers", || measured(&scrape(store, 0)));
    }
    let [want, got] = stores.each_ref().map(|store| scrape(store, 0));
    let mut differences = String::new();
    for (name, family) in &want {
        if ABSENT.iter().any(|(beginning, _)| name.starts_with(beginning)) {
            assert!(!got.contains_key(name), "{name} is there by now");
            continue;
        }
        let Some(ours) = got.get(name) else {
            differences += &format!("{name} is missing, {}\n", family.kind);
            continue;
        };
        if (&ours.kind, &ours.labels) != (&family.kind, &family.labels) {
            differences +=
                &format!("{name}: {} {:?}, not {} {:?}\n", ours.kind, ours.labels, family.kind, family.labels);
        }
        let counted = |series: &str| {
            let plain = series.split('{').next().unwrap_or_default();
            SAME.contains(&plain) || (series.starts_with("grpc_server_") && series.contains("etcdserverpb.KV"))
        };
        for (series, value) in family.values.iter().filter(|(series, _)| counted(series)) {
            if ours.values.get(series) != Some(value) {
                differences += &format!("{series}: {:?}, not {value}\n", ours.values.get(series));
            }
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn member_logs_its_readiness_and_the_state_of_its_peers() {
    let mut store = Store::new(3).steady();
    store.start_all();

    // A member that has logged its readiness needs no quorum for a serializable read.
    for at in [0, 1] {
        store.signal(at, Signal::SIGKILL);
        store.ended(at);
    }
    store.etcdctl_of(&[2], &["get", "key", "--consistency=s"]).ok();

    let last_state_is = |store: &Store, state: &str| {
        let log = store.log(2);
        let last = log.lines().rfind(|line| line.contains("peer is ") && line.contains("\"m0\""));
        last.is_some_and(|line| line.contains(state))
    };
    store.until("the loss is logged", || last_state_is(&store, "peer is unreachable"));
    store.start(0, &[]);
    store.until("the return is logged", || last_state_is(&store, "peer is reachable"));

    // Founders are refused until they have the cluster's history, which is no reason for a warning.
    for log in (0..3).map(|at| store.log(at)) {
        let is_refusal = |line: &str| line.contains("peer is unreachable") && line.contains("another history");
        assert!(!log.lines().any(is_refusal), "{log}");
    }
}
