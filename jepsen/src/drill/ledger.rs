//! Finds lost and doubled writes. Each write appends its number to a list in an object, so a write that took effect
//! twice is there twice. Pure.

use std::collections::HashMap;

use pintle_harness::describe::count;

/// What the client learned about a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// In flight, or without a definite response. It may take effect once, at any time.
    Unknown,
    Acknowledged,
    Rejected,
}

/// All writes, by their numbers.
#[derive(Clone, Default)]
pub(super) struct Ledger(Vec<Write>);

impl Ledger {
    /// Returns the number of a new write.
    pub fn begin(&mut self) -> usize {
        self.0.push(Write::Unknown);
        self.0.len() - 1
    }

    pub fn end(&mut self, number: usize, outcome: Write) {
        self.0[number] = outcome;
    }

    pub fn acknowledged(&self) -> u64 {
        self.0.iter().filter(|write| **write == Write::Acknowledged).count() as u64
    }

    /// Describes the violations in `stored`, the worst first. The read must have begun after this copy of the ledger
    /// was made.
    pub fn verify(&self, stored: &[usize]) -> Vec<String> {
        let mut copies: HashMap<usize, u32> = HashMap::new();
        stored.iter().for_each(|number| *copies.entry(*number).or_default() += 1);
        let rules: [(&str, &str, fn(Write, u32) -> bool); 3] = [
            ("acknowledged write", "lost", |write, copies| write == Write::Acknowledged && copies == 0),
            ("write", "applied twice", |_, copies| copies > 1),
            ("rejected write", "applied", |write, copies| write == Write::Rejected && copies > 0),
        ];
        let describe = |(noun, fate, is_broken): (&str, &str, fn(Write, u32) -> bool)| {
            let is_broken = |number: &usize| is_broken(self.0[*number], copies.get(number).copied().unwrap_or(0));
            let numbers: Vec<usize> = (0..self.0.len()).filter(is_broken).collect();
            let verb = if numbers.len() == 1 { "was" } else { "were" };
            Some(format!("{} {verb} {fate}, from number {} on", count(numbers.len() as u64, noun), numbers.first()?))
        };
        rules.into_iter().filter_map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(stored: &[usize], want: &[&str]) {
        let ledger = Ledger(vec![Write::Acknowledged, Write::Unknown, Write::Rejected, Write::Acknowledged]);
        assert_eq!(ledger.verify(stored), want);
    }

    #[test]
    fn a_write_with_an_unknown_outcome_or_a_later_one_may_be_there() {
        check(&[0, 3], &[]);
        check(&[3, 1, 0, 9], &[]);
    }

    #[test]
    fn lost_doubled_and_rejected_writes_are_found() {
        check(&[], &["2 acknowledged writes were lost, from number 0 on"]);
        check(&[0, 1, 1, 3], &["1 write was applied twice, from number 1 on"]);
        check(
            &[0, 2],
            &["1 acknowledged write was lost, from number 3 on", "1 rejected write was applied, from number 2 on"],
        );
    }
}
