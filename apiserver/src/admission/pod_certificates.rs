//! Who may write a PodCertificateRequest. Signers trust the identity in its spec, so a node may request certificates
//! only for its own pods, and only a signer may answer.

use pintle_api::status::{FieldError, Path, Status};
use pintle_api::{meta, tree};
use pintle_base::clock;
use serde_json::Value;

use super::{Chain, certificates, forbidden, is_mirror_pod};
use crate::auth::authz::node::bound_to;
use crate::auth::authz::rules::Action;
use crate::storage::lister::{GroupResource, NODES, PODS, SERVICE_ACCOUNTS, items, text, uid_of};
use crate::types::{Operation, Review};

const CLOCK_SKEW_SECONDS: u64 = 300;

/// The part of NodeRestriction for this kind.
pub(super) async fn check_node(chain: &Chain, node: &str, review: &Review<'_>) -> Result<(), Status> {
    let refuse = |why: String| Err(forbidden(review, &why));
    let spec = |field: &str| tree::text(&review.object["spec"][field], "");
    if review.operation != Operation::Create {
        return refuse("a node may only create PodCertificateRequests".to_owned());
    }
    if spec("nodeName") != node {
        return refuse(format!("spec.nodeName is {:?}, which is not the requesting node {node:?}", spec("nodeName")));
    }
    let find = async |resource: GroupResource, namespace: &str, name: &str, uid: &str| {
        let is_it = |object: &std::sync::Arc<Value>| uid_of(object) == uid;
        let found = match chain.lister.get(resource, namespace, name).filter(is_it) {
            Some(cached) => Some(cached),
            None => chain.lister.fresh(resource, namespace, name).await.filter(is_it),
        };
        found.ok_or_else(|| forbidden(review, &format!("{} {name:?} with UID {uid:?} does not exist", resource.1)))
    };
    find(NODES, "", node, spec("nodeUID")).await?;
    let (name, account, signer) = (spec("podName"), spec("serviceAccountName"), spec("signerName"));
    let pod = find(PODS, review.namespace, name, spec("podUID")).await?;
    if !bound_to(&pod, node) {
        return refuse(format!("pod {name:?} is not running on node {node:?}"));
    }
    if is_mirror_pod(&pod) {
        return refuse(format!("pod {name:?} is a mirror pod"));
    }
    if text(&pod, "/spec/serviceAccountName") != account {
        return refuse(format!("pod {name:?} does not run as service account {account:?}"));
    }
    find(SERVICE_ACCOUNTS, review.namespace, account, spec("serviceAccountUID")).await?;
    let mut sources = items(&pod, "/spec/volumes").flat_map(|volume| items(volume, "/projected/sources"));
    let grant = Action {
        verb: "request-serviceaccounts-podcertificate-signer",
        group: review.kind.group(),
        resource: &signer.replace('/', ":"),
        namespace: review.namespace,
        name: account,
        ..Action::default()
    };
    if sources.any(|source| source["podCertificate"]["signerName"] == signer)
        || chain.authorizer.decide(review.user, &grant).allowed
    {
        return Ok(());
    }
    refuse(format!("pod {name:?} does not mount a podCertificate projected volume for signer {signer:?}"))
}

pub(super) fn check_status(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    if review.old.as_deref().is_none_or(|old| tree::same(old.get("status"), review.object.get("status"))) {
        return Ok(());
    }
    let signer = text(&review.object, "/spec/signerName");
    let error = match meta::timestamp(&review.object, "/status/notBefore") {
        _ if !certificates::may(chain, review, "sign", signer) => {
            let why = format!(r#"User {:?} is not permitted to "sign" for signer {signer:?}"#, review.user.name);
            FieldError::forbidden(&Path::new("spec").child("signerName"), why)
        }
        Some(start) if start.as_second().abs_diff(clock::unix_seconds()) >= CLOCK_SKEW_SECONDS => {
            let why = "must be set to within 5 minutes of kube-apiserver's current time";
            FieldError::invalid(&Path::new("status").child("notBefore"), meta::format_time(start), why)
        }
        _ => return Ok(()),
    };
    Err(Status::invalid(review.kind.group(), review.kind.kind(), review.name, &[error]))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::tests::{chain, creation, granting, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    const GROUP: &str = "certificates.k8s.io";

    fn request() -> Value {
        json!({"metadata": {"namespace": "ns", "name": "r"}, "spec": {"signerName": "a.io/x", "nodeName": "n1", "nodeUID": "1",
            "podName": "own", "podUID": "2", "serviceAccountName": "web", "serviceAccountUID": "3"}})
    }

    #[tokio::test]
    async fn node_requests_only_certificates_that_its_pods_mount() {
        let named = |name: &str, uid: &str| json!({"metadata": {"namespace": "ns", "name": name, "uid": uid}});
        let pod = |name, node: &str| {
            let volume = json!({"projected": {"sources": [{"podCertificate": {"signerName": "a.io/x"}}]}});
            let spec = json!({"nodeName": node, "serviceAccountName": "web", "volumes": [volume]});
            json!({"metadata": named(name, "2")["metadata"], "spec": spec})
        };
        let lister = FakeLister::default()
            .with(NODES, json!({"metadata": {"name": "n1", "uid": "1"}}))
            .with(PODS, pod("own", "n1"))
            .with(PODS, pod("foreign", "n2"))
            .with(SERVICE_ACCOUNTS, named("web", "3"))
            .with(SERVICE_ACCOUNTS, named("admin", "3"));
        let (chain, user) = (chain(lister), UserInfo::default());
        for (field, value, want) in [
            ("podName", "own", ""),
            ("podName", "foreign", "is not running on node"),
            ("nodeName", "n2", "not the requesting node"),
            ("nodeUID", "9", "does not exist"),
            ("podUID", "9", "does not exist"),
            ("serviceAccountUID", "9", "does not exist"),
            ("serviceAccountName", "admin", "does not run as"),
            ("signerName", "b.io/x", "does not mount"),
        ] {
            let mut object = request();
            object["spec"][field] = value.into();
            let review = creation(kind(GROUP, "podcertificaterequests"), &object, &user);
            let found = check_node(&chain, "n1", &review).await.err().map(|status| status.message.clone());
            assert_eq!(found.is_none(), want.is_empty(), "{field}: {found:?}");
            assert!(found.unwrap_or_default().contains(want), "{field}");
        }
    }

    #[test]
    fn only_signer_issues_certificate_and_validity_must_be_current() {
        let rules =
            json!([{"verbs": ["sign"], "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": ["a.io/x"]}]);
        let chain = granting(FakeLister::default(), rules);
        for (name, minutes, want) in [("ann", -2, true), ("eve", 0, false), ("ann", -6, false), ("ann", 6, false)] {
            let (mut object, user) = (request(), UserInfo { name: name.into(), ..UserInfo::default() });
            let start = jiff::Timestamp::from_second(clock::unix_seconds() + minutes * 60).expect("a time");
            object["status"] = json!({"notBefore": meta::format_time(start)});
            let mut review = creation(kind(GROUP, "podcertificaterequests"), &object, &user);
            review.old = Some(Arc::new(request()));
            assert_eq!(check_status(&chain, &review).is_ok(), want, "{name} {minutes}");
        }
    }
}
