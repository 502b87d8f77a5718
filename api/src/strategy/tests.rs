//! Tests of which fields a write may change, called as the registry calls them.

use serde_json::{Value, json};

use super::*;
use crate::kinds;

fn kind(group: &str, kind: &str) -> &'static std::sync::Arc<Kind> {
    kinds::by_gvk(group, "v1", kind).expect("known kind")
}

#[test]
fn a_new_pod_is_pending() {
    let mut pod = json!({"metadata": {"generation": 7, "deletionTimestamp": "x"},
        "spec": {"containers": [{"name": "a", "resources": {"requests": {"cpu": "1"}}}]}, "status": {"phase": "Running"}});
    prepare_for_create(kind("", "Pod"), &mut pod);
    assert_eq!(pod["status"], json!({"phase": "Pending", "qosClass": "Burstable"}));
    assert_eq!(pod["metadata"], json!({"generation": 1}));
}

#[test]
fn quality_of_service() {
    let qos = |resources: Value| qos_class(&json!({"spec": {"containers": [{"resources": resources}]}}));
    assert_eq!(qos(json!({})), "BestEffort");
    assert_eq!(qos(json!({"requests": {"cpu": "0"}})), "BestEffort");
    assert_eq!(qos(json!({"limits": {"cpu": "1", "memory": "1Gi"}})), "Guaranteed");
    assert_eq!(
        qos(json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}})),
        "Guaranteed"
    );
    assert_eq!(qos(json!({"limits": {"cpu": "1"}})), "Burstable");
    assert_eq!(qos(json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}})), "Burstable");
}

#[test]
fn generation_moves_with_the_wish() {
    let old = json!({"metadata": {"generation": 3, "uid": "u", "creationTimestamp": "t"}, "spec": {"replicas": 1}, "status": {"replicas": 1}});
    let mut same = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"replicas": 1}, "status": {"replicas": 9}});
    prepare_for_update(kind("apps", "Deployment"), &mut same, &old);
    assert_eq!(same["metadata"], json!({"labels": {"a": "b"}, "uid": "u", "creationTimestamp": "t", "generation": 3}));
    assert_eq!(same["status"], json!({"replicas": 1}));
    let mut more = json!({"metadata": {}, "spec": {"replicas": 2}});
    prepare_for_update(kind("apps", "Deployment"), &mut more, &old);
    assert_eq!((&more["metadata"]["generation"], &more["status"]), (&json!(4), &json!({"replicas": 1})));
    let mut annotated = json!({"metadata": {"annotations": {"a": "b"}}, "spec": {"replicas": 1}});
    prepare_for_update(kind("apps", "Deployment"), &mut annotated, &old);
    assert_eq!(annotated["metadata"]["generation"], 4);
}

#[test]
fn what_the_system_writes_does_not_move_generation() {
    let old = json!({"metadata": {"generation": 1}, "spec": {"a": 1}});
    let bound = json!({"metadata": {}, "spec": {"a": 1, "nodeName": "n"}});
    let annotated = json!({"metadata": {"annotations": {"deployment.kubernetes.io/revision": "1"}}, "spec": {"a": 1}});
    for (of, subresource, new, want) in [
        (kind("", "Pod"), "binding", bound.clone(), 1),
        (kind("", "Pod"), "resize", bound, 1),
        (kind("apps", "Deployment"), "status", annotated.clone(), 1),
        (kind("batch", "CronJob"), "status", annotated, 1),
    ] {
        let mut new = new;
        prepare_for_subresource(of, subresource, &mut new, &old);
        assert_eq!(new["metadata"]["generation"], want, "{of} {subresource}");
        if subresource == "status" {
            assert_eq!(new["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "1");
        }
    }
}

#[test]
fn kinds_count_from_where_upstream_counts() {
    let first = |group: &str, of: &str| {
        let (mut object, of) = (json!({"metadata": {}, "spec": {"a": 1}}), kind(group, of));
        prepare_for_create(of, &mut object);
        let mut next = object.clone();
        next["spec"] = json!({"a": 2});
        next["value"] = json!(7);
        prepare_for_update(of, &mut next, &object);
        let generation = |object: &Value| Meta::of(object).generation();
        (generation(&object), generation(&next))
    };
    assert_eq!(first("apps", "StatefulSet"), (1, 2));
    assert_eq!(first("storage.k8s.io", "CSIDriver"), (0, 1));
    assert_eq!(first("networking.k8s.io", "ServiceCIDR"), (0, 0));
    assert_eq!(first("scheduling.k8s.io", "PriorityClass"), (1, 1));
}

#[test]
fn a_gated_pod_says_what_it_waits_for() {
    let mut pod = json!({"spec": {"schedulingGates": [{"name": "queue"}]}, "status": {"phase": "Pending"}});
    for _ in 0..2 {
        gated_condition(&mut pod, jiff::Timestamp::UNIX_EPOCH);
        let conditions = pod["status"]["conditions"].as_array().expect("list");
        assert_eq!((conditions.len(), &conditions[0]["reason"]), (1, &json!("SchedulingGated")));
    }
    let mut free = json!({"spec": {}, "status": {}});
    gated_condition(&mut free, jiff::Timestamp::UNIX_EPOCH);
    assert_eq!(free["status"], json!({}));
}

#[test]
fn a_status_keeps_which_generation_it_speaks_of() {
    let old = json!({"metadata": {}, "status": {"observedGeneration": 3, "conditions": [
        {"type": "Ready", "observedGeneration": 2}, {"type": "Ready", "observedGeneration": 3}]}});
    let mut new = json!({"metadata": {}, "status": {"conditions": [
        {"type": "Other"}, {"type": "Ready"}, {"type": "Ready", "observedGeneration": 5}]}});
    prepare_for_subresource(kind("", "Pod"), "status", &mut new, &old);
    assert_eq!(
        new["status"],
        json!({"observedGeneration": 3, "conditions": [
        {"type": "Other"}, {"type": "Ready", "observedGeneration": 2}, {"type": "Ready", "observedGeneration": 5}]})
    );
}

#[test]
fn status_writes_keep_everything_else() {
    let old = json!({"kind": "Pod", "metadata": {"generation": 1, "ownerReferences": [{"uid": "o"}]}, "spec": {"nodeName": "n"}, "status": {"phase": "Pending", "qosClass": "BestEffort"}});
    let mut new = json!({"kind": "Pod", "metadata": {"annotations": {"a": "b"}}, "spec": {"nodeName": "other"}, "status": {"phase": "Running"}});
    prepare_for_subresource(kind("", "Pod"), "status", &mut new, &old);
    assert_eq!(
        new,
        json!({"kind": "Pod", "metadata": {"annotations": {"a": "b"}, "generation": 1, "ownerReferences": [{"uid": "o"}]},
        "spec": {"nodeName": "n"}, "status": {"phase": "Running", "qosClass": "BestEffort"}})
    );
}

#[test]
fn other_subresources_touch_their_fields_only() {
    let old = json!({"metadata": {"generation": 1}, "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Terminating"}});
    let mut new = json!({"metadata": {}, "spec": {"finalizers": []}, "status": {"phase": "Active"}});
    prepare_for_subresource(kind("", "Namespace"), "finalize", &mut new, &old);
    assert_eq!((&new["spec"], &new["status"]["phase"]), (&json!({"finalizers": []}), &json!("Terminating")));

    let old = json!({"metadata": {"generation": 1}, "spec": {"nodeName": "n"}});
    let mut new = json!({"metadata": {}, "spec": {"nodeName": "m", "ephemeralContainers": [{"name": "d"}]}});
    prepare_for_subresource(kind("", "Pod"), "ephemeralcontainers", &mut new, &old);
    assert_eq!(new["spec"], json!({"nodeName": "n", "ephemeralContainers": [{"name": "d"}]}));
    assert_eq!(new["metadata"]["generation"], 2);
}

#[test]
fn an_update_keeps_what_was_allocated() {
    let old = json!({"metadata": {}, "spec": {"type": "NodePort", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"],
        "ports": [{"name": "a", "port": 80, "protocol": "TCP", "nodePort": 30080}]}});
    let mut new = json!({"metadata": {}, "spec": {"type": "NodePort", "ports": [{"name": "a", "port": 80, "protocol": "TCP"}, {"name": "b", "port": 81, "protocol": "TCP"}]}});
    prepare_for_update(kind("", "Service"), &mut new, &old);
    assert_eq!(new["spec"]["clusterIPs"], json!(["10.96.0.7"]));
    assert_eq!(new["spec"]["ports"][0]["nodePort"], 30080);
    assert!(new["spec"]["ports"][1].get("nodePort").is_none());
    let mut named = json!({"metadata": {}, "spec": {"type": "ExternalName", "externalName": "x.y"}});
    prepare_for_update(kind("", "Service"), &mut named, &old);
    assert!(named["spec"].get("clusterIP").is_none());
}

/// The spec of a Service after an update from `old` to `new`.
fn replaced(old: Value, new: Value) -> Value {
    let mut service = json!({"metadata": {}, "spec": new});
    prepare_for_update(kind("", "Service"), &mut service, &json!({"metadata": {}, "spec": old}));
    service["spec"].take()
}

#[test]
fn ports_keep_their_node_ports_by_name() {
    let port = |name: &str, port: i64, protocol: &str, node_port: i64| match node_port {
        0 => json!({"name": name, "port": port, "protocol": protocol}),
        node_port => json!({"name": name, "port": port, "protocol": protocol, "nodePort": node_port}),
    };
    let given = |old: Vec<Value>, new: Vec<Value>| {
        let spec = replaced(json!({"type": "NodePort", "ports": old}), json!({"type": "LoadBalancer", "ports": new}));
        tree::list(&spec, "/ports").iter().map(|port| tree::int(port, "/nodePort").unwrap_or(0)).collect::<Vec<_>>()
    };
    let dns = || vec![port("tcp", 53, "TCP", 30053), port("udp", 53, "UDP", 30053)];
    assert_eq!(given(dns(), vec![port("tcp", 5353, "TCP", 0), port("udp", 5353, "UDP", 0)]), [30053, 30053]);
    assert_eq!(given(dns(), vec![port("renamed", 53, "TCP", 0), port("udp", 53, "UDP", 0)]), [0, 30053]);
    // A node port that the update assigns to another port is not preserved as well.
    assert_eq!(given(dns(), vec![port("tcp", 53, "TCP", 0), port("web", 80, "TCP", 30053)]), [0, 30053]);
}

#[test]
fn what_a_new_type_does_not_need_goes_unless_the_request_sets_it() {
    let balanced = || {
        json!({"type": "LoadBalancer", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"], "ipFamilies": ["IPv4"],
            "externalTrafficPolicy": "Local", "healthCheckNodePort": 30500, "allocateLoadBalancerNodePorts": true,
            "loadBalancerClass": "a/b", "ports": [{"port": 80, "nodePort": 30080}]})
    };
    let same = replaced(balanced(), json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    assert_eq!(same["healthCheckNodePort"], 30500);
    let with = |fields: Value| crate::patch::merge(balanced(), &fields).expect("patch");
    let plain = replaced(balanced(), with(json!({"type": "ClusterIP"})));
    let want = json!({"type": "ClusterIP", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"],
        "ipFamilies": ["IPv4"], "ports": [{"port": 80}]});
    assert_eq!(plain, want);
    let wished = replaced(balanced(), with(json!({"type": "ClusterIP", "healthCheckNodePort": 30501})));
    assert_eq!(wished["healthCheckNodePort"], 30501);
    let named = replaced(plain, json!({"type": "ExternalName", "clusterIP": "10.96.0.7", "ports": [{"port": 80}]}));
    assert_eq!(named, json!({"type": "ExternalName", "ports": [{"port": 80}]}));
}

#[test]
fn who_knows_only_one_spelling_of_the_address_means_both() {
    let old = || json!({"type": "ClusterIP", "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"]});
    let ips = |new: Value| {
        let spec = replaced(old(), new);
        (spec["clusterIP"].clone(), spec["clusterIPs"].clone())
    };
    let kept = (json!("10.96.0.7"), json!(["10.96.0.7"]));
    assert_eq!(ips(json!({"type": "ClusterIP"})), kept);
    assert_eq!(ips(json!({"type": "ClusterIP", "clusterIP": "", "clusterIPs": []})), kept);
    assert_eq!(ips(json!({"type": "NodePort", "clusterIP": "10.96.0.7"})), kept);
    let changed = json!({"type": "ClusterIP", "clusterIP": "None"});
    assert_eq!(ips(changed), (json!("None"), json!(["None"])), "for validation to refuse");
}

fn pod(node: &str, phase: &str) -> Value {
    json!({"metadata": {"generation": 1}, "spec": {"nodeName": node, "terminationGracePeriodSeconds": 30}, "status": {"phase": phase}})
}

#[test]
fn an_overflowing_grace_period_ends_in_the_far_future_and_can_be_shortened() {
    let now: jiff::Timestamp = "2026-11-20T10:00:00Z".parse().expect("literal");
    let mut running = pod("n", "Running");
    for (period, due) in [(i64::MAX, "2319-"), (i64::MAX / 2, "2319-"), (5, "2026-11-20T10:00:05Z")] {
        assert_eq!(begin_deletion(kind("", "Pod"), &mut running, Some(period), now), Deletion::Graceful);
        assert!(crate::tree::text(&running, "/metadata/deletionTimestamp").starts_with(due), "{running}");
        assert_eq!(running["metadata"]["deletionGracePeriodSeconds"], period);
    }
}

#[test]
fn deletion_of_pods_has_a_grace() {
    let now: jiff::Timestamp = "2026-11-20T10:00:00Z".parse().expect("literal");
    let of = kind("", "Pod");
    let mut running = pod("n", "Running");
    assert_eq!(begin_deletion(of, &mut running, None, now), Deletion::Graceful);
    assert_eq!(
        running["metadata"],
        json!({"generation": 2, "deletionTimestamp": "2026-11-20T10:00:30Z", "deletionGracePeriodSeconds": 30})
    );
    assert_eq!(begin_deletion(of, &mut running, None, now), Deletion::Pending);
    assert_eq!(begin_deletion(of, &mut running, Some(60), now), Deletion::Pending);
    assert_eq!(begin_deletion(of, &mut running, Some(5), now), Deletion::Graceful);
    assert_eq!(running["metadata"]["deletionTimestamp"], "2026-11-20T10:00:05Z");
    assert_eq!(begin_deletion(of, &mut running, Some(0), now), Deletion::Now);
    assert_eq!(begin_deletion(of, &mut pod("", "Pending"), None, now), Deletion::Now);
    assert_eq!(begin_deletion(of, &mut pod("n", "Succeeded"), Some(30), now), Deletion::Now);
    assert_eq!(begin_deletion(of, &mut pod("n", "Running"), Some(0), now), Deletion::Now);
    let mut map = json!({"metadata": {}});
    assert_eq!(begin_deletion(kind("", "ConfigMap"), &mut map, Some(30), now), Deletion::Now);
    assert_eq!(map["metadata"]["deletionTimestamp"], "2026-11-20T10:00:00Z");
}

#[test]
fn scale_shows_replicas_and_selector() {
    let object = json!({"metadata": {"name": "web", "namespace": "d", "uid": "u", "resourceVersion": "5"},
        "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}}, "status": {"replicas": 2}});
    let mut scale = scale_of(kind("apps", "Deployment"), &object);
    assert_eq!(
        (&scale["spec"]["replicas"], &scale["status"]),
        (&json!(3), &json!({"replicas": 2, "selector": "app=web"}))
    );
    scale["spec"]["replicas"] = json!(5);
    let mut next = object;
    set_scale(kind("apps", "Deployment"), &mut next, &scale);
    assert_eq!(replicas(&next), 5);
}

#[test]
fn a_job_selects_its_own_pods() {
    let mut job =
        json!({"metadata": {"name": "j", "uid": "u"}, "spec": {"template": {"metadata": {"labels": {"a": "b"}}}}});
    select_own_pods(&mut job);
    assert_eq!(job["spec"]["selector"], json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}}));
    assert_eq!(job["spec"]["template"]["metadata"]["labels"]["job-name"], "j");
    let mut manual = json!({"spec": {"manualSelector": true}});
    select_own_pods(&mut manual);
    assert!(manual["spec"].get("selector").is_none());
}

#[test]
fn some_kinds_are_written_only_with_a_version() {
    assert!(allows_unconditional_update(kind("", "Pod")));
    assert!(!allows_unconditional_update(kind("coordination.k8s.io", "Lease")));
    assert!(allows_create_on_update(kind("coordination.k8s.io", "Lease")));
    assert!(!allows_create_on_update(kind("apps", "Deployment")));
}

#[test]
fn odd_shapes_break_nothing() {
    for of in kinds::KINDS.iter() {
        for object in [json!({}), json!({"spec": 1, "status": [], "metadata": "x"}), json!({"spec": {"ports": 1}})] {
            let mut new = object.clone();
            prepare_for_create(of, &mut new);
            prepare_for_update(of, &mut new.clone(), &object);
            for sub in ["status", "finalize", "resize", "ephemeralcontainers", "approval"] {
                prepare_for_subresource(of, sub, &mut new.clone(), &object);
            }
            begin_deletion(of, &mut new, None, jiff::Timestamp::UNIX_EPOCH);
        }
    }
}

#[test]
fn a_signer_does_not_rewrite_the_verdict() {
    let approved = |message: &str| json!({"type": "Approved", "status": "True", "message": message});
    let old = json!({"metadata": {}, "status": {"conditions": [approved("by ann")]}});
    let mut new = json!({"metadata": {}, "status": {"conditions": [{"type": "Failed"}, approved("by eve")]}});
    prepare_for_subresource(kind("certificates.k8s.io", "CertificateSigningRequest"), "status", &mut new, &old);
    assert_eq!(new["status"]["conditions"], json!([{"type": "Failed"}, approved("by ann")]));
}

#[test]
fn subresources_do_not_change_user_metadata() {
    let old = json!({"metadata": {"labels": {"app": "web"}, "finalizers": ["a/b"]}, "spec": {}});
    let sent = json!({"labels": {"app": "db"}, "annotations": {"a": "b"}, "ownerReferences": [{"uid": "o"}]});

    for (group, name, subresource) in
        [("", "Pod", "resize"), ("", "Pod", "ephemeralcontainers"), ("apiregistration.k8s.io", "APIService", "status")]
    {
        let mut new = json!({"metadata": sent, "spec": {}});
        prepare_for_subresource(kind(group, name), subresource, &mut new, &old);
        assert_eq!(new["metadata"], old["metadata"], "{name}/{subresource}");
    }
}

#[test]
fn object_with_the_largest_generation_can_be_updated_and_deleted() {
    let of = kind("storage.k8s.io", "CSIDriver");
    let old = json!({"metadata": {"generation": i64::MAX}, "spec": {}});
    let mut new = json!({"metadata": {}, "spec": {"storageCapacity": true}});
    prepare_for_update(of, &mut new, &old);
    assert_eq!(begin_deletion(of, &mut new, None, jiff::Timestamp::UNIX_EPOCH), Deletion::Now);
    assert_eq!(new["metadata"]["generation"], i64::MAX);
}

#[test]
fn namespace_with_generated_name_gets_name_label() {
    let mut namespace =
        json!({"metadata": {"generateName": "a-", "name": "a-x", "labels": {"kubernetes.io/metadata.name": "b"}}});
    prepare_for_create(kind("", "Namespace"), &mut namespace);
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], "a-x");
}

#[test]
fn omitted_node_port_is_released_without_automatic_allocation() {
    let old = json!({"metadata": {}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30080}]}});
    for allocates in [true, false] {
        let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocates, "ports": [{"port": 80}]});
        let mut new = json!({"metadata": {}, "spec": spec});
        prepare_for_update(kind("", "Service"), &mut new, &old);
        assert_eq!(new["spec"]["ports"][0].get("nodePort").is_some(), allocates);
    }
}

#[test]
fn only_an_empty_list_clears_claim_statuses() {
    let old = json!({"status": {"resourceClaimStatuses": [{"name": "gpu"}]}});
    for (claims, is_kept) in [(Value::Null, true), (json!([]), false)] {
        let sent = json!({"status": {"phase": "Running", "resourceClaimStatuses": claims}});
        let mut new = codec::conform(kind("", "Pod"), sent, codec::FieldValidation::Strict).unwrap().object;
        pod::keep_status(&mut new, &old);
        assert_eq!(new["status"].get("resourceClaimStatuses").is_some(), is_kept);
    }
}
