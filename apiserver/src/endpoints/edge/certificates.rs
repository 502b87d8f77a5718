//! Verifies client certificates after the handshake. As in Kubernetes, a bad one then gets a 401 with a Status, instead
//! of a TLS alert that no client explains.
//!
//! TLS still makes the client prove that it holds the certificate's key. A certificate that the cluster's CA did not
//! sign authenticates nobody. The validity period and [`CertificatePolicy`] are checked on every request.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use pintle_wire::tls::{ClientAuth, verify_client_with};
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::watch;

use crate::auth::authn::certificate_policy::{CertificatePolicy, issued_at};

pub(super) type VerifierChanges = watch::Receiver<Arc<dyn ClientCertVerifier>>;

/// Decides which client certificates are trusted.
#[derive(Clone, Debug)]
pub struct ClientCertificates {
    verifier: watch::Sender<Arc<dyn ClientCertVerifier>>,
    pub(super) policy: Arc<ArcSwap<CertificatePolicy>>,
}

impl ClientCertificates {
    /// `verifier` is called once per connection, after the handshake.
    pub fn with_verifier(verifier: Arc<dyn ClientCertVerifier>) -> Self {
        Self { verifier: watch::Sender::new(verifier), policy: Arc::default() }
    }

    /// Replaces the trusted CAs. Open connections whose certificate is no longer trusted are closed.
    pub fn set_verifier(&self, verifier: Arc<dyn ClientCertVerifier>) {
        self.verifier.send_replace(verifier);
    }

    /// Resolves once `chain` is not trusted.
    pub(super) async fn distrusts(&self, chain: &[CertificateDer<'_>], mut changes: VerifierChanges) {
        while changes.changed().await.is_ok() && self.trusts(chain) {}
    }

    /// Subscribes to verifier changes. Call this before [`Self::trusts`], so that no change is missed.
    pub(super) fn changes(&self) -> VerifierChanges {
        self.verifier.subscribe()
    }

    /// Takes effect with the next request, also on open connections.
    pub fn set_policy(&self, policy: CertificatePolicy) {
        self.policy.store(Arc::new(policy));
    }

    /// Whether the policy refuses this certificate, for other ports than the API's.
    pub fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return true };
        let policy = self.policy.load();
        let mut names = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        names.any(|name| policy.is_revoked(name, issued_at(&parsed)))
    }

    /// Returns the verifier for the listener's TLS configuration. It accepts no certificate, or any whose key the
    /// client holds.
    pub fn for_tls(&self) -> Arc<dyn ClientCertVerifier> {
        let hints = self.verifier.borrow().root_hint_subjects().to_vec();
        verify_client_with(ClientAuth::Optional, hints, |_| Ok(()))
    }

    /// Returns true if the chain, leaf first, leads to the cluster's CA now, or did when the leaf expired.
    pub(super) fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, rest)) = chain.split_first() else { return false };
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(leaf) else { return false };
        let end = Duration::from_secs(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0));
        let verifier = Arc::clone(&self.verifier.borrow());
        match verifier.verify_client_cert(leaf, rest, UnixTime::now().min(UnixTime::since_unix_epoch(end))) {
            Ok(_) => true,
            Err(error) => {
                tracing::debug!(%error, "client certificate is not trusted");
                false
            }
        }
    }
}
