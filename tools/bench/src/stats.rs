//! Benchmark statistics: throughput, latency percentiles and resource usage of repeated requests.
//!
//! A percentile is always an observed value (nearest rank). Several runs are summarized by their median.

use std::time::Duration;

/// One request: its completion time since the start of the measurement, and its latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    pub at_ms: u32,
    pub took_us: u32,
}

impl Sample {
    /// Saturates at a little over an hour of latency, which no request reaches.
    pub fn new(at: Duration, took: Duration) -> Self {
        let most = |value: u128| u32::try_from(value).unwrap_or(u32::MAX);
        Self { at_ms: most(at.as_millis()), took_us: most(took.as_micros()) }
    }
}

/// The statistics of one kind of request: from one run, or the medians of several.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    /// CPU time of all members, per request.
    pub cpu_us: f64,
    /// CPU time of the benchmark client per request; it shares the members' cores.
    pub client_cpu_us: f64,
    /// Memory of all members.
    pub memory_mb: f64,
    pub disk_mb: f64,
    /// Log fsyncs of all members, which show that neither system gains speed by skipping them.
    pub syncs_per_second: f64,
}

impl Stats {
    /// Computes throughput and latencies from `samples`.
    pub fn of(samples: &[Sample], elapsed: Duration) -> Self {
        let mut took: Vec<u32> = samples.iter().map(|sample| sample.took_us).collect();
        took.sort_unstable();
        let [p50_ms, p99_ms, p999_ms] = [500, 990, 999].map(|permille| rank(&took, permille));
        let per_second = samples.len() as f64 / elapsed.as_secs_f64().max(1e-9);
        Self { per_second, p50_ms, p99_ms, p999_ms, ..Self::default() }
    }
}

/// Returns a percentile of sorted latencies, in milliseconds; zero if there are none.
fn rank(sorted: &[u32], permille: usize) -> f64 {
    let rank = (sorted.len() * permille).div_ceil(1000).max(1);
    sorted.get(rank - 1).map_or(0.0, |us| f64::from(*us) / 1e3)
}

/// A column of the request tables: heading, JSON key, decimals and accessor.
pub type Column = (&'static str, &'static str, usize, fn(&Stats) -> f64);
pub const COLUMNS: [Column; 9] = [
    ("req/s", "per_second", 0, |stats| stats.per_second),
    ("p50 ms", "p50_ms", 2, |stats| stats.p50_ms),
    ("p99 ms", "p99_ms", 2, |stats| stats.p99_ms),
    ("p99.9 ms", "p999_ms", 2, |stats| stats.p999_ms),
    ("CPU us", "cpu_us_per_request", 1, |stats| stats.cpu_us),
    ("client us", "client_cpu_us_per_request", 1, |stats| stats.client_cpu_us),
    ("MB memory", "memory_mb", 0, |stats| stats.memory_mb),
    ("MB disk", "disk_mb", 0, |stats| stats.disk_mb),
    ("fsync/s", "fsyncs_per_second", 0, |stats| stats.syncs_per_second),
];

/// Returns the median: the upper one for an even count, and `None` for no values.
pub fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// Returns the median of each statistic over the runs.
pub fn medians(runs: &[Stats]) -> Option<Stats> {
    let of = |value: fn(&Stats) -> f64| median(runs.iter().map(value));
    Some(Stats {
        per_second: of(|stats| stats.per_second)?,
        p50_ms: of(|stats| stats.p50_ms)?,
        p99_ms: of(|stats| stats.p99_ms)?,
        p999_ms: of(|stats| stats.p999_ms)?,
        cpu_us: of(|stats| stats.cpu_us)?,
        client_cpu_us: of(|stats| stats.client_cpu_us)?,
        memory_mb: of(|stats| stats.memory_mb)?,
        disk_mb: of(|stats| stats.disk_mb)?,
        syncs_per_second: of(|stats| stats.syncs_per_second)?,
    })
}

/// Returns `ours / theirs`, or `None` if that is not a positive, finite number.
pub fn ratio(ours: f64, theirs: f64) -> Option<f64> {
    let ratio = ours / theirs;
    (ratio.is_finite() && ratio > 0.0).then_some(ratio)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_seen() {
        let took = |us| Sample { at_ms: 0, took_us: us };
        let samples: Vec<Sample> = (1..=2000).rev().map(took).collect();
        let stats = Stats::of(&samples, Duration::from_secs(4));
        assert_eq!((stats.per_second, stats.p50_ms, stats.p99_ms, stats.p999_ms), (500.0, 1.0, 1.98, 1.998));
        assert_eq!(Stats::of(&[], Duration::from_secs(1)).p99_ms, 0.0);
        assert_eq!(Stats::of(&[took(7)], Duration::from_secs(1)).p999_ms, 0.007);
    }

    #[test]
    fn the_median_of_each_figure_is_taken_by_itself() {
        let run = |per_second, p99_ms| Stats { per_second, p99_ms, ..Stats::default() };
        let middle = medians(&[run(3.0, 1.0), run(1.0, 9.0), run(2.0, 5.0)]).expect("stats");
        assert_eq!((middle.per_second, middle.p99_ms), (2.0, 5.0));
        assert!(medians(&[]).is_none());
    }

    #[test]
    fn a_ratio_to_nothing_is_no_ratio() {
        assert_eq!(ratio(1.0, 2.0), Some(0.5));
        assert_eq!(ratio(1.0, 0.0), None);
        assert_eq!(ratio(0.0, 1.0), None);
        assert_eq!(ratio(f64::NAN, 1.0), None);
    }

    #[test]
    fn times_beyond_what_a_sample_holds_stay_the_largest() {
        let hours = Duration::from_secs(100 * 3600);
        assert_eq!(Sample::new(hours, hours).took_us, u32::MAX);
    }
}
