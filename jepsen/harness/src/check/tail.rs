//! The latest revisions as the fastest watch showed them, for comparison with slower watches; and the deletions whose
//! request is not known yet.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Change;

#[derive(Default)]
pub(super) struct Tail {
    revisions: BTreeMap<i64, Vec<Change>>,
    forgotten: i64,
    /// Deletions by the requests that may have asked for them.
    suspects: BTreeMap<i64, Vec<u64>>,
    /// The request whose response claimed each revision.
    authors: BTreeMap<i64, u64>,
}

impl Tail {
    pub fn push(&mut self, revision: i64, changes: &[Change]) {
        self.revisions.insert(revision, changes.to_vec());
    }

    /// Whether a revision has these changes, as far as it is remembered.
    pub fn is_same(&self, revision: i64, changes: &[Change]) -> bool {
        revision <= self.forgotten || self.revisions.get(&revision).is_some_and(|known| known == changes)
    }

    /// The first revision between two others that changes something.
    pub fn first_between(&self, after: i64, before: i64) -> Option<i64> {
        let range = after.saturating_add(1).min(before)..before;
        self.revisions.range(range).next().map(|(revision, _)| *revision)
    }

    pub fn forget(&mut self, until: i64) {
        self.forgotten = self.forgotten.max(until);
        let kept = self.forgotten.saturating_add(1);
        self.revisions = self.revisions.split_off(&kept);
        self.authors = self.authors.split_off(&kept);
    }

    pub fn suspect(&mut self, revision: i64, requests: Vec<u64>) {
        self.suspects.insert(revision, requests);
    }

    /// Records that a request claims a revision. Returns another request that claimed it before.
    pub fn explain(&mut self, revision: i64, request: u64) -> Option<u64> {
        self.suspects.remove(&revision);
        self.authors.insert(revision, request).filter(|before| *before != request)
    }

    /// Accepts a deletion that a request may have made whose response names no revision of its own.
    pub fn excuse(&mut self, revision: i64) {
        self.suspects.remove(&revision);
    }

    /// Deletions that none of these requests can have made, if each made one at most.
    pub fn unexplained(&self, requests: &BTreeSet<u64>) -> Vec<(i64, Vec<u64>)> {
        let mut made: BTreeMap<u64, i64> = BTreeMap::new();
        let alone =
            self.suspects.keys().filter(|revision| !self.find(**revision, requests, &mut made, &mut BTreeSet::new()));
        alone.map(|revision| (*revision, self.suspects[revision].clone())).collect()
    }

    /// Finds a request for a deletion, reassigning other deletions if needed (an augmenting path in bipartite
    /// matching).
    fn find(
        &self,
        revision: i64,
        requests: &BTreeSet<u64>,
        made: &mut BTreeMap<u64, i64>,
        tried: &mut BTreeSet<u64>,
    ) -> bool {
        for request in self.suspects[&revision].iter().filter(|request| requests.contains(request)) {
            if !tried.insert(*request) {
                continue;
            }
            let other = made.get(request).copied();
            if other.is_none_or(|other| self.find(other, requests, made, tried)) {
                made.insert(*request, revision);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_explains_one_deletion() {
        let mut tail = Tail::default();
        tail.suspect(5, vec![1, 2]);
        tail.suspect(6, vec![1]);
        tail.suspect(7, vec![2, 9]);
        let all = BTreeSet::from([1, 2]);
        assert_eq!(tail.unexplained(&all), [(7, vec![2, 9])]);
        assert_eq!(tail.explain(7, 9), None);
        assert_eq!(tail.explain(7, 3), Some(9));
        assert_eq!(tail.unexplained(&all), []);
    }
}
