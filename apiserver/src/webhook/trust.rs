//! TLS for webhook calls: verifies the server against its CA bundle, or against the system's CAs without one, and
//! selects the client certificate.
//!
//! As in Go, a leaf certificate that is itself in the bundle is trusted, even if it is marked as a CA.
//! `openssl req -x509` makes such certificates, and people serve with them. Name and validity period are still checked.

use std::sync::{Arc, LazyLock};

use pintle_base::current::Current;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::target::Target;

/// Locations of the system's CA bundle. The variable is the one that Go and OpenSSL read.
const SYSTEM_VARIABLE: &str = "SSL_CERT_FILE";
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Builds the TLS client configuration for `target`. `own` holds this server's client certificate.
///
/// # Errors
/// If the client certificate for the target is unusable.
pub(super) fn client_config(
    target: &Target,
    own: Option<&Current<rustls::ClientConfig>>,
) -> Result<Arc<rustls::ClientConfig>, String> {
    static SYSTEM: LazyLock<Arc<Bundle>> = LazyLock::new(|| Arc::new(Bundle::of(system_authorities())));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier: Arc<dyn ServerCertVerifier> = match () {
        () if target.is_unverified => Arc::new(AcceptAnyCertificate(Arc::clone(&provider))),
        () if target.bundle.is_empty() => Arc::clone(&SYSTEM) as _,
        () => Arc::new(Bundle::of(certificates(&target.bundle))),
    };
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider has its own default versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match (&target.shown.certificate, own.filter(|_| target.is_api_server)) {
        (Some((certificate, key)), _) => {
            let unusable = |error: String| format!("client certificate: {error}");
            let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| unusable(error.to_string()))?;
            let config = builder.with_client_auth_cert(certificates(certificate), key);
            config.map_err(|error| unusable(error.to_string()))?
        }
        (None, Some(own)) => builder.with_client_cert_resolver(Arc::new(Own(own.clone()))),
        (None, None) => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// Presents this server's current certificate on each new connection.
#[derive(Debug)]
struct Own(Current<rustls::ClientConfig>);

impl ResolvesClientCert for Own {
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.get().client_auth_cert_resolver.resolve(authorities, schemes)
    }

    fn has_certs(&self) -> bool {
        self.0.get().client_auth_cert_resolver.has_certs()
    }
}

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect()
}

fn system_authorities() -> Vec<CertificateDer<'static>> {
    let chosen = std::env::var(SYSTEM_VARIABLE).ok();
    let mut paths = chosen.as_deref().into_iter().chain(SYSTEM_AUTHORITIES);
    let found = paths.find_map(|path| std::fs::read(path).ok());
    found.map(|pem| certificates(&pem)).unwrap_or_default()
}

#[derive(Debug)]
struct Bundle {
    named: Vec<CertificateDer<'static>>,
    /// `None` if the bundle has no usable CA. No chain is trusted then.
    verifier: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl Bundle {
    fn of(named: Vec<CertificateDer<'static>>) -> Self {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        // The system's bundle may contain unusable certificates.
        roots.add_parsable_certificates(named.iter().cloned());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().ok();
        Self { named, verifier, provider }
    }
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.named.iter().any(|named| named == leaf) {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            return check_use(leaf, now).map(|()| ServerCertVerified::assertion()).map_err(Into::into);
        }
        let verifier = self.verifier.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        verifier.verify_server_cert(leaf, rest, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts any certificate, provided that the server holds its key.
#[derive(Debug)]
pub(crate) struct AcceptAnyCertificate(pub Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Checks the certificate's validity period and extended key usage.
fn check_use(leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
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

/// A failed handshake in the words of Go's clients, which people search for.
pub(super) fn explain(error: &rustls::Error, host: &str) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let why = match error {
        // A bad signature means another CA with the same name.
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "certificate signed by unknown authority".to_owned()
        }
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => "certificate has expired or is not yet valid".to_owned(),
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            format!("certificate is not valid for any names, but wanted to match {host}")
        }
        other => return format!("tls: {other}"),
    };
    format!("tls: failed to verify certificate: x509: {why}")
}
