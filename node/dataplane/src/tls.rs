//! TLS for the ports that an agent opens, and for its connections to pods.
//!
//! Invariant: keys are never logged.

use std::sync::Arc;

use pintle_wire::tls::{AnyServer, client_builder};
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

/// Pairs a certificate chain with its key.
///
/// # Errors
/// A message if they do not match or cannot be used.
pub(crate) fn certified(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, String> {
    CertifiedKey::from_der(chain, key, &pintle_wire::tls::crypto_provider()).map_err(|error| error.to_string())
}

/// Generates a self-signed certificate for `hosts`. The common name is only informational.
///
/// # Errors
/// A message if generation fails.
pub fn own(hosts: Vec<String>, common_name: &str) -> Result<Arc<CertifiedKey>, String> {
    let make = || {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = rcgen::CertificateParams::new(hosts)?;
        params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
        params.self_signed(&key).map(|certificate| (certificate, key))
    };
    let (certificate, key) = make().map_err(|error| format!("make a certificate: {error}"))?;
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    certified(vec![certificate.der().clone()], key).map(Arc::new)
}

/// Returns a resolver that presents the same certificate to every client.
pub fn single(certificate: Arc<CertifiedKey>) -> Arc<dyn ResolvesServerCert> {
    Arc::new(Same(certificate))
}

#[derive(Debug)]
struct Same(Arc<CertifiedKey>);

impl ResolvesServerCert for Same {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

/// Builds a TLS acceptor. `protocols` is the ALPN list, in order of preference.
///
/// # Errors
/// A message if TLS cannot be set up.
pub fn acceptor(certificates: Arc<dyn ResolvesServerCert>, protocols: &[&str]) -> Result<TlsAcceptor, String> {
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(pintle_wire::tls::crypto_provider()));
    let config = config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let mut config = config.with_no_client_auth().with_cert_resolver(certificates);
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    config.ticketer = Ticketer::new().map_err(|error| error.to_string())?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Builds a client config that skips certificate verification. Pods are reached by IP address, which their certificates
/// do not cover.
pub fn unchecked() -> Result<Arc<rustls::ClientConfig>, rustls::Error> {
    let verifier = AnyServer::verifier(&pintle_wire::tls::crypto_provider());
    Ok(Arc::new(client_builder(verifier).with_no_client_auth()))
}
