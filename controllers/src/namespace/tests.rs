//! Tests against a server with a pod, a PVC with a finalizer, and an API group that is down.

use kube::client::Body;
use pintle_client::Clients;
use serde_json::Value;

use super::*;

/// A server whose namespace has the objects `content` (path to list), and what it was asked to do.
fn server(content: Value, log: Arc<Mutex<Vec<String>>>) -> Clients {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (content, log) = (content.clone(), Arc::clone(&log));
        async move {
            let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
            let body = request.into_body().collect_bytes().await?;
            let resource = |name: &str| json!({"resource": name, "responseKind": {"kind": name}, "scope": "Namespaced", "verbs": ["list", "delete"]});
            let group = |name: &str, freshness: &str, resources: &[&str]| {
                let resources: Vec<Value> = resources.iter().map(|name| resource(name)).collect();
                let version = json!({"version": "v1", "freshness": freshness, "resources": resources});
                json!({"items": [{"metadata": {"name": name}, "versions": [version]}]})
            };
            let response = match (method.as_str(), path.as_str()) {
                ("GET", "/api/v1/namespaces/ns") if content["recreated"] == true => json!({"metadata": {"uid": "new"}}),
                ("GET", "/api/v1/namespaces/ns") => json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
                ("GET", "/apis") if content["upgraded"] == true => {
                    let mut discovery = group("gone", "Current", &["leavers"]);
                    if !log.lock().is_empty() {
                        discovery["items"][0]["versions"][0]["version"] = json!("v2");
                    }
                    log.lock().push("discovery".to_owned());
                    discovery
                }
                ("GET", "/api") => group("", "Current", &["claims", "pods"]),
                ("GET", "/apis") if content["left"] == true => group("gone", "Current", &["leavers"]),
                ("GET", "/apis") if content["silent"] == true => group("silent", "Current", &["mutes", "others"]),
                ("GET", "/apis") => group("dead", "Stale", &["ghosts"]),
                ("GET", path) if path.starts_with("/apis/silent/") => {
                    log.lock().push(path.to_owned());
                    return Err("the answer broke off".into());
                }
                ("GET", path) if path.starts_with("/apis/gone/v1/") => {
                    let gone = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404, "message": "the server could not find the requested resource"});
                    return Ok(http::Response::builder().status(404).body(gone.to_string())?);
                }
                ("GET", path) => {
                    let items = content.get(path.rsplit('/').next().unwrap_or_default()).cloned();
                    json!({"metadata": {}, "items": items.unwrap_or(json!([]))})
                }
                _ => {
                    log.lock().push(format!("{method} {path} {}", String::from_utf8_lossy(&body)));
                    json!({"metadata": {"name": "x", "deletionTimestamp": "2026-01-01T00:00:00Z"}})
                }
            };
            Ok::<_, tower::BoxError>(http::Response::new(response.to_string()))
        }
    });
    Clients::in_process(service)
}

async fn end(content: Value) -> (Vec<String>, Result<Outcome, ReconcileError>) {
    let log: Arc<Mutex<Vec<String>>> = Arc::default();
    let clients = server(content, Arc::clone(&log));
    let controller = Namespaces { namespaces: SharedReflector::detached(), kinds: Mutex::default() };
    let namespace = json!({"metadata": {"name": "ns", "deletionTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"finalizers": ["kubernetes"]}});
    controller.namespaces.apply(serde_json::from_value(namespace).expect("namespace"));
    let lead = Lead { term: 1, client: clients.fenced(1) };
    let outcome = controller.reconcile(&Key::cluster("ns"), &lead).await;
    let log = log.lock().clone();
    (log, outcome)
}

#[tokio::test]
async fn pods_are_deleted_first_and_remaining_content_is_reported() {
    let (log, outcome) =
        end(json!({"pods": [{"metadata": {"name": "a"}}], "claims": [{"metadata": {"name": "c"}}]})).await;
    assert!(outcome.is_err(), "a group is down");
    assert_eq!(log.len(), 2, "{log:?}");
    assert!(log[0].starts_with("DELETE /api/v1/namespaces/ns/pods/a"));
    assert!(log[1].starts_with("PATCH /api/v1/namespaces/ns/status"));
    for part in ["pods. has 1 resource instances", "Discovery failed for some groups, 1 failing"] {
        assert!(log[1].contains(part), "{part}: {}", log[1]);
    }
}

#[tokio::test]
async fn unavailable_api_group_blocks_finalization_but_not_other_deletions() {
    let held = json!([{"metadata": {"name": "c", "finalizers": ["example.com/hold"]}}]);
    let (log, outcome) = end(json!({"claims": held})).await;
    assert!(outcome.is_err());
    assert!(log[0].starts_with("DELETE /api/v1/namespaces/ns/claims/c"));
    assert!(log[1].contains("example.com/hold in 1 resource instances"), "{}", log[1]);
    let (log, outcome) = end(json!({})).await;
    assert!(outcome.is_err() && !log.iter().any(|line| line.contains("/finalize ")), "{log:?}");
}

#[tokio::test]
async fn failing_api_group_is_skipped_for_its_other_kinds() {
    let (log, outcome) = end(json!({"silent": true, "claims": [{"metadata": {"name": "c"}}]})).await;
    assert!(outcome.is_err());
    let requests: Vec<&String> = log.iter().filter(|line| line.starts_with("/apis/silent/")).collect();
    assert_eq!(requests, ["/apis/silent/v1/namespaces/ns/mutes"]);
    assert!(log.iter().any(|line| line.starts_with("DELETE /api/v1/namespaces/ns/claims/c")), "{log:?}");
    assert!(log.iter().any(|line| line.contains("empty mutes of the namespace")), "{log:?}");
}

#[tokio::test]
async fn removed_kind_does_not_block_finalization() {
    let (log, outcome) = end(json!({"left": true})).await;
    assert_eq!(outcome.expect("it ends"), Outcome::Done);
    assert!(log.len() == 1 && log[0].starts_with("PUT /api/v1/namespaces/ns/finalize "), "{log:?}");
}

#[tokio::test]
async fn stale_cache_does_not_empty_a_recreated_namespace() {
    let (log, outcome) = end(json!({"recreated": true, "claims": [{"metadata": {"name": "c"}}]})).await;
    assert!(log.is_empty(), "{log:?}");
    assert_eq!(outcome.expect("reconciled"), Outcome::Done);
}

#[tokio::test]
async fn kind_whose_version_is_replaced_during_the_pass_is_emptied() {
    let (log, _) = end(json!({"upgraded": true, "leavers": [{"metadata": {"name": "l"}}]})).await;
    assert!(log.iter().any(|line| line.starts_with("DELETE /apis/gone/v2/namespaces/ns/leavers/l")), "{log:?}");
    assert!(!log.iter().any(|line| line.contains("/finalize ")), "{log:?}");
}

#[tokio::test]
async fn names_are_escaped() {
    let (log, _) = end(json!({"claims": [{"metadata": {"name": "x y?"}}]})).await;
    assert!(log[0].starts_with("DELETE /api/v1/namespaces/ns/claims/x%20y%3F "), "{log:?}");
}

#[tokio::test]
async fn object_with_undecodable_metadata_is_deleted() {
    let metadata = json!({"name": "old", "uid": "1", "creationTimestamp": "-001-12-31T23:00:00Z"});
    let (log, _) = end(json!({"pods": [{"metadata": metadata}]})).await;
    assert!(log[0].starts_with("DELETE /api/v1/namespaces/ns/pods/old "), "{log:?}");
}

#[tokio::test]
async fn nothing_is_deleted_while_pods_cannot_be_listed() {
    let (log, _) = end(json!({"pods": "unreadable", "claims": [{"metadata": {"name": "c"}}]})).await;
    assert!(log.len() == 1 && log[0].contains("empty pods of the namespace"), "{log:?}");
}
