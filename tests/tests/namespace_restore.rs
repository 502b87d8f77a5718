//! A deleted namespace comes back with the data of its local volumes, as long as their node has room to keep them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use k8s_openapi::jiff::Timestamp;
use pintle_base::testing::skip;
use pintle_tests::{Cluster, Ran, can_run_containers, pintle, ran, root, tools};
use serde_json::{Value, json};

/// Of the disk for volumes. The agent keeps deleted ones while half of it is free.
const DISK_MEBIBYTES: usize = 256;

const REFUSE_VOLUMES: &str = "---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: refuse}, webhooks: [
 {name: refuse.example.com, clientConfig: {service: {namespace: default, name: absent}}, sideEffects: None,
  admissionReviewVersions: [v1], rules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [persistentvolumes]}]}]}
";

/// Starts a cluster whose node has a small disk for volumes, so that this machine's free space does not matter.
fn start(name: &str) -> Cluster {
    let cluster = Cluster::up_steady(name, &["--port", "0", "--servers", "1", "--agents", "1"]);
    let disk = volumes(&cluster);
    fs::create_dir_all(&disk).expect("mkdir");
    ran(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={DISK_MEBIBYTES}m"), "tmpfs"]).arg(disk)).ok();
    cluster
}

fn volumes(cluster: &Cluster) -> PathBuf {
    cluster.path("w1/data/local-volumes")
}

fn in_shop(cluster: &Cluster, line: &str) -> Ran {
    let words: Vec<&str> = ["-n", "shop"].into_iter().chain(line.split(' ')).collect();
    cluster.kubectl(&words)
}

/// Retries a command in `pod` until it succeeds.
fn exec(cluster: &Cluster, pod: &str, command: &[&str]) -> String {
    let arguments = [&["-n", "shop", "exec", pod, "--"], command].concat();
    cluster
        .until(&format!("{command:?} works"), 240, || Some(cluster.kubectl(&arguments)).filter(|ran| ran.code == 0))
        .stdout
}

/// Deletes the namespace, and returns a moment at which it was whole.
fn delete_shop(cluster: &Cluster) -> Timestamp {
    let moment = Timestamp::now();
    cluster.kubectl(&["delete", "namespace", "shop", "--wait=false"]).ok();
    cluster.until("the namespace is gone", 240, || (in_shop(cluster, "get namespace shop").code != 0).then_some(()));
    moment
}

fn wait_until_volumes_are_deleted(cluster: &Cluster) {
    cluster.until("the volumes are deleted", 120, || in_shop(cluster, "get pv -o name").ok().is_empty().then_some(()));
}

fn restore(cluster: &Cluster, moment: Timestamp, flags: &[&str]) -> Ran {
    ran(cluster.command(&pintle()).args(["restore", "--namespace", "shop", "--to", &moment.to_string()]).args(flags))
}

/// All objects of the namespace and its volumes, without what is new in any recreated object.
fn objects(cluster: &Cluster) -> Vec<Value> {
    let kinds = "secrets,configmaps,serviceaccounts,services,statefulsets,controllerrevisions,pods,pvc,pv";
    let get = |what| -> Value {
        serde_json::from_str(&in_shop(cluster, &format!("get {what} -o json --show-managed-fields")).ok())
            .expect("JSON")
    };

    let mut objects = get(kinds)["items"].as_array().expect("items").clone();
    objects.push(get("namespace/shop"));
    for object in &mut objects {
        // Controllers write these objects again, in steps that depend on timing.
        let is_made_by_controller = ["Pod", "PersistentVolume", "PersistentVolumeClaim", "ControllerRevision"]
            .iter()
            .any(|kind| object["kind"] == *kind);
        if is_made_by_controller {
            object["metadata"]["managedFields"] = Value::Null;
        }
        remove_everywhere(object, &["uid", "resourceVersion", "creationTimestamp", "generation", "time", "status"]);
    }
    objects
}

fn remove_everywhere(value: &mut Value, keys: &[&str]) {
    match value {
        Value::Object(fields) => {
            fields.retain(|key, _| !keys.contains(&key.as_str()));
            fields.values_mut().for_each(|field| remove_everywhere(field, keys));
        }
        Value::Array(items) => {
            items.retain(|item| item["subresource"] != "status");
            items.iter_mut().for_each(|item| remove_everywhere(item, keys));
        }
        _ => (),
    }
}

fn find_programs() -> Result<(PathBuf, PathBuf), String> {
    can_run_containers()?;
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten().map(|version| version.path());
    let postgres = versions.filter(|home| home.join("bin/postgres").exists()).max();
    let helm = Some(tools().join("kubernetes-helm/bin/helm")).filter(|helm| helm.exists());
    Ok((
        postgres.ok_or("PostgreSQL is not installed")?,
        helm.ok_or("Helm is missing; `scripts/setup addons` fetches it")?,
    ))
}

fn helm(cluster: &Cluster, program: &Path, verb: &str, flags: &[&str]) {
    let chart = root().join("tests/shop-chart");
    ran(cluster.command(program).args([verb, "shop"]).arg(chart).args(["-n", "shop"]).args(flags)).ok();
}

#[test]
fn postgresql_from_helm_comes_back_with_its_rows_and_can_be_upgraded() {
    let (postgres, program) = match find_programs() {
        Ok(programs) => programs,
        Err(reason) => return skip(reason),
    };
    let cluster = start("restore-helm");
    let image = cluster.path("image.tar");
    ran(Command::new(root().join("tests/postgres-image")).arg(postgres).arg(&image)).ok();
    cluster.pintle(&["images", "import", image.to_str().expect("path")]).ok();

    let query = |sql: &str| exec(&cluster, "db-0", &["psql", "-XAtq", "-c", sql]);
    let rows = || query("select count(*), md5(string_agg(item, ',' order by id)) from orders");
    helm(&cluster, &program, "install", &["--create-namespace"]);
    query("create table if not exists orders as select id, random()::text item from generate_series(1, 5000) id");
    let (objects_before, rows_before) = (objects(&cluster), rows());
    assert!(rows_before.starts_with("5000|"), "{rows_before}");

    let moment = delete_shop(&cluster);
    let forecast = restore(&cluster, moment, &["--dry-run"]).ok();
    assert!(forecast.contains("with its volume, which node w1 has kept"), "{forecast}");
    assert_eq!(in_shop(&cluster, "get pv -o name").ok(), "");
    println!("{}", restore(&cluster, moment, &[]).ok());

    assert_eq!(rows(), rows_before);
    let objects_after = objects(&cluster);
    assert_eq!(objects_after.len(), objects_before.len());
    for (after, before) in objects_after.iter().zip(&objects_before) {
        assert!(after == before, "after:\n{after:#}\nbefore:\n{before:#}");
    }

    // Helm applies on the server. Without its old managers, it would conflict on one field and leave the other.
    helm(&cluster, &program, "upgrade", &["--set", "maxConnections=30,banner="]);
    assert_eq!(in_shop(&cluster, "get configmap db -o jsonpath={.data}").ok(), r#"{"max-connections":"30"}"#);
    cluster.until("the pod is replaced", 240, || (query("show max_connections") == "30\n").then_some(()));
    assert_eq!(rows(), rows_before);
}

/// Creates the namespace with the StatefulSet of the volume guide, which appends a line to a file at each start.
fn create_visits(cluster: &Cluster) {
    cluster.kubectl(&["create", "namespace", "shop"]).ok();
    in_shop(cluster, &format!("apply -f {}", root().join("examples/visits.yaml").display())).ok();
}

fn note(cluster: &Cluster) -> String {
    exec(cluster, "visits-0", &["sh", "-c", "touch /data/note; cat /data/note"])
}

fn write_note(cluster: &Cluster) {
    exec(cluster, "visits-0", &["sh", "-c", "echo kept > /data/note"]);
}

fn count_kept(cluster: &Cluster) -> usize {
    let list = cluster.kubectl_retrying(&["get", "--raw", "/api/v1/nodes/w1/proxy/deleted-volumes"]);
    serde_json::from_str::<Value>(&list).expect("JSON")["items"].as_array().expect("items").len()
}

#[test]
fn deleted_volume_is_only_for_a_restore_and_only_while_there_is_room() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = start("restore-volume");
    create_visits(&cluster);
    write_note(&cluster);
    let volume: Value = serde_json::from_str(&in_shop(&cluster, "get pv -o jsonpath={.items[0]}").ok()).expect("JSON");

    println!("step: a restore of the whole cluster brings the volume back");
    let backup = cluster.path("saved.backup").display().to_string();
    ran(cluster.command(&pintle()).args(["backup", "save", &backup])).ok();
    delete_shop(&cluster);
    wait_until_volumes_are_deleted(&cluster);
    cluster.pintle(&["cluster", "kill", "s1"]).ok();
    ran(cluster.command(&pintle()).args(["restore", &backup, "--config"]).arg(cluster.path("s1/config.yaml"))).ok();
    cluster.pintle(&["cluster", "start", "s1"]).ok();
    assert_eq!(note(&cluster), "kept\n");

    println!("step: a namespace and a PV of the same names do not get it, also from a new leader");
    let moment = delete_shop(&cluster);
    wait_until_volumes_are_deleted(&cluster);
    let mut copy = json!({"apiVersion": "v1", "kind": "PersistentVolume", "spec": volume["spec"],
        "metadata": {"name": volume["metadata"]["name"], "annotations": volume["metadata"]["annotations"]}});
    copy["spec"]["claimRef"] = json!({"namespace": "shop", "name": "data-visits-0"});
    cluster.kubectl_with(&["create", "-f", "-"], &copy.to_string()).ok();
    cluster.pintle(&["cluster", "kill", "s1"]).ok();
    cluster.pintle(&["cluster", "start", "s1"]).ok();
    create_visits(&cluster);
    cluster.until("the pod finds no directory", 240, || {
        in_shop(&cluster, "get events").stdout.contains("is not a directory").then_some(())
    });
    assert_eq!(count_kept(&cluster), 1);
    let moment_of_copy = delete_shop(&cluster);
    wait_until_volumes_are_deleted(&cluster);
    let refused = restore(&cluster, moment_of_copy, &[]);
    assert!(refused.stdout.contains("only an earlier volume of that name"), "{refused:?}");
    restore(&cluster, moment, &["--dry-run"]).ok();

    println!("step: a restore that cannot create the PV leaves the volume among the deleted ones");
    cluster.kubectl_with(&["create", "-f", "-"], REFUSE_VOLUMES).ok();
    let failed = restore(&cluster, moment, &[]);
    assert!(failed.stdout.contains("create its PersistentVolume"), "{failed:?}");
    assert_eq!(count_kept(&cluster), 1);
    cluster.kubectl(&["delete", "validatingwebhookconfiguration", "refuse"]).ok();
    delete_shop(&cluster);

    println!("step: the volume is discarded when its disk fills");
    fs::write(volumes(&cluster).join("filler"), vec![1; (DISK_MEBIBYTES * 3 / 4) << 20]).expect("write");
    cluster.until("the node says so", 120, || {
        cluster.kubectl(&["get", "events", "-A"]).stdout.contains("DeletedVolumeDiscarded").then_some(())
    });
    assert_eq!(count_kept(&cluster), 0);

    println!("step: its workload starts only on request");
    let refused = restore(&cluster, moment, &[]);
    assert!(refused.code == 1 && refused.stdout.contains("its data is gone"), "{refused:?}");
    in_shop(&cluster, "get namespace shop").fails();
    restore(&cluster, moment, &["--allow-empty-volumes"]).ok();
    assert_eq!(note(&cluster), "");
}

#[test]
fn deleted_volume_is_not_kept_if_that_is_turned_off() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = start("restore-off");
    let file = cluster.path("s1/config.yaml");
    cluster.pintle(&["cluster", "kill", "s1"]).ok();
    fs::write(&file, fs::read_to_string(&file).expect("read") + "\nbackup: {keep-volumes: false}\n").expect("write");
    cluster.pintle(&["cluster", "start", "s1"]).ok();

    create_visits(&cluster);
    write_note(&cluster);
    delete_shop(&cluster);
    wait_until_volumes_are_deleted(&cluster);
    cluster.until("the files are gone", 120, || {
        fs::read_dir(volumes(&cluster)).expect("list").next().is_none().then_some(())
    });
}
