//! The leader's heartbeats, and check-quorum (Raft thesis, section 6.2).
//!
//! A leader that reaches only a minority keeps those followers from supporting any candidate. It therefore pauses its
//! heartbeats from time to time. It does not step down, so a quorum that returns needs no election.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use pintle_base::clock::{self, Instant};

use crate::limits;
use crate::node::Node;

/// Sends heartbeats whenever this member is the elected leader, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut elected = node.elected.subscribe();
    let roles = async {
        while elected.wait_for(|elected| *elected).await.is_ok() {
            tokio::select! {
                biased;
                _ = elected.wait_for(|elected| !*elected) => (),
                () = lead(&node) => return,
            }
        }
    };
    node.stop.run_until_cancelled(roles).await;
}

/// Sends heartbeats until openraft's core has ended.
async fn lead(node: &Node) {
    let mut ticker = clock::ticker(node.timing().heartbeat);
    let mut check = CheckQuorum::new(clock::now());
    loop {
        ticker.tick().await;
        node.heartbeat_due.notify_one();

        let timeout = node.timing().timeout();
        if check.may_send(reach(node, timeout), timeout, clock::now()) && node.raft.trigger().heartbeat().await.is_err()
        {
            return;
        }
    }
}

/// The voters that have responded to a leader within the election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Quorum,
    Minority,
    Nobody,
}

fn reach(node: &Node, timeout: Duration) -> Reach {
    let metrics = node.raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.last_quorum_acked.is_some_and(|at| at.elapsed() <= timeout) {
        return Reach::Quorum;
    }

    let others = metrics.membership_config.voter_ids().filter(|voter| *voter != metrics.id);
    let mut responses = others.filter_map(|voter| *metrics.heartbeat.as_ref()?.get(&voter)?);
    if responses.any(|at| at.elapsed() <= timeout) { Reach::Minority } else { Reach::Nobody }
}

/// Decides when heartbeats pause.
struct CheckQuorum {
    /// When a quorum was last reached, or when the last pause ends.
    sending_since: Instant,
    pauses: u32,
}

impl CheckQuorum {
    fn new(now: Instant) -> Self {
        Self { sending_since: now, pauses: 0 }
    }

    fn may_send(&mut self, reach: Reach, timeout: Duration, now: Instant) -> bool {
        if reach == Reach::Quorum {
            *self = Self::new(now);
        } else if reach == Reach::Minority && now >= self.sending_since + timeout {
            // Each pause is longer, because the followers' timeouts may be longer than this member's.
            self.pauses = self.pauses.saturating_add(1);
            let pause = timeout.saturating_mul(self.pauses).min(limits::ELECTION_TIMEOUT_MAX.max(timeout));
            self.sending_since = now + pause * 2;
        }
        now >= self.sending_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_pause_only_while_they_hold_a_minority() {
        let second = Duration::from_secs(1);
        let sent = |reach| {
            let start = Instant::now();
            let mut check = CheckQuorum::new(start);
            (0..10).filter(|at| check.may_send(reach, second, start + second * *at)).collect::<Vec<u32>>()
        };
        assert_eq!(sent(Reach::Quorum).len(), 10);
        assert_eq!(sent(Reach::Nobody).len(), 10);
        assert_eq!(sent(Reach::Minority), [0, 3, 8]);
    }
}
