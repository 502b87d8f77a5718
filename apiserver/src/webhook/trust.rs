//! TLS for webhook calls: verifies the server against its CA bundle, or against the system's CAs without one, and
//! selects the client certificate.

use std::sync::{Arc, LazyLock};

use pintle_base::current::Current;
use pintle_wire::tls::{CaBundle, accept_any_certificate, certificates, client_builder};
use rustls::client::ResolvesClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, SignatureScheme};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

use super::target::Target;

/// Builds the TLS client configuration for `target`. `own` holds this server's client certificate.
///
/// # Errors
/// If the client certificate for the target is unusable.
pub(super) fn client_config(
    target: &Target,
    own: Option<&Current<rustls::ClientConfig>>,
) -> Result<Arc<rustls::ClientConfig>, String> {
    static SYSTEM: LazyLock<Arc<dyn ServerCertVerifier>> =
        LazyLock::new(|| CaBundle::system().unwrap_or_default().verifier());
    let builder = client_builder(match () {
        () if target.is_unverified => accept_any_certificate(),
        () if target.bundle.is_empty() => Arc::clone(&SYSTEM),
        () => CaBundle::from_pem(&target.bundle).verifier(),
    });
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
