//! Resolves the references of Gateways and routes: whether the target exists, and whether they may use it. Pure.
//!
//! Invariant: an object in another namespace is used only with a ReferenceGrant there.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Secret, Service};
use pintle_api::ingress::secrets::Purpose;
use pintle_client::Key;
use pintle_rules::gateways::api::{GROUP, GrantFrom, GrantTo, ObjectRef, ReferenceGrant};
use x509_parser::pem::Pem;

/// A problem, as the reason and message of a condition.
pub type Problem = (&'static str, String);

/// Lookups for the objects that may be referenced.
#[derive(Clone, Copy)]
pub struct Named<'w> {
    pub grants: &'w [Arc<ReferenceGrant>],
    pub namespace: &'w dyn Fn(&str) -> Option<Arc<Namespace>>,
    pub service: &'w dyn Fn(&Key) -> Option<Arc<Service>>,
    pub secret: &'w dyn Fn(&Key) -> Option<Arc<Secret>>,
}

impl Named<'_> {
    /// The key of an object of the core group that an object of the kind `from` in `namespace` names.
    fn key(&self, from: &str, namespace: &str, named: &ObjectRef, kind: &'static str) -> Result<Key, Problem> {
        let other = named.namespace.as_deref().unwrap_or(namespace);
        let key = Key::new(other, named.name.as_str());
        let permits = |grant: &Arc<ReferenceGrant>| {
            let may = |one: &GrantFrom| {
                (one.group.as_str(), one.kind.as_str(), one.namespace.as_str()) == (GROUP, from, namespace)
            };
            let opens = |one: &GrantTo| {
                one.group.is_empty()
                    && one.kind == kind
                    && one.name.as_deref().is_none_or(|name| name.is_empty() || name == named.name)
            };
            grant.metadata.namespace.as_deref() == Some(other)
                && grant.spec.from.iter().any(may)
                && grant.spec.to.iter().any(opens)
        };
        if other == namespace || self.grants.iter().any(permits) {
            return Ok(key);
        }
        Err((
            "RefNotPermitted",
            format!("no ReferenceGrant in namespace {other} lets {from}s of {namespace} use {kind} {key}"),
        ))
    }

    /// The Secret of a listener's certificate.
    ///
    /// # Errors
    /// If it cannot be used.
    pub fn certificate(&self, namespace: &str, named: &ObjectRef) -> Result<Key, Problem> {
        let invalid = |what: String| ("InvalidCertificateRef", what);
        if !is_core(named) || named.kind.as_deref().is_some_and(|kind| kind != "Secret") {
            return Err(invalid(format!("{} is no Secret; certificates come from Secrets", named.name)));
        }
        let key = self.key("Gateway", namespace, named, "Secret")?;
        let Some(secret) = (self.secret)(&key) else { return Err(invalid(format!("there is no Secret {key}"))) };
        for (part, label) in [("tls.crt", "CERTIFICATE"), ("tls.key", "PRIVATE KEY")] {
            let data = secret.data.as_ref().and_then(|data| data.get(part));
            if !data.is_some_and(|data| has_block(&data.0, label)) {
                return Err(invalid(format!("{part} of Secret {key} holds no {}", label.to_lowercase())));
            }
        }

        let data = secret.data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice()));
        let checked = Purpose::Certificate.check(secret.type_.as_deref().unwrap_or_default(), data);
        checked.map_err(|problem| invalid(format!("Secret {key} {problem}")))?;
        Ok(key)
    }

    /// The Service that a route sends requests to.
    ///
    /// # Errors
    /// If it cannot.
    pub fn backend(&self, namespace: &str, named: &ObjectRef, port: Option<u16>) -> Result<Key, Problem> {
        if !is_core(named) || named.kind.as_deref().is_some_and(|kind| kind != "Service") {
            let kind = named.kind.as_deref().unwrap_or_default();
            return Err(("InvalidKind", format!("requests go to Services, not to {kind} {}", named.name)));
        }
        let key = self.key("HTTPRoute", namespace, named, "Service")?;
        let missing = |what: String| Err(("BackendNotFound", what));
        let Some(service) = (self.service)(&key) else { return missing(format!("there is no Service {key}")) };
        let Some(port) = port else { return missing(format!("no port of Service {key} is named")) };
        let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        if !ports.clone().any(|one| one.port == i32::from(port)) {
            return missing(format!("Service {key} has no port {port}"));
        }
        Ok(key)
    }
}

fn is_core(named: &ObjectRef) -> bool {
    named.group.as_deref().is_none_or(str::is_empty)
}

/// Whether any PEM block has a label that ends with `label`. `openssl ecparam -genkey` writes parameters first.
fn has_block(pem: &[u8], label: &str) -> bool {
    Pem::iter_from_buffer(pem).map_while(Result::ok).any(|block| block.label.ends_with(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_key_may_follow_ec_parameters_in_pem() {
        let parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key").serialize_pem();
        let has_key = |pem: String| has_block(pem.as_bytes(), "PRIVATE KEY");
        assert_eq!(
            [format!("{parameters}{key}"), parameters.to_owned(), String::new()].map(has_key),
            [true, false, false]
        );
    }
}
