//! Transfers leadership away from a leader that cannot make progress: its disk hangs, or its entries do not reach a
//! majority (a router may drop only large packets). Such a leader still sends heartbeats, so no election would start,
//! although no write is acknowledged.
//!
//! Always holds: a leader hands over only if a majority without it is measurably faster. Where all disks are slow, an
//! election would add an outage to the slowness.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use pintle_base::clock;

use crate::confirm::Tally;
use crate::node::Node;
use crate::readiness::View;

/// A follower is measurably faster if it could have synced this many times during the stall.
const FASTER: u32 = 4;

/// What holds this leader up, and for how long so far.
#[derive(Clone, Copy, Debug)]
enum Stall {
    Disk(Duration),
    Replication(Duration),
}

impl Stall {
    fn cause(self) -> &'static str {
        match self {
            Self::Disk(_) => "the disk does not respond",
            Self::Replication(_) => "entries do not arrive at a majority",
        }
    }

    /// Whether a follower would do better. `sync_time` is `None` from releases that do not report it.
    fn spares(self, sync_time: Option<Duration>, has_last_entry: bool) -> bool {
        match self {
            // An idle follower's sync time is old. It must have synced what this leader could not.
            Self::Disk(stalled) => has_last_entry && sync_time.is_none_or(|sync| sync * FASTER <= stalled),
            Self::Replication(stalled) => sync_time.is_some_and(|sync| sync * FASTER <= stalled),
        }
    }
}

/// Watches this member's progress as the leader, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let watching = async {
        // The term and entry that wait for a majority, and since when. Time under another leader does not count.
        let mut waits: Option<((u64, u64), clock::Instant)> = None;
        loop {
            node.heartbeat_due.notified().await;
            let term = node.status.borrow().term;
            waits = node.uncommitted().filter(|_| node.leads()).map(|entry| match waits {
                Some((before, since)) if before == (term, entry) => (before, since),
                _ => ((term, entry), clock::now()),
            });

            let timeout = node.timing().timeout();
            let waited = waits.map_or(Duration::ZERO, |(_, since)| since.elapsed());
            if node.write_takes() >= timeout && node.has_unsynced_entries() {
                relieve(&node, Stall::Disk(node.write_takes())).await;
            } else if waited >= timeout * 2 {
                relieve(&node, Stall::Replication(waited)).await;
            }
        }
    };
    node.stop.run_until_cancelled(watching).await;
}

/// Hands over to a faster member, if there is one.
async fn relieve(node: &Node, stall: Stall) {
    let uncommitted = node.uncommitted();
    let Some(target) = faster_member(node, stall).await else { return };
    let is_over = match stall {
        Stall::Disk(stalled) => node.write_takes() < stalled,
        Stall::Replication(_) => node.uncommitted() != uncommitted,
    };
    if is_over || !node.leads() {
        return;
    }

    tracing::warn!(limit = ?node.timing().timeout(), "{}, transferring leadership", stall.cause());
    let Ok(_paused) = node.proposing.acquire().await else { return };
    if let Err(refused) = node.hand_over(target, None).await {
        tracing::debug!(?refused, "leadership transfer failed");
    }
}

/// The best successor, if the voters that the stall spares are a majority.
async fn faster_member(node: &Node, stall: Stall) -> Option<u64> {
    let view = View::of(&node.raft.metrics().borrow_watched(), node.timing().timeout());
    let alive = view.successors(node.me().id).into_iter().filter(|voter| view.is_alive(*voter));
    let links = alive.filter_map(|voter| node.link(voter));
    let reports = join_all(links.map(|link| async move { (link.id, link.check_health().await) })).await;

    let mut tally = Tally::of(&node.membership());
    let mut faster = Vec::new();
    for (voter, health) in reports {
        if health.is_ok_and(|health| stall.spares(health.sync_time, view.lag(voter) == 0)) {
            tally.count(voter);
            faster.push(voter);
        }
    }
    if !tally.is_majority() {
        return None;
    }
    // The others vote only for the longest log.
    faster.into_iter().min_by_key(|voter| view.lag(*voter))
}
