//! The results of the availability benchmark, and their comparison with etcd's. Pure.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::evaluation::seconds;

/// What clients saw of one system, under one set of conditions and one fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cell {
    Measured(Measurement),
    /// The fault ended before the others acknowledged a write, so the figures are lower bounds.
    NoFailover(Measurement),
    /// The members did not serve before the fault, or did not recover from it.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Measurement {
    /// The growth of the term, so failed elections count too.
    pub elections: u64,
    pub failed_writes: usize,
    pub longest_outage: Duration,
}

impl Cell {
    /// The median of each figure. A single sample without a failover or a recovery is the result, so that it is not hidden.
    pub fn median(samples: &[Self]) -> Self {
        let mut measured = Vec::new();
        for sample in samples {
            let Self::Measured(measurement) = sample else { return *sample };
            measured.push(*measurement);
        }

        Self::Measured(Measurement {
            elections: median(measured.iter().map(|sample| sample.elections)),
            failed_writes: median(measured.iter().map(|sample| sample.failed_writes)),
            longest_outage: median(measured.iter().map(|sample| sample.longest_outage)),
        })
    }

    /// Outages that differ by no more than `tolerance` are equal.
    pub fn is_worse_than(self, other: Self, tolerance: Duration) -> bool {
        match (self, other) {
            (_, Self::Unavailable) => false,
            (Self::Unavailable, _) | (Self::NoFailover(_), Self::Measured(_)) => true,
            (_, Self::NoFailover(_)) => false,
            (Self::Measured(own), Self::Measured(other)) => {
                own.elections > other.elections
                    || own.failed_writes > other.failed_writes
                    || own.longest_outage > other.longest_outage + tolerance
            }
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Measured(Measurement { elections, failed_writes, longest_outage }) => {
                write!(formatter, "{elections} / {failed_writes} / {}", seconds(*longest_outage))
            }
            Self::NoFailover(measurement) => write!(formatter, "{}, no failover", Self::Measured(*measurement)),
            Self::Unavailable => formatter.write_str("unavailable"),
        }
    }
}

/// Of an even number of values, the upper median.
fn median<T: Copy + Default + Ord>(values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Whether any of the writes, from its start to its acknowledgement, lies within the fault.
pub(super) fn has_failed_over(writes: &[Range<Duration>], fault: &Range<Duration>) -> bool {
    writes.iter().any(|write| fault.contains(&write.start) && fault.contains(&write.end))
}

/// The longest time between `from` and `to` without an acknowledgement.
pub(super) fn longest_outage(mut acknowledged: Vec<Duration>, from: Duration, to: Duration) -> Duration {
    acknowledged.retain(|time| (from..to).contains(time));
    acknowledged.extend([from, to]);
    acknowledged.sort_unstable();
    acknowledged.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_counts_at_both_ends_of_the_measurement() {
        let outage = |times: &[u64]| {
            let times = times.iter().copied().map(Duration::from_secs).collect();
            longest_outage(times, Duration::from_secs(10), Duration::from_secs(20)).as_secs()
        };
        assert_eq!([outage(&[]), outage(&[1, 17]), outage(&[12, 30]), outage(&[18, 12])], [10, 7, 8, 6]);
    }

    fn cell(elections: u64, failed_writes: usize, millis: u64) -> Cell {
        Cell::Measured(Measurement { elections, failed_writes, longest_outage: Duration::from_millis(millis) })
    }

    #[test]
    fn median_is_per_figure_and_does_not_hide_a_failure() {
        assert_eq!(Cell::median(&[cell(1, 9, 200), cell(3, 2, 100), cell(1, 5, 900)]), cell(1, 5, 200));
        assert_eq!(Cell::median(&[cell(1, 9, 200), Cell::Unavailable, cell(1, 5, 900)]), Cell::Unavailable);
    }

    #[test]
    fn cell_is_worse_if_any_figure_is() {
        let is_worse = |own: Cell| own.is_worse_than(cell(1, 5, 1000), Duration::from_millis(50));
        assert!(!is_worse(cell(1, 5, 1050)));
        assert!([cell(2, 0, 0), cell(0, 6, 0), cell(0, 0, 1051), Cell::Unavailable].into_iter().all(is_worse));
    }

    #[test]
    fn writes_that_the_old_leader_may_have_served_prove_no_failover() {
        let span = |from, to| Duration::from_secs(from)..Duration::from_secs(to);
        assert!(!has_failed_over(&[span(2, 4), span(5, 9)], &span(3, 8)));
        assert!(has_failed_over(&[span(2, 4), span(5, 7)], &span(3, 8)));
    }

    #[test]
    fn waiting_for_the_old_leader_does_not_beat_an_election() {
        let figures = |elections| Measurement { elections, failed_writes: 0, longest_outage: Duration::ZERO };
        let elected = Cell::Measured(figures(1));
        let waited = Cell::NoFailover(figures(0));
        assert!(waited.is_worse_than(elected, Duration::ZERO) && !elected.is_worse_than(waited, Duration::ZERO));
    }
}
