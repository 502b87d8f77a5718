//! Revocation on the peer port, where TLS alone would check a certificate only once for each connection.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

/// Internal. What the holder of a certificate may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerAccess {
    #[default]
    Full,
    /// It may only read the membership, which is how a removed member learns that it must stop.
    Revoked,
    /// Its CA is retired.
    Untrusted,
}

/// Internal. Judges a certificate chain, leaf first.
pub type PeerPolicy = Arc<dyn Fn(&[CertificateDer<'_>]) -> PeerAccess + Send + Sync>;

/// Without a policy, every certificate that TLS accepts has full access.
pub(crate) type PeerPolicies = watch::Receiver<Option<PeerPolicy>>;

/// Returns the access that `chain` has now, and a future that resolves once that has changed.
pub(super) fn judge(
    mut policies: PeerPolicies,
    chain: Vec<CertificateDer<'static>>,
) -> (PeerAccess, impl Future<Output = ()> + Send) {
    let access = current(&mut policies, &chain);
    let changed = async move {
        while policies.changed().await.is_ok() {
            let now = current(&mut policies, &chain);
            if now != access {
                tracing::info!(access = ?now, "closed a connection to the peer port: its certificate's access has changed");
                return;
            }
        }
    };
    (access, changed)
}

fn current(policies: &mut PeerPolicies, chain: &[CertificateDer<'_>]) -> PeerAccess {
    let policy = policies.borrow_and_update().clone();
    policy.map_or(PeerAccess::Full, |policy| policy(chain))
}
