//! The TLS cipher suites, and thereby the versions, that this process's listeners offer.
//!
//! The choice is per process, so that no port of a server can be opened without it. Outgoing connections are not
//! restricted.

use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use rustls::{ConfigBuilder, ServerConfig, SupportedCipherSuite, WantsVerifier};

static SUITES: OnceLock<Vec<SupportedCipherSuite>> = OnceLock::new();

/// From now on, new listeners offer only `suites`.
pub fn restrict(suites: &[SupportedCipherSuite]) -> Result<()> {
    ensure!(SUITES.get_or_init(|| suites.to_vec()) == suites, "the TLS settings cannot change without a restart");
    Ok(())
}

/// Starts a listener's configuration, with the versions that have a suite.
pub fn builder() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>> {
    let mut provider = pintle_wire::tls::crypto_provider();
    if let Some(suites) = SUITES.get() {
        provider.cipher_suites.clone_from(suites);
    }

    let versions: Vec<_> = provider.cipher_suites.iter().map(SupportedCipherSuite::version).collect();
    ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&versions)
        .context("choose TLS versions")
}
