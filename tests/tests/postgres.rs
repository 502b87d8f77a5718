//! PostgreSQL as a StatefulSet whose node loses power under load: no acknowledged row is lost.
//!
//! The node's whole directory is on a disk whose power is cut. One database has a local volume there, and waits for the
//! node. The other has a CSI volume that both nodes can reach, and moves.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::testing::skip;
use pintle_harness::disks::{self, Disk};
use pintle_tests::driver::Driver;
use pintle_tests::{Cluster, KillOnDrop, can_run_containers, ran, root};
use serde_json::json;

const DRIVER: &str = "disks.example";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const UP: [&str; 6] = ["--port", "0", "--servers", "1", "--agents", "2"];
const START: &str = "[ -d /data/db ] || initdb --no-locale -D /data/db; echo 'host all all all trust' > /tmp/clients
    exec postgres -D /data/db -h '*' -k /tmp -c hba_file=/tmp/clients";

const SHARED: &str = r#"
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disks.example}
spec: {attachRequired: false, podInfoOnMount: true}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: shared, csi: {driver: disks.example, volumeHandle: shared}}
"#;

/// A database, named after the StorageClass of its volume.
struct Database<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    psql: PathBuf,
    url: String,
}

impl<'a> Database<'a> {
    fn make(cluster: &'a Cluster, name: &'static str, postgres: &Path) -> Self {
        let container = json!({ "name": "c", "image": "pintle.local/postgres:1", "command": ["sh", "-c", START],
            "volumeMounts": [{ "name": "data", "mountPath": "/data" }] });
        let stays = (name == "local").then(|| json!([{ "key": OUT_OF_SERVICE, "operator": "Exists" }]));
        let pod = json!({ "metadata": { "labels": { "db": name } }, "spec": { "containers": [container], "tolerations": stays } });
        let claim = json!({ "metadata": { "name": "data" },
            "spec": { "storageClassName": name, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } } });
        let set = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": name },
            "spec": { "selector": { "matchLabels": { "db": name } }, "template": pod, "volumeClaimTemplates": [claim] } });
        let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name },
            "spec": { "type": "LoadBalancer", "selector": { "db": name }, "ports": [{ "port": 5432 }] } });
        cluster.kubectl_with(&["apply", "-f", "-"], &format!("{set}{service}")).ok();
        let address = cluster.fields(&format!("service/{name}"), ".status.loadBalancer.ingress[0].ip").remove(0);
        Self {
            cluster,
            name,
            psql: postgres.join("bin/psql"),
            url: format!("postgres://postgres@{address}?connect_timeout=2"),
        }
    }

    /// Retries a query until the database responds.
    fn ask(&self, query: &str) -> String {
        self.cluster
            .until(&format!("{} answers", self.name), 150, || {
                Some(ran(self.cluster.command(&self.psql).args(["-XAtq", "-c", query, &self.url])))
                    .filter(|output| output.code == 0)
            })
            .stdout
    }

    /// Inserts rows one by one; the number of each that is acknowledged goes into a file.
    fn write(&self) -> KillOnDrop {
        let script = self
            .cluster
            .file(&format!("{}.sql", self.name), b"insert into rows default values returning id \\watch 0.002\n");
        let mut psql = Command::new(&self.psql);
        psql.args(["-XAtq", &self.url, "-f"]).arg(script).stdin(Stdio::null());
        KillOnDrop(psql.stdout(File::create(self.cluster.path(self.name)).expect("a file")).spawn().expect("psql"))
    }

    fn acknowledged(&self) -> BTreeSet<u64> {
        numbers(&fs::read_to_string(self.cluster.path(self.name)).expect("read"))
    }

    fn has_all_rows_on(&self, node: &str) {
        let (stored, acknowledged) = (numbers(&self.ask("select id from rows")), self.acknowledged());
        println!("{}: {} rows acknowledged, {} there", self.name, acknowledged.len(), stored.len());
        assert_eq!(acknowledged.difference(&stored).next(), None, "a row is lost");
        assert_eq!(self.cluster.fields(&format!("pod/{}-0", self.name), ".spec.nodeName"), [node]);
    }
}

fn numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Stops the processes in a network namespace and all that they have started, and returns them.
fn freeze(namespace: &str) -> BTreeSet<u64> {
    let mut waiting = numbers(&ran(Command::new("ip").args(["netns", "pids", namespace])).ok());
    let mut stopped = BTreeSet::new();
    while let Some(pid) = waiting.pop_first() {
        signal(pid, Signal::SIGSTOP);
        stopped.insert(pid);
        waiting.extend(numbers(&ran(Command::new("pgrep").args(["-P", &pid.to_string()])).stdout));
    }
    stopped
}

fn signal(pid: u64, signal: Signal) {
    // It may have ended.
    let _ = kill(Pid::from_raw(pid.try_into().expect("a pid")), signal);
}

/// Simulates a power cut of the first node: no processes, mounts or network remain, and its disk has only the synced
/// data.
fn cut_power(cluster: &Cluster, disk: &Disk) {
    let namespace = cluster.state()["agents"][0]["namespace"].as_str().expect("a namespace").to_owned();
    let settings = fs::read_to_string(disk.at.join("config.yaml")).expect("settings");
    let socket = settings.split_whitespace().find(|word| word.ends_with("containerd.sock")).expect("a socket");
    let run = Path::new(socket).parent().expect("a directory");
    let processes = freeze(&namespace);
    cluster.on_node("w1", &["ip", "link", "delete", "eth0"]).ok();
    Disk::cut(&[disk]).expect("cut");
    processes.iter().for_each(|pid| signal(*pid, Signal::SIGKILL));
    cluster.until("they have ended", 30, || {
        processes.iter().all(|pid| fs::read_link(format!("/proc/{pid}/exe")).is_err()).then_some(())
    });
    let mounts = fs::read_to_string("/proc/self/mounts").expect("mounts");
    let points = mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
    for point in points.filter(|point| point.starts_with(run) || point.starts_with(&disk.at) && *point != disk.at) {
        ran(Command::new("umount").arg("-l").arg(point));
    }
    fs::remove_dir_all(run).expect("removed");
    ran(Command::new("ip").args(["netns", "delete", &namespace])).ok();
}

#[test]
fn no_acknowledged_row_is_lost_with_a_workers_power() {
    let scratch = tempfile::tempdir().expect("directory");
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten().map(|version| version.path());
    let postgres = versions
        .filter(|home| home.join("bin/postgres").exists())
        .max()
        .ok_or("PostgreSQL is not installed".to_owned());
    let postgres = match can_run_containers()
        .and_then(|()| disks::check(scratch.path()).map_err(|error| error.to_string()))
        .and(postgres)
    {
        Ok(postgres) => postgres,
        Err(reason) => return skip(reason),
    };
    let cluster = Cluster::named("postgres");
    // The cluster unmounts it when it is removed, after it has ended what runs there.
    let disk =
        std::mem::ManuallyDrop::new(Disk::make(scratch.path().join("w1.img"), cluster.path("w1")).expect("a disk"));
    cluster.bring_up(&UP);
    let image = scratch.path().join("image.tar");
    ran(Command::new(root().join("tests/postgres-image")).arg(&postgres).arg(&image)).ok();
    cluster.pintle(&["images", "import", image.to_str().expect("path")]).ok();
    // Containerd does not sync what it unpacks.
    ran(Command::new("sync").arg("-f").arg(&disk.at)).ok();
    ran(Command::new("install").args(["-d", "-o", "999"]).arg(scratch.path().join("shared"))).ok();
    let driver = |node: &str| {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
        runtime.block_on(async { Driver::start(DRIVER, node, &cluster.path(&format!("{node}/data")), scratch.path()) });
        runtime
    };
    let [first, _second] = ["w1", "w2"].map(driver);
    cluster.kubectl_with(&["apply", "-f", "-"], SHARED).ok();
    cluster.kubectl(&["cordon", "w2"]).ok();
    let databases = ["local", "shared"].map(|name| Database::make(&cluster, name, &postgres));
    for database in &databases {
        database.ask("create table if not exists rows (id serial primary key)");
    }
    cluster.kubectl(&["uncordon", "w2"]).ok();

    println!("step: the power is cut under load");
    let writers = databases.each_ref().map(Database::write);
    cluster.until("rows are written", 60, || {
        databases.iter().all(|database| database.acknowledged().len() > 500).then_some(())
    });
    cut_power(&cluster, &disk);
    drop((writers, first));

    println!("step: one database moves, once the worker is declared dead");
    cluster.kubectl(&["taint", "node", "w1", &format!("{OUT_OF_SERVICE}:NoExecute")]).ok();
    databases[1].has_all_rows_on("w2");

    println!("step: the other one comes back with its worker");
    disk.power_up().expect("what was not synced is lost");
    cluster.bring_up(&UP);
    databases[0].has_all_rows_on("w1");
}
