//! Deletes the conntrack entries of unanswered SYNs to endpoints that have left the rules.
//!
//! A pod may be gone before its endpoint is removed. Each attempt to connect to it leaves an entry for two minutes, and
//! a later connection that gets the same source port follows that entry and times out.
//!
//! Endpoints are removed often, and a large table is slow to list, so changes of the rules do not wait for this.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use tokio::sync::watch;

use super::model::{Model, Protocol};
use crate::limits::{PROXY_VERIFY_MAX, PROXY_VERIFY_SHARE};
use crate::network::conntrack::Conntrack;
use crate::network::limits::CONNTRACK_HANDSHAKE_DELAY;

/// The addresses of TCP endpoints.
#[derive(Default)]
pub(super) struct Endpoints {
    in_use: BTreeSet<IpAddr>,
    /// Those that wait for the next sweep.
    removed: BTreeSet<IpAddr>,
}

impl Endpoints {
    pub fn update(&mut self, loaded: &Model) {
        let before = std::mem::take(&mut self.in_use);
        for route in loaded.values().filter(|route| route.protocol == Protocol::Tcp) {
            let backs = route.backs.iter().chain(route.inside.iter().flatten());
            self.in_use.extend(backs.map(|back| back.address));
        }
        self.removed.extend(before.difference(&self.in_use));
    }
}

/// Runs until dropped.
pub(super) async fn sweep(family: Family, endpoints: watch::Sender<Endpoints>) {
    let conntrack = Conntrack::default();
    let mut changes = endpoints.subscribe();
    while changes.wait_for(|endpoints| !endpoints.removed.is_empty()).await.is_ok() {
        let mut removed = BTreeSet::new();
        endpoints.send_modify(|endpoints| removed.append(&mut endpoints.removed));
        clock::sleep(CONNTRACK_HANDSHAKE_DELAY).await;
        let gone = &removed - &endpoints.borrow().in_use;
        if gone.is_empty() {
            continue;
        }

        let began = clock::now();
        if let Err(error) = conntrack.forget_handshakes(family, &gone).await {
            tracing::warn!(error = %Chain(&error), "a few new connections may go to removed endpoints for two minutes");
            clock::sleep(PROXY_VERIFY_MAX).await;
            continue;
        }
        clock::sleep((began.elapsed() * PROXY_VERIFY_SHARE).min(PROXY_VERIFY_MAX)).await;
    }
}
