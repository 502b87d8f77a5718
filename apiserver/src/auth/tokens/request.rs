//! `serviceaccounts/token`: takes a TokenRequest and returns it with a signed token in its status.
//!
//! A token may be bound to a Pod, Secret or Node, and is rejected as soon as that object is gone. The object's UID is
//! recorded, so reusing its name does not revive the token.

use pintle_api::status::{FieldError, Path, Status};
use serde_json::{Value, json};

use super::{Claims, Issuer, KubernetesClaims, ObjectRef, POD_TOKEN_SECONDS, account_user};
use crate::storage::lister::{
    GroupResource, Lister, NODES, PODS, SECRETS, SERVICE_ACCOUNTS, get_or_fresh, items, text, uid_of,
};

/// Default, minimum and maximum of `expirationSeconds`. Upstream's values.
const DEFAULT_SECONDS: i64 = 3600;
const MIN_SECONDS: i64 = 600;
const MAX_SECONDS: i64 = 1 << 32;
/// Longest lifetime granted, whatever was requested, so that a leaked unbound token eventually expires.
const GRANTED_MAX_SECONDS: i64 = 365 * 24 * 3600;
/// Audiences in one token; each is a string of the client's choice that is signed and sent with every request.
const AUDIENCES_MAX: usize = 32;

/// Time and identity the caller provides, so that issuing is a function of its input.
pub(crate) struct Stamp {
    pub now: i64,
    pub token_id: String,
}

/// Issues a token for `namespace/name` and returns the completed TokenRequest.
pub(crate) async fn issue(
    issuer: &Issuer,
    lister: &dyn Lister,
    namespace: &str,
    name: &str,
    request: Value,
    stamp: Stamp,
) -> Result<Value, Status> {
    let requested =
        Spec::read(&request).map_err(|errors| Status::invalid("authentication.k8s.io", "TokenRequest", "", &errors))?;
    let account = get_or_fresh(lister, SERVICE_ACCOUNTS, namespace, name).await;
    let account = account.ok_or_else(|| Status::not_found("", "serviceaccounts", name))?;
    check_names(&request, namespace, name)?;
    check_uid(&request, name, uid_of(&account))?;
    let mut kubernetes = KubernetesClaims {
        namespace: namespace.into(),
        serviceaccount: ObjectRef { name: name.into(), uid: uid_of(&account).into() },
        ..KubernetesClaims::default()
    };
    if let Some(bound) = &requested.bound {
        bind(lister, bound, namespace, name, &mut kubernetes).await?;
    }
    let audiences = if requested.audiences.is_empty() { issuer.audiences.clone() } else { requested.audiences.clone() };
    let expires = stamp.now + requested.seconds.min(GRANTED_MAX_SECONDS);

    // Some clients read a pod's default token only once, so it stays valid while the pod exists. The response still has
    // the requested expiry, by which the node replaces the token. Other audiences may not check that the pod exists.
    let is_for_this_api = audiences.iter().all(|audience| issuer.audiences.contains(audience));
    let mut valid_until = expires;
    if kubernetes.pod.is_some() && requested.seconds == POD_TOKEN_SECONDS && is_for_this_api {
        kubernetes.warnafter = Some(expires);
        valid_until = stamp.now + GRANTED_MAX_SECONDS;
    }

    let claims = Claims {
        aud: audiences.clone(),
        exp: valid_until,
        iat: stamp.now,
        iss: issuer.issuer.clone(),
        jti: stamp.token_id,
        kubernetes,
        nbf: stamp.now,
        sub: account_user(namespace, name),
    };
    let token = issuer.sign(&claims).map_err(Status::internal)?;
    let mut response = completed(request, audiences, &token, expires, namespace, name);
    let created = jiff::Timestamp::from_second(stamp.now).unwrap_or_default();
    response["metadata"]["creationTimestamp"] = created.to_string().into();
    response["metadata"]["uid"] = uid_of(&account).into();
    Ok(response)
}

/// The validated spec of a TokenRequest.
struct Spec {
    audiences: Vec<String>,
    seconds: i64,
    bound: Option<Bound>,
}

struct Bound {
    kind: String,
    name: String,
    uid: String,
}

impl Spec {
    fn read(request: &Value) -> Result<Self, Vec<FieldError>> {
        let spec = Path::new("spec");
        let mut errors = Vec::new();
        let seconds = match request.pointer("/spec/expirationSeconds") {
            None | Some(Value::Null) => DEFAULT_SECONDS,
            Some(requested) => requested.as_i64().unwrap_or(0),
        };
        let at = spec.child("expirationSeconds");
        if seconds < MIN_SECONDS {
            errors.push(FieldError::invalid(&at, seconds, "may not specify a duration less than 10 minutes"));
        }
        if seconds > MAX_SECONDS {
            errors.push(FieldError::invalid(&at, seconds, "may not specify a duration larger than 2^32 seconds"));
        }
        let audiences: Vec<String> =
            items(request, "/spec/audiences").filter_map(Value::as_str).map(str::to_owned).collect();
        if audiences.len() > AUDIENCES_MAX {
            let text = format!("may not name more than {AUDIENCES_MAX} audiences");
            errors.push(FieldError::invalid(&spec.child("audiences"), audiences.len(), text));
        }
        if pintle_api::tree::entries(request, "/spec/attestations").next().is_some() {
            errors.push(FieldError::forbidden(&spec.child("attestations"), "tokens for webhooks are not supported"));
        }
        let bound = request.pointer("/spec/boundObjectRef").filter(|bound| bound.is_object()).map(|bound| Bound {
            kind: format!("{}/{}", text(bound, "/apiVersion"), text(bound, "/kind")),
            name: text(bound, "/name").into(),
            uid: text(bound, "/uid").into(),
        });
        if errors.is_empty() { Ok(Self { audiences, seconds, bound }) } else { Err(errors) }
    }
}

/// Names in the body may be left out but not differ from the path.
fn check_names(request: &Value, namespace: &str, name: &str) -> Result<(), Status> {
    let (given_name, given_namespace) = (text(request, "/metadata/name"), text(request, "/metadata/namespace"));
    if !given_name.is_empty() && given_name != name {
        let why = "must match the service account name if specified";
        let error = FieldError::invalid(&Path::new("metadata").child("name"), given_name, why);
        return Err(Status::invalid("authentication.k8s.io", "TokenRequest", name, &[error]));
    }
    crate::types::check_namespace(given_namespace, namespace)
}

/// A UID in the body keeps the client from getting the token of a recreated service account.
fn check_uid(request: &Value, name: &str, uid: &str) -> Result<(), Status> {
    let given = uid_of(request);
    if given.is_empty() || given == uid {
        return Ok(());
    }
    let why = format!("the UID in the token request ({given}) does not match the UID of the service account ({uid})");
    Err(Status::conflict("authentication.k8s.io", "TokenRequest", name, &why))
}

/// Kinds a token can be bound to.
fn bindable(kind: &str) -> Option<(GroupResource, &'static str)> {
    match kind {
        "v1/Pod" => Some((PODS, "pods")),
        "v1/Secret" => Some((SECRETS, "secrets")),
        "v1/Node" => Some((NODES, "nodes")),
        _ => None,
    }
}

async fn bind(
    lister: &dyn Lister,
    bound: &Bound,
    namespace: &str,
    account: &str,
    claims: &mut KubernetesClaims,
) -> Result<(), Status> {
    let Some((res, resource)) = bindable(&bound.kind) else {
        return Err(Status::bad_request(format!("cannot bind token to object of type {:?}", bound.kind)));
    };
    let scope = if res == NODES { "" } else { namespace };
    let object = get_or_fresh(lister, res, scope, &bound.name).await;
    let object = object.ok_or_else(|| Status::not_found("", resource, &bound.name))?;
    let uid = uid_of(&object);
    if !bound.uid.is_empty() && bound.uid != uid {
        return Err(Status::conflict("", resource, &bound.name, &uid_mismatch(&bound.uid)));
    }
    let reference = ObjectRef { name: bound.name.clone(), uid: uid.into() };
    match resource {
        "pods" => {
            if text(&object, "/spec/serviceAccountName") != account {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                )));
            }
            let node = text(&object, "/spec/nodeName");
            if !node.is_empty() {
                let uid = lister.get(NODES, "", node).map(|node| uid_of(&node).to_owned()).unwrap_or_default();
                claims.node = Some(ObjectRef { name: node.into(), uid });
            }
            claims.pod = Some(reference);
        }
        "secrets" => claims.secret = Some(reference),
        _ => claims.node = Some(reference),
    }
    Ok(())
}

/// The message for a bound object that has another UID than the requested one.
pub(crate) fn uid_mismatch(requested: &str) -> String {
    format!(
        "the UID in the bound object reference ({requested}) does not match the UID in record. The object might have been deleted and then recreated"
    )
}

fn completed(
    mut request: Value,
    audiences: Vec<String>,
    token: &str,
    expires: i64,
    namespace: &str,
    name: &str,
) -> Value {
    let granted = jiff::Timestamp::from_second(expires).unwrap_or(jiff::Timestamp::MAX);
    if !request.is_object() {
        request = json!({});
    }
    request["kind"] = "TokenRequest".into();
    request["apiVersion"] = "authentication.k8s.io/v1".into();
    request["metadata"] = json!({ "name": name, "namespace": namespace });
    if !request["spec"].is_object() {
        request["spec"] = json!({});
    }
    request["spec"]["audiences"] = audiences.into();
    if request["spec"]["expirationSeconds"].as_i64().is_none() {
        request["spec"]["expirationSeconds"] = DEFAULT_SECONDS.into();
    }
    request["status"] = json!({ "token": token, "expirationTimestamp": granted.to_string() });
    request
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, issuer};
    use super::*;
    use crate::storage::lister::tests::FakeLister;

    fn cluster() -> FakeLister {
        FakeLister::default()
            .with(SERVICE_ACCOUNTS, json!({"metadata": {"namespace": "a", "name": "bot", "uid": "sa-uid"}}))
            .with(NODES, json!({"metadata": {"name": "n1", "uid": "node-uid"}}))
            .with(
                PODS,
                json!({"metadata": {"namespace": "a", "name": "web", "uid": "pod-uid"},
                       "spec": {"serviceAccountName": "bot", "nodeName": "n1"}}),
            )
            .with(
                PODS,
                json!({"metadata": {"namespace": "a", "name": "db", "uid": "db-uid"}, "spec": {"serviceAccountName": "x"}}),
            )
    }

    async fn ask(issuer: &Issuer, spec: Value) -> Result<Value, Status> {
        let stamp = Stamp { now: NOW, token_id: "id-1".into() };
        issue(issuer, &cluster(), "a", "bot", json!({"metadata": {}, "spec": spec}), stamp).await
    }

    #[tokio::test]
    async fn default_token_has_one_hour_and_api_audience() {
        let issuer = issuer();
        let completed = ask(&issuer, json!({})).await.expect("token");
        let token = text(&completed, "/status/token");
        let (claims, _) = issuer.check(token, &issuer.audiences, NOW).expect("valid");
        assert_eq!((claims.exp, claims.sub.as_str()), (NOW + 3600, "system:serviceaccount:a:bot"));
        assert_eq!(completed["status"]["expirationTimestamp"], "2027-01-15T09:00:00Z");
        assert_eq!(completed["spec"]["audiences"], json!(["api"]));
    }

    #[tokio::test]
    async fn pod_bound_token_includes_node() {
        let issuer = issuer();
        let bound = json!({"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "web", "uid": "pod-uid"},
            "audiences": ["api"], "expirationSeconds": 3607});
        let completed = ask(&issuer, bound).await.expect("token");
        let (claims, _) = issuer.check(text(&completed, "/status/token"), &issuer.audiences, NOW).expect("valid");
        assert_eq!(claims.kubernetes.pod, Some(ObjectRef { name: "web".into(), uid: "pod-uid".into() }));
        assert_eq!(claims.kubernetes.node, Some(ObjectRef { name: "n1".into(), uid: "node-uid".into() }));
    }

    #[tokio::test]
    async fn only_default_pod_token_gets_extended_expiration() {
        let issuer = issuer();
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "name": "web"});
        let node = json!({"kind": "Node", "apiVersion": "v1", "name": "n1"});

        for (bound, audiences, seconds, is_extended) in [
            (&pod, json!([]), 3607, true),
            (&pod, json!(["api"]), 3607, true),
            (&pod, json!(["api", "vault"]), 3607, false),
            (&pod, json!([]), 3600, false),
            (&node, json!([]), 3607, false),
            (&Value::Null, json!([]), 3607, false),
        ] {
            let spec = json!({"boundObjectRef": bound, "audiences": audiences, "expirationSeconds": seconds});
            let completed = ask(&issuer, spec.clone()).await.expect("token");
            let (claims, _) = issuer.check(text(&completed, "/status/token"), &issuer.audiences, NOW).expect("valid");

            let lifetime = if is_extended { 365 * 24 * 3600 } else { seconds };
            assert_eq!(claims.exp, NOW + lifetime, "{spec}");
            assert_eq!(claims.kubernetes.warnafter, is_extended.then_some(NOW + seconds), "{spec}");

            let reported: jiff::Timestamp = text(&completed, "/status/expirationTimestamp").parse().expect("a time");
            assert_eq!(reported.as_second(), NOW + seconds, "{spec}");
        }
    }

    #[tokio::test]
    async fn invalid_token_requests_are_rejected_with_reason() {
        let bound = |kind: &str, name: &str, uid: &str| json!({"boundObjectRef": {"kind": kind, "apiVersion": "v1", "name": name, "uid": uid}});
        let table = [
            (json!({"expirationSeconds": 599}), 422),
            (json!({"expirationSeconds": "soon"}), 422),
            (json!({"expirationSeconds": (1_i64 << 32) + 1}), 422),
            (bound("Pod", "web", "other"), 409),
            (bound("Pod", "none", ""), 404),
            (bound("Pod", "db", ""), 400),
            (bound("ConfigMap", "web", ""), 400),
        ];
        let issuer = issuer();
        for (spec, code) in table {
            assert_eq!(ask(&issuer, spec.clone()).await.expect_err("refused").http_code(), code, "{spec}");
        }
        let stamp = Stamp { now: NOW, token_id: String::new() };
        let missing = issue(&issuer, &cluster(), "a", "nobody", json!({}), stamp).await.expect_err("missing");
        assert_eq!(missing.message, r#"serviceaccounts "nobody" not found"#);
    }

    #[tokio::test]
    async fn attestations_are_rejected() {
        let spec = json!({"attestations": {"admissionReviewAPIGroups": ["apps"]}});
        assert_eq!(ask(&issuer(), spec).await.expect_err("rejected").code, 422);
    }

    #[tokio::test]
    async fn token_is_valid_only_for_requested_audiences() {
        let issuer = issuer();
        let completed = ask(&issuer, json!({"audiences": ["vault"]})).await.expect("token");
        let token = text(&completed, "/status/token");
        assert!(issuer.check(token, &["vault".to_owned()], NOW).is_ok());
        assert!(issuer.check(token, &issuer.audiences, NOW).is_err());
    }
}
