//! Prints the cost of tracking managers (`-- --nocapture`) beside that of the object's text, which every write pays
//! anyway.

use std::time::Instant;

use serde_json::{Value, json};

use super::{KindVersions, Writer, update};
use crate::kinds;

fn pod() -> Value {
    let env: Vec<Value> = (0..10).map(|n| json!({"name": format!("E{n}"), "value": "v"})).collect();
    json!({
        "kind": "Pod", "apiVersion": "v1",
        "metadata": {"name": "p", "namespace": "n", "labels": {"app": "a", "hash": "b"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u", "controller": true}]},
        "spec": {"containers": [{"name": "c", "image": "i", "env": env, "ports": [{"containerPort": 80, "protocol": "TCP"}],
            "resources": {"limits": {"cpu": "1"}}, "imagePullPolicy": "Always"}],
            "restartPolicy": "Always", "dnsPolicy": "ClusterFirst", "securityContext": {}, "schedulerName": "s"},
        "status": {"phase": "Pending", "qosClass": "Burstable"},
    })
}

/// Microseconds of one run of `work`.
fn micros<T>(mut work: impl FnMut() -> T) -> f64 {
    const RUNS: u32 = 200;
    let start = Instant::now();
    (0..RUNS).for_each(|_| drop(std::hint::black_box(work())));
    start.elapsed().as_secs_f64() * 1e6 / f64::from(RUNS)
}

#[test]
fn managers_cost_about_what_the_text_of_the_object_does() {
    let kind = kinds::by_gvk("", "v1", "Pod").expect("a kind");
    let writer = |manager, subresource| Writer { manager, api_version: "v1", subresource, now: "2026-01-01T00:00:00Z" };
    let write = |old: Option<&Value>, new: &Value, managed: &str, writer: Writer<'_>| {
        update(&KindVersions::of(kind, &writer), old, new, managed, &writer).expect("valid")
    };
    let (old, mut new) = (pod(), pod());
    let text = micros(|| serde_json::from_str::<Value>(&old.to_string()));
    let create = micros(|| write(None, &old, "", writer("a", "")));
    let managed = write(None, &old, "", writer("a", "")).expect("managers");
    new["status"]["phase"] = "Running".into();
    let status = micros(|| write(Some(&old), &new, &managed, writer("kubelet", "status")));
    let nothing = micros(|| write(Some(&old), &old, &managed, writer("kubelet", "status")));
    println!("text {text:.1} µs, create {create:.1} µs, status {status:.1} µs, nothing new {nothing:.1} µs");
    assert!(managed.len() < 2 * old.to_string().len());
}
