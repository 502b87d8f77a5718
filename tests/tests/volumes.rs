//! PVCs and volumes with real containers: data outlives pods, is deleted with its PVC, and a PVC that cannot be bound
//! says why.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, ran, root};
use serde_json::{Value, json};

#[test]
fn data_stays_with_its_claim() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up("volumes", &["--port", "0", "--servers", "1", "--agents", "2"]);
    a_set_keeps_its_data(&cluster);
    a_clone_has_the_data_of_its_source(&cluster);
    a_claim_of_ones_own(&cluster);
    a_pod_brings_its_own_claim(&cluster);
    what_cannot_be_had_says_why(&cluster);
    an_image_volume_follows_its_pull_policy(&cluster);
    a_stopped_cluster_keeps_the_administrators_disk(&cluster);
}

#[test]
fn hung_file_system_blocks_only_the_pods_that_use_it() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    if !Path::new("/dev/fuse").exists() {
        return skip("/dev/fuse is missing");
    }
    let cluster = Cluster::up("hung-mount", &["--port", "0", "--servers", "1", "--agents", "1"]);
    let volume = cluster.path("volume");
    let hung = HungMount::at(volume.join("hung"));
    let create = |name: &str, sub_path: &str| {
        let mount = json!({"name": "v", "mountPath": "/v", "subPath": sub_path});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "100000"],
                "volumeMounts": [mount]}],
            "volumes": [{"name": "v", "hostPath": {"path": volume}}]}});
        cluster.kubectl_with(&["apply", "-f", "-"], &pod.to_string()).ok();
    };
    let events = |reason: &str| {
        let list = json(&cluster, &["events", &format!("--field-selector=reason={reason}")]);
        list["items"].as_array().expect("items").len()
    };

    for name in ["a", "b", "c", "d"] {
        create(name, "hung/app");
    }
    cluster.until("each pod says why it waits", 120, || (events("SlowMount") >= 4).then_some(()));
    create("other", "healthy");
    runs(&cluster, "other");

    cluster.kubectl(&["delete", "pod", "a", "--wait=false"]).ok();
    cluster.until("the deleted pod says why it stays", 120, || (events("FailedUnmount") > 0).then_some(()));

    drop(hung);
    cluster.kubectl(&["wait", "--for=delete", "--timeout=120s", "pod/a"]).ok();
    runs(&cluster, "b");
}

/// A FUSE mount without a server. Each access waits until this is dropped.
struct HungMount {
    path: PathBuf,
    _device: File,
}

impl HungMount {
    fn at(path: PathBuf) -> Self {
        std::fs::create_dir_all(&path).expect("mkdir");
        let device = File::options().read(true).write(true).open("/dev/fuse").expect("open /dev/fuse");

        let mut mount = Command::new("mount");
        mount.args(["-i", "-t", "fuse", "-o", "fd=0,rootmode=40000,user_id=0,group_id=0", "hung"]).arg(&path);
        assert!(mount.stdin(device.try_clone().expect("dup")).status().expect("run mount").success());
        Self { path, _device: device }
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        // Looking the path up would hang too.
        ran(Command::new("umount").args(["--lazy", "--no-canonicalize", "-i"]).arg(&self.path));
    }
}

fn step(name: &str) {
    println!("step: {name}");
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let response = cluster.kubectl(&[&["get", "-o", "json"], arguments].concat()).ok();
    serde_json::from_str(&response).expect("JSON")
}

/// Waits until a pod runs; returns its node.
fn runs(cluster: &Cluster, pod: &str) -> String {
    cluster.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod", pod]).ok();
    json(cluster, &["pod", pod])["spec"]["nodeName"].as_str().expect("a node").to_owned()
}

fn a_set_keeps_its_data(cluster: &Cluster) {
    step("a StatefulSet's pod finds what the one before it wrote, on the same node");
    let manifest = root().join("examples/visits.yaml");
    cluster.kubectl(&["apply", "-f", manifest.to_str().expect("path")]).ok();
    cluster.kubectl(&["rollout", "status", "statefulset/visits", "--timeout=60s"]).ok();
    let node = runs(cluster, "visits-0");
    let claim = json(cluster, &["pvc", "data-visits-0"]);
    assert_eq!((&claim["status"]["phase"], &claim["spec"]["storageClassName"]), (&"Bound".into(), &"local".into()));
    let volume = claim["spec"]["volumeName"].as_str().expect("a volume").to_owned();
    let path = json(cluster, &["pv", &volume])["spec"]["local"]["path"].as_str().expect("a path").to_owned();
    cluster.kubectl(&["delete", "pod", "visits-0"]).ok();
    cluster.until("the next pod", 30, || {
        let pod = cluster.kubectl(&[
            "get",
            "pod",
            "visits-0",
            "-o",
            "jsonpath={.metadata.deletionTimestamp}|{.status.phase}",
        ]);
        (pod.code == 0 && pod.stdout == "|Running").then_some(())
    });
    assert_eq!(runs(cluster, "visits-0"), node);
    let starts = cluster.kubectl(&["exec", "visits-0", "--", "cat", "/data/starts"]).ok();
    assert_eq!(starts.lines().count(), 2, "{starts}");
    assert!(Path::new(&path).join("starts").exists());

    step("with the claim its volume goes, and the directory");
    cluster
        .kubectl(&["patch", "pvc", "data-visits-0", "-p", r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#])
        .ok();
    cluster.until("the claim has grown", 15, || {
        let size = json(cluster, &["pvc", "data-visits-0"])["status"]["capacity"]["storage"].clone();
        (size == "2Gi").then_some(())
    });
    cluster.kubectl(&["delete", "statefulset/visits", "pvc/data-visits-0", "--timeout=60s"]).ok();
    cluster.until("the volume is gone", 30, || {
        let gone = cluster.kubectl(&["get", "pv", &volume]).code != 0;
        (gone && !PathBuf::from(&path).exists()).then_some(())
    });
}

fn a_clone_has_the_data_of_its_source(cluster: &Cluster) {
    step("a clone is made on the node of its source, and is independent of it");
    let create = |name: &str, source: Value, size: &str| {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, "dataSource": source});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "labels": {"test": "clone"}}, "spec": spec});
        let container = json!({"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "100000"],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
        let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": claim["metadata"], "spec": spec});
        cluster
            .kubectl_with(
                &["apply", "-f", "-"],
                &json!({"apiVersion": "v1", "kind": "List", "items": [claim, pod]}).to_string(),
            )
            .ok();
    };
    let shell = |pod: &str, script: &str| cluster.kubectl(&["exec", pod, "--", "sh", "-c", script]).ok();
    let original = json!({"kind": "PersistentVolumeClaim", "name": "original"});
    create("original", Value::Null, "2Gi");
    let node = runs(cluster, "original");
    shell("original", "mkdir /data/rows && echo one > /data/rows/1 && chown 7:8 /data/rows/1");
    create("clone", original.clone(), "2Gi");
    assert_eq!(runs(cluster, "clone"), node);
    assert_eq!(
        shell("clone", "cat /data/rows/1 && stat -c %u:%g /data/rows/1 && echo two > /data/rows/1"),
        "one\n7:8\n"
    );
    assert_eq!(shell("original", "cat /data/rows/1"), "one\n");

    step("a clone that is smaller than its source is refused");
    create("small", original, "1Gi");
    cluster.until("the reason", 30, || {
        cluster.kubectl(&["describe", "pvc", "small"]).stdout.contains("at least the 2Gi of its source").then_some(())
    });
    cluster.kubectl(&["delete", "pods,pvc", "-l", "test=clone", "--timeout=60s"]).ok();
    cluster.until("the volumes are gone", 30, || (json(cluster, &["pv"])["items"] == json!([])).then_some(()));
}

fn a_claim_of_ones_own(cluster: &Cluster) {
    step("a volume made by hand is bound at once, and kept when its claim goes");
    let directory = cluster.path("by-hand");
    let manifest = format!(
        r#"
apiVersion: v1
kind: PersistentVolume
metadata: {{name: by-hand}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [ReadWriteMany]
  storageClassName: ""
  hostPath: {{path: {}, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: mine}}
spec: {{accessModes: [ReadWriteMany], storageClassName: "", resources: {{requests: {{storage: 500Mi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: reader}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - {{name: c, image: "pintle.local/busybox:1", command: [sh, -c, "echo kept > /data/file && sleep 100000"],
        volumeMounts: [{{name: data, mountPath: /data, subPath: deep}}]}}
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: mine}}}}]
"#,
        directory.display()
    );
    cluster.kubectl_with(&["apply", "-f", "-"], &manifest).ok();
    runs(cluster, "reader");
    cluster.until("the file", 10, || directory.join("deep/file").exists().then_some(()));
    assert_eq!(json(cluster, &["pv", "by-hand"])["status"]["phase"], "Bound");
    cluster.kubectl(&["delete", "pod/reader", "pvc/mine", "--timeout=30s"]).ok();
    cluster.until("the volume is released", 15, || {
        (json(cluster, &["pv", "by-hand"])["status"]["phase"] == "Released").then_some(())
    });
    assert!(directory.join("deep/file").exists());
}

fn a_pod_brings_its_own_claim(cluster: &Cluster) {
    step("a claim that is made for a pod goes with it");
    let manifest = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "scratch"}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "100000"],
            "volumeMounts": [{"name": "space", "mountPath": "/space"}]}],
        "volumes": [{"name": "space", "ephemeral": {"volumeClaimTemplate": {"spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}}}]}}"#;
    cluster.kubectl_with(&["apply", "-f", "-"], manifest).ok();
    runs(cluster, "scratch");
    cluster.kubectl(&["exec", "scratch", "--", "touch", "/space/x"]).ok();
    cluster.kubectl(&["delete", "pod", "scratch"]).ok();
    cluster.until("the claim and its volume are gone", 30, || {
        let left = json(cluster, &["pvc,pv"])["items"].as_array().expect("items").len();
        (left == 1).then_some(()) // the static PV
    });
}

fn what_cannot_be_had_says_why(cluster: &Cluster) {
    step("a claim that cannot be bound is pending, with a reason");
    let manifest = r#"{"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "shared"}, "spec": {
            "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "waits"}, "spec": {
            "containers": [{"name": "c", "image": "pintle.local/busybox:1"}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shared"}}]}}]}"#;
    cluster.kubectl_with(&["apply", "-f", "-"], manifest).ok();
    cluster.until("the reason", 20, || {
        let described = cluster.kubectl(&["describe", "pvc", "shared"]).stdout;
        described.contains("a local volume is used on one node").then_some(())
    });
    let pod = json(cluster, &["pod", "waits"]);
    assert_eq!(pod["spec"]["nodeName"], Value::Null);
    cluster.kubectl(&["delete", "pod/waits", "pvc/shared", "--timeout=30s"]).ok();
}

fn an_image_volume_follows_its_pull_policy(cluster: &Cluster) {
    step("the image of a volume is not pulled if its policy forbids that");
    let manifest = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "never"}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "100000"],
            "volumeMounts": [{"name": "tools", "mountPath": "/tools"}]}],
        "volumes": [{"name": "tools", "image": {"reference": "pintle.local/absent:1", "pullPolicy": "Never"}}]}}"#;
    cluster.kubectl_with(&["apply", "-f", "-"], manifest).ok();
    let waiting = cluster.until("the reason", 30, || {
        let waiting = json(cluster, &["pod", "never"])["status"]["containerStatuses"][0]["state"]["waiting"].clone();
        Some(waiting).filter(|waiting| waiting["reason"] == "ErrImageNeverPull")
    });
    assert!(waiting["message"].to_string().contains("absent:1"), "{waiting}");
    cluster.kubectl(&["delete", "pod", "never", "--timeout=30s"]).ok();
}

fn a_stopped_cluster_keeps_the_administrators_disk(cluster: &Cluster) {
    step("a disk below local-volumes stays mounted while the cluster is stopped");
    let disk = cluster.path("w1/data/local-volumes/disk");
    std::fs::create_dir_all(&disk).expect("mkdir");
    ran(Command::new("mount").args(["-t", "tmpfs", "tmpfs"]).arg(&disk)).ok();
    std::fs::write(disk.join("file"), "data").expect("write");

    cluster.pintle(&["cluster", "down", "--keep"]).ok();
    assert!(disk.join("file").exists());
}
