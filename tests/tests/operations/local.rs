//! A local cluster with real containers changes all its servers while clients write and watch, is restored, and rotates
//! its CA.

use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use pintle_base::clock::Instant;
use pintle_base::task::Group;
use pintle_base::testing::skip;
use pintle_client::SharedReflector;
use pintle_client::reflector::Selection;
use pintle_tests::{Cluster, can_run_containers, pintle, ran};

use crate::operations::backups::LEDGER;

const CLIENTS: u32 = 5;
const WRITES_PER_SECOND: u32 = 50;

#[test]
fn servers_come_and_go_and_a_restore_keeps_containers_and_volumes() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("local", &["--port", "0", "--agents", "1"]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    let _entered = runtime.enter();
    let (load, reading) = (Group::new("load"), Group::new("reading"));
    let container =
        "image: 'pintle.local/busybox:1', command: [sleep, '3600'], volumeMounts: [{name: data, mountPath: /data}]";
    cluster.kubectl_with(&["apply", "-f", "-"], &LEDGER.replace("image: 'pintle.local/busybox:1'", container)).ok();
    // Needs the agent's session, and shows the process that has run since the start.
    let exec = |script: &str| {
        cluster.until("exec works", 60, || {
            Some(cluster.kubectl(&["exec", "ledger-0", "--", "sh", "-c", script]))
                .filter(|ran| ran.code == 0)
                .map(|ran| ran.stdout)
        })
    };
    let state = "cat /data/balance; cut -d' ' -f22 /proc/1/stat";
    let before = exec(&format!("echo 42 > /data/balance; {state}"));
    let client = runtime.block_on(cluster.client(&reading));
    let watch = SharedReflector::<ConfigMap>::start(client.clone(), Selection::all(), &reading);
    let (log, began) = (cluster.write(CLIENTS, WRITES_PER_SECOND, &load), Instant::now());

    let change = |line: &str| {
        let words: Vec<&str> = ["cluster"].into_iter().chain(line.split(' ')).collect();
        let (done, written) = (cluster.pintle(&words), log.writes().len());
        assert_eq!(done.code, 0, "{line}: {done:?}\n{}", cluster.logs());
        cluster.until("clients write", 30, || (log.writes().len() > written + 25).then_some(()));
    };
    // 3 → 5 → 3 → 1: none of the servers that the agent was configured with is left.
    ["add-server", "add-server", "remove-server s1", "remove-server s2", "remove-server s3", "remove-server s4"]
        .into_iter()
        .for_each(change);
    assert_eq!(exec(state), before);
    // → 3, and a dead one is replaced at new ports.
    ["add-server", "add-server", "kill s5", "remove-server s5", "add-server"].into_iter().for_each(change);
    println!("{} writes; the longest pause was {:?}", log.writes().len(), log.longest_gap(began, Instant::now()));
    runtime.block_on(load.stop(Duration::from_secs(10))).expect("the load ends");
    let is_watched = |name: &str| watch.list().iter().any(|it| it.metadata.name.as_deref() == Some(name));
    let last = log.writes().last().expect("a write").name.clone();
    cluster.until("the watch has the last write", 30, || is_watched(&last).then_some(()));
    cluster.pintle(&["status"]).ok();

    let backup = cluster.path("saved.backup").display().to_string();
    ran(cluster.command(&pintle()).args(["backup", "save", &backup])).ok();
    cluster.kubectl(&["create", "configmap", "lost"]).ok();
    cluster.until("the watch has the write after the backup", 30, || is_watched("lost").then_some(()));
    for server in ["s1", "s2", "s3"] {
        cluster.pintle(&["cluster", "kill", server]).ok();
        std::fs::remove_dir_all(cluster.path(server).join("data")).expect("remove the data");
    }
    ran(cluster.command(&pintle()).args(["restore", &backup, "--config"]).arg(cluster.path("s1/config.yaml"))).ok();
    cluster.pintle(&["cluster", "start", "s1"]).ok();
    cluster.until("the watch has listed again", 60, || (!is_watched("lost")).then_some(()));
    for line in [&["remove-server", "s2"][..], &["remove-server", "s3"], &["add-server"]] {
        cluster.pintle(&[&["cluster"], line].concat()).ok();
    }
    assert_eq!(
        runtime.block_on(log.lost(&client, "default")).expect("list"),
        Vec::<String>::new(),
        "acknowledged writes"
    );

    // The servers share their keys, and the balancer has a certificate too.
    ran(cluster.command(&pintle()).args(["rotate", "ca"])).ok();
    assert_eq!(exec(state), before, "the container and its volume");
    cluster.until("the status is healthy", 30, || (cluster.pintle(&["status"]).code == 0).then_some(()));
}
