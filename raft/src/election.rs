//! The election timer and pre-vote (Raft thesis, section 9.6). openraft's own are off, because their timeouts are fixed
//! at start (docs/internals/adr/0062).
//!
//! A member that is syncing a vote neither campaigns nor grants a pre-vote. So a slow disk makes an election slow, but
//! does not start a second one beside it.
//!
//! Always holds: this decides only when an election starts. openraft grants and counts the votes, by term and log.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use pintle_base::clock::{self, Instant};
use pintle_base::rng;

use crate::confirm::Tally;
use crate::core::{TypeConfig, Vote};
use crate::limits;
use crate::node::Node;

/// Campaigns whenever the election timeout expires, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    node.stop.run_until_cancelled(campaign_on_timeout(&node)).await;
}

async fn campaign_on_timeout(node: &Node) {
    let mut attempts = Attempts { ended: clock::now(), pre_votes: 0, elections: 0 };
    if node.may_campaign() && node.membership().voter_ids().eq([node.me().id]) {
        // A sole voter has no leader to wait for. An error means that the core has ended, which stops the node.
        let _ = node.raft.trigger().elect(false).await;
    }

    loop {
        wait_for_timeout(node, &mut attempts).await;

        node.pre_votes.lock().is_first_round = attempts.pre_votes == 0;
        let is_granted = pre_vote(node).await;
        node.pre_votes.lock().is_first_round = false;

        attempts.ended = clock::now();
        attempts.pre_votes = attempts.pre_votes.saturating_add(1);
        if is_granted {
            tracing::info!(timeout = ?node.timing().timeout(), "no leader was heard, starting an election");
            attempts.elections = attempts.elections.saturating_add(1);
            if node.raft.trigger().elect(false).await.is_err() {
                return;
            }
        }
    }
}

/// This member's campaigns since it last knew a leader.
struct Attempts {
    /// When the last one ended.
    ended: Instant,
    pre_votes: u32,
    /// Only these back off. A member that was partitioned must campaign soon after the partition heals.
    elections: u32,
}

/// Returns once this member should start a pre-vote.
async fn wait_for_timeout(node: &Node, attempts: &mut Attempts) {
    let random = rng::below(1000) as f64 / 1000.0;
    let mut has_yielded = false;
    let mut has_overslept = false;
    loop {
        let timing = node.timing();
        let now = clock::now();
        let leader_seen = if node.led_term().is_some() { Some(now) } else { timing.last_contact() };
        if let Some(seen) = leader_seen.filter(|seen| *seen > attempts.ended) {
            *attempts = Attempts { ended: seen, pre_votes: 0, elections: 0 };
            has_yielded = false;
            has_overslept = false;
        }

        let retry = timing.retry_delay(node.sync_time(), attempts.elections.saturating_sub(1), random);
        let mut deadline = timing.silence_deadline(random).map_or(now, |at| at - timing.pre_vote_lead());
        if timing.last_contact() != Some(attempts.ended) {
            // No leader was heard since the last attempt. A refused pre-vote has synced nothing.
            deadline = deadline.max(attempts.ended + timing.retry_delay(Duration::ZERO, 0, random));
        }
        if let Some(voted) = node.voted_at().filter(|voted| Some(*voted) > timing.last_contact()) {
            deadline = deadline.max(voted + retry);
        }
        if now >= deadline && !node.may_campaign() {
            deadline = now + timing.heartbeat;
        }

        // Only once, because the other candidate may be unable to win.
        let granted = node.pre_votes.lock().granted_at;
        if let Some(granted) = granted.filter(|_| now >= deadline && !has_yielded) {
            has_yielded = true;
            deadline = granted + retry;
        }
        if now >= deadline {
            return;
        }

        // A leader may come and go during a long backoff.
        let deadline = deadline.min(now + timing.timeout() * 2);
        clock::sleep_until(deadline).await;
        if deadline.elapsed() > timing.heartbeat && !has_overslept {
            // This process was not running. Heartbeats may wait in its socket, or the leader was stopped with it.
            has_overslept = true;
            clock::sleep(timing.heartbeat * 2).await;
        }
    }
}

/// Whether a majority would vote for this member, and nothing has happened meanwhile that makes the election needless.
async fn pre_vote(node: &Node) -> bool {
    let me = node.me().id;
    let began = clock::now();
    let timing = node.timing();
    let vote = node.vote();
    let request = VoteRequest::new(Vote::new(vote.leader_id.term.saturating_add(1), me), node.last_entry());

    let mut tally = Tally::of(&node.membership());
    tally.count(me);
    let others = tally.voters().into_iter().filter(|voter| *voter != me);
    let links: Vec<_> = others.filter_map(|voter| node.link(voter)).collect();
    let farthest = links.iter().map(|link| link.round_trip()).max().unwrap_or_default();
    let mut responses: FuturesUnordered<_> = links
        .into_iter()
        .map(|link| {
            let request = request.clone();
            async move { (link.id, link.request_vote(request, true).await) }
        })
        .collect();

    // Wait for a first response as long as the request lasts. After a refusal, asking again beats waiting for a voter
    // that is probably down.
    let mut deadline = began + limits::VOTE_TIMEOUT;
    while !tally.is_majority() {
        let Ok(Some((voter, response))) = clock::timeout_at(deadline, responses.next()).await else { return false };
        match response {
            Ok(response) if response.vote_granted => tally.count(voter),
            Ok(response) if response.vote.leader_id.term > vote.leader_id.term => {
                learn_term(node, response.vote).await;
                return false;
            }
            Ok(_) => deadline = deadline.min(clock::now() + timing.heartbeat + farthest),
            Err(_) => deadline = deadline.min(clock::now() + timing.timeout() + farthest),
        }
    }

    // The voters may be nearer than the leader, which still has the whole timeout.
    if let Some(timeout) = timing.silence_deadline(0.0).filter(|timeout| *timeout > clock::now()) {
        clock::sleep_until(timeout).await;
    }

    let pre_votes = *node.pre_votes.lock();
    let has_yielded = pre_votes.is_first_round && pre_votes.granted_at > Some(began);
    let is_unchanged = node.vote() == vote && node.timing().last_contact() == timing.last_contact();
    is_unchanged && !has_yielded && node.may_campaign()
}

/// Catches up with a voter's term. Otherwise the member with the longest log and the one with the highest term could
/// refuse each other for ever.
async fn learn_term(node: &Node, vote: Vote) {
    let candidate = vote.leader_id.voted_for;
    // A vote for this member is one that it has forgotten with its disk.
    let candidate = if candidate == node.me().id { 0 } else { candidate };
    node.adopt_vote(Vote::new(vote.leader_id.term, candidate)).await;
}

impl Node {
    fn may_campaign(&self) -> bool {
        let is_busy = self.is_syncing_vote() || self.liveness.is_serving_heartbeat();
        if is_busy || self.check_may_vote().is_err() {
            return false;
        }

        // A voter whose removal is not committed may be the only one that has that entry.
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let mut voters = metrics.membership_config.voter_ids().chain(metrics.committed_membership_config.voter_ids());
        !metrics.state.is_leader() && voters.any(|voter| voter == metrics.id)
    }

    /// Tells a candidate whether this member would vote for it. Changes neither term nor vote.
    pub fn serve_pre_vote(&self, request: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let now = clock::now();
        let vote = self.vote();
        let last_entry = self.last_entry();
        let candidate = request.vote.leader_id.voted_for;

        let leader_has_ended = self.liveness.has_ended(vote) || vote.leader_id.voted_for == candidate;
        let hears_leader = self.timing().hears_leader(now) || self.liveness.is_serving_heartbeat();
        let has_leader = (hears_leader && !leader_has_ended) || self.leads_with_quorum();
        let is_eligible = request.vote >= vote && request.last_log_id >= last_entry;

        // Two pre-votes that cross would both succeed and split the vote, so the lower id goes first. Later rounds rely
        // on random delays instead, because that member may be unable to win.
        let mut pre_votes = self.pre_votes.lock();
        let is_outranked = (request.last_log_id, Reverse(candidate)) < (last_entry, Reverse(self.me().id));
        let must_wait = self.is_syncing_vote() || (pre_votes.is_first_round && is_outranked);

        let is_granted = is_eligible && !has_leader && !must_wait;
        if is_granted {
            pre_votes.granted_at = Some(now);
        }
        VoteResponse::new(vote, last_entry, is_granted)
    }

    /// Whether this member leads, and has heard from a quorum within the timeout, be it by its election.
    fn leads_with_quorum(&self) -> bool {
        let timeout = self.timing().timeout();
        let acked = self.raft.data_metrics().borrow_watched().last_quorum_acked;
        let is_recent = match acked {
            Some(acked) => acked.elapsed() <= timeout,
            None => self.voted_at().is_some_and(|voted| voted.elapsed() <= timeout + self.sync_time() * 3),
        };
        is_recent && self.led_term().is_some()
    }
}
