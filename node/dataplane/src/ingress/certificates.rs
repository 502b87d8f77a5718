//! Loads the TLS certificates of Ingresses and Gateways from their Secrets, and selects one by SNI.
//!
//! Invariants: a broken or missing Secret does not affect other hosts; a host without a certificate gets a self-signed
//! one; keys are never logged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use k8s_openapi::api::networking::v1::Ingress;
use parking_lot::RwLock;
use pintle_api::ingress::SECRETS;
use pintle_base::clock;
use pintle_client::{Key, ingresses};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::gateway::Port;
use super::{Secrets, Views};
use crate::{limits, tls};

/// Certificates by lower-case host name. A wildcard's name starts with a dot.
type ByName = BTreeMap<String, Arc<CertifiedKey>>;

/// The loaded certificates. Cheap to clone; clones share them.
#[derive(Clone)]
pub struct Certificates {
    /// The certificates of Ingresses, by host.
    known: Arc<RwLock<ByName>>,
    /// All certificates, by Secret.
    by_secret: Arc<RwLock<BTreeMap<Key, Arc<CertifiedKey>>>>,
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
        Ok(Self { known: Arc::default(), by_secret: Arc::default(), own })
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
fn read(data: &BTreeMap<String, String>) -> Result<CertifiedKey, String> {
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
fn assign(served: &[Arc<Ingress>], read: &BTreeMap<Key, Arc<CertifiedKey>>) -> ByName {
    let mut by_name = ByName::new();
    for ingress in served {
        let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
        for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
            let secret = tls.secret_name.as_deref().map(|name| Key::new(namespace, name));
            let Some(certificate) = secret.and_then(|secret| read.get(&secret)) else { continue };
            let hosts = tls.hosts.clone().filter(|hosts| !hosts.is_empty()).unwrap_or_else(|| names(certificate));
            for host in hosts {
                let name = host.strip_prefix('*').unwrap_or(&host).to_ascii_lowercase();
                by_name.entry(name).or_insert_with(|| Arc::clone(certificate));
            }
        }
    }
    by_name
}

/// Reloads the certificates when Ingresses, Gateways or their Secrets change. Runs until dropped.
pub async fn follow(views: &Views, secrets: &dyn Secrets, certificates: &Certificates) {
    let mut changes = (views.ingresses.changes(), views.classes.changes(), views.services.changes());
    let mut logged: BTreeMap<Key, String> = BTreeMap::new();
    // The inputs and the time of the last load.
    let (mut last, mut at) = (None, clock::now());
    loop {
        let served = views.served();
        let mut wanted: BTreeSet<Key> = served.iter().flat_map(|ingress| ingresses::secrets(ingress)).collect();
        let mut stamps = Vec::new();
        for service in views.services.in_namespace("kube-system") {
            let Some(annotations) = &service.metadata.annotations else { continue };
            // This annotation changes with each certificate. It is needed because the agent may not watch Secrets.
            stamps.extend(annotations.get(ingresses::CERTIFICATES).cloned());
            let names = annotations.get(SECRETS).into_iter().flat_map(|text| text.split(','));
            wanted
                .extend(names.filter_map(|one| one.split_once('/')).map(|(namespace, name)| Key::new(namespace, name)));
        }
        let hosts: Vec<_> =
            served.iter().map(|ingress| ingress.spec.as_ref().and_then(|spec| spec.tls.clone())).collect();
        let now = Some((wanted, stamps, hosts));
        if last != now || at.elapsed() >= limits::REFERENCE_AGE {
            let is_news = last != now;
            (last, at) = (now, clock::now());
            let wanted = last.iter().flat_map(|(wanted, ..)| wanted);
            let read = load(secrets, wanted, is_news, &mut logged).await;
            *certificates.known.write() = assign(&served, &read);
            *certificates.by_secret.write() = read;
        }
        tokio::select! {
            () = changes.0.changed() => (),
            () = changes.1.changed() => (),
            () = changes.2.changed() => (),
            () = clock::sleep(limits::REFERENCE_AGE) => (),
        }
        clock::sleep(limits::PROXY_SETTLE).await;
    }
}

/// Reads the Secrets, and logs each distinct error once.
async fn load(
    secrets: &dyn Secrets,
    wanted: impl Iterator<Item = &Key>,
    is_news: bool,
    logged: &mut BTreeMap<Key, String>,
) -> BTreeMap<Key, Arc<CertifiedKey>> {
    let age = if is_news { std::time::Duration::ZERO } else { limits::REFERENCE_AGE };
    let (mut loaded, mut names) = (BTreeMap::new(), BTreeSet::new());
    let mut wrong = BTreeMap::new();
    for key in wanted {
        names.insert(key.clone());
        match secrets.read(key, age).await.and_then(|data| read(&data)) {
            Ok(certificate) => drop(loaded.insert(key.clone(), Arc::new(certificate))),
            Err(error) => {
                if logged.get(key) != Some(&error) {
                    tracing::warn!(secret = %key, error, "cannot use the TLS Secret of an Ingress or Gateway");
                }
                wrong.insert(key.clone(), error);
            }
        }
    }
    *logged = wrong;
    secrets.keep(names);
    loaded
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(names: &[&str]) -> BTreeMap<String, String> {
        let key = rcgen::KeyPair::generate().expect("key");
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
