//! The leader lease: for a few milliseconds after a quorum has confirmed a leader, no other one can be elected. Only
//! [calls to the leader](crate::leader_call) rely on it, never reads (docs/internals/adr/0087).
//!
//! A voter that reports its term completes no vote for a later one within [`limits::VOTE_DELAY`]. Every quorum that elects
//! a leader has one of the voters that confirmed this one, as long as the membership is the same.
//!
//! Always holds, if clocks run at about the same rate: while a lease covers a term, no later term has a leader.

use std::time::SystemTime;

use pintle_base::clock::{self, Instant};

use crate::core::RaftLogId;
use crate::limits;

/// Counts from before the voters are asked, and is valid once a quorum of those that delay their votes has responded.
#[derive(Clone, Copy)]
pub(crate) struct LeaderLease {
    term: u64,
    membership: Option<RaftLogId>,
    began: Instant,
    /// The monotonic clock stands still while the machine is suspended.
    began_on_wall: SystemTime,
}

impl LeaderLease {
    pub fn begin(term: u64, membership: Option<RaftLogId>) -> Self {
        Self { term, membership, began: clock::now(), began_on_wall: clock::wall() }
    }

    pub fn covers(&self, term: u64, membership: Option<RaftLogId>) -> bool {
        let on_wall = clock::wall().duration_since(self.began_on_wall);
        let is_recent =
            self.began.elapsed() < limits::LEADER_LEASE && on_wall.is_ok_and(|age| age < limits::LEADER_LEASE);
        is_recent && self.term == term && self.membership == membership
    }
}
