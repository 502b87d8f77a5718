//! In-memory copy of the cluster's alarms and member attributes, and this member's database size, for request handlers.
//!
//! Alarms and attributes are replicated, and persisted together with the data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use pintle_proto::store_v1::{Alarm, MemberAttributes};

#[derive(Default)]
pub(crate) struct ClusterInfo {
    known: Mutex<ClusterState>,
    /// Database size in bytes, refreshed periodically.
    size: AtomicU64,
    /// The size, and the part of it in use, for the status. `None` unless the disk is watched.
    reported_sizes: Mutex<Option<(u64, u64)>>,
}

#[derive(Default)]
struct ClusterState {
    alarms: Vec<Alarm>,
    members: BTreeMap<u64, MemberAttributes>,
    /// Learners that are promoted to voters once they have caught up.
    expected: BTreeSet<u64>,
}

impl ClusterInfo {
    /// Replaces everything with the contents of a state that was just opened or installed.
    pub fn load(&self, alarms: &[Alarm], members: Vec<MemberAttributes>, expected: BTreeSet<u64>) {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        *self.known.lock() = ClusterState { alarms: alarms.to_vec(), members, expected };
    }

    /// Records the changes of an entry. Called after the entry was written.
    pub fn applied(&self, alarms: &[Alarm], published: &[MemberAttributes], expected: &BTreeSet<u64>) {
        let mut known = self.known.lock();
        if known.alarms != alarms {
            known.alarms = alarms.to_vec();
        }
        for member in published {
            known.members.insert(member.id, member.clone());
        }
        known.expected.extend(expected);
    }

    pub fn alarms(&self) -> Vec<Alarm> {
        self.known.lock().alarms.clone()
    }

    /// The name and URLs that a member published.
    pub fn member(&self, id: u64) -> Option<MemberAttributes> {
        self.known.lock().members.get(&id).cloned()
    }

    /// Whether a learner is promoted automatically once it has caught up.
    pub fn is_expected_to_vote(&self, id: u64) -> bool {
        self.known.lock().expected.contains(&id)
    }

    pub fn reported_sizes(&self) -> Option<(u64, u64)> {
        *self.reported_sizes.lock()
    }

    pub fn set_reported_sizes(&self, sizes: (u64, u64)) {
        *self.reported_sizes.lock() = Some(sizes);
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    pub fn set_size(&self, bytes: u64) {
        self.size.store(bytes, Ordering::Relaxed);
    }
}
