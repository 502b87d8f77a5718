//! CertificateApproval, CertificateSigning and CertificateSubjectRestriction: approving or signing a CSR requires the
//! verb `approve` or `sign` on its signer, and some subjects are forbidden. ClusterTrustBundleAttest: writing a signer's
//! trust bundle requires the verb `attest`.
//!
//! Invariant: no CSR yields a server identity of this cluster, whoever approves it.

use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509CertificationRequest};

use super::{Chain, forbidden};
use crate::auth::authn::proxied::SERVER_NAME;
use crate::auth::authz::SERVERS;
use crate::auth::authz::rules::Action;
use crate::storage::lister::text;
use crate::types::{MASTERS, Operation, Review};

const GROUP: &str = "certificates.k8s.io";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

pub(super) fn check(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let signer = text(&review.object, "/spec/signerName");
    match (review.operation, review.subresource) {
        (Operation::Create, "") => check_subject(review, signer),
        (Operation::Update, "approval") => {
            permit(chain, review, "approve", signer)?;
            check_subject(review, signer)
        }
        (Operation::Update, "status") if changed(review, "/status/certificate") => {
            permit(chain, review, "sign", signer)?;
            check_subject(review, signer)
        }
        (Operation::Update, "status") if conditions_changed(review) => permit(chain, review, "sign", signer),
        _ => Ok(()),
    }
}

fn changed(review: &Review<'_>, pointer: &str) -> bool {
    review.old.as_deref().and_then(|old| old.pointer(pointer)) != review.object.pointer(pointer)
}

/// An empty list, which an approval may have stored, equals an absent one.
fn conditions_changed(review: &Review<'_>) -> bool {
    let pointer = "/status/conditions";
    !tree::same(review.old.as_deref().and_then(|old| old.pointer(pointer)), review.object.pointer(pointer))
}

/// Whether the user has `verb` on this signer, or on all signers of its domain.
pub(super) fn may(chain: &Chain, review: &Review<'_>, verb: &str, signer: &str) -> bool {
    let domain = format!("{}/*", signer.split('/').next().unwrap_or(""));
    [signer, domain.as_str()].into_iter().any(|name| {
        let action = Action { verb, group: GROUP, resource: "signers", name, ..Action::default() };
        chain.authorizer.decide(review.user, &action).allowed
    })
}

fn permit(chain: &Chain, review: &Review<'_>, verb: &str, signer: &str) -> Result<(), Status> {
    if may(chain, review, verb, signer) {
        return Ok(());
    }
    Err(forbidden(review, &format!("user not permitted to {verb} requests with signerName {signer:?}")))
}

pub(super) fn check_bundle(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let signer = text(&review.object, "/spec/signerName");
    // Pods select bundles by label. The garbage collector and storage migrations change none of these.
    let is_changed = ["/spec", "/metadata/labels", "/metadata/annotations"].iter().any(|at| changed(review, at));
    if signer.is_empty() || !is_changed || may(chain, review, "attest", signer) {
        return Ok(());
    }
    Err(forbidden(review, &format!("user not permitted to attest for signerName {signer:?}")))
}

/// Rejects a client certificate for `system:masters`, whose access could never be withdrawn. Also rejects server
/// identities: servers can act as any user, so only cluster setup issues their certificates.
fn check_subject(review: &Review<'_>, signer: &str) -> Result<(), Status> {
    let Some(subject) = subject(text(&review.object, "/spec/request")) else {
        let path = Path::new("spec").child("request");
        let why = "must be one PEM block of type CERTIFICATE REQUEST that can be read";
        let error = FieldError::invalid(&path, "", why);
        return Err(Status::invalid(review.kind.group(), review.kind.kind(), review.name, &[error]));
    };
    if let Some(name) = subject.names.iter().find(|name| name.starts_with(SERVER_NAME)) {
        return Err(forbidden(review, &format!("{name:?} is the name of a server of this cluster")));
    }
    let asks_for = |group: &str| subject.groups.iter().any(|one| one == group);
    let group = match () {
        () if asks_for(SERVERS) => SERVERS,
        () if signer == CLIENT_SIGNER && asks_for(MASTERS) => MASTERS,
        () => return Ok(()),
    };
    Err(forbidden(review, &format!("use of {signer} signer with {group} group is not allowed")))
}

/// Organisations and common names of a request.
pub(super) struct Subject {
    groups: Vec<String>,
    pub names: Vec<String>,
}

/// Parses the subject of a CSR. Returns `None` if it is invalid or ambiguous.
pub(super) fn subject(request: &str) -> Option<Subject> {
    use base64::Engine as _;
    let pem = base64::engine::general_purpose::STANDARD.decode(request).ok()?;
    let blocks = String::from_utf8_lossy(&pem).matches("-----BEGIN").count();
    let der = CertificateSigningRequestDer::from_pem_slice(&pem).ok().filter(|_| blocks == 1)?;
    let (rest, request) = X509CertificationRequest::from_der(der.as_ref()).ok()?;
    let subject = &request.certification_request_info.subject;
    let text = |value: &AttributeTypeAndValue<'_>| value.as_str().map(str::to_owned).ok();
    let groups = subject.iter_organization().map(text).collect::<Option<_>>()?;
    let names = subject.iter_common_name().map(text).collect::<Option<_>>()?;
    rest.is_empty().then_some(Subject { groups, names })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use serde_json::{Value, json};

    use super::super::tests::{chain, creation, granting, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::storage::lister::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};
    use crate::types::UserInfo;

    fn request(organization: &str) -> Value {
        request_of("ann", organization)
    }

    fn request_of(name: &str, organization: &str) -> Value {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, organization);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let pem = params.serialize_request(&key).expect("request").pem().expect("pem");
        base64::engine::general_purpose::STANDARD.encode(pem).into()
    }

    fn csr(organization: &str, status: Value) -> Value {
        json!({"metadata": {"name": "c"}, "spec": {"signerName": CLIENT_SIGNER, "request": request(organization)}, "status": status})
    }

    #[test]
    fn csr_for_masters_or_servers_group_is_rejected() {
        let (user, kind) = (UserInfo::internal(), kind(GROUP, "certificatesigningrequests"));
        let own = "example.com/own";
        for (signer, organization, want) in [
            (CLIENT_SIGNER, MASTERS, false),
            (CLIENT_SIGNER, SERVERS, false),
            (CLIENT_SIGNER, "dev", true),
            (own, MASTERS, true),
            (own, SERVERS, false),
        ] {
            let mut object = csr(organization, Value::Null);
            object["spec"]["signerName"] = signer.into();
            let result = check(&chain(FakeLister::default()), &creation(kind, &object, &user));
            let why = format!("use of {signer} signer with {organization} group is not allowed");
            let text = format!("certificatesigningrequests.certificates.k8s.io \"c\" is forbidden: {why}");
            assert_eq!(result.err().map(|status| status.message.clone()), (!want).then_some(text));
        }
    }

    #[test]
    fn csr_for_server_name_is_rejected() {
        let (user, kind) = (UserInfo::internal(), kind(GROUP, "certificatesigningrequests"));
        let mut object = csr("dev", Value::Null);
        object["spec"]["request"] = request_of("system:pintle:server:s1", "dev");
        let refused = check(&chain(FakeLister::default()), &creation(kind, &object, &user)).expect_err("refused");
        assert_eq!(refused.code, 403, "{refused}");
    }

    #[test]
    fn server_csr_cannot_be_approved_or_signed() {
        let (user, kind) = (UserInfo::internal(), kind(GROUP, "certificatesigningrequests"));
        let old = csr(SERVERS, json!({}));
        let mut written = old.clone();
        written["status"] = json!({"conditions": [{"type": "Approved"}], "certificate": "eA=="});
        for (subresource, want) in [("approval", false), ("status", false), ("", true)] {
            let mut review = creation(kind, &written, &user);
            review.operation = Operation::Update;
            review.subresource = subresource;
            review.old = Some(Arc::new(old.clone()));
            assert_eq!(check(&chain(FakeLister::default()), &review).is_ok(), want, "{subresource}");
        }
    }

    #[test]
    fn ambiguous_or_malformed_csr_is_rejected() {
        let (user, kind) = (UserInfo::internal(), kind(GROUP, "certificatesigningrequests"));
        let base64 = base64::engine::general_purpose::STANDARD;
        let pem = |csr: Value| base64.decode(text(&csr, "/spec/request")).expect("base64");
        let two = [pem(csr("dev", Value::Null)), pem(csr(SERVERS, Value::Null))].concat();
        for request in [base64.encode(two), base64.encode("nonsense"), "***".to_owned(), String::new()] {
            let mut object = csr("dev", Value::Null);
            object["spec"]["request"] = request.into();
            let refused = check(&chain(FakeLister::default()), &creation(kind, &object, &user)).expect_err("refused");
            assert_eq!(refused.code, 422);
        }
    }

    #[test]
    fn trust_bundle_with_signer_requires_attest_verb() {
        let rules =
            json!([{"verbs": ["attest"], "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": ["a.io/*"]}]);
        let (chain, user) =
            (granting(FakeLister::default(), rules), UserInfo { name: "ann".into(), ..UserInfo::default() });
        for (signer, want) in [("a.io/x", true), ("b.io/x", false), ("", true)] {
            let bundle = json!({"metadata": {"name": "b"}, "spec": {"signerName": signer}});
            let mut review = creation(kind(GROUP, "clustertrustbundles"), &bundle, &user);
            assert_eq!(check_bundle(&chain, &review).is_ok(), want, "{signer}");
            review.old = Some(Arc::new(bundle.clone()));
            assert!(check_bundle(&chain, &review).is_ok(), "{signer}, unchanged");
        }
    }

    #[test]
    fn csr_approval_requires_permission_on_signer() {
        let lister = || {
            let rules = json!([{"verbs": ["approve"], "apiGroups": [GROUP], "resources": ["signers"], "resourceNames": ["kubernetes.io/*"]}]);
            FakeLister::default().with(CLUSTER_ROLES, json!({"metadata": {"name": "r"}, "rules": rules})).with(
                CLUSTER_ROLE_BINDINGS,
                json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
                       "subjects": [{"kind": "User", "name": "ann"}]}),
            )
        };
        let approved = csr("dev", json!({"conditions": [{"type": "Approved"}]}));
        for (name, subresource, want) in
            [("ann", "approval", true), ("eve", "approval", false), ("eve", "", true), ("ann", "status", false)]
        {
            let user = UserInfo { name: name.into(), ..UserInfo::default() };
            let mut review = creation(kind(GROUP, "certificatesigningrequests"), &approved, &user);
            review.operation = Operation::Update;
            review.subresource = subresource;
            review.old = Some(Arc::new(csr("dev", json!({}))));
            assert_eq!(check(&chain(lister()), &review).is_ok(), want, "{name} {subresource}");
        }
    }
}
