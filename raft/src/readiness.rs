//! Health checks for membership changes, like etcd's strict reconfiguration check. A change must never leave the group
//! without a live quorum, which could not even undo the change.
//!
//! Pure: it evaluates the leader's [`View`]. That view is some milliseconds old, so the leader repeats a check until it
//! passes or times out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::Instant;
use openraft::metrics::RaftMetrics;

use crate::core::{TypeConfig, next_index};
use crate::limits;
use crate::refusal::Refused;

/// A leader's knowledge of the other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    voters: BTreeSet<u64>,
    /// Members with an API address. The others of a Kubernetes cluster are witnesses, which run no controllers.
    serving: BTreeSet<u64>,
    /// Members that responded recently, including the leader.
    alive: BTreeSet<u64>,
    /// Members that respond to heartbeats, and are not known to have a damaged or full disk.
    unimpaired: BTreeSet<u64>,
    /// The index after the last entry each has on stable storage; absent before anything is known.
    matched: BTreeMap<u64, u64>,
    /// The index after the leader's last entry.
    next: u64,
}

impl View {
    /// A member counts as alive if its last heartbeat response is at most `max_age` old.
    pub fn of(metrics: &RaftMetrics<TypeConfig>, max_age: Duration) -> Self {
        let heard = metrics.heartbeat.iter().flatten();
        let lately = heard.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() <= max_age));
        let alive: BTreeSet<u64> = lately.map(|(id, _)| *id).chain([metrics.id]).collect();
        let replicated = metrics.replication.iter().flatten();
        let serving = metrics.membership_config.nodes().filter(|(_, record)| !record.api_addr.is_empty());
        Self {
            voters: metrics.membership_config.voter_ids().collect(),
            serving: serving.map(|(id, _)| *id).collect(),
            unimpaired: alive.clone(),
            alive,
            matched: replicated.filter_map(|(id, last)| last.map(|last| (*id, next_index(Some(last))))).collect(),
            next: metrics.last_log_index.map_or(0, |last| last + 1),
        }
    }

    /// Allows a removal if a quorum of the current voters is alive, to commit it, and a quorum of the remaining voters
    /// too. A dead member can therefore be removed whenever the cluster can commit at all. A healthy one must
    /// stay while the quorum would need a damaged or full disk, which may stop its member at any time.
    pub fn check_removal(&self, id: u64) -> Result<(), Refused> {
        let mut staying = self.voters.clone();
        if !staying.remove(&id) {
            return Ok(()); // a learner is in no quorum
        }
        if staying.is_empty() {
            return Err(Refused::Invalid("re-configuration failed due to not enough started members".to_owned()));
        }
        self.check_quorum(&self.voters, "there are")?;
        self.check_quorum(&staying, "there would be")?;

        let healthy = staying.intersection(&self.alive).filter(|voter| self.unimpaired.contains(voter));
        if self.unimpaired.contains(&id) && healthy.count() <= staying.len() / 2 {
            return Err(Refused::Unhealthy("the quorum would need a voter whose disk is damaged or full".to_owned()));
        }
        Ok(())
    }

    /// Allows a promotion if the learner is alive and nearly caught up, and the larger quorum is alive too. A lagging
    /// voter could delay every write until it has caught up.
    pub fn check_promotion(&self, id: u64) -> Result<(), Refused> {
        let behind = |what: String| Err(Refused::Invalid(format!("member {id} has still to catch up: {what}")));
        let most = limits::PROMOTE_LAG.min(self.next.saturating_sub(1) / 10);
        match self.matched.get(&id).map(|matched| self.next.saturating_sub(*matched)) {
            None => return behind("it has nothing yet".to_owned()),
            Some(missing) if missing > most => return behind(format!("it lacks {missing} entries")),
            Some(_) if !self.alive.contains(&id) => return behind("it has not responded recently".to_owned()),
            Some(_) => (),
        }
        let mut voting = self.voters.clone();
        voting.insert(id);
        self.check_quorum(&voting, "there would be")
    }

    /// Allows a change that makes voter `id` unreachable, if the others are a live quorum.
    pub fn check_quorum_without(&self, id: u64) -> Result<(), Refused> {
        let mut view = self.clone();
        view.alive.remove(&id);
        view.check_quorum(&self.voters, "there would be")
    }

    /// The possible successors of leader `id`, the best first: voters that are alive, then those that are not witnesses,
    /// then the most up to date.
    pub fn successors(&self, id: u64) -> Vec<u64> {
        let mut others: Vec<u64> = self.voters.iter().copied().filter(|voter| *voter != id).collect();
        others.sort_by_key(|voter| (self.is_alive(*voter), self.serving.contains(voter), self.matched.get(voter)));
        others.reverse();
        others
    }

    pub fn is_alive(&self, id: u64) -> bool {
        self.alive.contains(&id)
    }

    /// The number of entries that a member is not known to have synced.
    pub fn lag(&self, id: u64) -> u64 {
        self.next.saturating_sub(self.matched.get(&id).copied().unwrap_or(0))
    }

    /// Whether a member lacks the snapshot that it is being sent, which ends with `snapshot`, or is known to lack more than
    /// the entries in flight.
    pub fn is_catching_up(&self, id: u64, snapshot: Option<u64>) -> bool {
        let matched = self.matched.get(&id).copied();
        let awaits_snapshot = snapshot.is_some() && matched <= snapshot;
        awaits_snapshot || (matched.is_some() && self.lag(id) > limits::ENTRIES_KEPT_ALWAYS)
    }

    /// Counts a member as alive only if it is in `probed`, and has the entry `synced`.
    pub fn restricted_to(mut self, probed: &BTreeSet<u64>, synced: Option<u64>) -> Self {
        self.alive.retain(|id| probed.contains(id));
        if let Some(index) = synced {
            self.alive.retain(|id| self.matched.get(id).is_some_and(|next| *next > index));
        }
        self
    }

    /// Records the members that have reported a damaged or full disk.
    pub fn with_impaired(mut self, impaired: impl IntoIterator<Item = u64>) -> Self {
        for id in impaired {
            self.unimpaired.remove(&id);
        }
        self
    }

    fn check_quorum(&self, voters: &BTreeSet<u64>, when: &str) -> Result<(), Refused> {
        let (alive, needed) = (voters.intersection(&self.alive).count(), voters.len() / 2 + 1);
        if alive < needed {
            let count = voters.len();
            let reason = format!("of the {count} voters {when}, {alive} are alive, {needed} must be");
            return Err(Refused::Unhealthy(reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters, those alive, and how much each lacks of a log of 100 entries.
    fn view(voters: &[u64], alive: &[u64], lacks: &[(u64, u64)]) -> View {
        View {
            serving: BTreeSet::new(),
            voters: voters.iter().copied().collect(),
            alive: alive.iter().copied().collect(),
            unimpaired: alive.iter().copied().collect(),
            matched: lacks.iter().map(|(id, missing)| (*id, 101 - missing)).collect(),
            next: 101,
        }
    }

    #[track_caller]
    fn check(result: &Result<(), Refused>, want: &str) {
        let found = match result {
            Ok(()) => String::new(),
            Err(Refused::Invalid(reason) | Refused::Unhealthy(reason)) => reason.clone(),
            Err(other) => format!("{other:?}"),
        };
        assert_eq!(found, want);
    }

    #[test]
    fn removal_that_would_break_quorum_is_rejected() {
        let unhealthy = "of the 2 voters there would be, 1 are alive, 2 must be";
        for (voters, alive, id, want) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], 2, ""),
            (&[1, 2, 3], &[1, 2], 3, ""),
            (&[1, 2, 3], &[1, 2], 2, unhealthy),
            (&[1, 2, 3], &[1, 2], 1, unhealthy),
            (&[1, 2], &[1], 2, "of the 2 voters there are, 1 are alive, 2 must be"),
            (&[1, 2], &[1, 2], 2, ""),
            (&[1], &[1], 1, "re-configuration failed due to not enough started members"),
            (&[1, 2, 3], &[1], 9, ""),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], 3, "of the 4 voters there would be, 2 are alive, 3 must be"),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], 5, ""),
        ] {
            check(&view(voters, alive, &[]).check_removal(id), want);
        }
    }

    #[test]
    fn healthy_voter_stays_while_quorum_would_need_an_impaired_one() {
        let remove = |id, alive: &[u64]| view(&[1, 2, 3], alive, &[]).with_impaired([2]).check_removal(id);
        check(&remove(3, &[1, 2, 3]), "the quorum would need a voter whose disk is damaged or full");
        check(&remove(2, &[1, 2, 3]), "");
        check(&remove(3, &[1, 2]), "");
    }

    #[test]
    fn promotion_needs_live_caught_up_learner_and_live_quorum() {
        let still = "member 4 has still to catch up: ";
        for (alive, lacks, want) in [
            (&[1, 2, 3, 4][..], Some(0), String::new()),
            (&[1, 2, 4], Some(10), String::new()),
            (&[1, 2, 4], Some(11), format!("{still}it lacks 11 entries")),
            (&[1, 2, 3], Some(0), format!("{still}it has not responded recently")),
            (&[1, 2, 3, 4], None, format!("{still}it has nothing yet")),
            (&[1, 4], Some(0), "of the 4 voters there would be, 2 are alive, 3 must be".to_owned()),
        ] {
            let lacks: Vec<(u64, u64)> = lacks.map(|missing| (4, missing)).into_iter().collect();
            check(&view(&[1, 2, 3], alive, &lacks).check_promotion(4), &want);
        }
    }

    #[test]
    fn successor_is_most_up_to_date_live_voter() {
        for (voters, alive, want) in [
            (&[1, 2, 3][..], &[1, 2, 3][..], Some(3)),
            (&[1, 2, 3], &[1, 2], Some(2)),
            (&[1, 2, 3], &[1], Some(3)),
            (&[1], &[1], None),
        ] {
            assert_eq!(
                view(voters, alive, &[(2, 5), (3, 0)]).successors(1).first().copied(),
                want,
                "{voters:?} {alive:?}"
            );
        }
    }

    #[test]
    fn witness_is_successor_only_if_no_other_voter_is_alive() {
        for (alive, want) in [(&[1, 2, 3][..], 2), (&[1, 3], 3)] {
            let view = View { serving: BTreeSet::from([1, 2]), ..view(&[1, 2, 3], alive, &[(2, 5), (3, 0)]) };
            assert_eq!(view.successors(1).first().copied(), Some(want), "{alive:?}");
        }
    }

    #[test]
    fn promotion_allows_no_lag_in_short_log() {
        let mut short = view(&[1], &[1, 2], &[(2, 1)]);
        (short.next, short.matched) = (9, BTreeMap::from([(2, 8)]));
        check(&short.check_promotion(2), "member 2 has still to catch up: it lacks 1 entries");
        short.matched.insert(2, 9);
        check(&short.check_promotion(2), "");
    }
}
