//! Warnings for kinds that have only a few.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

use super::{Warnings, Write};
use crate::kinds::{KINDS, Kind};
use crate::meta::Meta;
use crate::quantity::Quantity;
use crate::tree;

/// Longest certificate that is compared with its key, in bytes: many times the size of real ones.
const CERTIFICATE_MAX: usize = 64 * 1024;

pub(super) fn csi_driver(write: &Write<'_>, warnings: &mut Warnings) {
    let requests = |object| {
        tree::at(object, "/spec/tokenRequests").filter(|_| !tree::list(object, "/spec/tokenRequests").is_empty())
    };
    let is_new = write.old.is_none_or(|old| !tree::same(requests(old), requests(write.new)));
    if is_new && requests(write.new).is_some() && tree::at(write.new, "/spec/serviceAccountTokenInSecrets").is_none() {
        warnings.warn(
            "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible logging of tokens in volume attributes",
        );
    }
}

pub(super) fn service_account(write: &Write<'_>, warnings: &mut Warnings) {
    const KEY: &str = "kubernetes.io/enforce-mountable-secrets";
    let has = |object| Meta::of(object).annotation(KEY).is_some();
    if has(write.new) && !write.old.is_some_and(has) {
        warnings.warn(format!(
            "metadata.annotations[{KEY}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets"
        ));
    }
}

/// A quota whose requests may be larger than its limits can never be used up.
pub(super) fn quota(write: &Write<'_>, warnings: &mut Warnings) {
    let Some(hard) = tree::map(write.new, "/spec/hard").filter(|_| write.old.is_none()) else { return };
    let amount = |name: &str| hard.get(name).and_then(|value| Quantity::from_value(value).ok());
    for resource in ["cpu", "memory", "storage", "ephemeral-storage"] {
        let request_name = format!("requests.{resource}");
        let plain = matches!(resource, "cpu" | "memory").then(|| resource.to_owned());
        let request = [Some(request_name), plain].into_iter().flatten().find_map(|name| Some((amount(&name)?, name)));
        let limited = format!("limits.{resource}");
        if let (Some((request, name)), Some(limit)) = (request, amount(&limited))
            && request > limit
        {
            warnings.warn(format!("ResourceQuota {name} ({request}) should be less than {limited} ({limit})"));
        }
    }
}

pub(super) fn resource_slice(write: &Write<'_>, warnings: &mut Warnings) {
    let driver = tree::text(write.new, "/spec/driver");
    if driver != driver.to_lowercase() {
        warnings
            .warn(format!("spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters"));
    }
}

/// Warns about rules that name a review, for which no webhook is called.
pub(super) fn webhooks(write: &Write<'_>, warnings: &mut Warnings) {
    fn words<'a>(rule: &'a Value, list: &str) -> BTreeSet<&'a str> {
        tree::list(rule, list).iter().filter_map(Value::as_str).collect()
    }
    let is_review = |kind: &&Arc<Kind>| matches!(kind.group(), "authentication.k8s.io" | "authorization.k8s.io");
    for (index, hook) in tree::list(write.new, "/webhooks").iter().enumerate() {
        for (at, rule) in tree::list(hook, "/rules").iter().enumerate() {
            let (groups, resources) = (words(rule, "/apiGroups"), words(rule, "/resources"));
            let named = KINDS.iter().filter(is_review);
            for kind in named.filter(|kind| groups.contains(kind.group()) && resources.contains(kind.resource())) {
                warnings.warn(format!(
                    "webhooks[{index}].rules[{at}]: {}.{} is excluded from admission webhooks; this rule will have no effect",
                    kind.resource(),
                    kind.group()
                ));
            }
        }
    }
}

/// Warns if a TLS Secret's certificate and key do not match, so that the user need not learn it from a browser.
pub(super) fn secret(write: &Write<'_>, warnings: &mut Warnings) {
    if tree::text(write.new, "/type") != "kubernetes.io/tls" {
        return;
    }
    let data = |key: &str| {
        let text = write.new.get("data").and_then(|data| data.get(key)).and_then(Value::as_str).unwrap_or_default();
        STANDARD.decode(text).unwrap_or_default()
    };
    let Some(Ok(certificate)) = CertificateDer::pem_slice_iter(&data("tls.crt")).next() else {
        return warnings.warn("tls: failed to find any PEM data in certificate input");
    };
    let Ok(key) = PrivateKeyDer::from_pem_slice(&data("tls.key")) else {
        return warnings.warn("tls: failed to find any PEM data in key input");
    };
    if certificate.len() <= CERTIFICATE_MAX && public_key(&key).is_some_and(|public| !contains(&certificate, &public)) {
        warnings.warn("tls: private key does not match public key");
    }
}

/// The public half of a key as certificates carry it; `None` for keys of kinds that are not read here.
fn public_key(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let random = SystemRandom::new();
    match key {
        PrivateKeyDer::Pkcs1(key) => {
            Some(RsaKeyPair::from_der(key.secret_pkcs1_der()).ok()?.public_key().as_ref().to_vec())
        }
        PrivateKeyDer::Pkcs8(key) => {
            let der = key.secret_pkcs8_der();
            let curves = [&signature::ECDSA_P256_SHA256_ASN1_SIGNING, &signature::ECDSA_P384_SHA384_ASN1_SIGNING];
            let on_curve = || curves.into_iter().find_map(|curve| EcdsaKeyPair::from_pkcs8(curve, der, &random).ok());
            if let Ok(key) = RsaKeyPair::from_pkcs8(der) {
                return Some(key.public_key().as_ref().to_vec());
            }
            if let Some(key) = on_curve() {
                return Some(key.public_key().as_ref().to_vec());
            }
            Some(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?.public_key().as_ref().to_vec())
        }
        _ => None,
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}
