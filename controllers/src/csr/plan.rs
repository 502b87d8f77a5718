//! Decides the next step for a CSR. Pure.
//!
//! The signers' validation rules and error messages are upstream's.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::{GeneralName, ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;

#[doc(hidden)]
pub use crate::compat::csr_plan::*;

pub const NODES: &str = "system:nodes";
const NODE_PREFIX: &str = "system:node:";
const RETAIN_FINISHED: Duration = Duration::from_secs(3600);
const RETAIN_PENDING: Duration = Duration::from_secs(24 * 3600);
/// Larger requests are refused; real ones have some hundred bytes, and some thousand with many names.
const REQUEST_BYTES: usize = 64 << 10;

/// The built-in signers. CSRs for other signers are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signer {
    /// A node's client certificate for the API.
    NodeClient,
    /// A node's serving certificate.
    NodeServing,
    /// Any client certificate for the API, if an administrator approves it.
    Client,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The CSR is for another signer, is issued, denied or failed, or needs manual approval.
    Wait,
    /// May be auto-approved, if the cluster's state and the requester's permissions allow it.
    Ask(Claim),
    Sign,
    /// Approved, but invalid for its signer, for this reason.
    Fail(String),
}

/// The node identity that a CSR requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub node: String,
    /// The node requests it for itself, authenticated by its current certificate.
    pub renewal: bool,
}

/// Returns how long a CSR is retained, and since when: as upstream, an hour once it is issued, denied or failed, and a
/// day while it waits for its approval or its signer. Requesters could otherwise fill the store.
///
/// A CSR that has only conditions of other controllers has no such time, and stays.
pub fn lifetime(request: &CertificateSigningRequest) -> (Duration, Option<Timestamp>) {
    let created = request.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let status = request.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    if conditions.is_empty() {
        return (RETAIN_PENDING, created);
    }

    let is_issued = status.and_then(|status| status.certificate.as_ref()).is_some_and(|pem| !pem.0.is_empty());
    let updated = |kind: &str| {
        let condition = conditions.iter().find(|condition| condition.type_ == kind)?;
        condition.last_update_time.as_ref().map(|time| time.0)
    };
    match updated("Denied").or_else(|| updated("Failed")) {
        Some(at) => (RETAIN_FINISHED, Some(at)),
        None if is_issued => (RETAIN_FINISHED, updated("Approved")),
        None => (RETAIN_PENDING, updated("Approved")),
    }
}

pub fn next(request: &CertificateSigningRequest) -> Next {
    let Some(signer) = Signer::of(&request.spec.signer_name) else { return Next::Wait };
    let status = request.status.as_ref();
    let has = |kind: &str| {
        let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        // An approval counts only if it is true. A denial counts whatever its status.
        conditions.iter().any(|condition| condition.type_ == kind && (kind != "Approved" || condition.status == "True"))
    };
    if has("Denied") || has("Failed") {
        return Next::Wait;
    }
    if status.and_then(|status| status.certificate.as_ref()).is_some_and(|certificate| !certificate.0.is_empty()) {
        return Next::Wait;
    }
    let usages: Vec<&str> = request.spec.usages.iter().flatten().map(String::as_str).collect();
    let validated = with(&request.spec.request.0, |csr| {
        signer.check(csr, &usages)?;
        Ok(claim(csr, request.spec.username.as_deref()))
    });
    match validated {
        Ok(_) if has("Approved") => Next::Sign,
        Err(why) if has("Approved") => Next::Fail(why),
        Ok(Some(claim)) if signer == Signer::NodeClient => Next::Ask(claim),
        Ok(_) | Err(_) => Next::Wait,
    }
}

/// Parses a PEM request and passes it to `use_it`.
///
/// # Errors
/// The parse error, or the error of `use_it`.
pub fn with<T>(
    pem: &[u8],
    use_it: impl FnOnce(&X509CertificationRequest<'_>) -> Result<T, String>,
) -> Result<T, String> {
    if pem.len() > REQUEST_BYTES {
        return Err(format!("the request has more than {REQUEST_BYTES} bytes"));
    }
    let unreadable = || "PEM block type must be CERTIFICATE REQUEST".to_owned();
    let (_, block) = x509_parser::pem::parse_x509_pem(pem).map_err(|_| unreadable())?;
    let (_, csr) = X509CertificationRequest::from_der(&block.contents).map_err(|_| unreadable())?;
    use_it(&csr)
}

/// Returns the request's subjectAltName extension.
pub fn names_extension<'a>(csr: &'a X509CertificationRequest<'_>) -> Option<&'a X509Extension<'a>> {
    let requested = csr.certification_request_info.iter_attributes().find_map(|attribute| {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else { return None };
        Some(&requested.extensions)
    })?;
    requested.iter().find(|one| matches!(one.parsed_extension(), ParsedExtension::SubjectAlternativeName(_)))
}

fn names<'a>(csr: &'a X509CertificationRequest<'_>) -> &'a [GeneralName<'a>] {
    match names_extension(csr).map(X509Extension::parsed_extension) {
        Some(ParsedExtension::SubjectAlternativeName(found)) => &found.general_names,
        _ => &[],
    }
}

fn common_name<'a>(csr: &'a X509CertificationRequest<'_>) -> &'a str {
    // Of several common names, Go uses the last and other parsers the first, so such a subject gets no name.
    let mut found = csr.certification_request_info.subject.iter_common_name();
    match (found.next(), found.next()) {
        (Some(name), None) => name.as_str().unwrap_or(""),
        _ => "",
    }
}

fn reserved(csr: &X509CertificationRequest<'_>) -> bool {
    let subject = &csr.certification_request_info.subject;
    let mut values = subject.iter_common_name().chain(subject.iter_organization());
    values.any(|value| value.as_str().map_or(true, |text| text.starts_with("system:pintle:")))
}

fn claim(csr: &X509CertificationRequest<'_>, by: Option<&str>) -> Option<Claim> {
    let name = common_name(csr);
    let node = name.strip_prefix(NODE_PREFIX)?;
    let valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
    let proper = !node.is_empty() && node.len() <= 253 && node.chars().all(valid) && !node.starts_with('.');
    proper.then(|| Claim { node: node.to_owned(), renewal: by == Some(name) })
}

impl Signer {
    fn of(name: &str) -> Option<Self> {
        Some(match name {
            "kubernetes.io/kube-apiserver-client-kubelet" => Self::NodeClient,
            "kubernetes.io/kubelet-serving" => Self::NodeServing,
            "kubernetes.io/kube-apiserver-client" => Self::Client,
            _ => return None,
        })
    }

    /// Validates the request against this signer's rules.
    fn check(self, csr: &X509CertificationRequest<'_>, usages: &[&str]) -> Result<(), String> {
        let names = names(csr);
        let has = |wanted: fn(&GeneralName<'_>) -> bool| names.iter().any(wanted);
        let (dns, ip) = (
            has(|name| matches!(name, GeneralName::DNSName(_))),
            has(|name| matches!(name, GeneralName::IPAddress(_))),
        );
        let (email, uri) =
            (has(|name| matches!(name, GeneralName::RFC822Name(_))), has(|name| matches!(name, GeneralName::URI(_))));
        let refuse = |table: &[(bool, &str)]| match table.iter().find(|(wrong, _)| *wrong) {
            Some((_, why)) => Err((*why).to_owned()),
            None => Ok(()),
        };
        let organizations =
            || csr.certification_request_info.subject.iter_organization().map(|name| name.as_str().ok());
        let foreign = !organizations().eq([Some(NODES)]);
        let nameless = !common_name(csr).starts_with(NODE_PREFIX);
        const FOREIGN: &str = "subject organization is not system:nodes";
        const NAMELESS: &str = "subject common name does not begin with system:node:";
        const EMAIL: &str = "Email subjectAltNames are not allowed";
        const URI: &str = "URI subjectAltNames are not allowed";
        match self {
            Self::NodeClient => {
                let table = [
                    (foreign, FOREIGN),
                    (dns, "DNS subjectAltNames are not allowed"),
                    (email, EMAIL),
                    (ip, "IP subjectAltNames are not allowed"),
                    (uri, URI),
                    (nameless, NAMELESS),
                ];
                refuse(&table)?;
                exactly(usages, "client auth")?;
            }
            Self::NodeServing => {
                let table = [
                    (foreign, FOREIGN),
                    (!dns && !ip, "DNS or IP subjectAltName is required"),
                    (email, EMAIL),
                    (uri, URI),
                    (nameless, NAMELESS),
                ];
                refuse(&table)?;
                exactly(usages, "server auth")?;
            }
            // The same CA certifies the servers by these names, so both admission and the signer reject them.
            Self::Client if reserved(csr) => return Err("the subject is one of the cluster's servers".to_owned()),
            Self::Client => {
                let known = ["digital signature", "key encipherment", "client auth"];
                if let Some(other) = usages.iter().find(|usage| !known.contains(usage)) {
                    return Err(format!("invalid usage for client certificate: {other}"));
                }
                if !usages.contains(&"client auth") {
                    return Err("missing required usage for client certificate: client auth".to_owned());
                }
            }
        }
        let others = names.iter().any(|name| {
            let known = [
                GeneralName::DNSName(""),
                GeneralName::IPAddress(&[]),
                GeneralName::RFC822Name(""),
                GeneralName::URI(""),
            ];
            known.iter().all(|known| std::mem::discriminant(known) != std::mem::discriminant(name))
        });
        refuse(&[(others, "subjectAltNames of this type are not signed")])
    }
}

/// Checks the usages of a node's certificate: `purpose`, digital signature, and optionally key encipherment (for RSA
/// keys).
fn exactly(usages: &[&str], purpose: &str) -> Result<(), String> {
    let has = |usage: &str| usages.contains(&usage);
    let known = |usage: &&str| [purpose, "digital signature", "key encipherment"].contains(usage);
    if has(purpose) && has("digital signature") && usages.iter().all(known) {
        return Ok(());
    }
    let mut wanted = [purpose, "digital signature", "key encipherment"];
    wanted.sort_unstable();
    Err(format!("usages did not match [{}]", wanted.join(" ")))
}

#[cfg(test)]
pub mod testing {
    use k8s_openapi::ByteString;
    use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    /// Builds a CSR; with a node's name it is that of a joining node.
    pub fn request(common_name: &str, organization: &str, names: &[&str]) -> CertificateSigningRequest {
        let mut params =
            CertificateParams::new(names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>()).expect("params");
        let mut name = DistinguishedName::new();
        name.push(DnType::OrganizationName, organization);
        name.push(DnType::CommonName, common_name);
        params.distinguished_name = name;
        let pem = params
            .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"))
            .expect("csr")
            .pem()
            .expect("pem");
        let mut request = CertificateSigningRequest::default();
        request.metadata.name = Some("csr-1".to_owned());
        request.spec.request = ByteString(pem.into_bytes());
        request.spec.signer_name = "kubernetes.io/kube-apiserver-client-kubelet".to_owned();
        request.spec.usages = Some(vec!["digital signature".to_owned(), "client auth".to_owned()]);
        request.spec.username = Some("system:bootstrap:abcdef".to_owned());
        request.spec.groups = Some(vec!["system:bootstrappers".to_owned()]);
        request
    }

    pub fn approved(mut request: CertificateSigningRequest) -> CertificateSigningRequest {
        let condition = super::super::condition("Approved", "ByHand", "");
        request.status.get_or_insert_default().conditions.get_or_insert_default().push(condition);
        request
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{approved, request};
    use super::*;

    fn usages(mut request: CertificateSigningRequest, signer: &str, usages: &[&str]) -> CertificateSigningRequest {
        request.spec.signer_name = format!("kubernetes.io/{signer}");
        request.spec.usages = Some(usages.iter().map(|usage| (*usage).to_owned()).collect());
        request
    }

    #[test]
    fn joining_node_csr_is_approved_and_signed() {
        let mut request = request("system:node:w1", NODES, &[]);
        assert_eq!(next(&request), Next::Ask(Claim { node: "w1".to_owned(), renewal: false }));
        request.spec.username = Some("system:node:w1".to_owned());
        assert_eq!(next(&request), Next::Ask(Claim { node: "w1".to_owned(), renewal: true }));
        assert_eq!(next(&approved(request)), Next::Sign);
    }

    #[test]
    fn pending_csr_is_kept_one_day_and_finished_csr_one_hour() {
        let mut request = request("admin", "system:masters", &[]);
        let created: Timestamp = "2026-01-01T00:00:00Z".parse().expect("time");
        request.metadata.creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(created));
        assert_eq!(lifetime(&request), (RETAIN_PENDING, Some(created)));
        let denied = super::super::condition("Denied", "ByHand", "");
        let at = denied.last_update_time.as_ref().map(|time| time.0);
        request.status.get_or_insert_default().conditions = Some(vec![denied]);
        assert_eq!(lifetime(&request), (RETAIN_FINISHED, at));
        assert_eq!(next(&request), Next::Wait);
    }

    #[test]
    fn other_subjects_signers_and_usages_need_manual_approval() {
        let mut broken = request("system:node:w1", NODES, &[]);
        broken.spec.request.0 =
            b"-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n".to_vec();
        let node = || request("system:node:w1", NODES, &[]);
        for waits in [
            request("admin", "system:masters", &[]),
            request("system:node:", NODES, &[]),
            request("system:node:../x", NODES, &[]),
            request("system:node:w1", NODES, &["evil.example"]),
            usages(node(), "kube-apiserver-client-kubelet", &["digital signature", "server auth", "client auth"]),
            usages(node(), "kube-apiserver-client", &["client auth"]),
            usages(request("system:node:w1", NODES, &["w1"]), "kubelet-serving", &["digital signature", "server auth"]),
            usages(node(), "other", &["client auth"]),
            broken,
        ] {
            assert_eq!(next(&waits), Next::Wait, "{waits:?}");
        }
    }

    #[test]
    fn manually_approved_csr_is_signed_if_signer_permits() {
        let table: [(&str, &str, &[&str], &str, &[&str], &str); 10] = [
            ("ann", "dev", &[], "kube-apiserver-client", &["client auth"], ""),
            ("ann", "dev", &["ann.example"], "kube-apiserver-client", &["digital signature", "client auth"], ""),
            (
                "ann",
                "dev",
                &[],
                "kube-apiserver-client",
                &["server auth"],
                "invalid usage for client certificate: server auth",
            ),
            (
                "ann",
                "dev",
                &[],
                "kube-apiserver-client",
                &["digital signature"],
                "missing required usage for client certificate: client auth",
            ),
            (
                "system:pintle:server:s1",
                "dev",
                &[],
                "kube-apiserver-client",
                &["client auth"],
                "the subject is one of the cluster's servers",
            ),
            (
                "system:node:w1",
                NODES,
                &["w1", "10.0.0.1"],
                "kubelet-serving",
                &["digital signature", "server auth"],
                "",
            ),
            (
                "system:node:w1",
                NODES,
                &[],
                "kubelet-serving",
                &["digital signature", "server auth"],
                "DNS or IP subjectAltName is required",
            ),
            (
                "system:node:w1",
                NODES,
                &["w1"],
                "kube-apiserver-client-kubelet",
                &["client auth"],
                "DNS subjectAltNames are not allowed",
            ),
            (
                "ann",
                NODES,
                &[],
                "kube-apiserver-client-kubelet",
                &["digital signature", "client auth"],
                "subject common name does not begin with system:node:",
            ),
            (
                "system:node:w1",
                NODES,
                &[],
                "kube-apiserver-client-kubelet",
                &["client auth"],
                "usages did not match [client auth digital signature key encipherment]",
            ),
        ];
        for (name, group, names, signer, wanted, why) in table {
            let got = next(&approved(usages(request(name, group, names), signer, wanted)));
            let want = if why.is_empty() { Next::Sign } else { Next::Fail(why.to_owned()) };
            assert_eq!(got, want, "{name} {signer} {wanted:?}");
        }
    }

    #[test]
    fn approved_condition_that_is_not_true_is_not_signed() {
        for (status, want) in [("True", Next::Sign), ("False", Next::Wait), ("Unknown", Next::Wait)] {
            let mut request = approved(usages(request("ann", "dev", &[]), "kube-apiserver-client", &["client auth"]));
            request.status.get_or_insert_default().conditions.get_or_insert_default()[0].status = status.to_owned();
            assert_eq!(next(&request), want, "{status}");
        }
    }

    #[test]
    fn unsigned_request_is_kept_for_a_day_after_its_approval() {
        let mut request = request("admin", "system:masters", &[]);
        let reviewed = super::super::condition("InReview", "ByHand", "");
        request.status.get_or_insert_default().conditions = Some(vec![reviewed.clone()]);
        assert_eq!(lifetime(&request).1, None);

        let approval = super::super::condition("Approved", "ByHand", "");
        let at = approval.last_update_time.as_ref().map(|time| time.0);
        request.status.get_or_insert_default().conditions = Some(vec![reviewed, approval]);
        assert_eq!(lifetime(&request), (RETAIN_PENDING, at));
    }
}
