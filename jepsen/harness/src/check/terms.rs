//! Fencing check. A value `REQUEST term N` was written by the leader of term N, and no write from an earlier term may
//! follow it.

use std::collections::HashMap;

use crate::history::Change;

#[derive(Default)]
pub(super) struct Terms {
    /// The newest term and its revision, by key.
    newest: HashMap<String, (u64, i64)>,
}

impl Terms {
    /// The requests among the changes of a revision that come too late, and why.
    pub fn wrote(&mut self, revision: i64, changes: &[Change]) -> Vec<(u64, String)> {
        let mut wrong = Vec::new();
        for change in changes {
            let Change::Put(item) = change else { continue };
            let mut words = item.value.split(' ');
            let (Some(request), Some("term"), Some(term)) = (words.next(), words.next(), words.next()) else {
                continue;
            };
            let (Ok(request), Ok(term)) = (request.parse(), term.parse()) else { continue };
            let newest = self.newest.entry(item.key.clone()).or_insert((term, revision));
            if term < newest.0 {
                let (later, before) = newest;
                let text = format!(
                    "request {request} acted for the leader of term {term} at revision {revision}, after that of term {later} at revision {before}"
                );
                wrong.push((request, text));
            } else {
                *newest = (term, revision);
            }
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Item;

    #[test]
    fn whoever_writes_for_an_earlier_leader_comes_too_late() {
        let mut terms = Terms::default();
        let mut write = |revision: i64, key: &str, value: &str| {
            let item = Item { key: key.into(), value: value.into(), ..Item::default() };
            terms.wrote(revision, &[Change::Delete("x".into()), Change::Put(item)]).len()
        };
        assert_eq!([write(2, "a", "1 term 3"), write(3, "a", "2 term 3"), write(4, "a", "3 term 5")], [0; 3]);
        assert_eq!([write(5, "b", "4 term 2"), write(6, "a", "5 ..."), write(7, "a", "6 term x")], [0; 3]);
        assert_eq!([write(8, "a", "7 term 4"), write(9, "a", "8 term 5")], [1, 0]);
    }
}
