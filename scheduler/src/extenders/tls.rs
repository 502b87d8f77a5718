//! An extender's `tlsConfig`, with upstream's rules: the trusted CAs and the scheduler's client certificate.
//!
//! Invariant: the extender is authenticated, unless `insecure` is set, or `enableHTTPS` without a CA.

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_base::text;
use pintle_wire::tls::{AnyServer, CaBundle, certificates, client_builder};
use rustls::client::danger::ServerCertVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, ServerName};
use serde::Deserialize;
use tokio_rustls::TlsConnector;

use super::endpoint::Address;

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

impl TlsConfig {
    /// True if it asks for either side to be authenticated.
    pub(super) fn authenticates(&self) -> bool {
        let Self { insecure: _, server_name, cert_file, key_file, ca_file, cert_data, key_data, ca_data } = self;
        [server_name, cert_file, key_file, ca_file, cert_data, key_data, ca_data].iter().any(|text| !text.is_empty())
    }
}

pub(super) struct Tls {
    pub connector: TlsConnector,
    /// The name that the extender's certificate must be valid for.
    pub name: ServerName<'static>,
}

pub(super) fn read(config: &TlsConfig, enable_https: bool, address: &Address) -> Result<Tls, String> {
    let verifier = match pem("ca", &config.ca_data, &config.ca_file)? {
        Some(_) if config.insecure => return Err("insecure cannot be set together with caFile or caData".to_owned()),
        Some(pem) => trusting(CaBundle::from_pem(&pem)).ok_or("caFile or caData holds no certificate")?,
        None if config.insecure || enable_https => {
            tracing::warn!(extender = address.name, "the extender's certificate is not checked: no authority is given");
            AnyServer::verifier(&pintle_wire::tls::crypto_provider())
        }
        None => CaBundle::system()
            .and_then(trusting)
            .ok_or("caFile or caData is needed: this machine lists no authorities")?,
    };
    let builder = client_builder(verifier);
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

/// Returns `None` if the bundle has no usable CA.
fn trusting(bundle: CaBundle) -> Option<Arc<dyn ServerCertVerifier>> {
    (!bundle.roots().is_empty()).then(|| bundle.verifier())
}
