//! Decides when a failing leader hands over. Time is counted in checks, so a suspended process loses only one.
//!
//! Invariant: a server hands over at most once until it has seen a leader work for [`FORGET_CHECKS`], and is no
//! successor meanwhile. A cause that follows the leadership therefore leaves it with the last server.

use std::time::Duration;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Two minutes. A task that one restart has cured stops reporting its outage sooner.
const HAND_OVER_CHECKS: u32 = 24;
/// Half an hour: many times what a leader needs to notice that it fails.
const FORGET_CHECKS: u32 = 360;

/// What one check finds out about the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leader {
    Works,
    /// This server leads, and fails.
    FailsHere,
    /// Another server leads and fails, or its state is unknown.
    Unproven,
}

#[derive(Default)]
pub(super) struct Handover {
    pub has_handed_over: bool,
    /// The term and result of the last check, and how many checks in a row had them.
    last: Option<(u64, Leader)>,
    repeats: u32,
}

impl Handover {
    /// Records a check. Returns true if this server should look for a successor now.
    pub fn check(&mut self, term: u64, leader: Leader) -> bool {
        if self.last.replace((term, leader)) != Some((term, leader)) {
            self.repeats = 0;
        }
        self.repeats = self.repeats.saturating_add(1);

        match leader {
            Leader::Works if self.repeats >= FORGET_CHECKS => {
                self.has_handed_over = false;
                false
            }
            Leader::FailsHere if self.repeats >= HAND_OVER_CHECKS => {
                // A transfer pauses writes, so one that fails is not repeated at once.
                self.repeats = 0;
                !self.has_handed_over
            }
            Leader::Works | Leader::FailsHere | Leader::Unproven => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the successive leaders of three servers. `fails` gets the leader and the checks since its election.
    fn leaders(checks: u32, fails: impl Fn(usize, u32) -> bool) -> Vec<usize> {
        let mut servers: [Handover; 3] = Default::default();
        let mut leaders = vec![0];
        let mut elected = 0;
        for now in 0..checks {
            let leader = leaders[leaders.len() - 1];
            let mut is_due = false;
            for (index, server) in servers.iter_mut().enumerate() {
                let seen = match (fails(leader, now - elected), index == leader) {
                    (false, _) => Leader::Works,
                    (true, true) => Leader::FailsHere,
                    (true, false) => Leader::Unproven,
                };
                is_due |= server.check(leaders.len() as u64, seen);
            }
            if is_due && let Some(next) = (0..3).find(|&other| other != leader && !servers[other].has_handed_over) {
                servers[leader].has_handed_over = true;
                leaders.push(next);
                elected = now;
            }
        }
        leaders
    }

    #[test]
    fn leadership_stops_at_the_first_server_that_works() {
        assert_eq!(leaders(20_000, |leader, _| leader == 0), [0, 1]);
    }

    #[test]
    fn same_cause_on_every_server_leaves_a_stable_leader() {
        assert_eq!(leaders(20_000, |_, _| true), [0, 1, 2]);
        assert_eq!(leaders(20_000, |_, age| age > FORGET_CHECKS - 10), [0, 1, 2]);
    }

    #[test]
    fn outages_that_a_restart_cures_keep_the_leader() {
        assert_eq!(leaders(20_000, |_, age| age % 100 < HAND_OVER_CHECKS - 1), [0]);
    }

    #[test]
    fn server_is_a_successor_again_after_a_leader_has_worked() {
        assert_eq!(leaders(1000, |_, age| age > FORGET_CHECKS + 10), [0, 1, 0]);
    }

    #[test]
    fn server_that_is_elected_again_does_not_hand_over_twice() {
        let mut server = Handover { has_handed_over: true, ..Handover::default() };
        assert!(!(0..1000).any(|_| server.check(7, Leader::FailsHere)));
    }
}
