//! The controller against a server that stores Nodes. It rejects writes to the node `denied`.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pintle_base::clock;
use pintle_rules::pod_view::PodView;
use serde_json::{Value, from_value};

use super::*;
use crate::runtime::fake_api::{self, FakeApi, failure, not_found, ok};

const DISK: &str = "kubernetes.io/csi/d^h";

struct World {
    context: Context,
    controller: Attachments,
    api: FakeApi,
    nodes: Arc<Mutex<BTreeMap<String, Value>>>,
}

impl World {
    fn new() -> Self {
        let nodes: Arc<Mutex<BTreeMap<String, Value>>> = Arc::default();
        let stored = Arc::clone(&nodes);
        let api = FakeApi::new(move |request, patch| {
            let Some((_, path)) = request.split_once("/nodes/") else { return ok() };
            let name = path.trim_end_matches("/status");
            let mut stored = stored.lock();
            let Some(node) = stored.get_mut(name) else { return not_found(name) };
            if request.starts_with("PATCH") {
                if name == "denied" {
                    return failure(403, "Forbidden");
                }
                *node = pintle_api::patch::merge(node.clone(), patch).expect("merged");
            }
            (200, node.clone())
        });
        let context = fake_api::context();
        Self { controller: Attachments::new(&context), context, api, nodes }
    }

    /// Stores a node in the API only.
    fn node(&self, name: &str, status: Value) {
        self.nodes.lock().insert(name.to_owned(), json!({"metadata": {"name": name}, "status": status}));
    }

    /// A node to which `DISK` is attached, through the PV of the same name.
    fn attached_node(&self, name: &str, ready: &str, in_use: &[&str]) {
        let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": "2001-01-01T00:00:00Z"});
        let listed = json!([{"name": DISK, "devicePath": ""}]);
        self.node(name, json!({"conditions": [condition], "volumesAttached": listed, "volumesInUse": in_use}));

        let mut attached = attachment(&disk::attachment_id(DISK, name), name, "d", name);
        attached.status.get_or_insert_default().attached = true;
        self.controller.caches.attachments.apply(attached);
    }

    /// A pod and its PVC, both named after their node.
    fn pod(&self, name: &str) {
        let metadata = json!({"namespace": "ns", "name": name});
        let claim = json!({"metadata": metadata, "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
        self.context.reflectors.of::<PersistentVolumeClaim>().apply(from_value(claim).expect("a PVC"));

        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
        let pod = json!({"metadata": metadata, "spec": {"nodeName": name, "volumes": volumes}});
        self.context.reflectors.of::<PodView>().apply(from_value(pod).expect("a pod"));
    }

    /// A new node with a pod, whose PV has the source in `spec`.
    fn user(&self, name: &str, mode: &str, mut spec: Value) {
        spec["accessModes"] = json!([mode]);
        spec["claimRef"] = json!({"namespace": "ns", "name": name});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        self.context.reflectors.of::<PersistentVolume>().apply(from_value(volume).expect("a PV"));
        self.node(name, json!({}));
        self.pod(name);
    }

    /// Returns the methods of the writes.
    async fn reconcile(&self, node: &str) -> String {
        let result = self.controller.reconcile(&Key::cluster(node), &self.api.lead).await;
        assert_eq!(result.is_err(), node == "denied", "{result:?}");
        self.api.take_writes().iter().filter_map(|write| write.split(' ').next()).collect::<Vec<_>>().join(" ")
    }

    async fn detaches_after(&self, seconds: u64, node: &str) -> bool {
        clock::sleep(Duration::from_secs(seconds)).await;
        self.reconcile(node).await.contains("DELETE")
    }

    fn listed(&self, node: &str) -> Value {
        self.nodes.lock()[node]["status"]["volumesAttached"].clone()
    }
}

#[tokio::test]
async fn single_node_disk_of_two_pvs_is_attached_once_despite_stale_cache() {
    for (mode, second) in [("ReadWriteOnce", ""), ("ReadWriteOncePod", ""), ("ReadWriteMany", "POST")] {
        let world = World::new();
        for name in ["a", "b"] {
            world.user(name, mode, json!({"csi": {"driver": "d", "volumeHandle": "h"}}));
        }
        assert_eq!(world.reconcile("a").await, "POST");
        assert_eq!(world.reconcile("b").await, second);

        world.attached_node("a", "True", &[]);
        assert_eq!(world.reconcile("a").await, "");
        assert_eq!(world.reconcile("b").await, second);
    }
}

#[tokio::test]
async fn volume_leaves_volumes_attached_before_it_is_detached() {
    let world = World::new();
    world.attached_node("denied", "True", &[]);
    world.attached_node("a", "True", &[]);

    assert_eq!(world.reconcile("denied").await, "PATCH");
    assert_eq!(world.reconcile("a").await, "PATCH DELETE");
    assert_eq!(world.listed("a"), json!([]));
}

#[tokio::test(start_paused = true)]
async fn volume_in_use_is_force_detached_only_from_a_lost_node() {
    for (ready, is_forced) in [("True", false), ("False", true)] {
        let world = World::new();
        world.attached_node("a", ready, &[DISK]);
        assert!(!world.detaches_after(0, "a").await);
        assert!(!world.detaches_after(300, "a").await);

        world.controller.begin();
        assert!(!world.detaches_after(1000, "a").await, "time without a leader does not count");
        assert_eq!(world.detaches_after(60, "a").await, is_forced);
    }
}

#[tokio::test]
async fn out_of_service_taint_detaches_mounted_volume_at_once() {
    let world = World::new();
    world.attached_node("a", "Unknown", &[DISK]);
    let taint = json!({"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"});
    world.nodes.lock().get_mut("a").expect("a node")["spec"] = json!({"taints": [taint]});

    assert!(world.detaches_after(0, "a").await);
}

#[tokio::test(start_paused = true)]
async fn deleting_the_node_does_not_shorten_the_wait_for_an_unmount() {
    let world = World::new();
    world.attached_node("a", "True", &[DISK]);
    assert!(!world.detaches_after(0, "a").await);

    world.nodes.lock().clear();
    assert!(!world.detaches_after(359, "a").await);
    assert!(world.detaches_after(1, "a").await);
}

#[tokio::test(start_paused = true)]
async fn new_leader_continues_the_wait_for_a_deleted_node() {
    let mut world = World::new();
    world.attached_node("a", "True", &[DISK]);
    let cache = world.controller.caches.attachments.clone();
    world.api = FakeApi::new(move |request, patch| {
        if request.contains("/nodes/") {
            return not_found("a");
        }
        if request.starts_with("PATCH") {
            let patched = pintle_api::patch::merge(json!(*cache.list()[0]), patch).expect("merged");
            cache.apply(from_value(patched).expect("a VolumeAttachment"));
        }
        ok()
    });
    assert!(!world.detaches_after(0, "a").await);
    assert!(!world.detaches_after(300, "a").await);

    world.controller.begin();
    assert!(!world.detaches_after(1000, "a").await);
    assert!(world.detaches_after(60, "a").await);
}

#[tokio::test]
async fn volume_of_a_pod_stays_attached_without_its_pv() {
    let world = World::new();
    world.attached_node("a", "True", &[]);
    world.pod("a");

    assert_eq!(world.reconcile("a").await, "");
}

#[tokio::test]
async fn in_tree_disk_is_listed_on_one_node_and_unknown_entries_stay() {
    let foreign = json!({"name": "example.com/flex/disk", "devicePath": "/dev/sdb"});
    for (source, disk) in [
        (json!({"iscsi": {"targetPortal": "portal", "iqn": "iqn", "lun": 1}}), "kubernetes.io/iscsi/portal:iqn:1"),
        (json!({"fc": {"targetWWNs": ["x", "y"], "lun": 2}}), "kubernetes.io/fc/[x y]:2"),
    ] {
        let world = World::new();
        for name in ["a", "b"] {
            world.user(name, "ReadWriteOnce", source.clone());
            world.node(name, json!({"volumesAttached": [foreign]}));
            world.reconcile(name).await;
        }

        assert_eq!(world.listed("a"), json!([foreign, {"name": disk, "devicePath": ""}]));
        assert_eq!(world.listed("b"), json!([foreign]));
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_of_an_earlier_outage_is_not_resumed() {
    let world = World::new();
    world.attached_node("a", "False", &[DISK]);
    assert!(!world.detaches_after(0, "a").await);
    assert!(!world.detaches_after(300, "a").await);

    let later = json!("2002-01-01T00:00:00Z");
    world.nodes.lock().get_mut("a").expect("a node")["status"]["conditions"][0]["lastTransitionTime"] = later;
    world.controller.begin();
    assert!(!world.detaches_after(0, "a").await);
    assert!(!world.detaches_after(300, "a").await);
    assert!(world.detaches_after(60, "a").await);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_of_a_ready_node_is_not_resumed_after_a_status_report() {
    let world = World::new();
    let report = |field: &str, value: &str| {
        world.nodes.lock().get_mut("a").expect("a node")["status"]["conditions"][0][field] = json!(value);
    };
    world.attached_node("a", "True", &[DISK]);
    assert!(!world.detaches_after(0, "a").await);
    assert!(!world.detaches_after(300, "a").await);

    report("lastHeartbeatTime", "2002-01-01T00:00:00Z");
    world.controller.begin();
    assert!(!world.detaches_after(0, "a").await);
    report("status", "Unknown");
    assert!(!world.detaches_after(300, "a").await);
    assert!(world.detaches_after(60, "a").await);
}

#[tokio::test]
async fn stale_volumes_attached_entry_does_not_end_a_reservation() {
    let world = World::new();
    for name in ["a", "b"] {
        world.user(name, "ReadWriteOnce", json!({"csi": {"driver": "d", "volumeHandle": "h"}}));
    }
    assert_eq!(world.reconcile("a").await, "POST");

    for (listed, reconciled, writes) in
        [(json!([{"name": DISK, "devicePath": ""}]), "a", "PATCH"), (json!([]), "b", "")]
    {
        let node = json!({"metadata": {"name": "a"}, "status": {"volumesAttached": listed}});
        world.controller.caches.nodes.apply(from_value(node).expect("a node"));
        assert_eq!(world.reconcile(reconciled).await, writes);
    }
}
