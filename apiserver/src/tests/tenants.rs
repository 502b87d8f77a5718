//! One tenant's costly requests leave CPU and memory for the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use tower::ServiceExt;

use super::crds::establish;
use super::{ask, edge, eventually, harness, request, send_to, server_with};
use crate::ApiServer;
use crate::endpoints::edge::Deadlines;
use crate::hooks::{self, Hooks};
use crate::types::{Authorize, Body, Decision, RequestInfo, Response, UserInfo};

struct AllowAll;

impl Authorize for AllowAll {
    fn authorize(&self, _: &UserInfo, _: &RequestInfo) -> Decision {
        Decision::Allow
    }
}

fn open_server() -> ApiServer {
    server_with(Hooks { authz: Arc::new(AllowAll), ..hooks::closed() })
}

fn user(name: &str) -> UserInfo {
    UserInfo { name: name.into(), ..UserInfo::default() }
}

/// Sends a request, and leaves the response's body unread.
fn unread(server: &ApiServer, name: &str, line: &str) -> Response {
    harness().runtime.block_on(server.local(user(name)).oneshot(request(line, ""))).expect("infallible")
}

/// Repeats a request without reading the responses, until it is refused. Then checks that only its user is affected,
/// and only until the responses are dropped.
fn exhaust(server: &ApiServer, line: &str, at_most: usize) {
    let mut held = Vec::new();
    let refusal = loop {
        match unread(server, "greedy", line) {
            response if response.status() == 200 => held.push(response),
            response => break response,
        }
        assert!(held.len() < at_most, "{line} is never refused");
    };
    assert!(refusal.status() == 429 && held.len() > 2, "{line}: {} after {}", refusal.status(), held.len());
    assert_eq!(unread(server, "modest", line).status(), 200);
    assert_eq!(unread(server, "greedy", "GET /version").status(), 200);
    drop(held);
    assert_eq!(unread(server, "greedy", line).status(), 200);
}

#[test]
fn unread_responses_are_charged_to_their_user() {
    let at = "/api/v1/namespaces/unread/configmaps";
    for number in 0..5 {
        let object = json!({ "metadata": { "name": format!("c{number}") }, "data": { "a": "x".repeat(1_000_000) } });
        assert_eq!(ask(&format!("POST {at}"), &object.to_string()).code, 201);
    }
    let server = open_server();
    exhaust(&server, &format!("GET {at}"), 200);
    exhaust(&server, &format!("GET {at} accept=application/vnd.kubernetes.protobuf"), 100);
    exhaust(&server, &format!("GET {at}/c0"), 500);
}

#[test]
fn initial_events_of_unread_watch_are_charged_to_its_user() {
    let at = "/api/v1/namespaces/unread-watch/configmaps";
    for number in 0..5 {
        let object = json!({ "metadata": { "name": format!("c{number}") }, "data": { "a": "x".repeat(1_000_000) } });
        assert_eq!(ask(&format!("POST {at}"), &object.to_string()).code, 201);
    }
    exhaust(&open_server(), &format!("GET {at}?watch=1"), 200);
}

#[test]
fn client_that_stops_reading_is_disconnected() {
    let at = "/api/v1/namespaces/stalled/configmaps";
    for number in 0..8 {
        let object = json!({ "metadata": { "name": format!("c{number}") }, "data": { "a": "x".repeat(1_000_000) } });
        assert_eq!(ask(&format!("POST {at}"), &object.to_string()).code, 201);
    }
    // Without an authenticator, every client is the anonymous user.
    let hooks = Hooks { authz: Arc::new(AllowAll), ..hooks::closed() };
    let edge = edge::serve_with(hooks, Deadlines { send: Duration::from_millis(200), ..Deadlines::default() });
    for query in ["", "?watch=1"] {
        edge::run(async {
            let (mut sender, connection) = edge.http2().await;
            let request = edge.request("GET", &format!("{at}{query}"), Body::empty());
            let response = sender.send_request(request).await.expect("a response");
            assert_eq!(response.status(), 200);
            // Only the close matters, clean or not.
            drop(connection.await.expect("no panic"));
            assert!(axum::body::to_bytes(Body::new(response.into_body()), usize::MAX).await.is_err());
        });
    }
}

#[test]
fn unread_write_responses_throttle_further_writes_of_user() {
    let at = "/api/v1/namespaces/unread-writes/configmaps";
    let object = json!({ "metadata": { "name": "c" }, "data": { "a": "x".repeat(1_000_000) } });
    assert_eq!(ask(&format!("POST {at}"), &object.to_string()).code, 201);
    let server = open_server();
    let patch = |name: &str| {
        let request = request(&format!("PATCH {at}/c?dryRun=All type=application/merge-patch+json"), "{}");
        harness().runtime.block_on(server.local(user(name)).oneshot(request)).expect("infallible")
    };
    let held: Vec<Response> =
        (0..100).map(|_| patch("greedy")).take_while(|response| response.status() == 200).collect();
    assert!((40..60).contains(&held.len()), "{}", held.len());
    assert_eq!([patch("greedy").status(), patch("modest").status()], [429, 200]);
    drop(held);
    assert_eq!(patch("greedy").status(), 200);
}

#[test]
fn flood_of_costly_validations_does_not_starve_other_tenant() {
    const FLOOD: usize = 100;
    let unique = json!({ "rule": "self.all(a, self.exists_one(b, a == b))" });
    let numbers = json!({ "type": "array", "maxItems": 400, "items": { "type": "integer" },
        "x-kubernetes-validations": [unique] });
    let version = json!({ "name": "v1", "served": true, "storage": true,
        "schema": { "openAPIV3Schema": { "type": "object", "properties": { "spec": numbers } } } });
    establish(&json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "sets.flood.example.com" },
        "spec": { "group": "flood.example.com", "scope": "Cluster", "names": { "plural": "sets", "kind": "Set" },
            "versions": [version] },
    }));
    let (server, finished) = (open_server(), Arc::new(AtomicUsize::new(0)));
    let create = |name: &str, count: usize| {
        let object = json!({ "apiVersion": "flood.example.com/v1", "kind": "Set", "metadata": { "name": "s" },
            "spec": (0..count).collect::<Vec<_>>() });
        let request = request("POST /apis/flood.example.com/v1/sets?dryRun=All", object.to_string());
        let (server, user, finished) = (server.clone(), user(name), Arc::clone(&finished));
        harness().runtime.spawn(async move {
            let code = send_to(&server, user, request).await.code;
            (code, finished.fetch_add(1, Ordering::Relaxed))
        })
    };
    let flood: Vec<_> = (0..FLOOD).map(|_| create("greedy", 350)).collect();
    eventually("the flood is being served", || finished.load(Ordering::Relaxed) > 0);
    let (code, finished_before) = harness().runtime.block_on(create("modest", 1)).expect("a response");
    flood.iter().for_each(tokio::task::JoinHandle::abort);
    assert!(code == 201 && finished_before < FLOOD / 4, "{code} after {finished_before} of the flood");
}
