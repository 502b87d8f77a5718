//! The simulation's global observer: leaders by term, applied entries, and violations.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::machine::{Committed, LogId, Payload};

#[derive(Default)]
pub(super) struct World(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// By term.
    leaders: BTreeMap<u64, u64>,
    /// By index: the first member that applied it, its term, and what it held.
    applied: BTreeMap<u64, (u64, LogId, Payload)>,
    violations: Vec<String>,
    numbers: u64,
}

impl World {
    /// A number that was not given before.
    pub fn next_number(&self) -> u64 {
        let mut inner = self.0.lock();
        inner.numbers += 1;
        inner.numbers
    }

    /// Records a violation. It does not panic, because tasks swallow panics.
    pub fn violated(&self, what: String) {
        self.0.lock().violations.push(what);
    }

    pub fn violations(&self) -> Vec<String> {
        self.0.lock().violations.clone()
    }

    /// Forgets terms and entries: the history that follows uses their numbers again.
    pub fn begin_history(&self) {
        let mut inner = self.0.lock();
        inner.leaders.clear();
        inner.applied.clear();
        inner.violations.retain(|text| text.contains("has stopped"));
    }

    pub fn terms(&self) -> usize {
        self.0.lock().leaders.len()
    }

    /// Records a leader, and checks Election Safety: at most one leader per term.
    pub fn leads(&self, id: u64, term: u64) {
        let other = *self.0.lock().leaders.entry(term).or_insert(id);
        if other != id {
            self.violated(format!("members {other} and {id} both lead in term {term}"));
        }
    }

    /// Records an applied entry, and checks State Machine Safety: all members apply the same entry at an index.
    pub fn applied(&self, id: u64, entry: &Committed) {
        let mut inner = self.0.lock();
        let index = entry.log_id.index;
        let Some((first, log_id, payload)) = inner.applied.get(&index) else {
            inner.applied.insert(index, (id, entry.log_id, entry.payload.clone()));
            return;
        };
        if (*log_id, payload) != (entry.log_id, &entry.payload) {
            let what = format!("member {id} applied {:?}, member {first} had applied {log_id}: {payload:?}", entry);
            inner.violations.push(what);
        }
    }
}
