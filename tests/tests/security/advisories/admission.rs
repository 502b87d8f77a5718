//! Writes that got past upstream's validation or admission.

use pintle_tests::Cluster;
use serde_json::{Value, json};

use super::{
    IMAGE, PODS, SERVER_ONLY, WAIT_SECONDS, assert_response, create, kubectl, object, patch, pod, post, run_cases,
    until_prints,
};

#[test]
fn no_write_bypasses_validation_or_admission() {
    let cluster = Cluster::up_steady("adv-adm", &SERVER_ONLY);
    run_cases(
        &cluster,
        &[
            admission_sees_old_and_new_object_of_every_patch_type,
            ephemeral_containers_pass_admission,
            node_cannot_give_itself_an_owner,
            binding_is_validated_like_a_pod_update,
            endpoints_reject_loopback_and_link_local_addresses,
            tenant_roles_cannot_write_endpoints,
        ],
    );
}

/// CVE-2016-1905, CVE-2021-25735.
fn admission_sees_old_and_new_object_of_every_patch_type(cluster: &Cluster) {
    const GROUP: &str = "admissionregistration.k8s.io/v1";
    let node = |zone: &str| object("v1", "Node", "guarded", json!({"metadata": {"labels": {"zone": zone}}}));
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
        "resources": ["nodes", "nodes/status"], "resourceNames": ["guarded"],
    });
    let expression = "object.metadata.labels.zone == oldObject.metadata.labels.zone";
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": expression, "message": "the zone is fixed"}],
    });
    let binding = json!({"policyName": "zone", "validationActions": ["Deny"]});
    create(cluster, &node("a")).ok();
    create(cluster, &object(GROUP, "ValidatingAdmissionPolicy", "zone", json!({"spec": policy}))).ok();
    create(cluster, &object(GROUP, "ValidatingAdmissionPolicyBinding", "zone", json!({"spec": binding}))).ok();
    cluster.until("the policy is active", WAIT_SECONDS, || {
        patch(cluster, "node/guarded --dry-run=server", &node("b")).stderr.contains("the zone is fixed").then_some(())
    });

    for (format, query, body) in [
        ("json-patch+json", "", json!([{"op": "replace", "path": "/metadata/labels/zone", "value": "b"}])),
        ("merge-patch+json", "", node("b")),
        ("strategic-merge-patch+json", "", node("b")),
        ("apply-patch+yaml", "?fieldManager=test&force=true", node("b")),
    ] {
        let header = format!("Content-Type: application/{format}");
        for subresource in ["", "/status"] {
            let path = format!("/api/v1/nodes/guarded{subresource}{query}");
            let response = cluster.curl(&path, &["-XPATCH", "-H", &header, "-d", &body.to_string()]);
            assert_response(response, 422, "the zone is fixed");
        }
    }
    kubectl(cluster, "label node/guarded other=b").ok();
}

/// CVE-2023-2727, CVE-2023-2728, CVE-2024-3177.
fn ephemeral_containers_pass_admission(cluster: &Cluster) {
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    create(cluster, &object("v1", "Namespace", "strict", json!({"metadata": {"labels": labels}}))).ok();
    let account = json!({
        "metadata": {"namespace": "strict", "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}},
        "secrets": [{"name": "listed"}],
    });
    create(cluster, &object("v1", "ServiceAccount", "bot", account)).ok();
    let mut target = pod("target");
    target["metadata"]["namespace"] = "strict".into();
    target["spec"]["serviceAccountName"] = "bot".into();
    create(cluster, &target).ok();

    let add = |field: &str, value: Value| {
        let change = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": IMAGE, field: value}]}});
        let arguments = ["-XPATCH", "-H", "Content-Type: application/merge-patch+json", "-d", &change.to_string()];
        cluster.curl("/api/v1/namespaces/strict/pods/target/ephemeralcontainers", &arguments)
    };
    let variable = json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": "other", "key": "a"}}}]);
    assert_response(add("env", variable), 403, "does not reference that secret");
    assert_response(add("envFrom", json!([{"secretRef": {"name": "other"}}])), 403, "does not reference that secret");
    assert_response(add("securityContext", json!({"privileged": true})), 403, "violates PodSecurity");
    assert_response(add("envFrom", json!([{"secretRef": {"name": "listed"}}])), 200, "debug");
}

/// CVE-2025-5187.
fn node_cannot_give_itself_an_owner(cluster: &Cluster) {
    create(cluster, &object("v1", "Node", "n1", json!({}))).ok();
    let owners = json!([{"apiVersion": "v1", "kind": "Namespace", "name": "absent", "uid": "1"}]);

    for path in ["/api/v1/nodes/n1", "/api/v1/nodes/n1/status"] {
        let as_node = |metadata: Value| {
            let body = json!({"metadata": metadata}).to_string();
            let identity = ["-H", "Impersonate-User: system:node:n1", "-H", "Impersonate-Group: system:nodes"];
            let request = ["-XPATCH", "-H", "Content-Type: application/merge-patch+json", "-d", &body];
            cluster.curl(path, &[&identity[..], &request].concat())
        };
        assert_response(as_node(json!({"annotations": {"marker": path}})), 200, "marker");
        assert_response(as_node(json!({"ownerReferences": owners})), 403, "not allowed to modify ownerReferences");
    }
}

fn binding_is_validated_like_a_pod_update(cluster: &Cluster) {
    let mut unbound = pod("unbound");
    unbound["spec"]["schedulerName"] = "none".into();
    create(cluster, &unbound).ok();
    let bind = |node: &str, metadata: Value| {
        let binding = object("v1", "Binding", "unbound", json!({"metadata": metadata, "target": {"name": node}}));
        post(cluster, &format!("{PODS}/unbound/binding"), &binding)
    };

    let apparmor = json!({"container.apparmor.security.beta.kubernetes.io/c": "unconfined"});
    assert_response(bind("n2/status", json!({})), 422, "target.name");
    assert_response(bind("n2", json!({"labels": {"a": "not a value"}})), 422, "metadata.labels");
    assert_response(bind("n2", json!({"annotations": apparmor})), 422, "may not add AppArmor");
    assert_response(bind("n2", json!({"annotations": {"kubernetes.io/config.mirror": "x"}})), 422, "mirror pod");

    assert_response(bind("n2", json!({"labels": {"a": "b"}, "annotations": {"c": "d"}})), 201, "Success");
    assert_eq!(cluster.fields("pod/unbound", ".metadata.labels.a"), ["b"]);
}

/// CVE-2021-25737. The requests are dry runs, so nothing is routed to these addresses.
fn endpoints_reject_loopback_and_link_local_addresses(cluster: &Cluster) {
    let refused = ["127.0.0.1", "169.254.0.1", "224.0.0.1", "0.0.0.0", "::1", "fe80::1", "::ffff:127.0.0.1"];
    let cases = refused.map(|address| (address, 422)).into_iter().chain([("192.0.2.1", 201), ("2001:db8::1", 201)]);

    for (address, code) in cases {
        let family = if address.contains(':') { "IPv6" } else { "IPv4" };
        let slice = json!({"metadata": {"name": "e"}, "addressType": family, "endpoints": [{"addresses": [address]}]});
        let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?dryRun=All";
        assert_response(post(cluster, path, &slice), code, address);

        let endpoints = json!({"metadata": {"name": "e"}, "subsets": [{"addresses": [{"ip": address}]}]});
        assert_response(post(cluster, "/api/v1/namespaces/default/endpoints?dryRun=All", &endpoints), code, address);
    }
}

/// CVE-2021-25740.
fn tenant_roles_cannot_write_endpoints(cluster: &Cluster) {
    for role in ["edit", "admin"] {
        kubectl(cluster, &format!("create rolebinding {role} --clusterrole={role} --user=tenant")).ok();
    }
    // The roles are aggregated, so they are empty at first.
    until_prints(cluster, "auth can-i create services --as=tenant", "yes");
    until_prints(cluster, "auth can-i create rolebindings --as=tenant", "yes");

    for resource in ["endpoints", "endpointslices.discovery.k8s.io"] {
        for verb in ["create", "update", "patch"] {
            let decision = kubectl(cluster, &format!("auth can-i {verb} {resource} --as=tenant"));
            assert!(decision.stdout.starts_with("no"), "{verb} {resource}: {decision:?}");
        }
    }
}
