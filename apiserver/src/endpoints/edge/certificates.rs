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

/// Decides which client certificates are trusted.
#[derive(Clone, Debug)]
pub struct ClientCertificates {
    verifier: watch::Sender<Arc<dyn ClientCertVerifier>>,
    pub(super) policy: Arc<ArcSwap<CertificatePolicy>>,
    changes: watch::Sender<()>,
}

impl ClientCertificates {
    /// `verifier` is called once per connection, after the handshake.
    pub fn with_verifier(verifier: Arc<dyn ClientCertVerifier>) -> Self {
        Self { verifier: watch::Sender::new(verifier), policy: Arc::default(), changes: watch::Sender::new(()) }
    }

    /// Replaces the trusted CAs. Open connections whose certificate is no longer trusted are closed.
    pub fn set_verifier(&self, verifier: Arc<dyn ClientCertVerifier>) {
        self.verifier.send_replace(verifier);
        self.changes.send_replace(());
    }

    /// Replaces the policy. Open connections whose certificate it revokes are closed.
    pub fn set_policy(&self, policy: CertificatePolicy) {
        if **self.policy.load() != policy {
            self.policy.store(Arc::new(policy));
            self.changes.send_replace(());
        }
    }

    /// Internal. Subscribes to changes of the CAs and the policy. Call this before judging a certificate, so that no
    /// change is missed.
    #[doc(hidden)]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns whether `chain` is trusted, and a future that resolves when it stops authenticating its user. That never
    /// happens to a chain that authenticates nobody now.
    pub(super) fn judge(&self, chain: Arc<[CertificateDer<'static>]>) -> (bool, impl Future<Output = ()> + use<>) {
        let clients = self.clone();
        let mut changes = self.changes();
        let mut verifiers = self.verifier.subscribe();

        let is_trusted = self.trusts(&chain);
        let is_valid = is_trusted && !self.is_revoked(&chain[0]);
        let withdrawn = async move {
            if !is_valid {
                return std::future::pending().await;
            }
            while changes.changed().await.is_ok() && !clients.is_revoked(&chain[0]) {
                // A signature check for each of thousands of nodes is worth avoiding.
                let has_other_cas = verifiers.borrow_and_update().has_changed();
                if has_other_cas && !clients.trusts(&chain) {
                    return;
                }
            }
        };
        (is_trusted, withdrawn)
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

    /// Internal. Returns true if the chain, leaf first, leads to the cluster's CA now, or did when the leaf expired.
    #[doc(hidden)]
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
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
