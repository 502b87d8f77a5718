//! Bootstrap of a member with an empty data directory: it either founds the cluster with the other initial members, or
//! joins it.
//!
//! The member founds if a majority of the founders, itself included, report that no cluster exists yet. Otherwise, or
//! if it is not a founder, it joins. It first fences off stale leaders ([`crate::fence`]) and only then receives the
//! log. It neither votes nor campaigns until it has applied a commit index that a leader confirmed after the member
//! started.
//!
//! Raft assumes that votes and acknowledged entries are never lost. A member whose disk was wiped has lost both, and
//! these steps keep it from doing harm (I14).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_base::clock;

use crate::fatal::StopReason;
use crate::identity::{self, Identity};
use crate::node::Node;
use crate::{fence, limits, read};

/// The outcome of probing the founders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// A majority has no cluster.
    Found,
    /// A cluster exists.
    Join,
    /// Too few founders responded.
    Unclear,
}

/// Brings the member into the cluster, then ends. `step` is the longest election timeout.
pub(crate) async fn run(node: Arc<Node>, has_log: bool, step: Duration, heartbeat: Duration) {
    let run = async {
        if node.founded_alone {
            clock::sleep(heartbeat * limits::FOUNDER_LISTENS).await;
        }
        if node.fatal.get().is_none() {
            enter(&node, has_log, step).await;
        }
    };
    tokio::select! {
        biased;
        () = node.stop.cancelled() => (),
        () = run => (),
    }
}

async fn enter(node: &Node, has_log: bool, step: Duration) {
    let founder = node.founders.contains_key(&node.me().id);
    let joining = node.joining.load(Ordering::Acquire);
    if founder && !has_log && (!joining || probe_founders(node).await == Decision::Found) {
        admit(node);
        return found(node, step).await;
    }
    if !joining {
        return;
    }
    tracing::info!("joining the cluster: fencing off stale leaders");
    fence::learn(node).await;
    tracing::info!("joining the cluster: receiving the log, not voting yet");
    while let Err(error) = read::round_applied(node).await {
        tracing::debug!(%error, "still joining");
        clock::sleep(limits::PROBE_RETRY).await;
    }
    tracing::info!("joined the cluster");
    admit(node);
}

/// Lets the member vote, and records that on disk.
fn admit(node: &Node) {
    let identity = {
        let mut identity = node.identity.lock();
        *identity = Identity { joining: false, ..*identity };
        *identity
    };
    if let Err(error) = identity::write(&node.data_dir, identity) {
        node.fatal.report(StopReason::Log(format!("write the identity file: {error}")));
        return;
    }
    node.set_admitted();
}

/// Starts the first election. Every founder would write the same first entry. They start at staggered times, so that
/// the first one wins its votes before the next one campaigns.
async fn found(node: &Node, step: Duration) {
    let rank = node.founders.keys().take_while(|id| **id != node.me().id).count();
    let deadline = clock::now() + step * u32::try_from(rank).unwrap_or(u32::MAX);
    while clock::now() < deadline {
        if node.is_established() || node.leader().is_some() {
            return;
        }
        clock::sleep(limits::LEADER_RETRY).await;
    }
    match node.raft.initialize(node.founders.clone()).await {
        Ok(()) => tracing::info!(members = node.founders.len(), "founding the cluster"),
        // Another founder was faster, its entries have arrived.
        Err(error) => tracing::debug!(%error, "not founding the cluster"),
    }
}

async fn probe_founders(node: &Node) -> Decision {
    loop {
        let decision = probe(node).await;
        if decision != Decision::Unclear {
            return decision;
        }
        clock::sleep(limits::PROBE_RETRY).await;
    }
}

async fn probe(node: &Node) -> Decision {
    let others = node.founders.keys().filter(|id| **id != node.me().id);
    let mut responses: FuturesUnordered<_> =
        others.filter_map(|id| node.link(*id)).map(|link| async move { link.probe().await }).collect();
    let majority = node.founders.len() / 2 + 1;
    let mut fresh = 1;
    while let Some(response) = responses.next().await {
        match response {
            Ok(response) if response.established => return Decision::Join,
            Ok(_) => fresh += 1,
            Err(error) => tracing::debug!(%error, "a founder does not respond"),
        }
    }
    if fresh >= majority && !node.is_established() { Decision::Found } else { Decision::Unclear }
}
