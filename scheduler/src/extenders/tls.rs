//! An extender's `tlsConfig`, with upstream's rules: the trusted CAs and the scheduler's client certificate.
//!
//! Invariant: the extender is authenticated, unless `insecure` is set, or `enableHTTPS` without a CA.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_base::text;
use pintle_client::remote::unverified::AnyServer;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use serde::Deserialize;
use tokio_rustls::TlsConnector;

use super::endpoint::Address;

/// Locations of the system's CA bundle. The variable is the one that Go and OpenSSL read.
const SYSTEM_VARIABLE: &str = "SSL_CERT_FILE";
const SYSTEM_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The `Data` fields hold PEM in base64, and take precedence over their `File` fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct TlsConfig {
    insecure: bool,
    server_name: String,
    cert_file: String,
    key_file: String,
    ca_file: String,
    cert_data: String,
    key_data: String,
    ca_data: String,
}

pub(super) struct Tls {
    pub connector: TlsConnector,
    /// The name that the extender's certificate must be valid for.
    pub name: ServerName<'static>,
}

pub(super) fn read(config: &TlsConfig, enable_https: bool, address: &Address) -> Result<Tls, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = match pem("ca", &config.ca_data, &config.ca_file)? {
        Some(_) if config.insecure => return Err("insecure cannot be set together with caFile or caData".to_owned()),
        Some(pem) => Bundle::verifier(&pem, &provider).ok_or("caFile or caData holds no certificate")?,
        None if config.insecure || enable_https => {
            tracing::warn!(extender = address.name, "the extender's certificate is not checked: no authority is given");
            AnyServer::verifier(&provider)
        }
        None => system(&provider).ok_or("caFile or caData is needed: this machine lists no authorities")?,
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous().with_custom_certificate_verifier(verifier);
    let shown = (pem("cert", &config.cert_data, &config.cert_file)?, pem("key", &config.key_data, &config.key_file)?);
    let mut client = match shown {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| "keyFile or keyData holds no key")?;
            let client = builder.with_client_auth_cert(certificates(&chain), key);
            client.map_err(|error| format!("the client certificate is not usable with its key: {error}"))?
        }
        _ => return Err("a client certificate and its key must be given together".to_owned()),
    };
    client.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = if config.server_name.is_empty() { &address.host } else { &config.server_name };
    let name = ServerName::try_from(name.clone()).map_err(|_| format!("serverName: {name:?} is no name of a host"))?;
    Ok(Tls { connector: Arc::new(client).into(), name })
}

fn pem(field: &str, data: &str, file: &str) -> Result<Option<Vec<u8>>, String> {
    if !data.is_empty() {
        let read = STANDARD.decode(data.replace(['\r', '\n'], ""));
        return read.map(Some).map_err(|_| format!("{field}Data is not base64"));
    }
    let read = (!file.is_empty()).then(|| text::read(Path::new(file)).map(String::into_bytes));
    read.transpose().map_err(|error| format!("{field}File cannot be read: {error}"))
}

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect()
}

fn system(provider: &Arc<CryptoProvider>) -> Option<Arc<dyn ServerCertVerifier>> {
    let chosen = std::env::var(SYSTEM_VARIABLE).ok();
    let pem = chosen.as_deref().into_iter().chain(SYSTEM_FILES).find_map(|file| text::read(Path::new(file)).ok())?;
    Bundle::verifier(pem.as_bytes(), provider)
}

/// Trusts certificates that these CAs have signed. Like Go, it also trusts a server that presents one of the CAs as its
/// own certificate: `openssl req -x509` creates such certificates, and they are in common use.
#[derive(Debug)]
struct Bundle {
    named: Vec<CertificateDer<'static>>,
    inner: Arc<WebPkiServerVerifier>,
}

impl Bundle {
    fn verifier(pem: &[u8], provider: &Arc<CryptoProvider>) -> Option<Arc<dyn ServerCertVerifier>> {
        let (named, mut roots) = (certificates(pem), RootCertStore::empty());
        roots.add_parsable_certificates(named.iter().cloned());
        let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).build().ok()?;
        Some(Arc::new(Self { named, inner }))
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
    ) -> Result<ServerCertVerified, Error> {
        match self.inner.verify_server_cert(leaf, rest, name, ocsp, now) {
            // rustls has no variant for this refusal. It comes after the check of the dates, and before that of the name.
            Err(Error::InvalidCertificate(CertificateError::Other(why)))
                if format!("{why:?}").contains("CaUsedAsEndEntity") && self.named.iter().any(|own| own == leaf) =>
            {
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name).map(|()| ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
