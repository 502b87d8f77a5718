//! CA bundles: the system's, or one that a user has configured.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{crypto_provider, verify_server_with};

/// Locations of the system's CA bundle. The variable is the one that Go and OpenSSL read.
const SYSTEM_VARIABLE: &str = "SSL_CERT_FILE";
const SYSTEM_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Returns the certificates in `pem`, without the blocks that are malformed.
pub fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect()
}

/// Trusted certificates. An empty bundle trusts nobody.
#[derive(Default)]
pub struct CaBundle(Vec<CertificateDer<'static>>);

impl CaBundle {
    pub fn from_pem(pem: &[u8]) -> Self {
        Self(certificates(pem))
    }

    /// Reads the system's bundle, if it has one.
    pub fn system() -> Option<Self> {
        let chosen = std::env::var(SYSTEM_VARIABLE).ok();
        let bytes = chosen.as_deref().into_iter().chain(SYSTEM_FILES).find_map(|path| std::fs::read(path).ok())?;
        // `decode` removes the byte order mark that an editor may have added.
        let pem = pintle_base::text::decode(bytes.clone()).map_or(bytes, String::into_bytes);
        Some(Self::from_pem(&pem))
    }

    /// The usable CAs. The system's bundle may contain others.
    pub fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().cloned());
        roots
    }

    /// Verifies servers against the bundle.
    ///
    /// As in Go, a leaf that is itself in the bundle is trusted, even if it is marked as a CA: `openssl req -x509`
    /// creates such certificates, and people serve with them. Its name and validity period are still checked.
    pub fn verifier(self) -> Arc<dyn ServerCertVerifier> {
        let (roots, algorithms) = (self.roots(), crypto_provider().signature_verification_algorithms);
        verify_server_with(move |presented, name| {
            let (leaf, now) = (ParsedCertificate::try_from(presented.leaf)?, presented.now);
            if self.0.iter().any(|trusted| trusted == presented.leaf) {
                check_validity(presented.leaf, now)?;
            } else {
                verify_server_cert_signed_by_trust_anchor(&leaf, &roots, presented.intermediates, now, algorithms.all)?;
            }
            verify_server_name(&leaf, name)
        })
    }
}

/// Checks the certificate's validity period and extended key usage.
fn check_validity(leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = X509Certificate::from_der(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? {
        Some(uses) if !uses.value.any && !uses.value.server_auth => Err(CertificateError::InvalidPurpose),
        _ => Ok(()),
    }
}
