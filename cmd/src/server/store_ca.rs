//! `trusted-ca-file`: a CA of its own for the clients of the store's port. Servers keep using the cluster's.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use pintle_base::text;
use pintle_common::listener_tls;
use pintle_common::pki::{self, Authority, Subject};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};

#[derive(Clone)]
pub(super) struct StoreCa {
    pem: String,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl StoreCa {
    /// Refuses a CA that the certificates of the `cluster` lead to, because it would admit every node and user.
    pub fn load(path: &Path, cluster: &Authority) -> Result<Self> {
        let pem = text::read(path).with_context(|| format!("read {}", path.display()))?;
        let ca = Self { verifier: verifier(&pem).with_context(|| format!("use {}", path.display()))?, pem };

        let user = cluster.issue(&Subject { common_name: "check", organizations: &[], names: &[] })?;
        let chain = [user.certificate, cluster.certificate.clone(), cluster.keyring.cross_certificates.concat()];
        ensure!(
            !cluster.knows_ca(&ca.pem)? && !ca.trusts(&pki::certificates(&chain.join("\n"))?),
            "{} has the cluster's CA or its issuer, which would admit every node to the store; create a separate CA",
            path.display()
        );
        Ok(ca)
    }

    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        self.verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok()
    }

    /// Returns `listener` with a handshake that accepts this CA beside that of the `cluster`.
    pub fn add_to(&self, listener: &ServerConfig, cluster: &Authority) -> Result<Arc<ServerConfig>> {
        let mut config = listener_tls::builder()?
            .with_client_cert_verifier(verifier(&format!("{}\n{}", cluster.certificate, self.pem))?)
            .with_cert_resolver(Arc::clone(&listener.cert_resolver));
        config.alpn_protocols.clone_from(&listener.alpn_protocols);
        pintle_member::store_tls::disable_resumption(&mut config);
        Ok(Arc::new(config))
    }
}

fn verifier(pem: &str) -> Result<Arc<dyn ClientCertVerifier>> {
    let roots = Arc::new(pki::roots(pem)?);
    let provider = Arc::new(pintle_wire::tls::crypto_provider());
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .build()
        .context("build the client certificate verifier")
}
