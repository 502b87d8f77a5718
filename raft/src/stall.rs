//! Transfers leadership away from a leader that cannot make progress: its disk hangs, or its entries do not reach a
//! majority (a router may drop only large packets). Such a leader still sends heartbeats, so no election would start,
//! although no write is acknowledged.
//!
//! Always holds: this only asks another member to campaign. Occasional slowness is tolerated: a write must have taken
//! as long as the election timeout, or an entry must have waited for a majority twice as long.

use std::sync::Arc;

use pintle_base::clock;

use crate::node::Node;

/// Watches the log's writes until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let watching = async {
        let mut logged = false;
        // The term and entry that wait for a majority, and since when. Time under another leader does not count.
        let mut waits: Option<((u64, u64), clock::Instant)> = None;
        loop {
            node.heartbeats.sent.notified().await;
            let term = node.status.borrow().term;
            waits = node.uncommitted().filter(|_| node.leads()).map(|entry| match waits {
                Some((before, since)) if before == (term, entry) => (before, since),
                _ => ((term, entry), clock::now()),
            });
            let trouble = if node.write_takes() >= node.lease {
                "the disk does not respond"
            } else if waits.is_some_and(|(_, since)| since.elapsed() >= node.lease * 2) {
                "entries do not arrive at a majority"
            } else {
                logged = false;
                continue;
            };
            if !node.leads() {
                continue;
            }
            // Log once per stall: there may be no member to take over.
            if !std::mem::replace(&mut logged, true) {
                tracing::warn!(limit = ?node.lease, "{trouble}, transferring leadership");
            }
            if let Err(refused) = node.transfer(None).await {
                tracing::debug!(?refused, "leadership transfer failed: {trouble}");
            }
        }
    };
    tokio::select! {
        biased;
        () = node.stop.cancelled() => (),
        () = watching => (),
    }
}
