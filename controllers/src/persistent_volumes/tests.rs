//! Tests of binding, and of reclaiming a PV while the cache or its phase is outdated.

use futures::FutureExt;
use k8s_openapi::api::core::v1::Node;
use pintle_client::WorkQueue;

use super::*;
use crate::runtime::fake_api::{self, FakeApi, not_found, ok};

const DELETE: &str = "DELETE /api/v1/persistentvolumes/pv";
const REMOVE_DIRECTORY: &str = "DELETE /api/v1/nodes/n/proxy/volumes/pv";
const REMOVE_FINALIZER: &str = "PATCH /api/v1/persistentvolumes/pv";

fn local_volume(phase: &str) -> Value {
    json!({
        "metadata": {"name": "pv", "uid": "pv", "resourceVersion": "5", "finalizers": ["pintle.io/local-volume"],
            "annotations": {claims::PROVISIONED_BY: local::PROVISIONER, claims::LOCAL_NODE: "n"}},
        "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "ns", "name": "data", "uid": "c"}},
        "status": {"phase": phase},
    })
}

fn cached(volume: Value) -> Context {
    let context = fake_api::context();
    context.reflectors.of::<PersistentVolume>().apply(serde_json::from_value(volume).expect("a PV"));
    context
}

/// The remover's writes for a cached `volume`, which the API has in `live_version`. Only the API knows its node.
async fn reclaim(volume: &Value, live_version: &'static str, has_claim: bool) -> Vec<String> {
    let api = FakeApi::new(move |request, body| match request {
        "GET /api/v1/persistentvolumes/pv" => (200, json!({"metadata": {"resourceVersion": live_version}})),
        "GET /api/v1/namespaces/ns/persistentvolumeclaims/data" if has_claim => {
            (200, json!({"metadata": {"uid": "c"}, "spec": {"volumeName": "pv"}}))
        }
        "GET /api/v1/namespaces/ns/persistentvolumeclaims/data" => not_found("data"),
        DELETE if body["preconditions"]["resourceVersion"] != "5" => fake_api::failure(400, "NoPrecondition"),
        _ => ok(),
    });

    let remover = local::Remover::new(&cached(volume.clone()));
    remover.reconcile(&Key::cluster("pv"), &api.lead).await.expect("reconciled");
    api.take_writes()
}

#[tokio::test(start_paused = true)]
async fn released_volume_is_deleted_only_if_unchanged_and_unbound() {
    let volume = local_volume("Released");

    assert_eq!(reclaim(&volume, "5", false).await, [DELETE]);
    assert!(reclaim(&volume, "6", false).await.is_empty());
    assert!(reclaim(&volume, "5", true).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn directory_is_removed_only_if_the_volume_is_unchanged_and_unbound() {
    let mut volume = local_volume("Released");
    volume["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");

    assert_eq!(reclaim(&volume, "5", false).await, [REMOVE_DIRECTORY, REMOVE_FINALIZER]);
    assert!(reclaim(&volume, "6", false).await.is_empty());
    assert!(reclaim(&volume, "5", true).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn directory_is_removed_only_after_its_agent_has_responded_to_keeping_it() {
    const KEEP: &str = "PUT /api/v1/nodes/n/proxy/deleted-volumes/pv";
    let mut volume = local_volume("Released");
    volume["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");

    // An agent of an earlier release responds with 404.
    for (code, writes) in [(200, 3), (404, 3), (500, 1)] {
        let api = FakeApi::new(move |request, _| match request {
            "GET /api/v1/persistentvolumes/pv" => (200, json!({"metadata": {"resourceVersion": "5"}})),
            "GET /api/v1/namespaces/ns/persistentvolumeclaims/data" => not_found("data"),
            KEEP if code != 200 => fake_api::failure(code, ""),
            _ => ok(),
        });
        let remover = local::Remover::new(&cached(volume.clone())).with_retention(Duration::from_secs(60));

        assert_eq!(remover.reconcile(&Key::cluster("pv"), &api.lead).await.is_ok(), code != 500);
        assert_eq!(api.take_writes(), [KEEP, REMOVE_DIRECTORY, REMOVE_FINALIZER][..writes]);
    }
}

#[tokio::test]
async fn volume_is_released_only_in_the_evaluated_version() {
    let api = FakeApi::new(|request, body| match body["metadata"]["resourceVersion"].as_str() {
        _ if request.starts_with("GET") => not_found("data"),
        Some("5") => fake_api::failure(409, "Conflict"),
        _ => ok(),
    });

    let result = Volumes::new(&cached(local_volume("Bound"))).reconcile(&Key::cluster("pv"), &api.lead).await;
    assert!(result.is_err_and(|error| error.is_conflict()));
}

#[tokio::test]
async fn claim_reference_without_a_namespace_releases_nothing() {
    let mut volume = local_volume("Bound");
    volume["spec"]["claimRef"]["namespace"] = Value::Null;
    let api = FakeApi::new(|_, _| fake_api::not_served());

    assert!(Volumes::new(&cached(volume)).reconcile(&Key::cluster("pv"), &api.lead).await.is_err());
    assert!(api.take_writes().is_empty());
}

#[tokio::test]
async fn pv_with_fewest_sufficient_access_modes_is_bound_before_its_pvc() {
    let controller = Claims::new(&fake_api::context());
    let metadata = json!({"namespace": "ns", "name": "data", "uid": "c"});
    for (name, size, modes, claim_ref) in [
        ("reserved", "1Gi", json!(["ReadOnlyMany"]), Some(&metadata)),
        ("versatile", "1Gi", json!(["ReadWriteOnce", "ReadWriteMany"]), None),
        ("plain", "9Gi", json!(["ReadWriteOnce"]), None),
    ] {
        let spec = json!({"capacity": {"storage": size}, "accessModes": modes, "claimRef": claim_ref});
        let volume = json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Available"}});
        controller.volumes.apply(serde_json::from_value(volume).expect("a PV"));
    }
    let claim = json!({"metadata": metadata, "spec": {"accessModes": ["ReadWriteOnce"]}});
    controller.claims.apply(serde_json::from_value(claim).expect("a PVC"));
    let api = FakeApi::new(|_, _| (200, json!({"metadata": {"name": "plain"}})));

    controller.reconcile(&Key::new("ns", "data"), &api.lead).await.expect("reconciled");
    let first = ["PATCH /api/v1/persistentvolumes/plain", "PATCH /api/v1/persistentvolumes/plain/status"];
    assert_eq!(api.take_writes()[..2], first);
}

#[tokio::test]
async fn volume_that_cannot_be_reclaimed_is_released_before_it_fails() {
    for (before, after) in [("Bound", "Released"), ("Released", "Failed")] {
        let mut volume = local_volume(before);
        volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Recycle");
        let api = FakeApi::new(move |_, body| if body["status"]["phase"] == after { ok() } else { not_found("data") });

        Volumes::new(&cached(volume)).reconcile(&Key::cluster("pv"), &api.lead).await.expect("reconciled");
        assert_eq!(api.take_writes().len(), 1);
    }
}

/// A PVC with the annotations that a copy of a local PVC's manifest has.
fn local_claim() -> Value {
    let annotations = json!({(PROVISIONER[0]): local::PROVISIONER, claims::SELECTED_NODE: "n"});
    json!({
        "metadata": {"namespace": "ns", "name": "data", "uid": "c", "annotations": annotations},
        "spec": {"storageClassName": "class", "resources": {"requests": {"storage": "2Gi"}}},
    })
}

fn bound_claim() -> PersistentVolumeClaim {
    let mut claim = local_claim();
    claim["metadata"]["annotations"][BIND_COMPLETED] = json!("yes");
    claim["spec"]["volumeName"] = json!("pv");
    claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    serde_json::from_value(claim).expect("a PVC")
}

#[tokio::test(start_paused = true)]
async fn annotated_pvc_is_provisioned_once_its_class_exists_and_only_if_local() {
    for provisioner in [local::PROVISIONER, "example.com/csi"] {
        let context = fake_api::context();
        let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        context.reflectors.of::<Node>().apply(serde_json::from_value(node).expect("a node"));
        context.reflectors.of::<PersistentVolumeClaim>().apply(serde_json::from_value(local_claim()).expect("a PVC"));
        let controller = local::Provisioner::new(&context);
        let intake = Intake::default();
        controller.watch(&intake);
        let queue: WorkQueue<Key> = WorkQueue::new();
        let _open = intake.open(queue.clone());

        let class = json!({"metadata": {"name": "class"}, "provisioner": provisioner});
        context.reflectors.of::<StorageClass>().apply(serde_json::from_value(class).expect("a class"));
        let key = queue.next().now_or_never().flatten().expect("the class enqueues its PVC");

        let api = FakeApi::new(|_, _| ok());
        controller.reconcile(&key, &api.lead).await.expect("reconciled");
        assert_eq!(api.take_writes().is_empty(), provisioner != local::PROVISIONER);
    }
}

#[tokio::test]
async fn local_provisioner_expands_only_its_own_volumes() {
    for (provisioner, writes) in [(local::PROVISIONER, 2), ("example.com/csi", 0)] {
        let mut volume = local_volume("Bound");
        volume["metadata"]["annotations"][claims::PROVISIONED_BY] = json!(provisioner);
        let api = FakeApi::new(move |request, _| if request.starts_with("GET") { (200, volume.clone()) } else { ok() });
        let context = fake_api::context();
        context.reflectors.of::<PersistentVolumeClaim>().apply(bound_claim());

        local::Provisioner::new(&context).reconcile(&Key::new("ns", "data"), &api.lead).await.expect("reconciled");
        assert_eq!(api.take_writes().len(), writes);
    }
}

#[tokio::test(start_paused = true)]
async fn directory_of_a_bound_pvc_survives_a_cleared_claim_reference() {
    let mut volume = local_volume("Available");
    volume["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    volume["spec"]["claimRef"] = Value::Null;
    assert_eq!(reclaim(&volume, "5", false).await, [REMOVE_DIRECTORY, REMOVE_FINALIZER]);

    let context = cached(volume);
    context.reflectors.of::<PersistentVolumeClaim>().apply(bound_claim());
    let api = FakeApi::new(|_, _| (200, json!({"metadata": {"resourceVersion": "5"}})));
    local::Remover::new(&context).reconcile(&Key::cluster("pv"), &api.lead).await.expect("reconciled");
    assert!(api.take_writes().is_empty());
}

#[tokio::test]
async fn volume_is_rechecked_while_its_pvc_is_not_cached() {
    let controller = Volumes::new(&cached(local_volume("Bound")));
    let api = FakeApi::new(|_, _| (200, json!(bound_claim())));

    for outcome in [Outcome::After(limits::RETRY_AWAITED), Outcome::Done] {
        assert_eq!(controller.reconcile(&Key::cluster("pv"), &api.lead).await.expect("reconciled"), outcome);
        controller.claims.apply(bound_claim());
    }
}

#[test]
fn reserved_volume_of_another_mode_is_reported() {
    let claim: PersistentVolumeClaim = serde_json::from_value(local_claim()).expect("a PVC");
    let mut volume: PersistentVolume = serde_json::from_value(local_volume("Available")).expect("a PV");
    assert!(mode_mismatch(&volume, &claim).is_none());

    volume.spec.get_or_insert_default().volume_mode = Some("Block".to_owned());
    assert!(mode_mismatch(&volume, &claim).is_some());
}

#[tokio::test(start_paused = true)]
async fn directory_gets_its_pv_although_the_pvc_is_deleted_after_a_denied_write() {
    const CREATE: &str = "POST /api/v1/persistentvolumes";
    let context = fake_api::context();
    let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    context.reflectors.of::<Node>().apply(serde_json::from_value(node).expect("a node"));
    let class = json!({"metadata": {"name": "class"}, "provisioner": local::PROVISIONER});
    context.reflectors.of::<StorageClass>().apply(serde_json::from_value(class).expect("a class"));
    let claim: PersistentVolumeClaim = serde_json::from_value(local_claim()).expect("a PVC");
    context.reflectors.of::<PersistentVolumeClaim>().apply(claim.clone());
    let controller = local::Provisioner::new(&context);
    let key = Key::new("ns", "data");

    let denying = FakeApi::new(|request, _| match request {
        CREATE => fake_api::failure(403, "Forbidden"),
        _ => (200, json!({"path": "/data"})),
    });
    assert!(controller.reconcile(&key, &denying.lead).await.is_err());

    context.reflectors.of::<PersistentVolumeClaim>().remove(claim);
    let api = FakeApi::new(|_, _| ok());
    for _ in 0..2 {
        controller.reconcile(&key, &api.lead).await.expect("reconciled");
    }
    assert_eq!(api.take_writes(), [CREATE]);
}
