//! Tests that slow or greedy clients cannot keep nodes from renewing their Leases.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::to_bytes;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use pintle_api::status::Status;

use super::edge::{Edge, run, serve_with};
use crate::endpoints::edge::Deadlines;
use crate::hooks::{self, Hooks};
use crate::types::{Authenticate, Authorize, Body, Decision, PeerCerts, RequestInfo, UserInfo};

/// Trusts the identity in a header (`name group`), and allows everything.
struct Believed;

impl Authenticate for Believed {
    fn authenticate<'a>(
        &'a self,
        parts: &'a http::request::Parts,
        _: Option<&'a PeerCerts>,
    ) -> BoxFuture<'a, Result<Option<UserInfo>, Status>> {
        let said = parts.headers.get("i-am").and_then(|value| value.to_str().ok()?.split_once(' '));
        let user =
            said.map(|(name, group)| UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() });
        Box::pin(async { Ok(user) })
    }
}

impl Authorize for Believed {
    fn authorize(&self, _: &UserInfo, _: &RequestInfo) -> Decision {
        Decision::Allow
    }
}

const POD: &str = "system:serviceaccount:a:default system:serviceaccounts";
const NODE: &str = "system:node:w1 system:nodes";

fn request(edge: &Edge, who: &'static str, method: &str, path: &str, body: impl Into<Body>) -> http::Request<Body> {
    let mut request = edge.request(method, path, body);
    request.headers_mut().insert("i-am", http::HeaderValue::from_static(who));
    request
}

/// A body that begins and never ends.
fn endless() -> Body {
    let beginning = stream::iter([Ok::<_, Infallible>(Bytes::from_static(b"{"))]);
    Body::from_stream(beginning.chain(stream::pending()))
}

#[test]
fn slow_writes_from_pod_do_not_block_node_lease_renewals() {
    let hooks = Hooks { authn: Arc::new(Believed), authz: Arc::new(Believed), ..hooks::closed() };
    let edge = serve_with(hooks, Deadlines::default());
    run(async {
        let (mut pod, _held) = edge.http2().await;
        let mut slow = Vec::new();
        for _ in 0..1000 {
            pod.ready().await.expect("the connection stands");
            let post = request(&edge, POD, "POST", "/api/v1/namespaces/a/configmaps", endless());
            slow.push(pod.send_request(post));
        }
        let (mut node, _held) = edge.http2().await;
        let begun = "apiserver_current_inflight_requests{request_kind=\"mutating\"} 1000";
        loop {
            let metrics = node.send_request(request(&edge, NODE, "GET", "/metrics", Body::empty())).await;
            let text = to_bytes(Body::new(metrics.expect("answer").into_body()), 1 << 20).await.expect("body");
            if String::from_utf8_lossy(&text).contains(begun) {
                break;
            }
        }
        let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
        let lease = |seconds| format!(r#"{{"metadata":{{"name":"w1"}},"spec":{{"leaseDurationSeconds":{seconds}}}}}"#);
        let made = node.send_request(request(&edge, NODE, "POST", leases, lease(1))).await.expect("answer");
        assert_eq!(made.status(), 201);
        for seconds in 2..10 {
            let mut renewal = request(&edge, NODE, "PATCH", &format!("{leases}/w1"), lease(seconds));
            let merge = http::HeaderValue::from_static("application/merge-patch+json");
            renewal.headers_mut().insert(http::header::CONTENT_TYPE, merge);
            assert_eq!(node.send_request(renewal).await.expect("answer").status(), 200);
        }
        // Their neighbours write too.
        let other =
            request(&edge, "ann dev", "POST", "/api/v1/namespaces/a/configmaps", r#"{"metadata":{"name":"x"}}"#);
        assert_eq!(node.send_request(other).await.expect("answer").status(), 201);
    });
}
