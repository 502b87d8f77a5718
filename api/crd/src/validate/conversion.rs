//! Validates `spec.conversion`: the strategy and the conversion webhook.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_api::status::FieldError;
use pintle_api::tree;
use pintle_api::validate::client_config::{self, REVIEW_VERSIONS};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::Value;

use super::Leniency;
use crate::lazy_path::{Errors, LazyPath};

pub(super) fn is_review_known(versions: &[Value]) -> bool {
    versions.iter().any(|version| REVIEW_VERSIONS.iter().any(|known| version == known))
}

pub(super) fn check(spec: &Value, rules: &Leniency, at: &LazyPath<'_>, errors: &mut Errors) {
    let Some(conversion) = tree::at(spec, "/conversion") else { return };
    let client = tree::at(conversion, "/webhook/clientConfig");
    let reviews = tree::list(conversion, "/webhook/conversionReviewVersions");
    let (client_at, reviews_at) = (at.child("webhookClientConfig"), at.child("conversionReviewVersions"));
    match tree::text(conversion, "/strategy") {
        "Webhook" => {
            match client {
                None => errors.required(&client_at, "required when strategy is set to Webhook"),
                Some(client) => webhook(client, rules, &client_at, errors),
            }
            errors.extend(client_config::review_versions(reviews, "", rules.review_versions, &reviews_at.path()));
            return;
        }
        "None" => {}
        "" => errors.required(&at.child("strategy"), ""),
        other => {
            errors.push(FieldError::not_supported(&at.child("strategy").path(), other, &["None", "Webhook"]));
        }
    }
    let text = "should not be set when strategy is not set to Webhook";
    if client.is_some() {
        errors.forbidden(&client_at, text);
    }
    if !reviews.is_empty() {
        errors.forbidden(&reviews_at, text);
    }
}

fn webhook(client: &Value, rules: &Leniency, at: &LazyPath<'_>, errors: &mut Errors) {
    match (client.get("url").and_then(Value::as_str), tree::at(client, "/service")) {
        (None, None) | (Some(_), Some(_)) => errors.required(at, "exactly one of url or service is required"),
        (Some(address), None) => errors.extend(client_config::url(address, &at.child("url").path())),
        (None, Some(found)) => {
            // Upstream swaps the two here: a missing namespace is reported as a missing name.
            let required = [("namespace", "name"), ("name", "namespace")];
            errors.extend(client_config::service(found, required, &at.child("service").path()));
        }
    }
    let bundle = tree::text(client, "/caBundle");
    if let Some(error) =
        Some(bundle).filter(|bundle| rules.certificates && !bundle.is_empty()).and_then(|b| read_bundle(b).err())
    {
        errors.invalid(&at.child("caBundle"), bundle, error);
    }
}

/// Parses a webhook's `caBundle` (base64 of PEM).
fn read_bundle(bundle: &str) -> Result<(), &'static str> {
    const WHY: &str = "unable to load root certificates: unable to parse bytes as PEM block";
    let pem = STANDARD.decode(bundle).map_err(|_| WHY)?;
    let mut found = false;
    for certificate in CertificateDer::pem_slice_iter(&pem) {
        certificate.map_err(|_| WHY)?;
        found = true;
    }
    if found { Ok(()) } else { Err(WHY) }
}

/// Whether the bundle is empty or can be parsed.
pub(crate) fn is_certificate_bundle(bundle: &str) -> bool {
    bundle.is_empty() || read_bundle(bundle).is_ok()
}

pub(super) fn has_bad_certificates(crd: &Value) -> bool {
    let bundle = tree::text(crd, "/spec/conversion/webhook/clientConfig/caBundle");
    !is_certificate_bundle(bundle)
}
