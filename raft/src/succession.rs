//! Fast failover: replaces a leader whose process has ended at once, without waiting for the election timeout.
//!
//! When a process ends, its connections close and its port refuses new ones. A follower that loses a peer's stream
//! probes the leader. The leader counts as ended if its port refuses connections, or if a new process there reports
//! that it does not lead. This must happen twice, a little more than a heartbeat interval apart, with no leader
//! message in between. Silence alone is no evidence: power loss, partitions and slow leaders are left to the election
//! timeout.
//!
//! ```text
//! leader ✕      follower 1                         follower 2
//!        stream ends                               stream ends
//!        port refuses, and again after a silence   port refuses, and again after a silence
//!                    ── may I succeed it? ───────►  found the same, has no newer entries
//!                    ◄──────────────────── yes ──   agrees to nobody else for now
//!        campaigns: openraft's normal election
//! ```
//!
//! Always holds: this affects only the timing of elections, on which Raft's safety does not depend. The candidate still
//! needs a majority of votes under the usual term and log rules, so a wrong conclusion costs only an election. A
//! majority of the voters must reach the conclusion, so a broken connection or one partitioned follower disrupts
//! nothing.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;

use crate::confirm::Tally;
use crate::core::Vote;
use crate::limits;
use crate::node::Node;
use crate::transport::Leadership;
use crate::wire;

/// Monitors the leader until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let watching = async {
        loop {
            node.liveness.stream_ended.notified().await;
            let Some(leader) = node.followed() else { continue };
            if node.finds_ended(leader).await {
                tracing::info!(leader = leader.leader_id.voted_for, "the leader's process has ended");
                node.follow(leader).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = node.stop.cancelled() => (),
        () = watching => (),
    }
}

impl Node {
    /// The vote of the leader that this member follows, if this member may vote.
    fn followed(&self) -> Option<Vote> {
        if self.is_syncing_vote() {
            return None;
        }
        let vote = self.vote();
        let me = self.me().id;
        let follows = vote.committed && vote.leader_id.voted_for != me && self.check_may_vote().is_ok();
        (follows && self.membership().voter_ids().any(|voter| voter == me)).then_some(vote)
    }

    /// Promises this member's support to `candidate`, unless another one has it.
    fn agree(&self, leader: Vote, candidate: u64) -> bool {
        let delay = self.timing().round_trip * 2 + self.sync_time();
        self.liveness.agree(leader, candidate, delay)
    }

    /// Probes the leader until it has clearly ended or clearly leads, or until the election timeout takes over.
    async fn finds_ended(&self, leader: Vote) -> bool {
        let deadline = clock::now() + self.timing().timeout();
        let mut found = None;
        while self.followed() == Some(leader) && clock::now() < deadline {
            let Some(link) = self.link(leader.leader_id.voted_for) else { return false };
            let messages = self.liveness.messages();
            let pause = match link.leadership().await {
                Leadership::Held => return false,
                Leadership::Ended if found == Some(messages) => {
                    self.liveness.found_ended(leader, messages);
                    return true;
                }
                Leadership::Ended => {
                    found = Some(messages);
                    self.liveness.silence
                }
                // A process that is exiting may still accept connections without responding.
                Leadership::Unknown => {
                    found = None;
                    limits::LEADER_RETRY
                }
            };
            clock::sleep(pause).await;
        }
        false
    }

    /// Stands for election once a majority agrees. The voters take turns, in the order of their ids.
    async fn follow(&self, leader: Vote) {
        let deadline = clock::now() + self.timing().timeout();
        let (voters, me) = (Tally::of(&self.membership()).voters(), self.me().id);
        let before = voters.iter().filter(|voter| **voter < me && **voter != leader.leader_id.voted_for).count();
        let turn = self.liveness.turn() + self.timing().round_trip;
        let turns = |count: usize| turn * u32::try_from(count).unwrap_or(u32::MAX);
        clock::sleep(turns(before)).await;
        let is_open = || self.followed() == Some(leader) && self.liveness.has_ended(leader);
        while is_open() && clock::now() < deadline {
            if self.majority_agrees(leader).await && is_open() && self.raft.trigger().elect(false).await.is_err() {
                return; // the core has ended
            }
            clock::sleep(turns(voters.len())).await;
        }
    }

    async fn majority_agrees(&self, leader: Vote) -> bool {
        let me = self.me().id;
        if !self.agree(leader, me) {
            return false;
        }
        let mut tally = Tally::of(&self.membership());
        tally.count(me);
        let last_log = self.last_entry().map(wire::to_log_id);
        let succession = pb::Succession { leader: Some(wire::to_vote(leader)), last_log };
        let others = tally.voters().into_iter().filter(|voter| ![me, leader.leader_id.voted_for].contains(voter));
        let mut responses: FuturesUnordered<_> = others
            .filter_map(|voter| self.link(voter))
            .map(|link| async move { (link.id, link.agrees(succession).await) })
            .collect();
        while !tally.is_majority() {
            match responses.next().await {
                Some((voter, true)) => tally.count(voter),
                Some((_, false)) => (),
                None => {
                    self.liveness.disagree();
                    return false;
                }
            }
        }
        true
    }

    /// Whether this member agrees that `candidate` succeeds the leader at once. It must have found by itself that the
    /// leader has ended, and have no entries that the candidate lacks.
    pub async fn agrees_to(&self, candidate: u64, succession: pb::Succession) -> bool {
        let Ok(leader) = wire::from_vote(succession.leader) else { return false };
        if self.followed() != Some(leader) {
            return false;
        }
        self.liveness.stream_ended.notify_one(); // it may not have noticed yet
        if !self.liveness.ends(leader, self.liveness.silence + self.liveness.turn()).await {
            return false;
        }
        let is_behind = succession.last_log.map(wire::from_log_id) < self.last_entry();
        if is_behind || self.followed() != Some(leader) || !self.agree(leader, candidate) {
            return false;
        }
        self.pre_votes.lock().granted_at = Some(clock::now());
        true
    }
}
