//! CertificateSigningRequests: their spec, who may approve or deny them, and that the decision is final.
//!
//! The conditions Approved and Denied are written only through the approval subresource, by approvers; the status
//! subresource belongs to signers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;

use super::{Errors, checks, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::strategy::{DENIED, VERDICTS};
use crate::tree;

const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
const FAILED: &str = "Failed";
const EXPIRATION_SECONDS_MIN: i64 = 600;
const SIGNER_BYTES_MAX: usize = 571;
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// Admission parses the request itself.
pub(super) fn object(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    checks::required(errors, spec, "request", &path);
    if tree::list(spec, "/usages").is_empty() {
        errors.push(FieldError::required(&path.child("usages"), ""));
    }
    checks::strings(spec, "usages", &path).for_each(|(usage, path)| checks::one_of(errors, usage, &path, &USAGES));
    checks::unique(errors, tree::list(spec, "/usages").iter().filter_map(Value::as_str), |index| {
        path.child("usages").index(index)
    });
    signer(errors, spec, &path);
    if spec["signerName"] == LEGACY_SIGNER {
        let text = "the legacy signerName is not allowed via this API version";
        errors.push(FieldError::invalid(&path.child("signerName"), LEGACY_SIGNER, text));
    }
    if let Some(seconds @ ..EXPIRATION_SECONDS_MIN) = tree::int(spec, "/expirationSeconds") {
        let text = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.push(FieldError::invalid(&path.child("expirationSeconds"), seconds, text));
    }
}

/// The required field `signerName` of `holder`.
pub(super) fn signer(errors: &mut Errors, holder: &Value, path: &Path) {
    checks::required_name(errors, holder, "signerName", path, signer_name);
    checks::max_bytes(errors, holder, "signerName", path, SIGNER_BYTES_MAX);
}

fn signer_name(name: &str) -> Vec<String> {
    match name.split_once('/').filter(|(_, rest)| !rest.contains('/')) {
        None => vec!["must be a fully qualified domain and path of the form 'example.com/signer-name'".into()],
        Some((domain, _)) if !domain.contains('.') => {
            vec!["should be a domain with at least two segments separated by dots".into()]
        }
        Some((domain, rest)) => {
            let labels = domain.split('.').map(names::dns_label).chain(rest.split('.').map(names::dns_subdomain));
            labels.into_iter().find(|texts| !texts.is_empty()).unwrap_or_default()
        }
    }
}

pub(super) fn status(new: &Value, old: &Value, errors: &mut Errors) {
    approval(new, old, errors);
    let certificate = |request| tree::some_text(request, "/status/certificate");
    let at = Path::new("status").child("certificate");
    if certificate(old).is_some() && certificate(new) != certificate(old) {
        errors.push(FieldError::forbidden(&at, "updates may not modify existing certificate content"));
    }
    let has_block = |pem: Vec<u8>| CertificateDer::pem_slice_iter(&pem).next().is_some_and(|block| block.is_ok());
    if certificate(new).is_some_and(|encoded| !STANDARD.decode(encoded).is_ok_and(has_block)) {
        errors.push(FieldError::invalid(&at, "<certificate data>", "must contain at least one CERTIFICATE PEM block"));
    }
    for verdict in VERDICTS {
        if count(new, verdict) > count(old, verdict) {
            forbid(errors, &format!("updates may not add a condition of type {verdict:?}"));
        }
    }
}

pub(super) fn approval(new: &Value, old: &Value, errors: &mut Errors) {
    for condition in VERDICTS.into_iter().chain([FAILED]) {
        if count(new, condition) < count(old, condition) {
            forbid(errors, &format!("updates may not remove a condition of type {condition:?}"));
        }
    }
    let conditions = tree::list(new, "/status/conditions");
    checks::unique(errors, conditions.iter().map(|one| tree::text(one, "/type")), |index| {
        path().index(index).child("type")
    });
    for (index, condition) in conditions.iter().enumerate() {
        let path = path().index(index);
        let is_final = checks::required(errors, condition, "type", &path)
            .is_some_and(|kind| kind == FAILED || VERDICTS.contains(&kind));
        checks::choice(
            errors,
            condition,
            "status",
            &path,
            if is_final { &["True"] } else { &["False", "True", "Unknown"] },
            false,
        );
    }
    if VERDICTS.into_iter().all(|verdict| count(new, verdict) > 0) {
        let why = "Approved and Denied conditions are mutually exclusive";
        errors.push(FieldError::invalid(&path(), DENIED, why));
    }
}

fn path() -> Path {
    Path::new("status").child("conditions")
}

fn forbid(errors: &mut Errors, why: &str) {
    errors.push(FieldError::forbidden(&path(), why));
}

fn count(request: &Value, condition: &str) -> usize {
    tree::list(request, "/status/conditions").iter().filter(|one| tree::text(one, "/type") == condition).count()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request(conditions: &[&str]) -> Value {
        let conditions: Vec<Value> = conditions.iter().map(|kind| json!({ "type": kind, "status": "True" })).collect();
        json!({ "status": { "conditions": conditions } })
    }

    #[track_caller]
    fn check(step: fn(&Value, &Value, &mut Errors), old: &[&str], new: &[&str], want: &[&str]) {
        let mut errors = Errors::default();
        step(&request(new), &request(old), &mut errors);
        let got: Vec<String> = errors.found.iter().map(ToString::to_string).collect();
        let want: Vec<String> = want.iter().map(|why| format!("status.conditions: {why}")).collect();
        assert_eq!(got, want, "{old:?} {new:?}");
    }

    #[test]
    fn a_verdict_is_not_written_through_the_status() {
        check(status, &[], &["Approved"], &["Forbidden: updates may not add a condition of type \"Approved\""]);
        check(status, &[], &["Denied"], &["Forbidden: updates may not add a condition of type \"Denied\""]);
        check(status, &["Approved"], &["Approved", "Failed"], &[]);
        check(approval, &[], &["Approved"], &[]);
    }

    #[test]
    fn a_verdict_stays() {
        for step in [status as fn(&Value, &Value, &mut Errors), approval] {
            check(step, &["Denied"], &[], &["Forbidden: updates may not remove a condition of type \"Denied\""]);
            check(step, &["Failed"], &[], &["Forbidden: updates may not remove a condition of type \"Failed\""]);
        }
        let both = "Invalid value: \"Denied\": Approved and Denied conditions are mutually exclusive";
        check(approval, &["Approved"], &["Approved", "Denied"], &[both]);
    }
}
