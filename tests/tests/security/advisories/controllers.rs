//! Objects that made upstream's controllers use their permissions on a user's behalf.

use pintle_tests::Cluster;
use serde_json::json;

use super::{SERVER_ONLY, WAIT_SECONDS, create, kubectl, object, patch, pod, run_cases, uid, until_prints};

#[test]
fn objects_cannot_redirect_controllers() {
    let cluster = Cluster::up_steady("adv-ctl", &SERVER_ONLY);
    run_cases(
        &cluster,
        &[controller_revision_cannot_move_pods_to_another_namespace, references_are_names_and_not_urls],
    );
}

/// CVE-2026-2270.
fn controller_revision_cannot_move_pods_to_another_namespace(cluster: &Cluster) {
    kubectl(cluster, "create namespace other").ok();
    let labels = json!({"name": "db"});
    let mut template = json!({"metadata": {"labels": labels}, "spec": pod("db")["spec"]});
    // A pod below the partition is created from the current revision.
    let spec = json!({
        "selector": {"matchLabels": labels}, "template": template,
        "updateStrategy": {"rollingUpdate": {"partition": 1}},
    });
    create(cluster, &object("apps/v1", "StatefulSet", "db", json!({"spec": spec}))).ok();
    until_prints(cluster, "get pods", "db-0");

    template["metadata"]["namespace"] = "other".into();
    template["metadata"]["labels"]["from"] = "marker".into();
    let data = json!({"metadata": {"namespace": "other"}, "spec": {"template": template}});
    let revision = json!({"metadata": {"labels": labels}, "revision": 0, "data": data});
    create(cluster, &object("apps/v1", "ControllerRevision", "db-edited", revision)).ok();

    // The controller may overwrite the status before it has seen the revision.
    let namespaces = cluster.until("a pod is created from the revision", WAIT_SECONDS, || {
        patch(cluster, "statefulset/db --subresource=status", &json!({"status": {"currentRevision": "db-edited"}}))
            .ok();
        kubectl(cluster, "delete pods -l name=db,!from --wait=false").ok();
        let found = kubectl(cluster, "get pods -A -l from=marker -o jsonpath={.items[*].metadata.namespace}").ok();
        (!found.is_empty()).then_some(found)
    });
    assert_eq!(namespaces, "default");
}

/// Unescaped, `NAME?marker` would find the object `NAME`, and `NAME/proxy/…` would reach a pod.
fn references_are_names_and_not_urls(cluster: &Cluster) {
    let size = json!({"storage": "1Mi"});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}, "storageClassName": "none"});
    create(cluster, &object("v1", "PersistentVolumeClaim", "data", json!({"spec": claim}))).ok();
    let volume = json!({
        "accessModes": ["ReadWriteOnce"], "capacity": size, "csi": {"driver": "example.com", "volumeHandle": "v"},
        "claimRef": {"namespace": "default", "name": "data?marker", "uid": uid(cluster, "pvc/data")},
    });
    create(cluster, &object("v1", "PersistentVolume", "v", json!({"spec": volume}))).ok();
    until_prints(cluster, "get pv/v -o jsonpath={.status.phase}", "Released");

    let consumer = |name: &str, suffix: &str| {
        create(cluster, &pod(name)).ok();
        json!({"resource": "pods", "name": format!("{name}{suffix}"), "uid": uid(cluster, &format!("pod/{name}"))})
    };
    let status = json!({"allocation": {}, "reservedFor": [consumer("a", ""), consumer("b", "?marker")]});
    create(cluster, &object("resource.k8s.io/v1", "ResourceClaim", "devices", json!({"spec": {}}))).ok();
    patch(cluster, "resourceclaim/devices --subresource=status", &json!({"status": status})).ok();
    until_prints(cluster, "get resourceclaim/devices -o jsonpath=<{.status.reservedFor[*].name}>", "<a>");
}
