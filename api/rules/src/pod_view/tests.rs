use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::PodView;
use crate::placement::PLACEMENT;

fn view(pod: &Value) -> PodView {
    serde_json::from_str(&pod.to_string()).expect("a pod")
}

/// A pod that sets every field of the view, and no other.
fn with_all_fields() -> Value {
    let time = "2026-01-01T00:00:00Z";
    let resources = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": "9"}});
    let container = |name: &str| {
        json!({"name": name, "image": "i", "ports": [{"containerPort": 80}], "resources": resources("1"),
            "restartPolicy": "Always", "restartPolicyRules": [{"action": "Restart"}]})
    };
    let status = |name: &str| {
        json!({"name": name, "image": "", "imageID": "", "ready": true, "restartCount": 2, "resources": resources("2"),
            "allocatedResources": {"cpu": "2"}, "state": {"running": {}}, "lastState": {"terminated": {"exitCode": 1}}})
    };
    let metadata = json!({"annotations": {"a": "b"}, "creationTimestamp": time, "deletionGracePeriodSeconds": 1,
        "deletionTimestamp": time, "finalizers": ["f"], "generateName": "p-", "generation": 2, "labels": {"c": "d"},
        "name": "p", "namespace": "ns", "resourceVersion": "7", "uid": "u",
        "ownerReferences": [{"apiVersion": "v1", "kind": "K", "name": "o", "uid": "ou"}]});
    let spec = json!({"activeDeadlineSeconds": 3, "affinity": {"nodeAffinity": {}}, "containers": [container("app")],
        "hostNetwork": true, "hostUsers": false, "hostname": "h", "initContainers": [container("init")],
        "nodeName": "n", "nodeSelector": {"e": "f"}, "overhead": {"cpu": "1"}, "preemptionPolicy": "Never",
        "priority": 4, "resourceClaims": [{"name": "gpu"}], "resources": resources("3"), "schedulerName": "s",
        "schedulingGates": [{"name": "g"}], "schedulingGroup": {"podGroupName": "pg"}, "subdomain": "sub",
        "tolerations": [{"key": "t"}], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}],
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "z", "whenUnsatisfiable": "DoNotSchedule"}]});
    let status = json!({"allocatedResources": {"cpu": "3"}, "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [status("app")], "ephemeralContainerStatuses": [status("debug")],
        "extendedResourceClaimStatus": {"requestMappings": [], "resourceClaimName": "x"},
        "initContainerStatuses": [status("init")], "nominatedNodeName": "m", "phase": "Running", "podIP": "10.0.0.1",
        "podIPs": [{"ip": "10.0.0.1"}], "qosClass": "Burstable", "reason": "r", "resources": resources("3"),
        "resourceClaimStatuses": [{"name": "gpu"}], "startTime": time});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
}

#[test]
fn decoding_and_both_conversions_keep_every_field() {
    let json = with_all_fields();
    let pod: Pod = serde_json::from_value(json.clone()).expect("a pod");

    let decoded = view(&json);
    assert_eq!(decoded.to_partial_pod(), pod);
    assert_eq!(PodView::from(&pod), decoded);
}

#[test]
fn fields_that_only_the_node_needs_are_skipped() {
    let mut json = with_all_fields();
    json["metadata"]["managedFields"] = json!([{"manager": "m"}]);
    json["metadata"]["annotations"][PLACEMENT] = json!("the best of 3 nodes");
    json["spec"]["containers"][0]["env"] = json!([{"name": "A", "value": "b"}]);
    json["spec"]["volumes"].as_array_mut().expect("a list").push(json!({"name": "tmp", "emptyDir": {}}));
    let pod: Pod = serde_json::from_value(json.clone()).expect("a pod");

    assert_eq!(view(&json), view(&with_all_fields()));
    assert_eq!(PodView::from(&pod), view(&with_all_fields()));
}

#[test]
fn null_is_an_empty_value() {
    let spec = json!({"containers": null, "initContainers": [{"name": null}], "tolerations": null, "volumes": null});
    let status = json!({"containerStatuses": [{"name": null, "ready": null, "restartCount": null}]});
    let json = json!({"metadata": null, "spec": spec, "status": status});
    let pod: Pod = serde_json::from_value(json.clone()).expect("a pod");
    assert_eq!(view(&json), PodView::from(&pod));
}

#[test]
fn resources_in_a_container_status_are_kept_only_during_a_resize() {
    let is_kept = |actual: &str, allocated: &str| {
        let status =
            json!({"name": "c", "resources": {"requests": {"cpu": actual}}, "allocatedResources": {"cpu": allocated}});
        let container = |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let spec = json!({"containers": [container("b", "2"), container("c", "1")]});
        let pod = view(&json!({"spec": spec, "status": {"containerStatuses": [status]}}));
        let status = pod.status.and_then(|status| status.container_statuses?.pop()).expect("a status");
        status.resources.is_some() && status.allocated_resources.is_some()
    };
    assert_eq!([is_kept("1", "1"), is_kept("2", "1"), is_kept("1", "2"), is_kept("2", "2")], [false, true, true, true]);
}

#[test]
fn totals_in_the_status_are_kept_only_with_pod_level_resources() {
    let mut json = with_all_fields();
    json["spec"]["resources"] = Value::Null;
    let status = view(&json).status.expect("a status");
    assert_eq!((status.resources, status.allocated_resources), (None, None));
}

#[test]
fn only_equal_parts_are_shared() {
    let first = view(&with_all_fields());
    let mut json = with_all_fields();
    json["spec"]["tolerations"] = json!([{"key": "other"}]);
    let mut second = view(&json);

    second.share_with(&first);

    assert_eq!(second, view(&json));
    let (first, second) = (first.spec.expect("a spec"), second.spec.expect("a spec"));
    assert!(Arc::ptr_eq(&first.containers, &second.containers));
    assert!(Arc::ptr_eq(&first.volumes, &second.volumes));
}
