//! Probes every other member every few seconds. That measures round trips between followers, which exchange no
//! heartbeats, and keeps their connections open for the next election. Each change of a peer's state is logged once.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use pintle_base::clock;

use crate::node::Node;
use crate::{limits, peer_certificates};

/// Probes until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let probing = async {
        let mut ticker = clock::ticker(limits::ROUND_TRIP_EVERY);
        let mut probed = BTreeSet::new();
        loop {
            ticker.tick().await;
            let others = node.other_members();
            probed.difference(&others).for_each(|gone| node.links.metrics.forget(*gone));

            let links: Vec<_> = others.iter().filter_map(|id| node.link(*id)).collect();
            let measuring = join_all(links.iter().map(|link| link.measure()));
            futures::join!(measuring, peer_certificates::refresh(&node));
            probed = others;
        }
    };
    node.stop.run_until_cancelled(probing).await;
}
