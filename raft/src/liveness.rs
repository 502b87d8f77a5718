//! Tracks whether the leader's process is alive, and which candidate this follower has agreed to. [`crate::succession`]
//! acts on both.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::{Notify, watch};

use crate::core::Vote;

/// Long enough for a live leader to reopen a broken connection. On a slow network, the probes add their round trips.
const RECONNECT: Duration = Duration::from_millis(120);

/// Evidence that the leader's process has ended, and the candidate that this member has agreed to as its successor.
pub(crate) struct Liveness {
    turn: Duration,
    /// Shortest silence of the leader that counts as evidence.
    pub silence: Duration,
    /// Number of messages received from leaders.
    messages: AtomicU64,
    /// Ticks since the last such message. Ticks rather than time, so that a member that was paused does not blame the
    /// leader.
    silent_ticks: AtomicU64,
    /// Heartbeats that have arrived and have no response yet.
    heartbeats_served: AtomicU64,
    /// A stream that a peer had open has ended.
    pub stream_ended: Notify,
    /// The last leader that was found to have ended, and the message count at that time.
    ended: watch::Sender<Option<(Vote, u64)>>,
    agreed: Mutex<Option<Agreement>>,
}

/// Exists while a heartbeat is served.
pub(crate) struct ServingHeartbeat<'a>(&'a Liveness);

impl Drop for ServingHeartbeat<'_> {
    fn drop(&mut self) {
        self.0.heartbeats_served.fetch_sub(1, Ordering::Relaxed);
    }
}

/// This member's part in pre-votes, see [`crate::election`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PreVotes {
    /// Its first pre-vote since it lost the leader is running.
    pub is_first_round: bool,
    /// When it last supported another candidate.
    pub granted_at: Option<Instant>,
}

/// The candidate that this member last agreed to as the successor of a leader.
#[derive(Clone, Copy, Debug)]
struct Agreement {
    leader: Vote,
    candidate: u64,
    until: Instant,
}

impl Liveness {
    pub const TICKS_IN_LEASE: u32 = 4;

    /// `lease` is the shortest silence after which the election timeout fires.
    pub fn new(heartbeat: Duration, lease: Duration) -> Self {
        Self {
            // Follows the lease, so that rarer heartbeats do not slow a failover.
            turn: (lease / 5).clamp(heartbeat, heartbeat * 2),
            // A live leader sends a heartbeat in this time, even if it is a little late.
            silence: (lease / 4).min(RECONNECT).max(heartbeat * 6 / 5),
            messages: AtomicU64::new(0),
            silent_ticks: AtomicU64::new(0),
            heartbeats_served: AtomicU64::new(0),
            stream_ended: Notify::new(),
            ended: watch::Sender::new(None),
            agreed: Mutex::new(None),
        }
    }

    /// Records a message from a member that leads, or believes that it does.
    pub fn record_leader_message(&self) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.silent_ticks.store(0, Ordering::Relaxed);
    }

    pub fn serve_heartbeat(&self) -> ServingHeartbeat<'_> {
        self.heartbeats_served.fetch_add(1, Ordering::Relaxed);
        ServingHeartbeat(self)
    }

    /// The leader sends the next heartbeat only after the response, which can wait for a sync. Its silence means nothing
    /// until then.
    pub fn is_serving_heartbeat(&self) -> bool {
        self.heartbeats_served.load(Ordering::Relaxed) > 0
    }

    /// Called [`Self::TICKS_IN_LEASE`] times in a lease.
    pub fn tick(&self) {
        self.silent_ticks.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether no leader has sent a message for two leases, in which another one would have been elected if that were
    /// possible.
    pub fn is_silent(&self) -> bool {
        self.silent_ticks.load(Ordering::Relaxed) > u64::from(2 * Self::TICKS_IN_LEASE)
    }

    /// Number of such messages so far.
    pub fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Records that the process of `leader` has ended. This holds only while the message count stays at `messages`.
    pub fn found_ended(&self, leader: Vote, messages: u64) {
        self.ended.send_replace(Some((leader, messages)));
    }

    /// Whether the process of `leader` was found to have ended, and no leader has sent a message since.
    pub fn has_ended(&self, leader: Vote) -> bool {
        *self.ended.borrow() == Some((leader, self.messages()))
    }

    /// Waits until the process of `leader` is found to have ended, at most for `limit`.
    pub async fn ends(&self, leader: Vote, limit: Duration) -> bool {
        let mut ended = self.ended.subscribe();
        let found = ended.wait_for(|ended| *ended == Some((leader, self.messages())));
        matches!(clock::timeout(limit, found).await, Ok(Ok(_)))
    }

    /// Agrees to one candidate at a time: two simultaneous candidates would split the vote. The agreement lasts for a
    /// turn, plus the `delay` that disk and network add to an election.
    pub fn agree(&self, leader: Vote, candidate: u64, delay: Duration) -> bool {
        let (mut agreed, now) = (self.agreed.lock(), clock::now());
        if agreed.is_some_and(|one| one.leader == leader && one.candidate != candidate && now < one.until) {
            return false;
        }
        *agreed = Some(Agreement { leader, candidate, until: now + self.turn() + delay });
        true
    }

    /// Withdraws the agreement after the candidate found no majority, so that another may try.
    pub fn disagree(&self) {
        *self.agreed.lock() = None;
    }

    /// Time that each voter has to be elected before the next one tries.
    pub fn turn(&self) -> Duration {
        self.turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn halving_heartbeat_rate_does_not_double_failover_waits() {
        let waits = |heartbeat, lease| {
            let liveness = Liveness::new(Duration::from_millis(heartbeat), Duration::from_millis(lease));
            (liveness.silence.as_millis(), liveness.turn().as_millis())
        };
        assert_eq!([waits(50, 480), waits(100, 480)], [(120, 96), (120, 100)]);
        assert_eq!(waits(100, 5000), (120, 200), "a long election timeout does not slow a failover");
    }

    #[tokio::test(start_paused = true)]
    async fn succession_is_promised_to_one_candidate_at_a_time() {
        let liveness = Liveness::new(Duration::from_millis(100), Duration::from_secs(1));
        let [old, new] = [1, 2].map(|term| Vote::new_committed(term, 1));
        assert!(
            liveness.agree(old, 2, Duration::ZERO)
                && liveness.agree(old, 2, Duration::ZERO)
                && !liveness.agree(old, 3, Duration::ZERO)
        );
        assert!(liveness.agree(new, 3, Duration::ZERO), "another leader's end is another matter");
        assert!(!liveness.agree(new, 2, Duration::ZERO));
        clock::sleep(liveness.turn()).await;
        assert!(liveness.agree(new, 2, Duration::ZERO), "the first had its turn");
        liveness.disagree();
        assert!(liveness.agree(new, 3, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_message_clears_leader_ended_state() {
        let liveness = Liveness::new(Duration::from_millis(100), Duration::from_secs(1));
        let leader = Vote::new_committed(1, 1);
        liveness.record_leader_message();
        assert!(!liveness.ends(leader, Duration::from_secs(1)).await);
        liveness.found_ended(leader, liveness.messages());
        assert!(liveness.ends(leader, Duration::ZERO).await && !liveness.has_ended(Vote::new_committed(2, 1)));
        liveness.record_leader_message();
        assert!(!liveness.has_ended(leader));
    }
}
