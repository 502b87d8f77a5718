//! Tests of binding, and of reclaiming a PV while the cache or its phase is outdated.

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
