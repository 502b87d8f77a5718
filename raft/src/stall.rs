//! Transfers leadership away from a leader that cannot make progress: its log or its database hangs, or its entries do
//! not reach a majority (a router may drop only large packets). Such a leader still sends heartbeats, so no election
//! would start, although no write is acknowledged.
//!
//! Always holds: a leader hands over only if a majority without it is measurably faster. Where all disks are slow, an
//! election would add an outage to the slowness.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use pintle_base::clock;

use crate::confirm::Tally;
use crate::limits;
use crate::node::Node;
use crate::readiness::View;
use crate::status::Status;
use crate::transport::client::Health;

/// A follower is measurably faster if it could have synced this many times during the stall.
const FASTER: u32 = 4;

/// Bytes per second below which a leader's link counts as broken, and not just as narrow.
const SLOWEST_LINK: f64 = 128.0 * 1024.0;

/// Time without an applied entry after which the leader compares itself with the followers.
const APPLY_STALL: Duration = Duration::from_secs(1);

/// Allowance for a checkpoint, in syncs. It pauses applying on every member, but not at the same entry.
const CHECKPOINT_SYNCS: u32 = 8;

/// What holds this leader up, and for how long so far.
#[derive(Clone, Copy, Debug)]
enum Stall {
    Disk(Duration),
    Replication(Duration),
    Apply { stalled: Duration, applied: u64, committed: u64 },
}

impl Stall {
    fn cause(self) -> &'static str {
        match self {
            Self::Disk(_) => "the disk does not respond",
            Self::Replication(_) => "entries do not arrive at a majority",
            Self::Apply { .. } => "the database does not apply entries",
        }
    }

    /// Whether a follower would do better.
    fn spares(self, health: &Health, has_last_entry: bool) -> bool {
        let sync_time = health.sync_time;
        match self {
            // An idle follower's sync time is old. It must have synced what this leader could not.
            Self::Disk(stalled) => has_last_entry && sync_time.is_none_or(|sync| sync * FASTER <= stalled),
            Self::Replication(stalled) => sync_time.is_some_and(|sync| sync * FASTER <= stalled),
            Self::Apply { stalled, committed, .. } => {
                health.applied >= Some(committed) && sync_time.is_some_and(|sync| sync * CHECKPOINT_SYNCS <= stalled)
            }
        }
    }
}

/// A committed entry that this leader has not applied yet.
struct ApplyWait {
    /// The leader's term and applied index.
    position: (u64, u64),
    since: clock::Instant,
    /// The time after which the followers were first found to be ahead.
    followers_took: Option<Duration>,
}

/// Watches this member's progress as the leader, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let watching = async {
        // The term and entry that wait for a majority, and since when. Time under another leader does not count.
        let mut waits: Option<((u64, u64), clock::Instant)> = None;
        // When this member has handed over because of replication.
        let mut handovers: Vec<clock::Instant> = Vec::new();
        let mut apply_wait = None;
        loop {
            node.heartbeat_due.notified().await;
            let term = node.status.borrow().term;
            waits = node.uncommitted().filter(|_| node.leads()).map(|entry| match waits {
                Some((before, since)) if before == (term, entry) => (before, since),
                _ => ((term, entry), clock::now()),
            });

            let timeout = node.timing().timeout();
            let waited = waits.map_or(Duration::ZERO, |(_, since)| since.elapsed());
            // If all links are equally bad, each leader stalls in turn. So each waits longer next time.
            handovers.retain(|at| at.elapsed() < limits::STALL_MEMORY);
            let sending = waits.map_or(Duration::ZERO, |((_, entry), _)| sending_time(&node, entry));
            let replication_limit = timeout * (2 << handovers.len().min(8)) + sending;
            if node.write_takes() >= timeout && node.has_unsynced_entries() {
                relieve(&node, Stall::Disk(node.write_takes())).await;
            } else if waited >= replication_limit && relieve(&node, Stall::Replication(waited)).await {
                handovers.push(clock::now());
            } else if let Some(stall) = apply_stall(&node, &mut apply_wait).await {
                relieve(&node, stall).await;
            }
        }
    };
    node.stop.run_until_cancelled(watching).await;
}

/// Detects that applying takes this leader much longer than it took the followers. That they finish first is not
/// enough, because a large deletion is slow on all members.
async fn apply_stall(node: &Node, wait: &mut Option<ApplyWait>) -> Option<Stall> {
    let Status { term, applied, committed, .. } = node.current();
    if !node.leads() || applied >= committed {
        return None;
    }
    let position = (term, applied);
    if wait.as_ref().is_some_and(|wait| wait.position != position) {
        *wait = None;
    }
    let wait = wait.get_or_insert_with(|| ApplyWait { position, since: clock::now(), followers_took: None });

    let stalled = wait.since.elapsed();
    let stall = Stall::Apply { stalled, applied, committed };
    if wait.followers_took.is_none() && stalled >= APPLY_STALL && faster_member(node, stall).await.is_some() {
        wait.followers_took = Some(stalled);
    }
    let limit = node.timing().timeout().max(wait.followers_took? * FASTER);
    (stalled >= limit).then_some(stall)
}

/// How long the entry `index` takes to reach all followers over the slowest link that still works.
fn sending_time(node: &Node, index: u64) -> Duration {
    let entry = node.open_log().and_then(|log| log.entries_in_memory(index, index + 1).pop());
    let Some(EntryPayload::Normal(batch)) = entry.map(|entry| entry.payload) else { return Duration::ZERO };
    let bytes = batch.0.len() * node.other_members().len();
    Duration::from_secs_f64(bytes as f64 / SLOWEST_LINK)
}

/// Hands over to a faster member, if there is one. Returns whether it has tried.
async fn relieve(node: &Node, stall: Stall) -> bool {
    let uncommitted = node.uncommitted();
    let Some(target) = faster_member(node, stall).await else { return false };
    let is_over = match stall {
        Stall::Disk(stalled) => node.write_takes() < stalled,
        Stall::Replication(_) => node.uncommitted() != uncommitted,
        Stall::Apply { applied, .. } => node.applying.last() != applied,
    };
    if is_over || !node.leads() {
        return false;
    }

    tracing::warn!(limit = ?node.timing().timeout(), "{}, transferring leadership", stall.cause());
    let Ok(paused) = node.proposing.acquire().await else { return false };
    if let Err(refused) = node.hand_over(target, None, paused).await {
        tracing::debug!(?refused, "leadership transfer failed");
    }
    true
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
        let Ok(health) = health else { continue };
        // Any leader would wait for this voter, and a new one would start its snapshot again.
        let is_catching_up = view.is_catching_up(voter, node.links.snapshot_of(voter));
        if !is_catching_up && stall.spares(&health, view.lag(voter) == 0) {
            tally.count(voter);
            faster.push((voter, health.is_impaired));
        }
    }
    if !tally.is_majority() {
        return None;
    }
    // The others vote only for the longest log.
    let best = faster.into_iter().min_by_key(|(voter, is_impaired)| (view.lag(*voter), *is_impaired));
    best.map(|(voter, _)| voter)
}
