//! The position of each watch.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Watches {
    passed: BTreeMap<u32, i64>,
}

impl Watches {
    /// Records that a watch starts, or resumes, from a revision.
    pub fn begin(&mut self, watch: u32, from: i64) {
        self.passed.insert(watch, from.saturating_sub(1));
    }

    /// The revision up to which it has shown everything.
    pub fn passed(&self, watch: u32) -> Option<i64> {
        self.passed.get(&watch).copied()
    }

    pub fn moved(&mut self, watch: u32, revision: i64) {
        let passed = self.passed.entry(watch).or_default();
        *passed = revision.max(*passed);
    }

    pub fn slowest(&self) -> Option<i64> {
        self.passed.values().min().copied()
    }
}
