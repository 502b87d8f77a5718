//! A leader whose disk does not answer hands over, and so does one whose entries do not arrive at a majority: a router may lose large packets only.
//! Such a leader goes on sending heartbeats, so that nobody else would take the lead, while nothing that anybody writes is acknowledged.
//!
//! Always holds: this only asks another member to stand for election. What is slow now and then is left alone: a write must have taken as long as a
//! silence after which followers look for another leader, and an entry must have waited for a majority twice as long.

use std::sync::Arc;

use pintle_base::clock;

use crate::node::Node;

/// Watches the log's writes until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let watching = async {
        let (mut ticker, mut told) = (clock::ticker(node.lease / 8), false);
        // The entry that waits for a majority, and since when. What it waited under another leader is not held against this one.
        let mut waits: Option<(u64, clock::Instant)> = None;
        loop {
            ticker.tick().await;
            waits = node.uncommitted().filter(|_| node.leads()).map(|entry| match waits {
                Some((before, since)) if before == entry => (entry, since),
                _ => (entry, clock::now()),
            });
            let trouble = if node.write_takes() >= node.lease {
                "the disk does not answer"
            } else if waits.is_some_and(|(_, since)| since.elapsed() >= node.lease * 2) {
                "entries do not arrive at a majority"
            } else {
                told = false;
                continue;
            };
            if !node.leads() {
                continue;
            }
            // Once a trouble: there may be nobody to take over.
            if !std::mem::replace(&mut told, true) {
                tracing::warn!(limit = ?node.lease, "{trouble}, another member is to lead");
            }
            if let Err(refused) = node.transfer(None).await {
                tracing::debug!(?refused, "nobody took over from a leader: {trouble}");
            }
        }
    };
    tokio::select! {
        biased;
        () = node.stop.cancelled() => (),
        () = watching => (),
    }
}
