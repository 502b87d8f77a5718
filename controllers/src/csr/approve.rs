//! Decides whether a node's CSR is auto-approved, by checking permissions, the Node and the bootstrap token.
//!
//! These are read from the API, not from a cache, because the requester controls the timing.
//!
//! Invariant: a single-use token is marked as used before its CSR is approved, so that two CSRs cannot both find it
//! unused.

use k8s_openapi::ByteString;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::api::PostParams;
use kube::{Api, Client};
use pintle_api::tokens::bootstrap::{NAME_PREFIX, NAMESPACE, SINGLE_USE, USED_BY, USER_PREFIX};

use super::plan::Claim;
use crate::runtime::{ReconcileError, api, update};

/// Returns the approval message, or `None` if the CSR needs manual approval.
pub(super) async fn verdict(
    client: &Client,
    request: &CertificateSigningRequest,
    claim: &Claim,
) -> Result<Option<&'static str>, ReconcileError> {
    let (subresource, message) = match claim.renewal {
        true => ("selfnodeclient", "Auto approving self kubelet client certificate after SubjectAccessReview."),
        false => ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview."),
    };
    if !is_authorized(client, request, subresource).await? {
        return Ok(None);
    }
    let nodes: Api<Node> = Api::all(client.clone());
    let exists = nodes.get_opt(&claim.node).await.map_err(api("look for a node"))?.is_some();
    if exists != claim.renewal {
        let why = if exists { "its Node exists: delete that, or approve the request" } else { "its Node is gone" };
        tracing::info!(
            node = claim.node,
            request = request.metadata.name,
            why,
            "certificate request needs manual approval"
        );
        return Ok(None);
    }
    let token = request.spec.username.as_deref().and_then(|user| user.strip_prefix(USER_PREFIX));
    let may_join = match token {
        Some(id) => use_token(client, id, &claim.node).await?,
        None => true,
    };
    Ok(may_join.then_some(message))
}

async fn is_authorized(
    client: &Client,
    request: &CertificateSigningRequest,
    subresource: &str,
) -> Result<bool, ReconcileError> {
    let spec = request.spec.clone();
    let review = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: spec.username,
            uid: spec.uid,
            groups: spec.groups,
            extra: spec.extra,
            resource_attributes: Some(ResourceAttributes {
                group: Some("certificates.k8s.io".to_owned()),
                resource: Some("certificatesigningrequests".to_owned()),
                subresource: Some(subresource.to_owned()),
                verb: Some("create".to_owned()),
                version: Some("*".to_owned()),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    };
    let reviews: Api<SubjectAccessReview> = Api::all(client.clone());
    let response =
        reviews.create(&PostParams::default(), &review).await.map_err(api("authorize a certificate request"))?;
    Ok(response.status.is_some_and(|status| status.allowed && status.denied != Some(true)))
}

/// Whether this node may join with the token. A single-use token belongs to the first node that uses it.
async fn use_token(client: &Client, id: &str, node: &str) -> Result<bool, ReconcileError> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), NAMESPACE);
    let name = format!("{NAME_PREFIX}{id}");
    let Some(stored) = secrets.get_opt(&name).await.map_err(api("read a join token"))? else {
        return Ok(false); // withdrawn meanwhile
    };
    let mut secret = stored.clone();
    let data = secret.data.get_or_insert_default();
    if data.get(SINGLE_USE).is_none_or(|value| value.0 != b"true") {
        return Ok(true);
    }
    match data.get(USED_BY) {
        Some(user) => Ok(user.0 == node.as_bytes()),
        None => {
            data.insert(USED_BY.to_owned(), ByteString(node.as_bytes().to_vec()));
            // The write carries the resourceVersion that was read: a second requester conflicts, retries and finds the
            // token used.
            let marked = update(&secrets, &stored, &secret).await;
            marked.map(|_| true).map_err(api("mark a join token as used"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use kube::client::Body;
    use parking_lot::Mutex;
    use pintle_client::{Clients, Key, SharedReflector};
    use serde_json::{Value, json};

    use super::super::plan::testing::request;
    use super::super::{Authority, CertificateRequests};
    use crate::runtime::{Controller, Lead};

    /// A cluster with these nodes and this token, in which only the groups `allowed` are authorized.
    struct Cluster {
        nodes: &'static [&'static str],
        token: Option<Value>,
        allowed: &'static str,
    }

    /// Returns the writes made when `user` of `group` requests a certificate for node `w1`.
    async fn writes(cluster: Cluster, user: &str, group: &str) -> Vec<String> {
        let log: Arc<Mutex<Vec<String>>> = Arc::default();
        let (seen, cluster) = (Arc::clone(&log), Arc::new(cluster));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (seen, cluster) = (Arc::clone(&seen), Arc::clone(&cluster));
            async move {
                let (method, path) = (request.method().to_string(), request.uri().path().to_owned());
                let name = path.rsplit('/').next().unwrap_or_default().to_owned();
                let body: Value =
                    serde_json::from_slice(&request.into_body().collect_bytes().await?).unwrap_or_default();
                let missing = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404});
                let found = match name.as_str() {
                    "subjectaccessreviews" => {
                        let attributes = &body["spec"]["resourceAttributes"];
                        let access =
                            format!("{} {}", body["spec"]["groups"][0], attributes["subresource"]).replace('"', "");
                        Some(json!({"spec": {}, "status": {"allowed": access == cluster.allowed}}))
                    }
                    _ if method == "PATCH" => {
                        let used = body["data"]["used-by"].as_str().unwrap_or_default();
                        seen.lock().push(format!("{name} {used}").trim().to_owned());
                        Some(body)
                    }
                    node if path.contains("/nodes/") => {
                        cluster.nodes.contains(&node).then(|| json!({"metadata": {"name": node}}))
                    }
                    _ => cluster.token.clone().map(|data| json!({"metadata": {"name": name}, "data": data})),
                };
                let code = if found.is_some() { 200 } else { 404 };
                let response = http::Response::builder().status(code).body(found.unwrap_or(missing).to_string())?;
                Ok::<_, tower::BoxError>(response)
            }
        });
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        let authority = Authority { certificate: String::new(), key: String::new() };
        let controller = CertificateRequests {
            requests: SharedReflector::detached(),
            authority: authority.into(),
            selection: Default::default(),
        };
        let mut access = request("system:node:w1", "system:nodes", &[]);
        (access.spec.username, access.spec.groups) = (Some(user.to_owned()), Some(vec![group.to_owned()]));
        controller.requests.apply(access);
        controller.reconcile(&Key::cluster("csr-1"), &lead).await.expect("reconciled");
        log.lock().clone()
    }

    const TOKEN: &str = "system:bootstrap:abcdef";
    const JOINS: &str = "system:bootstrappers nodeclient";
    const RENEWS: &str = "system:nodes selfnodeclient";

    #[tokio::test]
    async fn token_approves_new_nodes_and_certificate_approves_renewals() {
        let table: [(&[&str], &str, &str, &str, &[&str]); 7] = [
            (&[], JOINS, TOKEN, "system:bootstrappers", &["approval"]),
            (&["w1"], JOINS, TOKEN, "system:bootstrappers", &[]),
            (&["w1"], RENEWS, "system:node:w1", "system:nodes", &["approval"]),
            (&[], RENEWS, "system:node:w1", "system:nodes", &[]),
            (&["w1"], RENEWS, "system:node:w2", "system:nodes", &[]),
            (&[], "nobody", TOKEN, "system:bootstrappers", &[]),
            (&["w1"], "nobody", "system:node:w1", "system:nodes", &[]),
        ];
        for (nodes, allowed, user, group, want) in table {
            let cluster = Cluster { nodes, token: Some(json!({})), allowed };
            assert_eq!(writes(cluster, user, group).await, want, "{user} with nodes {nodes:?}, allowed: {allowed}");
        }
    }

    #[tokio::test]
    async fn node_bound_token_is_single_use() {
        let (yes, w1, w2) = (STANDARD.encode("true"), STANDARD.encode("w1"), STANDARD.encode("w2"));
        let marked = format!("bootstrap-token-abcdef {w1}");
        let table: [(Option<Value>, &[&str]); 4] = [
            (Some(json!({"single-use": yes})), &[&marked, "approval"]),
            (Some(json!({"single-use": yes, "used-by": w1})), &["approval"]),
            (Some(json!({"single-use": yes, "used-by": w2})), &[]),
            (None, &[]),
        ];
        for (token, want) in table {
            let cluster = Cluster { nodes: &[], token: token.clone(), allowed: JOINS };
            assert_eq!(writes(cluster, TOKEN, "system:bootstrappers").await, want, "{token:?}");
        }
    }
}
