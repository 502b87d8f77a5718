//! Objects that request something pintle cannot provide are not acted on, and their authors are told why.

use pintle_tests::{Cluster, Ran};
use serde_json::{Value, json};

fn apply(cluster: &Cluster, object: &Value) -> Ran {
    let ran = cluster.kubectl_with(&["apply", "-f", "-"], &object.to_string());
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    ran
}

/// The messages of the Warning Events about the object `name`.
fn warnings(cluster: &Cluster, name: &str) -> String {
    let selector = format!("--field-selector=type=Warning,involvedObject.name={name}");
    cluster.kubectl(&["get", "events", &selector, "-o", "jsonpath={.items[*].message}"]).ok()
}

fn wait_for_warning(cluster: &Cluster, name: &str, text: &str) {
    cluster.until(&format!("{name} has a Warning Event"), 60, || warnings(cluster, name).contains(text).then_some(()));
}

#[test]
fn an_ingress_with_access_control_gets_a_warning_an_event_and_no_address() {
    const AUTH_URL: &str = "nginx.ingress.kubernetes.io/auth-url";
    let cluster = Cluster::up("closed-ing", &["--port", "0", "--servers", "1", "--agents", "0"]);
    let ingress = |name: &str, class: Option<&str>| {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": name, "annotations": {AUTH_URL: "https://login.example.com"}},
            "spec": {"ingressClassName": class, "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}},
        })
    };
    assert_eq!(apply(&cluster, &ingress("foreign", Some("nginx"))).stderr, "");
    let warning = apply(&cluster, &ingress("admin", None)).stderr;
    assert!(warning.contains("Warning: this Ingress is not served") && warning.contains(AUTH_URL), "{warning}");
    wait_for_warning(&cluster, "admin", AUTH_URL);
    assert_eq!(warnings(&cluster, "foreign"), "");

    // An address that an earlier release published is withdrawn.
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}).to_string();
    cluster.kubectl(&["patch", "ingress", "admin", "--subresource=status", "--type=merge", "-p", &status]).ok();
    cluster.until("the address is withdrawn", 60, || {
        let addresses = "jsonpath={.status.loadBalancer.ingress[*].ip}";
        cluster.kubectl(&["get", "ingress", "admin", "-o", addresses]).ok().is_empty().then_some(())
    });
}

#[test]
fn a_pvc_with_a_data_source_stays_pending_with_an_event() {
    let cluster = Cluster::up("closed-pvc", &["--port", "0", "--servers", "1", "--agents", "0"]);
    let pvc = |name: &str, class: &str, source: Value| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "dataSource": source,
                "resources": {"requests": {"storage": "1Gi"}}},
        })
    };
    let empty = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "empty"},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/empty"}},
    });
    apply(&cluster, &empty);
    cluster.kubectl(&["wait", "pv/empty", "--for=jsonpath={.status.phase}=Available", "--timeout=60s"]).ok();
    let snapshot = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "nightly"});
    for (name, class) in [("provisioned", "local"), ("static", "")] {
        apply(&cluster, &pvc(name, class, snapshot.clone()));
        wait_for_warning(&cluster, name, r#"data source VolumeSnapshot "nightly""#);
    }
    // The volume was free and did fit.
    apply(&cluster, &pvc("plain", "", Value::Null));
    cluster.kubectl(&["wait", "pvc/plain", "--for=jsonpath={.status.phase}=Bound", "--timeout=60s"]).ok();
    let phases = cluster.kubectl(&["get", "pvc", "provisioned", "static", "-o", "jsonpath={.items[*].status.phase}"]);
    assert_eq!(phases.ok(), "Pending Pending");
}
