//! PodCertificateRequests, and the volume source for which nodes create them.
//!
//! A request is answered once: it becomes Issued, Denied or Failed, and its status is then immutable. Admission checks
//! what needs the clock or the user.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p521::ecdsa::signature::Verifier;
use serde_json::Value;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509CertificationRequest};
use x509_parser::public_key::PublicKey;
use x509_parser::{oid_registry as oid, parse_x509_certificate};

use super::{Errors, certificate, checks, conditions, spec};
use crate::status::{FieldError, Path};
use crate::{limits, meta, names, tree};

/// The fields of the volume source that name a file.
pub(super) const PATHS: [&str; 3] = ["credentialBundlePath", "keyPath", "certificateChainPath"];
const KEY_TYPES: [&str; 6] = ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];
const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const HOUR: i64 = 3600;
/// The least time from the start of a certificate's validity to its refresh, and from there to its end.
const REFRESH_MARGIN: i64 = 600;
const UID_BYTES_MAX: usize = 128;
const STUB_BYTES_MAX: usize = 10 * 1024;
const CHAIN_BYTES_MAX: usize = 100 * 1024;

/// The `podCertificate` source of a projected volume.
pub(super) fn projection(errors: &mut Errors, source: &Value, path: &Path) {
    parameters(errors, source, "userAnnotations", path);
    checks::one_of(errors, tree::text(source, "/keyType"), &path.child("keyType"), &KEY_TYPES);
    let files: Vec<_> = PATHS.into_iter().filter(|key| source[key].as_str().is_some_and(|at| !at.is_empty())).collect();
    if files.is_empty() {
        let text = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        errors.push(FieldError::required(path, text));
    }
    files.into_iter().for_each(|key| checks::file_path(errors, source, key, path));
}

/// The fields that a node copies from the volume source into the request.
fn parameters(errors: &mut Errors, holder: &Value, annotations: &str, path: &Path) {
    certificate::signer(errors, holder, path);
    let (at, mut size) = (path.child(annotations), 0);
    for (key, value) in tree::entries(&holder[annotations], "") {
        let mut texts = names::qualified_name(&key.to_lowercase());
        texts.extend((!key.contains('/')).then(|| r#"must be a domain-prefixed key (such as "acme.io/foo")"#.into()));
        checks::invalid(errors, &at, key, texts);
        size += key.len() + tree::text(value, "").len();
    }
    if size > limits::ANNOTATIONS_BYTES {
        errors.push(FieldError::too_long(&at, limits::ANNOTATIONS_BYTES));
    }
    let domain = tree::text(holder, "/signerName").split('/').next().unwrap_or_default();
    let days = if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { 1 } else { 91 };
    let longest = days * 24 * HOUR;
    let (seconds, bound) = match tree::int(holder, "/maxExpirationSeconds") {
        Some(seconds @ ..HOUR) => (seconds, format!(">= {HOUR}")),
        Some(seconds) if seconds > longest => (seconds, format!("<= {longest}")),
        _ => return,
    };
    let text = format!("if provided, maxExpirationSeconds must be {bound}");
    errors.push(FieldError::invalid(&path.child("maxExpirationSeconds"), seconds, text));
}

pub(super) fn request(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    parameters(errors, spec, "unverifiedUserAnnotations", &path);
    for subject in ["pod", "serviceAccount", "node"] {
        let (name, uid) = (format!("{subject}Name"), format!("{subject}UID"));
        let text = tree::text(&spec[&name], "");
        checks::invalid(errors, &path.child(&name), text, names::dns_subdomain(text));
        if tree::text(&spec[&uid], "").is_empty() {
            errors.push(FieldError::invalid(&path.child(&uid), "", "must not be empty"));
        }
        checks::max_bytes(errors, spec, &uid, &path, UID_BYTES_MAX);
    }
    let (stub, at) = (stub_of(object), path.child("stubPKCS10Request"));
    if stub.is_empty() {
        let text = "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
        errors.push(FieldError::invalid_there(&path, text));
    } else if stub.len() > STUB_BYTES_MAX {
        errors.push(FieldError::too_long(&at, STUB_BYTES_MAX));
    } else if let Err(why) = verify_stub(&stub) {
        errors.push(FieldError::invalid_there(&at, why));
    }
}

fn stub_of(request: &Value) -> Vec<u8> {
    STANDARD.decode(tree::text(request, "/spec/stubPKCS10Request")).unwrap_or_default()
}

/// Checks the key type of a PKCS#10 request, and its signature, which proves that the node has the private key.
fn verify_stub(der: &[u8]) -> Result<(), &'static str> {
    let Ok(([], stub)) = X509CertificationRequest::from_der(der) else { return Err("must be a valid PKCS#10 CSR") };
    let info = &stub.certification_request_info;
    let algorithm = &info.subject_pki.algorithm;
    let curve = algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    let is_signed = match info.subject_pki.parsed() {
        Ok(PublicKey::RSA(key)) if !matches!(key.key_size(), 3072 | 4096) => {
            return Err("RSA keys must have modulus size 3072 or 4096");
        }
        // ring has no P-521.
        Ok(PublicKey::EC(point)) if curve == Some(oid::OID_NIST_EC_P521) => {
            let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(point.data());
            let signature = p521::ecdsa::Signature::from_der(&stub.signature_value.data);
            key.and_then(|key| key.verify(info.raw, &signature?)).is_ok()
        }
        Ok(PublicKey::EC(_)) if curve != Some(oid::OID_EC_P256) && curve != Some(oid::OID_NIST_EC_P384) => {
            return Err("elliptic public keys must use curve P256, P384, or P521");
        }
        Ok(PublicKey::RSA(_) | PublicKey::EC(_)) => stub.verify_signature().is_ok(),
        _ if algorithm.algorithm == oid::OID_SIG_ED25519 => stub.verify_signature().is_ok(),
        _ => return Err("unknown public key type; supported types are Ed25519, ECDSA, and RSA"),
    };
    if is_signed { Ok(()) } else { Err("invalid signature") }
}

pub(super) fn status(new: &Value, old: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    for (index, condition) in tree::list(status, "/conditions").iter().enumerate() {
        let (outcome, at) = (tree::text(condition, "/type"), path.child("conditions").child(&format!("[{index}]")));
        checks::one_of(errors, outcome, &at.child("type"), &OUTCOMES);
        checks::one_of(errors, tree::text(condition, "/status"), &at.child("status"), &["True"]);
        if index > 0 {
            let text = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.push(FieldError::invalid(&at.child("type"), outcome, text));
        }
    }
    conditions::list(errors, status, &path);
    let has_certificate =
        tree::entries(status, "").any(|(key, value)| key != "conditions" && !tree::same(Some(value), None));
    let why = match (outcome(old), outcome(new)) {
        _ if tree::same(new.get("status"), old.get("status")) => return,
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return errors.extend(issued(new).err()),
        (None, Some(_)) if !has_certificate => return,
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };
    errors.push(FieldError::invalid_there(&path, why));
}

fn outcome(request: &Value) -> Option<&str> {
    request["status"]["conditions"][0]["type"].as_str()
}

/// Checks that the issued certificate is for the requested key, and that the status describes it.
fn issued(request: &Value) -> Result<(), FieldError> {
    let (status, path) = (&request["status"], Path::new("status"));
    let invalid = |key: &str, why: &str| FieldError::invalid(&path.child(key), status[key].clone(), why);
    let bad_chain = |why: &str| invalid("certificateChain", why);
    let chain = tree::text(status, "/certificateChain");
    if chain.len() > CHAIN_BYTES_MAX {
        return Err(FieldError::too_long(&path.child("certificateChain"), CHAIN_BYTES_MAX));
    }
    let blocks = pem::parse_many(chain).unwrap_or_default();
    let certificates = blocks.iter().map(|block| match parse_x509_certificate(block.contents()) {
        Ok(([], certificate)) if block.tag() == "CERTIFICATE" => Ok(certificate),
        _ => Err(bad_chain("issued certificate chain must consist entirely of CERTIFICATE PEM blocks")),
    });
    let certificates = certificates.collect::<Result<Vec<_>, _>>()?;
    let leaf = certificates
        .first()
        .ok_or_else(|| bad_chain("issued certificate chain must contain at least one certificate"))?;
    check_leaf(leaf, &stub_of(request)).map_err(bad_chain)?;

    let time = |key: &str| {
        let missing =
            || FieldError::required(&path.child(key), "must be present and consistent with the issued certificate");
        meta::timestamp(&status[key], "").map(|time| time.as_second()).ok_or_else(missing)
    };
    let (start, end, refresh) = (time("notBefore")?, time("notAfter")?, time("beginRefreshAt")?);
    let longest = tree::int(request, "/spec/maxExpirationSeconds").unwrap_or_default();
    let too_long = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({longest})");
    let validity = leaf.validity();
    let rules = [
        (
            start == validity.not_before.timestamp(),
            "notBefore",
            "must be set to the NotBefore time encoded in the leaf certificate",
        ),
        (
            end == validity.not_after.timestamp(),
            "notAfter",
            "must be set to the NotAfter time encoded in the leaf certificate",
        ),
        (end - start >= HOUR, "certificateChain", "leaf certificate lifetime must be >= 1 hour"),
        (end - start <= longest, "certificateChain", &too_long),
        (refresh >= start + REFRESH_MARGIN, "beginRefreshAt", "must be at least 10 minutes after status.notBefore"),
        (refresh <= end - REFRESH_MARGIN, "beginRefreshAt", "must be at least 10 minutes before status.notAfter"),
    ];
    rules.into_iter().find(|(holds, ..)| !holds).map_or(Ok(()), |(_, key, why)| Err(invalid(key, why)))
}

fn check_leaf(leaf: &X509Certificate<'_>, stub: &[u8]) -> Result<(), &'static str> {
    let alternatives = leaf.subject_alternative_name().map_err(|_| "leaf certificate does not parse as valid X.509")?;
    for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
        match name {
            GeneralName::DNSName(name) if name.split('.').any(str::is_empty) => {
                return Err("leaf certificate's DNSName should not be empty, contain '..', or start or end with '.'");
            }
            GeneralName::RFC822Name(name) if !name.trim_matches('@').contains('@') => {
                return Err("leaf certificate should not contain invalid EmailAddress");
            }
            _ => (),
        }
    }
    let is_requested_key = X509CertificationRequest::from_der(stub).is_ok_and(|(_, stub)| {
        stub.certification_request_info.subject_pki.subject_public_key == leaf.public_key().subject_public_key
    });
    if is_requested_key { Ok(()) } else { Err("leaf certificate was not issued to the requested public key") }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use serde_json::json;

    use super::*;

    fn stub(key: &KeyPair) -> Vec<u8> {
        CertificateParams::default().serialize_request(key).expect("request").der().to_vec()
    }

    fn errors(new: &Value, old: &Value) -> String {
        let mut errors = Errors::default();
        status(new, old, &mut errors);
        errors.found.iter().map(|error| error.to_string()).collect()
    }

    #[test]
    fn a_stub_must_be_signed_by_its_key() {
        let mut der = stub(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"));
        assert_eq!(verify_stub(&der), Ok(()));
        *der.last_mut().expect("a signature") ^= 1;
        assert_eq!(verify_stub(&der), Err("invalid signature"));
        assert_eq!(verify_stub(&der[1..]), Err("must be a valid PKCS#10 CSR"));
    }

    #[test]
    fn a_certificate_is_issued_once_for_the_requested_key_and_lifetime() {
        let (key, other) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"),
        );
        let mut params = CertificateParams::default();
        (params.not_before, params.not_after) = (date_time_ymd(2027, 1, 1), date_time_ymd(2027, 1, 2));
        let chain = |key| json!(params.self_signed(key).expect("certificate").pem());
        let pending =
            json!({"spec": {"stubPKCS10Request": STANDARD.encode(stub(&key)), "maxExpirationSeconds": 86_400}});
        let mut issued = pending.clone();
        issued["status"] = json!({
            "conditions": [{"type": "Issued", "status": "True", "reason": "Signed", "lastTransitionTime": "2027-01-01T00:00:00Z"}],
            "certificateChain": chain(&key), "notBefore": "2027-01-01T00:00:00Z", "notAfter": "2027-01-02T00:00:00Z",
            "beginRefreshAt": "2027-01-01T12:00:00Z",
        });
        assert_eq!(errors(&issued, &pending), "");
        assert_eq!(errors(&issued, &issued), "");
        assert!(errors(&pending, &issued).contains("immutable after"));
        for (pointer, value, want) in [
            ("/status/certificateChain", chain(&other), "not issued to the requested public key"),
            ("/status/certificateChain", json!("text"), "at least one certificate"),
            ("/status/notBefore", json!("2027-01-01T00:00:01Z"), "NotBefore time encoded"),
            ("/status/notAfter", json!("2027-01-03T00:00:00Z"), "NotAfter time encoded"),
            ("/status/beginRefreshAt", json!("2027-01-01T23:55:00Z"), "10 minutes before"),
            ("/spec/maxExpirationSeconds", json!(3600), "must be <= spec.maxExpirationSeconds (3600)"),
            ("/status/conditions/0/type", json!("Denied"), "must be empty when denying"),
        ] {
            let mut changed = issued.clone();
            *changed.pointer_mut(pointer).expect("field") = value;
            let found = errors(&changed, &pending);
            assert!(found.contains(want), "{pointer}: {found}");
        }
    }
}
