//! Quotas under many writers at once, through several servers.

use futures::future::join_all;
use serde_json::json;

use super::{admin, admitting, ask, check, harness, request, send_to};

#[test]
fn concurrent_pod_creates_do_not_exceed_quota() {
    let servers = [admitting(), admitting()];
    let at = "/api/v1/namespaces/quota-race";
    assert_eq!(ask("POST /api/v1/namespaces", r#"{"metadata":{"name":"quota-race"}}"#).code, 201);
    assert_eq!(ask(&format!("POST {at}/serviceaccounts"), r#"{"metadata":{"name":"default"}}"#).code, 201);
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "10"}}});
    assert_eq!(ask(&format!("POST {at}/resourcequotas"), &quota.to_string()).code, 201);
    let status = json!({"status": {"hard": {"pods": "10"}, "used": {"pods": "0"}}}).to_string();
    let merge = "type=application/merge-patch+json";
    check(&format!("PATCH {at}/resourcequotas/q/status {merge}"), &status, &["/status/used/pods"], "200 0");

    let pod = |n: usize| {
        let pod = json!({"metadata": {"name": format!("p{n}")}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let server = &servers[n % servers.len()];
        async move { send_to(server, admin(), request(&format!("POST {at}/pods"), pod.to_string())).await }
    };
    let responses = harness().runtime.block_on(join_all((0..64).map(pod)));
    let made = responses.iter().filter(|response| response.code == 201).count();
    let refused = responses.iter().find(|response| response.code != 201).expect("refused");
    assert_eq!(made, 10, "{}", refused.at("/message"));
    let why = "is forbidden: exceeded quota: q, requested: pods=1, used: pods=10, limited: pods=10";
    assert!(refused.code == 403 && refused.at("/message").ends_with(why), "{}", refused.at("/message"));
    check(&format!("GET {at}/resourcequotas/q"), "", &["/status/used/pods"], "200 10");
    let pods = ask(&format!("GET {at}/pods"), "").json();
    assert_eq!(pods["items"].as_array().map(Vec::len), Some(10));
}
