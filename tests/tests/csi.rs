//! CSI volumes with real containers: they are attached, staged and published once for each user, and released in the
//! same way.

use std::path::{Path, PathBuf};
use std::process::Command;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pintle_base::testing::skip;
use pintle_proto::csi_v1::NodePublishVolumeRequest;
use pintle_proto::csi_v1::volume_capability::{AccessType, MountVolume};
use pintle_tests::driver::Driver;
use pintle_tests::{Cluster, can_run_containers};
use serde_json::{Value, json};
use tempfile::TempDir;

const DRIVER: &str = "disks.example";
/// A second driver, on one node, with the options of a CSIDriver that the first does not use.
const FILES: &str = "files.example";
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// A cluster with the driver on both nodes. The test stands in for the driver's controllers.
struct World {
    cluster: Cluster,
    drivers: Vec<Driver>,
    volumes: TempDir,
}

#[test]
fn a_storage_drivers_volumes_follow_their_pods() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    let _entered = runtime.enter();
    let cluster = Cluster::up("csi", &["--port", "0", "--servers", "1", "--agents", "2"]);
    let volumes = tempfile::tempdir().expect("directory");
    let driver = |node: &str| Driver::start(DRIVER, node, &cluster.path(&format!("{node}/data")), volumes.path());
    let drivers = vec![driver("w1"), driver("w2")];
    let world = World { cluster, drivers, volumes };
    world.drivers_are_known();
    world.a_claimed_volume();
    world.a_volume_moves();
    world.a_volume_of_a_pod();
    world.a_volume_that_is_used_later();
    world.a_driver_hangs();
    world.a_block_device();
    let files = world.a_volume_limit_changes();
    world.a_driver_gets_the_parameters_of_a_pv(&files);
    world.a_driver_gets_the_parameters_of_an_inline_volume(&files);
    world.a_shared_volume_grows_on_every_node(&files);
    world.an_attachment_fails();
}

fn step(name: &str) {
    println!("step: {name}");
}

impl World {
    fn get(&self, arguments: &[&str]) -> Value {
        let ran = self.cluster.kubectl(&[&["get", "-o", "json"], arguments].concat());
        serde_json::from_str(&ran.stdout).unwrap_or_default()
    }

    fn apply(&self, object: &Value) {
        self.cluster.kubectl_with(&["apply", "-f", "-"], &object.to_string()).ok();
    }

    /// Creates a static PV of the driver, and a PVC that is bound to it.
    fn claim(&self, name: &str, mode: &str) {
        let csi = json!({"driver": DRIVER, "volumeHandle": name, "volumeAttributes": {"a": "b"},
            "nodeStageSecretRef": {"namespace": "kube-public", "name": "disks"}});
        self.claim_with(name, (mode, "ReadWriteOnce"), &csi, &[]);
    }

    fn claim_with(&self, name: &str, (mode, access): (&str, &str), csi: &Value, options: &[&str]) {
        let modes = json!([access]);
        self.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "mountOptions": options,
            "capacity": {"storage": "1Gi"}, "accessModes": modes, "volumeMode": mode, "storageClassName": "", "csi": csi}}));
        let request = json!({"requests": {"storage": "1Gi"}});
        self.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
            "volumeName": name, "accessModes": modes, "volumeMode": mode, "storageClassName": "", "resources": request}}));
    }

    fn pod(&self, name: &str, node: &str, volume: &Value, script: &str) {
        let is_block = volume["block"] == true;
        let mut container = json!({"name": "c", "image": "pintle.local/busybox:1", "command": ["sh", "-c", script]});
        match is_block {
            true => container["volumeDevices"] = json!([{"name": "data", "devicePath": "/dev/data"}]),
            false => container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data", "subPath": "deep"}]),
        }
        let mut volume = volume.clone();
        volume.as_object_mut().expect("a volume").remove("block");
        volume["name"] = json!("data");
        let spec = json!({"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1,
            "restartPolicy": "Never", "containers": [container], "volumes": [volume]});
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}));
    }

    fn runs(&self, pod: &str) {
        self.cluster.until(&format!("{pod} runs"), 60, || {
            (self.get(&["pod", pod])["status"]["phase"] == "Running").then_some(())
        });
    }

    /// The nodes to which a volume is attached, or is to be.
    fn attached(&self, volume: &str) -> Vec<String> {
        let all = self.get(&["volumeattachments"]);
        let all = all["items"].as_array().cloned().unwrap_or_default();
        let of_volume = all.iter().filter(|one| one["spec"]["source"]["persistentVolumeName"] == volume);
        of_volume.map(|one| one["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Does what the driver's attacher would do.
    fn attach(&self, volume: &str, node: &str) {
        self.cluster.until("the volume is to be attached", 30, || (self.attached(volume) == [node]).then_some(()));
        let name = &self.get(&["volumeattachments"])["items"][0]["metadata"]["name"];
        let status = json!({"status": {"attached": true, "attachmentMetadata": {"device": "sdb"}}}).to_string();
        let patch =
            ["patch", "volumeattachment", name.as_str().expect("a name"), "--subresource=status", "--type=merge", "-p"];
        self.cluster.kubectl(&[&patch[..], &[&status]].concat()).ok();
    }

    fn patch_status(&self, object: &str, status: &Value) {
        let patch = json!({"status": status}).to_string();
        self.cluster.kubectl(&["patch", object, "--subresource=status", "--type=merge", "-p", &patch]).ok();
    }

    /// Adds an ephemeral container to a pod.
    fn debug(&self, pod: &str, container: &Value) {
        let patch = json!({"spec": {"ephemeralContainers": [container]}}).to_string();
        let path = format!("/api/v1/namespaces/default/pods/{pod}/ephemeralcontainers");
        let (code, body) = self
            .cluster
            .curl(&path, &["-X", "PATCH", "-H", "Content-Type: application/merge-patch+json", "-d", &patch]);
        assert_eq!(code, 200, "{body}");
    }

    fn drivers_are_known(&self) {
        step("drivers announce themselves, and are told to the API");
        for node in ["w1", "w2"] {
            let driver = self.cluster.until("the node names its driver", 30, || {
                let driver = self.get(&["csinode", node])["spec"]["drivers"][0].clone();
                (!driver.is_null()).then_some(driver)
            });
            let keys = json!(["topology.disks.example/node"]);
            assert_eq!(
                driver,
                json!({"name": DRIVER, "nodeID": format!("id-{node}"), "topologyKeys": keys, "allocatable": {"count": 3}})
            );
            assert_eq!(self.get(&["node", node])["metadata"]["labels"]["topology.disks.example/node"], node);
        }
        self.apply(&json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": DRIVER},
            "spec": {"podInfoOnMount": true, "volumeLifecycleModes": ["Persistent", "Ephemeral"],
                "nodeAllocatableUpdatePeriodSeconds": 10}}));
        self.cluster
            .kubectl(&["create", "secret", "generic", "disks", "-n", "kube-public", "--from-literal=key=open"])
            .ok();
    }

    fn a_claimed_volume(&self) {
        step("two pods of a node share a volume, which is attached and staged once");
        std::fs::create_dir(self.volumes.path().join("disk")).expect("made");
        self.claim("disk", "Filesystem");
        let volume = json!({"persistentVolumeClaim": {"claimName": "disk"}});
        let writes = |name: &str| format!("echo $HOSTNAME > /data/{name} && exec sleep 100000");
        self.pod("one", "w1", &volume, &writes("one"));
        self.attach("disk", "w1");
        self.runs("one");
        self.pod("two", "w1", &volume, &writes("two"));
        self.runs("two");
        let written = |name: &str| std::fs::read_to_string(self.volumes.path().join("disk/deep").join(name)).ok();
        self.cluster.until("both have written", 20, || written("one").and(written("two")));
        let mut calls = self.drivers[0].calls();
        calls.retain(|one| !one.starts_with("registered"));
        calls.dedup();
        assert_eq!(calls.iter().filter(|one| one.starts_with("publish")).count(), 2, "{calls:?}");
        assert!(calls.contains(&"stage disk sdbopen".to_owned()), "{calls:?}");
        let in_use = json!([format!("kubernetes.io/csi/{DRIVER}^disk")]);
        assert_eq!(self.get(&["node", "w1"])["status"]["volumesInUse"], in_use);

        step("it is unstaged with the last pod, after that pod's end");
        self.cluster.kubectl(&["delete", "pod", "one", "--timeout=60s"]).ok();
        assert_eq!(self.drivers[0].calls(), ["unpublish disk"]);
        assert_eq!(self.attached("disk"), ["w1"]);
    }

    fn a_volume_moves(&self) {
        step("another node gets the volume when the first one has let go of it");
        let volume = json!({"persistentVolumeClaim": {"claimName": "disk"}});
        self.pod("three", "w2", &volume, "cat /data/two && exec sleep 100000");
        self.cluster.until("the pod is told why it waits", 60, || {
            let events = self.cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=three"]).stdout;
            events.contains("Volume is already used by pod(s) two").then_some(())
        });
        self.cluster.kubectl(&["delete", "pod", "two", "--timeout=60s"]).ok();
        assert_eq!(self.drivers[0].calls(), ["unpublish disk", "unstage disk"]);
        self.attach("disk", "w2");
        self.runs("three");
        assert_eq!(self.cluster.kubectl(&["logs", "three"]).ok(), "two\n");

        step("a driver that refuses once is asked again, and the volume is detached then");
        self.drivers[1].calls();
        self.drivers[1].refuse_to_unstage();
        self.cluster.kubectl(&["delete", "pod/three", "pvc/disk", "pv/disk", "--timeout=60s"]).ok();
        self.cluster.until("it is detached", 30, || self.attached("disk").is_empty().then_some(()));
        assert_eq!(self.drivers[1].calls(), ["unpublish disk", "keep disk", "unstage disk"]);
    }

    fn a_volume_of_a_pod(&self) {
        step("a pod brings a volume of its own, which a finished pod gives back");
        let volume = json!({"csi": {"driver": DRIVER, "volumeAttributes": {"word": "hello"}}});
        self.pod("own", "w2", &volume, "ls /data");
        self.cluster.until("the pod has ended", 60, || {
            (self.get(&["pod", "own"])["status"]["phase"] == "Succeeded").then_some(())
        });
        self.cluster.until("the volume is back", 30, || {
            let left = self.cluster.path("w2/data/pods");
            let left = Command::new("find").arg(left).args(["-name", "vol_data.json"]).output().expect("find runs");
            left.stdout.is_empty().then_some(())
        });
        assert!(self.volumes.path().join("own/deep").is_dir());
    }

    fn a_volume_that_is_used_later(&self) {
        step("a volume that no container uses is mounted when an ephemeral one comes for it");
        self.drivers[0].calls();
        let container = |name: &str, script: &str| json!({"name": name, "image": "pintle.local/busybox:1", "command": ["sh", "-c", script]});
        let volume = json!({"name": "data", "csi": {"driver": DRIVER, "volumeAttributes": {"word": "later"}}});
        let spec = json!({"nodeName": "w1", "terminationGracePeriodSeconds": 1, "containers": [container("c", "exec sleep 100000")], "volumes": [volume]});
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "idle"}, "spec": spec}));
        self.runs("idle");
        assert_eq!(self.drivers[0].calls(), [""; 0]);
        let mut debugger = container("debug", "cat /data/told");
        debugger["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        self.debug("idle", &debugger);
        self.cluster.until("it has read the volume", 40, || {
            self.cluster.kubectl(&["logs", "idle", "-c", "debug"]).stdout.contains("later").then_some(())
        });
    }

    fn a_driver_hangs(&self) {
        step("a driver that hangs holds up the pods with its volumes only, and they say so");
        self.drivers[1].hang(true);
        let waiting: Vec<String> = (0..12).map(|number| format!("waits-{number}")).collect();
        for name in &waiting {
            self.pod(name, "w2", &json!({"csi": {"driver": DRIVER}}), "exec sleep 100000");
        }
        self.pod("plain", "w2", &json!({"emptyDir": {}}), "exec sleep 100000");
        self.runs("plain");
        self.cluster.until("a pod is told why it waits", 30, || {
            let events =
                self.cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=waits-0"]).stdout;
            events.contains(&format!("CSI driver {DRIVER} has not responded")).then_some(())
        });
        let given_up = waiting[1..].iter().map(String::as_str);
        self.cluster
            .kubectl(&["delete", "pod", "--timeout=60s", "plain"].into_iter().chain(given_up).collect::<Vec<_>>())
            .ok();
        self.drivers[1].calls();
        self.drivers[1].hang(false);
        self.runs("waits-0");

        step("what the driver publishes for deleted pods is unpublished again");
        self.cluster.until("only the running pod has a volume", 60, || {
            let pods = std::fs::read_dir(self.cluster.path("w2/data/pods")).expect("listed").flatten();
            let with_volume = pods.filter(|pod| pod.path().join("volumes/kubernetes.io~csi/data").exists());
            (with_volume.count() == 1).then_some(())
        });
        let calls = self.drivers[1].calls();
        assert!(calls.iter().any(|call| call.starts_with("unpublish")), "{calls:?}");
    }

    fn a_block_device(&self) {
        let file = self.volumes.path().join("image");
        let made = Command::new("truncate").args(["-s", "1M"]).arg(&file).status().expect("truncate runs");
        let device = Command::new("losetup").args(["--find", "--show"]).arg(&file).output().expect("losetup runs");
        if !made.success() || !device.status.success() {
            skip("in part, no block volume: needs loop devices");
            return;
        }
        let device = Loop(PathBuf::from(String::from_utf8_lossy(&device.stdout).trim()));
        step("a pod writes to a block device");
        std::os::unix::fs::symlink(&device.0, self.volumes.path().join("raw")).expect("linked");
        self.claim("raw", "Block");
        let volume = json!({"persistentVolumeClaim": {"claimName": "raw"}, "block": true});
        // Not `sync`: it would reach the disks of other tests, too.
        self.pod("raw", "w1", &volume, "echo written | dd of=/dev/data conv=fsync && exec sleep 100000");
        self.attach("raw", "w1");
        self.runs("raw");
        self.cluster.until("it is written", 20, || read(&file).starts_with(b"written\n").then_some(()));
        self.cluster.kubectl(&["delete", "pod/raw", "pvc/raw", "--timeout=60s"]).ok();
    }

    /// Starts the driver [`FILES`], and returns it.
    fn a_volume_limit_changes(&self) -> Driver {
        step("a driver's volume limit is read again if its CSIDriver has a period for that");
        let driver = Driver::start(FILES, "w1", &self.cluster.path("w1/data"), self.volumes.path());
        let has_limit = |count: i64| {
            let node = self.get(&["csinode", "w1"]);
            let mut drivers = node["spec"]["drivers"].as_array()?.iter();
            drivers.any(|one| one["name"] == FILES && one["allocatable"]["count"] == count).then_some(())
        };
        self.cluster.until("the driver is registered", 30, || has_limit(3));
        driver.limit_volumes(5);
        let spec = json!({"attachRequired": false, "podInfoOnMount": true, "requiresRepublish": true,
            "volumeLifecycleModes": ["Persistent", "Ephemeral"], "nodeAllocatableUpdatePeriodSeconds": 10,
            "tokenRequests": [{"audience": "vault", "expirationSeconds": 1200}], "serviceAccountTokenInSecrets": true});
        self.apply(
            &json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": FILES}, "spec": spec}),
        );
        self.cluster.until("the limit has changed", 40, || has_limit(5));
        driver
    }

    fn a_driver_gets_the_parameters_of_a_pv(&self, driver: &Driver) {
        step("a resizer's allocation counts for quotas");
        std::fs::create_dir(self.volumes.path().join("share")).expect("made");
        let secret = json!({"namespace": "kube-public", "name": "disks"});
        let csi = json!({"driver": FILES, "volumeHandle": "share", "readOnly": true, "fsType": "ext4",
            "volumeAttributes": {"a": "b"}, "nodePublishSecretRef": secret, "nodeExpandSecretRef": secret});
        self.claim_with("share", ("Filesystem", "ReadWriteOnce"), &csi, &["noatime"]);
        self.cluster.until("the PVC is bound", 30, || {
            (self.get(&["pvc", "share"])["status"]["phase"] == "Bound").then_some(())
        });
        let resized = json!({"allocatedResources": {"storage": "2Gi"}, "allocatedResourceStatuses": {"storage": "NodeResizePending"}});
        self.patch_status("pvc/share", &resized);
        self.cluster.kubectl(&["create", "quota", "storage", "--hard=requests.storage=100Gi"]).ok();
        self.cluster.until("the quota counts it", 30, || {
            (self.get(&["quota", "storage"])["status"]["used"]["requests.storage"] == "2Gi").then_some(())
        });
        self.cluster.kubectl(&["delete", "quota", "storage"]).ok();

        step("a volume that needs no attachment is published with its parameters, secrets and tokens, and expanded");
        let container = |name: &str, volume: &str| {
            json!({"name": name, "image": "pintle.local/busybox:1", "command": ["sh", "-c", "exec sleep 100000"],
                "volumeMounts": [{"name": volume, "mountPath": "/data"}]})
        };
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "share"}},
            {"name": "later", "csi": {"driver": DRIVER}}]);
        let spec = json!({"nodeName": "w1", "terminationGracePeriodSeconds": 1,
            "containers": [container("c", "data")], "volumes": volumes});
        self.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "reader"}, "spec": spec}));
        self.runs("reader");
        assert_eq!(self.attached("share"), [""; 0]);
        let calls = driver.calls();
        assert!(calls.contains(&"expand share 1073741824open".to_owned()), "{calls:?}");
        let request = driver.published("reader").expect("published");
        assert!(request.readonly);
        assert_eq!((request.volume_context["a"].as_str(), request.secrets["key"].as_str()), ("b", "open"));
        assert_eq!(mount_of(&request).fs_type, "ext4");
        assert_eq!(mount_of(&request).mount_flags, ["noatime"]);
        assert!(!request.volume_context.contains_key(TOKENS));
        let tokens: Value = serde_json::from_str(&request.secrets[TOKENS]).expect("JSON");
        let second = |time: &Value| serde_json::from_value::<Time>(time.clone()).expect("a time").0.as_second();
        let created = second(&self.get(&["pod", "reader"])["metadata"]["creationTimestamp"]);
        let lifetime = second(&tokens["vault"]["expirationTimestamp"]) - created;
        assert!((1100..1300).contains(&lifetime), "{lifetime}");

        step("it is published again when the pod's volumes are refreshed, as for the first user of another volume");
        self.debug("reader", &container("debug", "later"));
        self.cluster.until("it is published again", 90, || driver.published("reader"));
        self.cluster.kubectl(&["delete", "pod/reader", "pvc/share", "--timeout=60s"]).ok();
    }

    fn a_driver_gets_the_parameters_of_an_inline_volume(&self, driver: &Driver) {
        step("an inline volume is published with its parameters, and with a Secret of the pod's namespace");
        self.cluster.kubectl(&["create", "secret", "generic", "files", "--from-literal=key=own"]).ok();
        let csi =
            json!({"driver": FILES, "readOnly": true, "fsType": "xfs", "nodePublishSecretRef": {"name": "files"}});
        self.pod("inline", "w1", &json!({"csi": csi}), "exec sleep 100000");
        self.runs("inline");
        let request = driver.published("inline").expect("published");
        assert!(request.readonly);
        assert_eq!((mount_of(&request).fs_type.as_str(), request.secrets["key"].as_str()), ("xfs", "own"));
        self.cluster.kubectl(&["delete", "pod", "inline", "--timeout=60s"]).ok();
    }

    fn a_shared_volume_grows_on_every_node(&self, driver: &Driver) {
        step("a node expands a ReadWriteMany volume whose PVC another node has already marked as expanded");
        std::fs::create_dir(self.volumes.path().join("many")).expect("made");
        self.claim_with(
            "many",
            ("Filesystem", "ReadWriteMany"),
            &json!({"driver": FILES, "volumeHandle": "many"}),
            &[],
        );
        self.pod("many", "w1", &json!({"persistentVolumeClaim": {"claimName": "many"}}), "exec sleep 100000");
        self.runs("many");
        let expansions =
            || driver.calls().into_iter().filter(|call| call.starts_with("expand many")).collect::<Vec<_>>();
        assert_eq!(expansions(), [""; 0]);
        self.patch_status("pvc/many", &json!({"capacity": {"storage": "2Gi"}}));
        let calls =
            self.cluster.until("the node expands it", 240, || Some(expansions()).filter(|calls| !calls.is_empty()));
        assert_eq!(calls, ["expand many 2147483648"]);
        self.cluster.kubectl(&["delete", "pod/many", "pvc/many", "--timeout=60s"]).ok();
    }

    fn an_attachment_fails(&self) {
        step("an attacher's error reaches the pod");
        self.claim("full", "Filesystem");
        self.pod("full", "w2", &json!({"persistentVolumeClaim": {"claimName": "full"}}), "exec sleep 100000");
        let attachment = self.cluster.until("the volume is to be attached", 30, || {
            let all = self.get(&["volumeattachments"]);
            let own =
                all["items"].as_array()?.iter().find(|one| one["spec"]["source"]["persistentVolumeName"] == "full")?;
            Some(format!("volumeattachment/{}", own["metadata"]["name"].as_str()?))
        });
        self.patch_status(&attachment, &json!({"attachError": {"message": "no free slot"}}));
        self.cluster.until("the pod has an event", 30, || {
            let events = self.cluster.kubectl(&["get", "events", "--field-selector=involvedObject.name=full"]).stdout;
            events.contains("no free slot").then_some(())
        });

        step("the pod fails if the error is that the node has no room for the volume");
        self.patch_status(&attachment, &json!({"attachError": {"errorCode": tonic::Code::ResourceExhausted as i32}}));
        self.cluster.until("the pod has failed", 90, || {
            (self.get(&["pod", "full"])["status"]["reason"] == "VolumeAttachmentLimitExceeded").then_some(())
        });
    }
}

fn mount_of(request: &NodePublishVolumeRequest) -> &MountVolume {
    match request.volume_capability.as_ref().and_then(|capability| capability.access_type.as_ref()) {
        Some(AccessType::Mount(mount)) => mount,
        _ => panic!("volume {} has no file system", request.volume_id),
    }
}

fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap_or_default()
}

/// A loop device, detached on drop.
struct Loop(PathBuf);

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.0).status();
    }
}
