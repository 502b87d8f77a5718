//! The objects of the workloads. Their containers write to a [journal](super::journal).

use std::path::Path;

use serde_json::{Value, json};

/// Can move between nodes.
pub const STATELESS_SET: &str = "member";
/// Each pod has a claim, which the StatefulSet owns.
pub const STATEFUL_SET: &str = "stored";
pub const REPLICAS: u64 = 2;
pub const COMPLETIONS: u64 = 3;
/// The namespace's quota of ConfigMaps.
pub const QUOTA: usize = 5;

/// Outlives SIGTERM for a second, so that a replacement that starts too early is seen.
const HEARTBEAT: &str = r#"beat() { echo "alive $NAME $ID" >> /shared/journal; }
trap 'sleep 1; beat; exit' TERM
while :; do beat; sleep 0.5; done"#;
/// The first pod marks the volume, and each one reports the mark.
const MARK: &str = r#"[ -s /data/mark ] || { echo "$ID" > /data/new && mv /data/new /data/mark; }
echo "volume $NAME $(cat /data/mark)" >> /shared/journal"#;
const TASK: &str = r#"echo "began $NAME $ID" >> /shared/journal; sleep 1; echo "done $JOB $ID" >> /shared/journal"#;

fn claim() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}})
}

fn pod(script: &str, shared: &Path, has_volume: bool) -> Value {
    let field = |name: &str, path: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});
    let lost = |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1});
    let mounts = [json!({"name": "shared", "mountPath": "/shared"}), json!({"name": "data", "mountPath": "/data"})];
    json!({
        "terminationGracePeriodSeconds": 5,
        "tolerations": [lost("node.kubernetes.io/unreachable"), lost("node.kubernetes.io/not-ready")],
        "volumes": [{"name": "shared", "hostPath": {"path": shared}}],
        "containers": [{
            "name": "c", "image": "pintle.local/busybox:1", "command": ["sh", "-c", script.replace('$', "$$")],
            "env": [
                field("NAME", "metadata.name"),
                field("ID", "metadata.uid"),
                field("JOB", "metadata.labels['job-name']"),
            ],
            "volumeMounts": mounts[..=usize::from(has_volume)],
        }],
    })
}

pub fn stateful_set(name: &str, shared: &Path) -> Value {
    let has_volume = name == STATEFUL_SET;
    let script = if has_volume { format!("{MARK}\n{HEARTBEAT}") } else { HEARTBEAT.to_owned() };
    let claims: Vec<Value> =
        has_volume.then(|| json!({"metadata": {"name": "data"}, "spec": claim()})).into_iter().collect();
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
        "spec": {
            "replicas": REPLICAS, "serviceName": name, "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": name}},
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
            "volumeClaimTemplates": claims,
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod(&script, shared, has_volume)},
        },
    })
}

/// Its pods have ephemeral volumes, so that volumes are deleted beside those that must stay.
pub fn job(name: &str, shared: &Path) -> Value {
    let mut pod = pod(TASK, shared, true);
    let volume = json!({"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim()}}});
    (pod["restartPolicy"], pod["volumes"]) = (json!("Never"), json!([pod["volumes"][0], volume]));
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {
            "completions": COMPLETIONS, "parallelism": 2, "backoffLimit": 1000, "ttlSecondsAfterFinished": 3,
            // Otherwise Kubernetes permits a replacement beside an evicted pod that still succeeds.
            "podReplacementPolicy": "Failed",
            "template": {"spec": pod},
        },
    })
}

/// With `contended`, the Service requests one of a few node ports and addresses.
pub fn service(name: &str, contended: Option<(u64, u64)>) -> Value {
    let mut spec = json!({"type": "NodePort", "selector": {"app": STATELESS_SET}, "ports": [{"port": 80}]});
    if let Some((port, address)) = contended {
        spec["ports"][0]["nodePort"] = json!(30_100 + port);
        spec["clusterIP"] = json!(format!("10.96.0.{}", 100 + address));
    }
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

pub fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

pub fn quota() -> Value {
    let spec = json!({"hard": {"configmaps": QUOTA.to_string()}});
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "quota"}, "spec": spec})
}
