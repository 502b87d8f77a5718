//! The arithmetic of classic histograms: the buckets of one histogram at one step in, one value out.

use super::fold;

/// Counts that differ by less than this fraction of their sum differ only by rounding.
const ROUNDING: f64 = 1e-12;

#[derive(Clone, Copy)]
pub(super) struct Bucket {
    /// The label `le`.
    pub bound: f64,
    /// Observations up to the bound.
    pub count: f64,
}

/// `histogram_quantile`: the value below which `share` of the observations lie, interpolated linearly within a bucket.
///
/// `buckets` are in ascending order of their bounds, each bound once.
pub(super) fn quantile(buckets: &mut [Bucket], [share, _]: [f64; 2]) -> f64 {
    if let Some(value) = fold::beyond(share) {
        return value;
    }
    // Buckets are not scraped at one instant, and their rates are rounded, so a count can fall where it should rise.
    for index in 1..buckets.len() {
        let (below, count) = (buckets[index - 1].count, buckets[index].count);
        if count < below || (count - below).abs() < ROUNDING * (count.abs() + below.abs()) {
            buckets[index].count = below;
        }
    }
    let (Some(total), [finite @ .., _]) = (total(buckets), &*buckets) else { return f64::NAN };
    let rank = share * total;
    let (lower, upper) = match finite.iter().position(|bucket| bucket.count >= rank) {
        None => return finite.last().map_or(f64::NAN, |highest| highest.bound),
        Some(0) if finite[0].bound <= 0.0 => return finite[0].bound,
        Some(0) => (Bucket { bound: 0.0, count: 0.0 }, finite[0]),
        Some(index) => (finite[index - 1], finite[index]),
    };
    lower.bound + (upper.bound - lower.bound) * ((rank - lower.count) / (upper.count - lower.count))
}

/// `histogram_fraction`: the fraction of the observations between `from` and `to`.
pub(super) fn fraction(buckets: &mut [Bucket], [from, to]: [f64; 2]) -> f64 {
    match total(buckets) {
        Some(_) if from >= to => 0.0,
        Some(total) if from < to => (rank(buckets, to).min(total) - rank(buckets, from).min(total)) / total,
        _ => f64::NAN,
    }
}

/// The number of observations, if the histogram is complete and has any.
fn total(buckets: &[Bucket]) -> Option<f64> {
    buckets.last().filter(|last| last.bound == f64::INFINITY && last.count != 0.0).map(|last| last.count)
}

/// The number of observations up to `value`.
fn rank(buckets: &[Bucket], value: f64) -> f64 {
    let begins_at_zero = buckets.first().is_some_and(|first| first.bound > 0.0);
    let mut lower = Bucket { bound: if begins_at_zero { 0.0 } else { f64::NEG_INFINITY }, count: 0.0 };
    for upper in buckets {
        if value <= lower.bound {
            break;
        }
        if value < upper.bound && lower.bound.is_finite() {
            return lower.count + (upper.count - lower.count) * (value - lower.bound) / (upper.bound - lower.bound);
        }
        lower = *upper;
    }
    lower.count
}
