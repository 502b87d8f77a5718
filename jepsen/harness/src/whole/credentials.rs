//! TLS settings whose CA and client certificate can be replaced, so that the run's clients outlive a CA rotation.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The administrator's certificate and the trusted CAs at one moment.
#[derive(Clone, Debug)]
pub(super) struct Credentials {
    pub tls: Arc<ClientConfig>,
    /// A `ClientConfig` does not expose its own verifier.
    verifier: Arc<WebPkiServerVerifier>,
}

impl Credentials {
    pub fn new(tls: Arc<ClientConfig>, ca_file: &Path) -> Result<Self> {
        let pem = std::fs::read(ca_file).with_context(|| format!("read {}", ca_file.display()))?;
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(&pem) {
            roots.add(certificate.context("parse a CA certificate")?)?;
        }

        let provider = Arc::clone(tls.crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        Ok(Self { tls, verifier })
    }
}

/// The credentials of all clients of a run. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct SharedCredentials(Arc<Mutex<Credentials>>);

impl SharedCredentials {
    pub fn new(credentials: Credentials) -> Self {
        Self(Arc::new(Mutex::new(credentials)))
    }

    pub fn current(&self) -> Credentials {
        self.0.lock().clone()
    }

    /// Affects only new connections.
    pub fn replace(&self, credentials: Credentials) {
        *self.0.lock() = credentials;
    }

    /// Settings that use the current credentials in each handshake.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        let mut config = ClientConfig::clone(&self.current().tls);
        config.client_auth_cert_resolver = Arc::new(self.clone());
        config.dangerous().set_certificate_verifier(Arc::new(self.clone()));
        // A resumed session would keep the certificates of its first handshake.
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

impl ResolvesClientCert for SharedCredentials {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current().tls.client_auth_cert_resolver.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ServerCertVerifier for SharedCredentials {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.current().verifier.verify_server_cert(leaf, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current().verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current().verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().verifier.supported_verify_schemes()
    }
}
