//! What this node has learnt about pods sooner than their EndpointSlices can tell. No I/O.
//!
//! Invariant: this only orders a Service's pods. If all are suspect, they still get requests.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use parking_lot::{Mutex, RwLock};
use pintle_api::ingress::settings::BackendProtocol;
use pintle_base::clock::{self, Instant};
use tokio::sync::watch;

use crate::limits;
use crate::reachability::Unreachable;

/// A port of a pod. It includes the protocol, so that an Ingress with the wrong one does not eject pods for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Peer {
    pub address: SocketAddr,
    pub protocol: BackendProtocol,
}

impl Peer {
    pub fn is_http2(self) -> bool {
        matches!(self.protocol, BackendProtocol::Grpc | BackendProtocol::Grpcs)
    }
}

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodState {
    Healthy,
    /// It did not accept a connection a moment ago, or one timed out.
    Ejected,
    /// The agent's probes do not reach its node.
    Unreachable,
}

pub struct Health {
    pub unreachable: watch::Receiver<Unreachable>,
    /// When each ejection ends.
    ejected: RwLock<HashMap<Peer, Instant>>,
    /// For each pod that has lost requests: when its period ends, and how many were resent in it.
    resent: Mutex<HashMap<Peer, (Instant, usize)>>,
}

impl Health {
    pub fn new(unreachable: watch::Receiver<Unreachable>) -> Self {
        Self { unreachable, ejected: RwLock::default(), resent: Mutex::default() }
    }

    pub fn state(&self, peer: Peer) -> PodState {
        if self.unreachable.borrow().contains(peer.address.ip()) {
            PodState::Unreachable
        } else if self.ejected.read().get(&peer).is_some_and(|end| *end > clock::now()) {
            PodState::Ejected
        } else {
            PodState::Healthy
        }
    }

    pub fn eject(&self, peer: Peer) {
        self.ejected.write().insert(peer, clock::now() + limits::INGRESS_EJECTION);
    }

    /// Renews an ejection, so that one request finds out whether the pod is back while the others still avoid it.
    pub fn record_attempt(&self, peer: Peer) {
        if self.has_failed(peer) {
            self.eject(peer);
        }
    }

    pub fn record_success(&self, peer: Peer) {
        if self.has_failed(peer) {
            self.ejected.write().remove(&peer);
        }
    }

    fn has_failed(&self, peer: Peer) -> bool {
        self.ejected.read().contains_key(&peer)
    }

    /// Takes one from the budget for resending requests that `peer` has lost. Returns false if it is used up.
    pub fn take_resend(&self, peer: Peer) -> bool {
        let now = clock::now();
        let mut resent = self.resent.lock();
        let (end, count) = resent.entry(peer).or_insert((now, 0));
        if *end <= now {
            *end = now + limits::INGRESS_RESEND_PERIOD;
            *count = 0;
        }
        let is_allowed = *count < limits::INGRESS_RESENDS;
        *count += usize::from(is_allowed);
        is_allowed
    }

    /// Undoes [`Self::take_resend`] for a request that `peer` has served on a new connection. Some applications close
    /// every connection without announcing it, and would use up the budget although they work.
    pub fn return_resend(&self, peer: Peer) {
        if let Some((_, count)) = self.resent.lock().get_mut(&peer) {
            *count = count.saturating_sub(1);
        }
    }

    /// Forgets the pods that no request has tried for a while, such as deleted ones.
    pub fn prune(&self) {
        let now = clock::now();
        self.ejected.write().retain(|_, end| *end + limits::INGRESS_IDLE > now);
        self.resent.lock().retain(|_, (end, _)| *end > now);
    }
}

/// Resolves once `address` is unreachable, which may be at once or never.
pub async fn until_unreachable(mut unreachable: watch::Receiver<Unreachable>, address: IpAddr) {
    let is_closed = unreachable.wait_for(|all| all.contains(address)).await.is_err();
    if is_closed {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(port: u16) -> Peer {
        Peer { address: ([10, 244, 0, 2], port).into(), protocol: BackendProtocol::Http }
    }

    #[tokio::test(start_paused = true)]
    async fn one_request_tries_a_pod_after_its_ejection() {
        let health = Health::new(watch::channel(Unreachable::default()).1);
        health.eject(peer(1));
        assert_eq!([health.state(peer(1)), health.state(peer(2))], [PodState::Ejected, PodState::Healthy]);

        clock::sleep(limits::INGRESS_EJECTION).await;
        assert_eq!(health.state(peer(1)), PodState::Healthy);
        health.record_attempt(peer(1));
        assert_eq!(health.state(peer(1)), PodState::Ejected);

        health.record_success(peer(1));
        health.record_attempt(peer(1));
        assert_eq!(health.state(peer(1)), PodState::Healthy);
    }

    #[tokio::test(start_paused = true)]
    async fn each_pod_has_a_budget_of_resends() {
        let health = Health::new(watch::channel(Unreachable::default()).1);
        assert!((0..limits::INGRESS_RESENDS).all(|_| health.take_resend(peer(1))));
        assert!(!health.take_resend(peer(1)));
        assert!(health.take_resend(peer(2)));

        clock::sleep(limits::INGRESS_RESEND_PERIOD).await;
        assert!(health.take_resend(peer(1)));
    }
}
