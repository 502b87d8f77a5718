//! ClusterTrustBundles, and the volume source that projects them.

use std::collections::BTreeMap;

use serde_json::Value;
use x509_parser::parse_x509_certificate;

use super::{Errors, certificate, checks, spec};
use crate::names::Rule;
use crate::status::{FieldError, Path};
use crate::tree;

const BUNDLE_BYTES_MAX: usize = 1024 * 1024;

/// The errors of a bundle's name, which starts with its signer's, so that signers cannot take each other's names.
pub(super) fn name(signer: &str, name: &str, is_prefix: bool) -> Vec<String> {
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        _ if signer.is_empty() && name.contains(':') => {
            vec![r#"ClusterTrustBundle without signer name must not have ":" in its name"#.to_owned()]
        }
        _ if signer.is_empty() => Rule::Subdomain.check(name, is_prefix),
        Some(rest) => Rule::Subdomain.check(rest, is_prefix),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")],
    }
}

pub(super) fn object(object: &Value, errors: &mut Errors) {
    if tree::some_text(object, "/spec/signerName").is_some() {
        certificate::signer(errors, &object["spec"], &spec());
    }
    let (bundle, path) = (tree::text(object, "/spec/trustBundle"), spec().child("trustBundle"));
    if bundle.len() > BUNDLE_BYTES_MAX {
        errors.push(FieldError::too_long(&path, BUNDLE_BYTES_MAX));
    } else if let Err(why) = anchors(bundle) {
        errors.push(FieldError::invalid(&path, "<value omitted>", why));
    }
}

pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let own = tree::text(new, "/metadata/name");
    checks::invalid(errors, &Path::new("metadata.name"), own, name(tree::text(new, "/spec/signerName"), own, false));
    checks::immutable(errors, new, old, "/spec/signerName", &spec().child("signerName"));
}

/// Checks that a bundle consists of distinct CA certificates.
fn anchors(bundle: &str) -> Result<(), String> {
    let blocks = pem::parse_many(bundle).map_err(|error| format!("is not valid PEM: {error}"))?;
    let mut seen = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        if block.tag() != "CERTIFICATE" {
            return Err(format!("entry {index} has bad block type: {}", block.tag()));
        }
        if block.headers().iter().next().is_some() {
            return Err(format!("entry {index} has PEM block headers"));
        }
        match parse_x509_certificate(block.contents()) {
            Ok(([], certificate)) if certificate.is_ca() => (),
            Ok(([], _)) => return Err(format!("entry {index} does not have the CA bit set")),
            _ => return Err(format!("entry {index} does not parse as X.509")),
        }
        if let Some(first) = seen.insert(block.contents(), index) {
            return Err(format!("duplicate trust anchor (indices [{first} {index}])"));
        }
    }
    if blocks.is_empty() { Err("at least one trust anchor must be provided".to_owned()) } else { Ok(()) }
}

/// The `clusterTrustBundle` source of a projected volume.
pub(super) fn projection(errors: &mut Errors, source: &Value, path: &Path) {
    let selector = checks::get(source, "labelSelector");
    match (source["name"].as_str(), source["signerName"].as_str()) {
        (Some(_), Some(_)) => {
            errors.push(FieldError::invalid(path, source.clone(), "only one of name and signerName may be used"));
        }
        (Some(bundle), None) => {
            let signer = bundle.rsplit_once(':').map(|(signer, _)| signer.replace(':', "/")).unwrap_or_default();
            checks::required(errors, source, "name", path);
            checks::invalid(errors, &path.child("name"), bundle, name(&signer, bundle, false));
            if let Some(selector) = selector {
                let text = "labelSelector must be unset if name is specified";
                errors.push(FieldError::invalid(&path.child("labelSelector"), selector.clone(), text));
            }
        }
        (None, Some(_)) => {
            certificate::signer(errors, source, path);
            checks::label_selector(errors, selector, &path.child("labelSelector"));
        }
        (None, None) => errors.push(FieldError::required(path, "either name or signerName must be specified")),
    }
    checks::file_path(errors, source, "path", path);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(is_ca: rcgen::IsCa) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = is_ca;
        params
            .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"))
            .expect("certificate")
            .pem()
    }

    #[test]
    fn a_bundle_has_only_distinct_ca_certificates() {
        let ca = || certificate(rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
        let (one, key) =
            (ca(), rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key").serialize_pem());
        assert_eq!(anchors(&format!("a comment\n{one}{}", ca())), Ok(()));
        for (bundle, want) in [
            (String::new(), "at least one trust anchor must be provided"),
            (one.repeat(2), "duplicate trust anchor (indices [0 1])"),
            (format!("{one}{key}"), "entry 1 has bad block type: PRIVATE KEY"),
            (certificate(rcgen::IsCa::ExplicitNoCa), "entry 0 does not have the CA bit set"),
            (key.replace("PRIVATE KEY", "CERTIFICATE"), "entry 0 does not parse as X.509"),
        ] {
            assert_eq!(anchors(&bundle), Err(want.to_owned()));
        }
    }
}
