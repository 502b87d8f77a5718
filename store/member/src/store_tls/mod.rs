//! TLS of the standalone store and its client, which must work with the certificates of existing etcd clusters. Go
//! accepts several kinds that rustls does not (docs/internals/adr/0064).
//!
//! Always holds: a certificate is accepted only if it is trusted or a chain of signatures leads to a trusted one, and
//! only from a party that proves in the handshake that it holds the key.

mod chain;
mod nist_p521;
mod signatures;
mod verifier;

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub use self::verifier::{Verifier, advice};

/// Returns ring's algorithms, with P-521 signatures added.
pub fn provider() -> CryptoProvider {
    let signature_verification_algorithms = *signatures::ALGORITHMS;
    CryptoProvider { signature_verification_algorithms, ..pintle_wire::tls::crypto_provider() }
}

/// Pairs a certificate chain with its key, for a server or a client to present.
pub fn identity(chain: Vec<CertificateDer<'static>>, key: &PrivateKeyDer<'_>) -> Result<Arc<SingleCertAndKey>> {
    let key = rustls::crypto::ring::sign::any_supported_type(key).ok().or_else(|| nist_p521::signing_key(key));
    let key =
        key.context("the key is not supported; use P-256, P-384, P-521, Ed25519, or RSA with 2048 to 4096 bits")?;
    let pair = CertifiedKey::new(chain, key);

    // rustls also fails for a certificate of version 1.
    if pair.keys_match().is_err() {
        let leaf = signatures::parse(pair.end_entity_cert()?).map_err(rustls::Error::from)?;
        if pair.key.public_key().as_deref() != Some(leaf.public_key().raw) {
            bail!("the first certificate is for another key");
        }
    }
    Ok(Arc::new(SingleCertAndKey::from(pair)))
}

/// Makes a listener verify the client's certificate on each connection. rustls resumes a session also after its
/// certificate has expired, and then issues tickets for the next one.
pub fn disable_resumption(config: &mut rustls::ServerConfig) {
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

#[cfg(test)]
mod tests;
