//! Measures the round-trip time to the other members every few seconds, and thereby which of them respond. Heartbeats
//! cannot serve for this: followers send none, and a late one is abandoned, so a slow peer would have no samples at
//! all.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use pintle_base::clock;

use crate::limits;
use crate::node::Node;

/// Measures until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut ticker = clock::ticker(limits::ROUND_TRIP_EVERY);
    let mut probed = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = node.stop.cancelled() => return,
            _ = ticker.tick() => (),
        }
        let peers = Arc::clone(&node.watch().borrow().peers);
        let others: BTreeSet<u64> =
            peers.iter().map(|status| status.peer.id).filter(|id| *id != node.me().id).collect();
        probed.difference(&others).for_each(|gone| node.links.metrics.forget(*gone));
        let links: Vec<_> = others.iter().filter_map(|id| node.link(*id)).collect();
        tokio::select! {
            biased;
            () = node.stop.cancelled() => return,
            _ = join_all(links.iter().map(|link| link.measure())) => (),
        }
        probed = others;
    }
}
