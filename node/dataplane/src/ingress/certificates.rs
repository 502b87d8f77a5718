//! Holds the TLS certificates of Ingresses and Gateways, and selects one by SNI.
//!
//! Invariants: a broken or missing Secret does not affect other hosts; a host without a certificate gets a self-signed
//! one; keys are never logged.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use k8s_openapi::api::networking::v1::Ingress;
use parking_lot::RwLock;
use pintle_client::Key;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::gateway::Port;
use super::table::{site, wildcard};
use crate::tls;

/// Certificates by lower-case host name. A wildcard's name starts with a dot.
type ByName = BTreeMap<String, Arc<CertifiedKey>>;

/// The Secrets that have been read, each with what is wrong with it.
pub type SecretStates = BTreeMap<Key, Option<String>>;

/// The loaded certificates. Cheap to clone; clones share them.
#[derive(Clone)]
pub struct Certificates {
    /// The certificates of Ingresses, by host.
    known: Arc<RwLock<ByName>>,
    /// All certificates, by Secret.
    by_secret: Arc<RwLock<BTreeMap<Key, Arc<CertifiedKey>>>>,
    /// `None` before the first load.
    secret_states: Arc<RwLock<Option<Arc<SecretStates>>>>,
    own: Arc<CertifiedKey>,
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive() // never print keys
    }
}

impl Certificates {
    /// Starts with only the self-signed fallback certificate.
    ///
    /// # Errors
    /// A message if that cannot be generated.
    pub fn new() -> Result<Self, String> {
        let own = tls::own(Vec::new(), "pintle has no certificate for this name")?;
        Ok(Self { known: Arc::default(), by_secret: Arc::default(), secret_states: Arc::default(), own })
    }

    /// Replaces all certificates. `served` is sorted oldest first.
    pub fn replace(&self, served: &[Arc<Ingress>], by_secret: BTreeMap<Key, Arc<CertifiedKey>>) {
        *self.known.write() = assign(served, &by_secret);
        *self.by_secret.write() = by_secret;
    }

    pub fn set_secret_states(&self, states: SecretStates) {
        *self.secret_states.write() = Some(Arc::new(states));
    }

    pub fn secret_states(&self) -> Option<Arc<SecretStates>> {
        self.secret_states.read().clone()
    }

    /// Says why clients reject the certificate that they get for `host`, a table key. `now` is in seconds since 1970.
    /// Whether they trust its issuer is unknown.
    pub fn problem(&self, host: &str, now: i64) -> Option<&'static str> {
        let certificate = self.find(Some(host));
        if Arc::ptr_eq(&certificate, &self.own) {
            return Some("clients get the untrusted fallback certificate");
        }
        let Ok((_, parsed)) = X509Certificate::from_der(certificate.cert.first()?) else {
            return Some("the certificate is malformed");
        };

        let covers = |name: &String| [Some(host), wildcard(host)].contains(&Some(site(name).as_str()));
        if parsed.validity().not_after.timestamp() < now {
            Some("the certificate has expired")
        } else if parsed.validity().not_before.timestamp() > now {
            Some("the certificate is not valid yet")
        } else if !names(&certificate).iter().any(covers) {
            Some("the host is not among the certificate's subject alternative names")
        } else {
            None
        }
    }

    fn find(&self, name: Option<&str>) -> Arc<CertifiedKey> {
        let known = self.known.read();
        let found = name.and_then(|name| {
            let name = name.to_ascii_lowercase();
            known.get(&name).or_else(|| known.get(&name[name.find('.')?..]))
        });
        Arc::clone(found.unwrap_or(&self.own))
    }

    /// Selects a certificate for a Gateway port: the listener's certificate that covers `name`, or else its first.
    fn find_at(&self, port: &Port, name: &str) -> Option<Arc<CertifiedKey>> {
        let name = name.to_ascii_lowercase();
        let known = self.by_secret.read();
        let mut all = port.certificates(&name).iter().filter_map(|secret| known.get(secret)).peekable();
        let first = all.peek().copied();
        let wild = name.find('.').map(|dot| format!("*{}", &name[dot..]));
        let is_for = |one: &str| {
            one.eq_ignore_ascii_case(&name) || wild.as_deref().is_some_and(|wild| one.eq_ignore_ascii_case(wild))
        };
        all.find(|certificate| names(certificate).iter().any(|one| is_for(one))).or(first).cloned()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.find(hello.server_name()))
    }
}

/// Resolves certificates for one Gateway port.
#[derive(Debug)]
pub struct AtPort {
    pub certificates: Certificates,
    /// Weak, because the port owns this resolver.
    pub port: Weak<Port>,
}

impl ResolvesServerCert for AtPort {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.certificates.find_at(&*self.port.upgrade()?, hello.server_name().unwrap_or_default())
    }
}

/// Reads a Secret of type `kubernetes.io/tls`.
pub fn read(data: &BTreeMap<String, String>) -> Result<CertifiedKey, String> {
    let part = |name: &str| data.get(name).map(String::as_bytes).ok_or_else(|| format!("it has no {name}"));
    let chain = CertificateDer::pem_slice_iter(part("tls.crt")?).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls.crt holds no certificate")?;
    let key = PrivateKeyDer::from_pem_slice(part("tls.key")?).map_err(|_| "tls.key holds no private key")?;
    tls::certified(chain, key)
}

/// Returns the certificate's DNS subject alternative names.
fn names(certificate: &CertifiedKey) -> Vec<String> {
    let Some((_, parsed)) = certificate.cert.first().and_then(|der| X509Certificate::from_der(der).ok()) else {
        return Vec::new();
    };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let names = names.value.general_names.iter();
    names
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some((*name).to_owned()) } else { None })
        .collect()
}

/// Maps hosts to certificates. The oldest Ingress that names a host wins.
///
/// An entry of `spec.tls` without hosts is for the names in its certificate. Admission cannot see those, and anybody
/// can sign a certificate with any name, so they only fill gaps.
fn assign(served: &[Arc<Ingress>], read: &BTreeMap<Key, Arc<CertifiedKey>>) -> ByName {
    let (mut by_name, mut unnamed) = (ByName::new(), Vec::new());
    for ingress in served {
        let (Some(namespace), Some(spec)) = (ingress.metadata.namespace.as_deref(), &ingress.spec) else { continue };
        for tls in spec.tls.iter().flatten() {
            let secret = tls.secret_name.as_deref().map(|name| Key::new(namespace, name));
            let Some(certificate) = secret.and_then(|secret| read.get(&secret)) else { continue };
            let mut hosts: Vec<String> = tls.hosts.iter().flatten().map(|host| site(host)).collect();
            if hosts.is_empty() {
                let names: Vec<String> = names(certificate).iter().map(|name| site(name)).collect();
                let is_covered =
                    |host: &String| names.iter().any(|name| name == host || Some(&**name) == wildcard(host));
                let of_rules = spec.rules.iter().flatten().filter_map(|rule| rule.host.as_deref());
                hosts.extend(of_rules.map(site).filter(is_covered));
                unnamed.extend(names.into_iter().map(|name| (name, certificate)));
            }
            for host in hosts {
                by_name.entry(host).or_insert_with(|| Arc::clone(certificate));
            }
        }
    }
    unnamed.retain(|(name, _)| wildcard(name).is_none_or(|wildcard| !by_name.contains_key(wildcard)));
    for (name, certificate) in unnamed {
        by_name.entry(name).or_insert_with(|| Arc::clone(certificate));
    }
    by_name
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(names: &[&str]) -> BTreeMap<String, String> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let certificate = rcgen::CertificateParams::new(names).expect("params").self_signed(&key).expect("signed");
        [("tls.crt".to_owned(), certificate.pem()), ("tls.key".to_owned(), key.serialize_pem())].into()
    }

    #[test]
    fn clients_get_the_certificate_of_the_name_that_they_ask_for() {
        let certificates = Certificates::new().expect("made");
        let read: BTreeMap<Key, Arc<CertifiedKey>> =
            [("one", &["a.example.com"][..]), ("wild", &["*.Example.com", "b.org"])]
                .into_iter()
                .map(|(name, names)| (Key::new("ns", name), Arc::new(super::read(&secret(names)).expect("read"))))
                .collect();
        let ingress = |tls: serde_json::Value| {
            Arc::new(
                serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": { "tls": tls } }))
                    .expect("ingress"),
            )
        };
        let served = [
            ingress(json!([{ "hosts": ["a.example.com"], "secretName": "one" }, { "secretName": "wild" }])),
            ingress(
                json!([{ "hosts": ["A.example.com", "c"], "secretName": "wild" }, { "hosts": ["d"], "secretName": "none" }]),
            ),
        ];
        *certificates.known.write() = assign(&served, &read);
        let (one, wild) = (&read[&Key::new("ns", "one")], &read[&Key::new("ns", "wild")]);
        for (name, expected) in [
            (Some("a.example.com"), one),
            (Some("x.EXAMPLE.com"), wild),
            (Some("b.org"), wild),
            (Some("c"), wild),
            (Some("x.a.example.com"), &certificates.own),
            (Some("example.com"), &certificates.own),
            (Some("d"), &certificates.own),
            (None, &certificates.own),
        ] {
            assert!(Arc::ptr_eq(&certificates.find(name), expected), "{name:?}");
        }
    }

    #[test]
    fn the_names_in_an_older_certificate_do_not_replace_the_certificate_of_a_host() {
        let certificate = |names: &[&str]| Arc::new(read(&secret(names)).expect("read"));
        let (foreign, own) = (certificate(&["a.x", "b.y", "*.z"]), certificate(&["a.x", "*.y", "*.z"]));
        let ingress = |namespace: &str, spec: serde_json::Value| {
            let ingress = json!({ "metadata": { "namespace": namespace }, "spec": spec });
            Arc::new(serde_json::from_value(ingress).expect("ingress"))
        };
        let served = [
            ingress("foreign", json!({ "tls": [{ "secretName": "s" }] })),
            ingress("own", json!({ "tls": [{ "secretName": "s", "hosts": ["a.x", "*.y"] }] })),
            ingress("own", json!({ "tls": [{ "secretName": "s" }], "rules": [{ "host": "c.z" }] })),
        ];
        let certificates = Certificates::new().expect("made");
        certificates
            .replace(&served, [(Key::new("foreign", "s"), foreign), (Key::new("own", "s"), own.clone())].into());
        for host in ["a.x", "b.y", "c.z"] {
            assert!(Arc::ptr_eq(&certificates.find(Some(host)), &own), "{host}");
        }
    }

    #[test]
    fn what_is_wrong_with_a_secret_is_said_without_its_content() {
        let (good, other) = (secret(&["a"]), secret(&["a"]));
        let with = |name: &str, value: &str| {
            let mut changed = good.clone();
            changed.insert(name.to_owned(), value.to_owned());
            read(&changed).expect_err("refused")
        };
        assert!(read(&good).is_ok());
        assert_eq!(with("tls.crt", "x"), "tls.crt holds no certificate");
        assert_eq!(with("tls.key", "secret text"), "tls.key holds no private key");
        assert!(!with("tls.key", &other["tls.key"]).contains("PRIVATE"), "the key of another certificate");
        assert_eq!(read(&BTreeMap::new()).expect_err("refused"), "it has no tls.crt");
    }
}
