//! Warnings by kind: an object, and its expected warnings.

use serde_json::{Value, json};

use super::{ineffective, of_status, of_write, unenforced};
use crate::{kinds, limits, patch};

/// The warnings for a new object, except those about unenforced features.
#[track_caller]
fn check(group: &str, kind: &str, object: Value, want: &[&str]) {
    let of = kinds::by_gvk(group, "v1", kind).expect("known kind");
    let object = patch::merge(json!({"kind": kind, "metadata": {"name": "web"}}), &object).expect("merge patch");
    let mut unenforced = super::Warnings::default();
    unenforced::warn(of, &object, &mut unenforced);
    ineffective::warn(of, &object, &mut unenforced);
    let got = of_write(of, &object, None);
    assert_eq!(got[unenforced.0.len()..], *want);
}

fn pod(spec: Value) -> Value {
    json!({"spec": spec})
}

#[track_caller]
fn check_pod(spec: Value, want: &[&str]) {
    check("", "Pod", pod(spec), want);
}

#[test]
fn names_become_host_names() {
    let long = "pintle.".repeat(2) + "x";
    let object = json!({"metadata": {"name": long}, "spec": {"template": {"spec": {}}}});
    let text = crate::names::dns_label(&long).join(" ");
    let want = format!(
        "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{text}]"
    );
    check("apps", "Deployment", object, &[&want]);
}

#[test]
fn parts_of_bytes_are_reported() {
    let spec = json!({"containers": [{"name": "a", "resources": {"limits": {"memory": "100m", "cpu": "100m"}}}]});
    let want =
        r#"spec.containers[0].resources.limits[memory]: fractional byte value "100m" is invalid, must be an integer"#;
    check_pod(spec.clone(), &[want]);
    let template = json!({"spec": {"template": {"spec": spec}}});
    check("apps", "ReplicaSet", template, &[&want.replacen("spec.", "spec.template.spec.", 1)]);
    let claim = json!({"spec": {"resources": {"requests": {"storage": "1.5"}}}});
    let want = r#"spec.resources.requests[storage]: fractional byte value "1500m" is invalid, must be an integer"#;
    check("", "PersistentVolumeClaim", claim, &[want]);
}

#[test]
fn renamed_labels_and_removed_fields_are_reported() {
    check_pod(
        json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}, "terminationGracePeriodSeconds": -1,
            "volumes": [{"name": "v", "gitRepo": {"repository": "r"}}],
            "topologySpreadConstraints": [{"topologyKey": "failure-domain.beta.kubernetes.io/zone"}]}),
        &[
            r#"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
            r#"spec.topologySpreadConstraints[0].topologyKey: failure-domain.beta.kubernetes.io/zone is deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#,
            "spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod",
            "spec.volumes[0].gitRepo: deprecated in v1.11, and disabled by default in v1.33+",
            "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
        ],
    );
    let object = json!({"metadata": {"annotations": {
        "seccomp.security.alpha.kubernetes.io/pod": "runtime/default",
        "container.apparmor.security.beta.kubernetes.io/a": "runtime/default"}},
        "spec": {"containers": [{"name": "a"}], "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}}});
    let want = r#"metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; use the "seccompProfile" field instead"#;
    check("", "Pod", object, &[want]);
}

#[test]
fn what_hides_or_doubles_something_is_reported() {
    let env = json!([{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}, {"name": "A", "value": "3"}]);
    let hides = r#"spec.containers[0].env[2]: hides previous definition of "A", which may be dropped when using apply"#;
    check_pod(json!({"containers": [{"name": "a", "env": env}]}), &[hides]);
    let port = |port: i64, fields: Value| {
        patch::merge(json!({"containerPort": port, "protocol": "TCP"}), &fields).expect("merge patch")
    };
    let ports = json!([
        port(80, json!({"name": "web", "hostPort": 80})),
        port(80, json!({"hostPort": 80})),
        port(80, json!({"hostPort": 80, "hostIP": "10.0.0.1"})),
        port(80, json!({})),
        port(81, json!({"name": "web", "hostIP": "10.0.0.1"})),
    ]);
    check_pod(
        json!({"containers": [{"name": "a", "ports": ports}]}),
        &[
            "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
            "spec.containers[0].ports[2]: dangerously ambiguous port definition with spec.containers[0].ports[0]",
            "spec.containers[0].ports[3]: overlapping port definition with spec.containers[0].ports[0]",
            "spec.containers[0].ports[4]: hostIP set without hostPort: {Name:web HostPort:0 ContainerPort:81 Protocol:TCP HostIP:10.0.0.1}",
            r#"spec.containers[0].ports[4]: duplicate port name "web" with spec.containers[0].ports[0], services and probes that select ports by name will use spec.containers[0].ports[0]"#,
        ],
    );
    let items = |paths: &[&str]| json!(paths.iter().map(|path| json!({"key": "k", "path": path})).collect::<Vec<_>>());
    check_pod(
        json!({"volumes": [{"name": "v", "configMap": {"name": "c", "items": items(&["a/b", "a", "ab", "a/b/"])}},
            {"name": "p", "projected": {"sources": [{"secret": {"name": "s", "items": items(&["x"])}},
                {"serviceAccountToken": {"path": "x/token"}}, {}]}}]}),
        &[
            r#"volume "v" (ConfigMap "c"): overlapping paths: "a" with "a/b""#,
            r#"volume "v" (ConfigMap "c"): overlapping paths: "a/b" with "a/b""#,
            r#"volume "p" (Projected): overlapping paths: "x/token" (ServiceAccountToken) with "x" (Secret "s")"#,
            r#"volume "p" (Projected) has no sources provided"#,
        ],
    );
}

#[test]
fn services_and_addresses() {
    check(
        "",
        "Service",
        json!({"spec": {"type": "ClusterIP", "clusterIP": "None", "clusterIPs": ["None"], "sessionAffinity": "ClientIP",
            "externalIPs": ["::FFFF:1.2.3.4"], "trafficDistribution": "PreferClose"}}),
        &[
            "spec.externalIPs is ignored for headless services",
            "spec.SessionAffinity is ignored for headless services",
            r#"spec.externalIPs[0]: non-standard IP address "::FFFF:1.2.3.4" is invalid: use "1.2.3.4""#,
            r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
        ],
    );
    let block = json!({"ipBlock": {"cidr": "10.0.0.7/8", "except": ["FD00::/8"]}});
    check(
        "networking.k8s.io",
        "NetworkPolicy",
        json!({"spec": {"ingress": [{"from": [block]}]}}),
        &[
            r#"spec.ingress[0].from[0].ipBlock.cidr: CIDR value "10.0.0.7/8" is ambiguous in this context (should be "10.0.0.0/8" or "10.0.0.7/32"?)"#,
            r#"spec.ingress[0].from[0].ipBlock.except[0]: IPv6 CIDR value "FD00::/8" should be in RFC 5952 canonical format ("fd00::/8")"#,
        ],
    );
    let pod = kinds::by_gvk("", "v1", "Pod").expect("known kind");
    let said = of_status(pod, &json!({"status": {"podIPs": [{"ip": "FD00::1"}]}}));
    assert_eq!(
        said,
        [r#"status.podIPs[0].ip: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")"#]
    );
}

#[test]
fn a_secret_for_tls_holds_both_halves() {
    let secret =
        |certificate: &str| json!({"type": "kubernetes.io/tls", "data": {"tls.crt": certificate, "tls.key": ""}});
    check("", "Secret", secret(""), &["tls: failed to find any PEM data in certificate input"]);
    check("", "Secret", secret("%%%"), &["tls: failed to find any PEM data in certificate input"]);
}

#[test]
fn updates_speak_of_what_they_change() {
    let of = kinds::by_gvk("apps", "v1", "Deployment").expect("known kind");
    let object = |generation: i64| {
        json!({"metadata": {"name": "a.b", "generation": generation},
            "spec": {"template": {"spec": {"nodeSelector": {"beta.kubernetes.io/os": "linux"}}}}})
    };
    assert_eq!(of_write(of, &object(2), Some(&object(2))), [""; 0]);
    assert_eq!(of_write(of, &object(3), Some(&object(2))).len(), 1);
}

#[test]
fn what_is_stored_and_not_enforced_says_so() {
    let said = |group: &str, kind: &str, object: Value| {
        let of = kinds::KINDS.iter().find(|of| of.is(group, kind)).expect("known kind");
        of_write(of, &object, Some(&object)).join("; ")
    };
    assert_eq!(said("resource.k8s.io", "ResourceClaim", json!({})), "");
    assert_eq!(said("resource.k8s.io", "DeviceClass", json!({})), "");
    assert_eq!(said("scheduling.k8s.io", "PodGroup", json!({"spec": {"disruptionMode": "Pod"}})), "");
    assert!(said("scheduling.k8s.io", "PodGroup", json!({"spec": {"priority": 0}})).contains("no effect"));
    let templates = json!({"spec": {"podGroupTemplates": [{}, {"disruptionMode": "PodGroup"}]}});
    assert!(said("scheduling.k8s.io", "Workload", templates).contains("no effect"));
    assert_eq!(said("", "Namespace", json!({"metadata": {"labels": {"a": "b"}}})), "");
    let with = |source: &str, value: Value| json!({"spec": {"template": {"spec": {"volumes": [{"name": "v", source: value}]}}}});
    assert!(said("apps", "Deployment", with("rbd", json!({"image": "d"}))).contains("will not start"));
    assert_eq!(said("apps", "Deployment", with("persistentVolumeClaim", json!({"claimName": "c"}))), "");
    assert!(said("", "PersistentVolume", json!({"spec": {"rbd": {"image": "d"}}})).contains("will not start"));
    assert_eq!(said("", "PersistentVolume", json!({"spec": {"hostPath": {"path": "/a"}}})), "");
    assert_eq!(said("", "Pod", json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}})), "");
}

#[test]
fn many_odd_entries_are_a_few_lines_and_no_wait() {
    let ports: Vec<Value> =
        (1..=60_000).map(|port| json!({"containerPort": 80, "protocol": "TCP", "hostPort": port})).collect();
    let items: Vec<Value> =
        (0..60_000).map(|n| json!({"key": "k", "path": format!("a/{n}/{}", "b/".repeat(n % 90))})).collect();
    let aliases: Vec<Value> = (0..1_000).map(|_| json!({"ip": "1.1.1.1"})).collect();
    let spec = json!({"containers": [{"name": "a", "ports": ports}], "hostAliases": aliases,
        "volumes": [{"name": "v", "configMap": {"name": "c".repeat(100_000), "items": items}}]});
    let of = kinds::by_gvk("", "v1", "Pod").expect("known kind");
    let said = of_write(of, &json!({"metadata": {"name": "web"}, "spec": spec}), None);
    assert_eq!(said.len(), limits::WARNINGS_MAX);
    assert!(said.iter().all(|line| line.len() <= limits::WARNING_BYTES_MAX));
}
