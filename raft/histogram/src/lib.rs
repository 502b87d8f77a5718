//! Histograms of openraft's batch sizes and latencies.
//!
//! This crate replaces the one that openraft depends on, which builds tables for sixteen precisions with its first
//! histogram: 30 MB in every server, more than all else that an idle one holds. It has the same interface, as far as
//! openraft uses it, with one precision and no tables.

use std::fmt;
use std::marker::PhantomData;

/// Buckets for each power of two.
const STEPS: usize = 4;
const BUCKETS: usize = 64 * STEPS;

/// Counts values in logarithmic buckets. Values that differ by a quarter or more fall into different buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Box<[u64; BUCKETS]>,
    of: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    #[must_use]
    pub fn new() -> Self {
        Self { counts: Box::new([0; BUCKETS]), of: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    pub fn record_n(&mut self, value: u64, times: u64) {
        self.counts[bucket(value)] += times;
    }

    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The least value of the bucket in which the part `rank` (0 to 1) of all values ends; 0 without values.
    #[must_use]
    pub fn percentile(&self, rank: f64) -> u64 {
        let total = self.total();
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
        let wanted = ((total as f64 * rank).ceil() as u64).max(1);
        let mut seen = 0;
        let found = self.counts.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        found.map_or(0, least)
    }

    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.percentile(0.001),
            p1: self.percentile(0.01),
            p5: self.percentile(0.05),
            p10: self.percentile(0.1),
            p50: self.percentile(0.5),
            p90: self.percentile(0.9),
            p99: self.percentile(0.99),
            p99_9: self.percentile(0.999),
        }
    }
}

fn bucket(value: u64) -> usize {
    let Some(power) = value.checked_ilog2() else { return 0 };
    // The two bits after the first.
    let step = if power < 2 { value << (2 - power) } else { value >> (power - 2) } & 3;
    power as usize * STEPS + usize::try_from(step).unwrap_or_default()
}

fn least(bucket: usize) -> u64 {
    let (power, step) = (bucket / STEPS, (bucket % STEPS) as u64);
    if power < 2 { (4 + step) >> (2 - power) } else { (4 + step) << (power - 2) }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} values, half of them up to {}, 99 % up to {}", self.samples, self.p50, self.p99)
    }
}

/// Several histograms, a line each.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart(Vec<(String, PercentileStats)>);

impl AsciiChart {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn add<T>(mut self, name: impl Into<String>, histogram: Histogram<T>) -> Self {
        self.0.push((name.into(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, of)| writeln!(f, "{name}: {of}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_lies_within_its_bucket_bounds() {
        for value in (0..1000).chain([u64::MAX / 3, u64::MAX]) {
            let bucket = bucket(value);
            assert!(least(bucket) <= value.max(1), "{value}");
            assert!(bucket + 1 == BUCKETS || least(bucket + 1) > value || value < 4, "{value}");
        }
    }

    #[test]
    fn percentiles_match_recorded_values() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile(0.5), 0);
        (1..=100).for_each(|value| histogram.record(value));
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p50, stats.p99), (100, 48, 96));
    }
}
