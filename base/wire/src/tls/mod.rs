//! TLS client settings, and the ways in which a peer's certificate is verified.
//!
//! | function | trusts |
//! |---|---|
//! | [`CaBundle::verifier`] | servers that a CA of the bundle has signed, with Go's rules |
//! | [`verify_server_with`], [`verify_client_with`] | peers that a function accepts |
//! | [`accept_any_certificate`], [`AnyServer`] | every server |
//!
//! Invariant: except with [`AnyServer`], the peer proves in the handshake that it holds its certificate's key.

mod bundle;
mod key_exchange;
mod subject;
mod verifiers;

use std::io;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use bundle::{CaBundle, certificates};
pub use subject::common_name;
pub use verifiers::{AnyServer, ClientAuth, Presented, accept_any_certificate, verify_client_with, verify_server_with};

/// Internal. The cryptography of every TLS connection.
#[doc(hidden)]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, which this function adds")]
pub fn crypto_provider() -> CryptoProvider {
    CryptoProvider { kx_groups: key_exchange::GROUPS.to_vec(), ..rustls::crypto::ring::default_provider() }
}

/// Internal. Starts a client configuration for a cluster's servers.
#[doc(hidden)]
pub fn cluster_client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    builder_with(crypto_provider())
}

/// Internal. Starts a client configuration for any other server, such as a webhook or S3.
#[doc(hidden)]
pub fn external_client_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    builder_with(CryptoProvider { kx_groups: key_exchange::CURVES.to_vec(), ..crypto_provider() })
}

fn builder_with(provider: CryptoProvider) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
}

/// Starts a client configuration for TLS 1.2 and 1.3 that verifies servers with `verifier`.
pub fn client_builder(verifier: Arc<dyn ServerCertVerifier>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    external_client_builder().dangerous().with_custom_certificate_verifier(verifier)
}

/// Runs the client's handshake on `stream`. The server's certificate must be valid for `host`, a name or an IP address.
pub async fn connect<S>(config: &Arc<ClientConfig>, host: &str, stream: S) -> io::Result<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is not a valid host name"));
    let name = ServerName::try_from(host.to_owned()).map_err(invalid)?;
    TlsConnector::from(Arc::clone(config)).connect(name, stream).await
}
