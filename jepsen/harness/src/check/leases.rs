//! Lease checks: keys live at least for the lease's TTL, and are deleted some time after it.

use std::collections::{HashMap, HashSet};

use crate::history::{Change, Request, Response};
use crate::model::Model;

/// Microseconds beyond the TTL that a store may need to expire a lease, without faults. A new leader resets every lease
/// to its full TTL.
const EXPIRY_GRACE: u64 = 15_000_000;

#[derive(Default)]
pub(super) struct Leases {
    known: HashMap<i64, Lease>,
    /// The time at which each lease was first known to have ended.
    ended: HashMap<i64, u64>,
    /// Leases that a client has asked to revoke, whatever the outcome.
    revoking: HashSet<i64>,
}

struct Lease {
    /// Microseconds.
    lives: u64,
    /// When its last renewal was requested. It cannot have been granted earlier.
    sent: u64,
    received: u64,
}

impl Leases {
    pub fn began(&mut self, request: &Request) {
        if let Request::Revoke { lease } = request {
            self.revoking.insert(*lease);
        }
    }

    /// Records a response, and returns a violation if it is one.
    pub fn completed(&mut self, request: &Request, response: &Response, sent: u64, received: u64) -> Option<String> {
        if let (Request::Revoke { lease }, Response::Revoked) = (request, response) {
            self.ended(*lease, received);
        }
        let (Request::Grant { lease, .. } | Request::Renew { lease }, Response::Lease(seconds)) = (request, response)
        else {
            return None;
        };
        if let Request::Grant { .. } = request {
            self.ended.remove(lease);
        }
        let lives = u64::try_from(*seconds).unwrap_or(0).saturating_mul(1_000_000);
        if lives > 0 {
            let sent = self.known.get(lease).map_or(sent, |before| before.sent.max(sent));
            self.known.insert(*lease, Lease { lives, sent, received });
        } else if !self.revoking.contains(lease) {
            // This also covers leases without keys, whose end no watch shows.
            return self.too_early(*lease, received);
        }
        let ended = self.ended.get(lease).filter(|ended| lives > 0 && **ended < sent)?;
        Some(format!("lease {lease} was renewed {} ms after it had ended", (sent - ended) / 1000))
    }

    /// Records that a lease is known to have ended.
    pub fn ended(&mut self, lease: i64, now: u64) {
        self.ended.entry(lease).or_insert(now);
    }

    /// The lease that had just these keys, if they are all of one.
    pub fn ended_with(&self, model: &Model, changes: &[Change]) -> Option<i64> {
        let first = changes.first()?.key();
        let lease = model.living().find(|item| item.key == first).map(|item| item.lease).filter(|lease| *lease != 0)?;
        (model.without_lease(lease, model.newest()) == changes).then_some(lease)
    }

    /// Returns a violation if the lease should not have expired yet at `now`.
    pub fn too_early(&self, lease: i64, now: u64) -> Option<String> {
        let Lease { lives, sent, .. } = self.known.get(&lease)?;
        let left = sent.saturating_add(*lives).checked_sub(now).filter(|left| *left > 0)?;
        Some(format!("lease {lease} ended {} ms before its time", left / 1000))
    }

    /// Leases whose keys are there long after their time.
    pub fn overdue(&self, model: &Model, healed: u64, now: u64) -> Vec<String> {
        let mut leases: Vec<i64> = model.living().map(|item| item.lease).filter(|lease| *lease != 0).collect();
        leases.sort_unstable();
        leases.dedup();
        let late = |lease: &i64| {
            let Lease { lives, received, .. } = self.known.get(lease)?;
            let over = now.checked_sub((*received).max(healed).saturating_add(*lives).saturating_add(EXPIRY_GRACE))?;
            Some(format!("lease {lease} still has keys {} ms after it should have ended", (over + EXPIRY_GRACE) / 1000))
        };
        leases.iter().filter_map(late).collect()
    }
}
