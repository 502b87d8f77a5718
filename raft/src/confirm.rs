//! The leader's side of ReadIndex (Raft thesis, section 6.4): confirms that no newer leader has been elected.
//!
//! The leader asks the voters for the highest term in which they may have voted. A quorum must report no term above the
//! leader's own. openraft's core is not involved at either end, so a request costs two messages. The leader asks the
//! nearest voters that make a quorum, and hedges with the others if one of them is late.
//!
//! Always holds: the returned index covers every entry that was acknowledged, or exposed as committed by any member,
//! before the request was sent.
//! - Entries of a later leader: a majority had durably voted in its term before it could commit anything. Any two
//!   majorities intersect, so the quorum asked here includes a voter that would have reported that term.
//! - Entries of earlier leaders: by Leader Completeness (Raft paper, section 5.4) they precede the first entry of this
//!   term, which has been applied here.
//! - Entries of this leader: it has begun to apply those that it acknowledged or shows to its own readers and watchers,
//!   and it has sent the commit index to every follower that shows them. This very process did both, because a
//!   restarted member never resumes leading its old term.
//!
//! openraft's own confirmation is not used. It counts the response to an entry as a response to whatever was sent after
//! that entry, so a paused leader could serve a read based on responses from before it was replaced
//! (docs/internals/adr/0012).

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use pintle_base::clock;
use pintle_base::planted::{self, Bug};

use crate::core::StoredMembership;
use crate::lease::LeaderLease;
use crate::limits;
use crate::node::Node;
use crate::refusal::Refused;
use crate::transport::client::Link;

/// Counts voters towards a quorum. During joint consensus there are two voter sets, and each needs a majority.
pub(crate) struct Tally {
    sets: Vec<BTreeSet<u64>>,
    /// Voters that have agreed. For a read, this means that they have not voted in a later term.
    agreed: BTreeSet<u64>,
}

impl Tally {
    /// Creates an empty tally for the voters of `membership`.
    pub fn of(membership: &StoredMembership) -> Self {
        Self { sets: membership.membership().get_joint_config().clone(), agreed: BTreeSet::new() }
    }

    pub fn count(&mut self, voter: u64) {
        self.agreed.insert(voter);
    }

    pub fn voters(&self) -> BTreeSet<u64> {
        self.sets.iter().flatten().copied().collect()
    }

    pub fn is_majority(&self) -> bool {
        self.would_be_majority(&[])
    }

    /// Whether there is a majority if `more` agree as well.
    fn would_be_majority(&self, more: &[u64]) -> bool {
        let counts = |voter: &&u64| self.agreed.contains(voter) || more.contains(voter);
        self.sets.iter().all(|set| set.iter().filter(counts).count() > set.len() / 2)
    }

    /// Number of `voters`, from the first on, that are needed for a majority.
    fn needed(&self, voters: &[u64]) -> usize {
        (0..voters.len()).find(|count| self.would_be_majority(&voters[..*count])).unwrap_or(voters.len())
    }
}

impl Node {
    /// Returns the highest term in which this member may have voted. It reads the durable vote, because a vote is
    /// granted only after it is synced. Fails on a member that may have lost a vote and is not fenced yet
    /// ([`crate::fence`]). The next vote is [delayed](crate::lease).
    pub fn newest_term(&self) -> Result<u64, tonic::Status> {
        self.check_may_receive()?;
        let vote = self.open_log().and_then(|log| log.report_vote());
        vote.map(|vote| vote.leader_id.term).ok_or_else(|| tonic::Status::unavailable("no vote was ever written here"))
    }

    /// Confirms leadership and returns the read index for every read that arrived before this call.
    pub(crate) async fn confirm(&self) -> Result<u64, Refused> {
        let term = self.led_term().ok_or(Refused::NotLeader(None))?;
        let quorum = async { if planted::is(Bug::StaleRead) { Ok(()) } else { self.confirm_with_quorum(term).await } };

        // Both need only follow the read's arrival, so a new leader asks the quorum while its first entry commits.
        let (index, ()) = futures::try_join!(self.exposed_index(term), quorum)?;
        Ok(index)
    }

    /// Returns an applied read index if this member is a quorum by itself. That saves a read two changes of thread.
    pub(crate) fn applied_read_index_of_sole_voter(&self) -> Option<u64> {
        if !self.is_sole_voter() || self.is_stopping() || !self.leads() {
            return None;
        }

        let term = self.led_term()?;
        let has_begun_term = self.applying.applied().is_some_and(|id| id.leader_id.term >= term);
        let index = self.applying.begun().max(self.links.commit_sent());
        let is_applied = has_begun_term && index <= self.applying.last();
        (is_applied && self.newest_term().is_ok_and(|newest| newest <= term)).then_some(index)
    }

    fn is_sole_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voter_sets = metrics.membership_config.membership().get_joint_config();
        voter_sets.iter().flatten().all(|voter| *voter == self.me().id)
    }

    /// The last index that a client may have seen of `term` or an earlier one. An entry that is acknowledged later is
    /// concurrent with the read, which need not see it.
    pub(crate) async fn exposed_index(&self, term: u64) -> Result<u64, Refused> {
        let began = clock::timeout(self.timing().timeout(), self.term_began(term)).await;
        began.map_err(|_| Refused::NotLeader(None))?;

        debug_assert!(self.applying.last() <= self.applying.begun(), "a read index covers every applied entry");
        Ok(self.applying.begun().max(self.links.commit_sent()))
    }

    /// The term in which this process was elected, according to openraft. It may have been deposed since.
    pub fn led_term(&self) -> Option<u64> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.vote.leader_id;
        (metrics.state.is_leader() && leader.voted_for == self.me().id).then_some(leader.term)
    }

    /// Waits until an entry of `term` is applied. Until then a new leader does not know the commit index (Raft paper,
    /// section 8); afterwards it has applied everything that earlier terms committed.
    async fn term_began(&self, term: u64) {
        let mut next = self.applying.watch();
        while self.applying.applied().is_none_or(|id| id.leader_id.term < term) {
            if next.changed().await.is_err() {
                return std::future::pending().await; // nothing will be applied any more
            }
        }
    }

    async fn confirm_with_quorum(&self, term: u64) -> Result<(), Refused> {
        let me = self.me().id;
        let membership = self.membership();
        let lease = LeaderLease::begin(term, *membership.log_id());
        let mut all_delay_votes = true;

        let mut tally = Tally::of(&membership);
        if self.newest_term().is_ok_and(|newest| newest <= term) {
            tally.count(me);
        }
        let others = tally.voters().into_iter().filter(|voter| *voter != me);
        let mut links: Vec<Arc<Link>> = others.filter_map(|voter| self.link(voter)).collect();
        links.sort_by_cached_key(|link| link.rtt_micros());
        let ids: Vec<u64> = links.iter().map(|link| link.id).collect();
        let mut later = links.split_off(tally.needed(&ids));
        let ask = async |link: Arc<Link>| (link.newest_term(self.timing().timeout() + link.round_trip()).await, link);
        let mut responses: FuturesUnordered<_> = links.iter().cloned().map(ask).collect();
        let mut late = pin!(clock::sleep(hedge_delay(&links)));
        while !tally.is_majority() {
            let response = tokio::select! {
                biased;
                response = responses.next() => response,
                () = &mut late, if !later.is_empty() => {
                    links.iter().filter(|link| !tally.agreed.contains(&link.id)).for_each(|link| link.mark_late());
                    responses.extend(later.drain(..).map(ask));
                    continue;
                }
            };
            match response {
                Some((Ok(newest), link)) if newest.term <= term => {
                    tally.count(link.id);
                    all_delay_votes &= newest.delays_votes;
                }
                // A voter has moved on to a later term, whose leader may have committed entries that this one lacks.
                Some((Ok(_), _)) => return Err(Refused::NotLeader(None)),
                Some((Err(status), link)) => {
                    tracing::debug!(voter = link.id, %status, "voter did not report its term");
                    link.mark_late();
                    responses.extend(later.drain(..).map(ask));
                }
                None => return Err(Refused::NotLeader(None)),
            }
        }

        if all_delay_votes {
            *self.lease.lock() = Some(lease);
        }
        Ok(())
    }

    /// Whether no term after `term` can have a leader now.
    pub(crate) fn holds_lease(&self, term: u64) -> bool {
        let lease = *self.lease.lock();
        lease.is_some_and(|lease| lease.covers(term, self.membership_id()))
    }
}

/// How long to wait for the voters in `links` before asking the others too. A peer that was late before does not extend
/// it.
fn hedge_delay(links: &[Arc<Link>]) -> Duration {
    let rtts = links.iter().map(|link| link.rtt_micros()).filter(|rtt_micros| *rtt_micros < u64::MAX);
    let twice = Duration::from_micros(rtts.max().unwrap_or(0).saturating_mul(2));
    twice.clamp(limits::CONFIRM_HEDGE_MIN, limits::CONFIRM_HEDGE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_quorum_needs_majority_of_every_voter_set() {
        let tally = |sets: &[&[u64]], agreed: &[u64]| Tally {
            sets: sets.iter().map(|set| set.iter().copied().collect()).collect(),
            agreed: agreed.iter().copied().collect(),
        };
        let check = |sets: &[&[u64]], agreed: &[u64], want: bool| {
            assert_eq!(tally(sets, agreed).is_majority(), want, "{sets:?} {agreed:?}");
        };
        check(&[&[1]], &[1], true);
        check(&[&[1, 2]], &[1], false);
        check(&[&[1, 2, 3]], &[1, 3], true);
        check(&[&[1, 2, 3, 4]], &[1, 2], false);
        check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3], false);
        check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 4], true);
        // A leader that is no voter any more does not count.
        check(&[&[2, 3]], &[1, 2], false);
        assert_eq!(tally(&[&[1, 2], &[2, 3]], &[]).voters(), BTreeSet::from([1, 2, 3]));
        let needed = |sets: &[&[u64]], others: &[u64]| tally(sets, &[1]).needed(others);
        assert_eq!(needed(&[&[1]], &[]), 0);
        assert_eq!(needed(&[&[1, 2, 3]], &[3, 2]), 1);
        assert_eq!(needed(&[&[1, 2, 3, 4, 5]], &[5, 2, 3, 4]), 2);
        assert_eq!(needed(&[&[1, 2, 3], &[1, 4, 5]], &[2, 3, 4, 5]), 3);
        assert_eq!(needed(&[&[1, 2, 3], &[1, 4, 5]], &[4, 2, 3, 5]), 2);
        assert_eq!(needed(&[&[2, 3]], &[2]), 1, "more than there are");
    }
}
