//! The owners that were deleted with the orphan policy in this term.
//!
//! A dependent may enter the graph after its owner has left: its watch lagged, or its kind could not be listed yet. It
//! then looks like garbage, but must only lose the reference.

use std::collections::{BTreeSet, VecDeque};

use crate::limits;

#[derive(Debug, Default)]
pub(super) struct OrphanedOwners {
    uids: BTreeSet<String>,
    oldest_first: VecDeque<String>,
}

impl OrphanedOwners {
    pub fn insert(&mut self, uid: &str) {
        if self.uids.insert(uid.to_owned()) {
            self.oldest_first.push_back(uid.to_owned());
        }
        if self.uids.len() > limits::ORPHANED_OWNERS
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.uids.remove(&oldest);
        }
    }

    pub fn contains(&self, uid: &str) -> bool {
        self.uids.contains(uid)
    }
}
