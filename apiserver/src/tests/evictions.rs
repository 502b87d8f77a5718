//! Tests that concurrent evictions never exceed a PDB.

use futures::future::join_all;
use serde_json::{Value, json};

use super::{ask, check, harness};
use crate::storage::lister::CacheLister;
use crate::subresources::eviction::evict;
use crate::types::{RequestInfo, UserInfo, VirtualCall};

/// Makes a ready pod.
fn run(namespace: &str, name: &str) {
    let at = format!("/api/v1/namespaces/{namespace}/pods");
    let pod = json!({"metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(ask(&format!("POST {at}"), &pod.to_string()).code, 201);
    set_ready(namespace, name, "True");
}

fn set_ready(namespace: &str, name: &str, ready: &str) {
    let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}});
    let line = format!("PATCH /api/v1/namespaces/{namespace}/pods/{name}/status type=application/merge-patch+json");
    let response = ask(&line, &status.to_string());
    assert_eq!(response.code, 200, "{}", response.at("/message"));
}

/// Creates a PDB with an up-to-date status.
fn allow(namespace: &str, name: &str, allowed: i64) {
    let at = format!("/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets");
    let budget =
        json!({"metadata": {"name": name}, "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}});
    assert_eq!(ask(&format!("POST {at}"), &budget.to_string()).code, 201);
    let status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "currentHealthy": 2 + allowed,
        "desiredHealthy": 2, "expectedPods": 2 + allowed}});
    let line = format!("PATCH {at}/{name}/status type=application/merge-patch+json");
    let response = ask(&line, &status.to_string());
    assert_eq!(response.code, 200, "{}", response.at("/message"));
}

/// Evicts `names` concurrently and returns the sorted status codes.
fn evict_all(namespace: &str, names: &[&str]) -> Vec<u16> {
    evict_with(namespace, names, &Value::Null)
}

fn evict_with(namespace: &str, names: &[&str], eviction: &Value) -> Vec<u16> {
    let harness = harness();
    let ctx = harness.server.ctx();
    let lister = CacheLister::new(ctx.cache.clone(), harness.store.clone());
    let one = |name: &&str| {
        let info = RequestInfo { namespace: namespace.into(), name: (*name).into(), ..RequestInfo::default() };
        let kind = pintle_api::kinds::by_gvk("", "v1", "Pod").expect("served").clone();
        let (user, body) = (UserInfo::internal(), eviction.clone());
        let call = VirtualCall { kind, user, info, dry_run: false, body, fence: None };
        let (registry, lister) = (&ctx.registry, &lister);
        async move {
            match evict(registry, lister, call).await {
                Ok((code, _)) => code.as_u16(),
                Err(status) => status.http_code(),
            }
        }
    };
    let mut codes = harness.runtime.block_on(join_all(names.iter().map(one)));
    codes.sort_unstable();
    codes
}

#[test]
fn concurrent_evictions_do_not_exceed_pdb() {
    const PODS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let namespace = "evict-race";
    PODS.iter().for_each(|name| run(namespace, name));
    allow(namespace, "web", 2);
    assert_eq!(evict_all(namespace, &PODS), [201, 201, 429, 429, 429, 429]);
    let budget = format!("GET /apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/web");
    let found =
        check(&budget, "", &["/status/disruptionsAllowed", "/status/conditions/0/reason"], "200 0 InsufficientPods");
    assert_eq!(found.json()["status"]["disruptedPods"].as_object().map(serde_json::Map::len), Some(2));
}

#[test]
fn pod_with_two_pdbs_is_not_evicted() {
    let namespace = "evict-two";
    run(namespace, "a");
    allow(namespace, "one", 1);
    allow(namespace, "two", 1);
    assert_eq!(evict_all(namespace, &["a", "none"]), [404, 500]);
}

#[test]
fn unready_pod_does_not_consume_pdb() {
    let namespace = "evict-free";
    run(namespace, "a");
    run(namespace, "b");
    set_ready(namespace, "a", "False");
    allow(namespace, "web", 0);
    assert_eq!(evict_all(namespace, &["a", "b"]), [201, 429]);
}

#[test]
fn eviction_with_mismatched_namespace_or_path_is_rejected() {
    let namespace = "evict-elsewhere";
    run(namespace, "a");
    assert_eq!(evict_with(namespace, &["a"], &json!({"metadata": {"name": "a", "namespace": "other"}})), [400]);

    let pod = format!("/api/v1/namespaces/{namespace}/pods/a");
    assert_eq!(ask(&format!("GET {pod}/status/more"), "").code, 404);
    assert_eq!(ask(&format!("GET {pod}"), "").json()["metadata"]["deletionTimestamp"], Value::Null);
}

#[test]
fn eviction_with_invalid_delete_options_is_rejected() {
    let namespace = "evict-invalid";
    run(namespace, "a");
    for options in [json!({"dryRun": ["all"]}), json!({"propagationPolicy": "orphan"})] {
        assert_eq!(evict_with(namespace, &["a"], &json!({"deleteOptions": options})), [422]);
    }

    let pod = ask(&format!("GET /api/v1/namespaces/{namespace}/pods/a"), "").json();
    assert_eq!(pod["metadata"]["deletionTimestamp"], Value::Null);
}
