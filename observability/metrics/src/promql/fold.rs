//! Streaming statistics that take one value at a time. Aggregations fold across series with them, and `*_over_time`
//! along one series.

use std::cmp::Ordering;

use super::column::{ABSENT, present};

pub(super) trait Fold: Clone + Default {
    fn add(&mut self, value: f64);

    /// The result; `None` if no value was added.
    fn result(&self) -> Option<f64>;

    fn over(values: impl Iterator<Item = f64>) -> Option<f64> {
        let mut fold = Self::default();
        values.for_each(|value| fold.add(value));
        fold.result()
    }
}

/// A compensated sum (Kahan and Neumaier).
#[derive(Clone, Copy)]
pub(super) struct Sum {
    rounded: f64,
    lost: f64,
}

#[derive(Clone, Default)]
pub(super) struct Mean {
    sum: Sum,
    count: u32,
    /// The sum would have overflowed, and is kept in units of [`Mean::LARGE`].
    is_scaled: bool,
}

/// The population variance (Welford).
#[derive(Clone, Default)]
pub(super) struct Variance {
    count: f64,
    mean: Sum,
    squares: Sum,
}

#[derive(Clone, Default)]
pub(super) struct Count(u32);

/// The largest or the smallest value. NaN counts only if there is nothing else.
#[derive(Clone)]
pub(super) struct Extreme<const IS_MAX: bool>(f64);

pub(super) type Max = Extreme<true>;
pub(super) type Min = Extreme<false>;

impl Default for Sum {
    fn default() -> Self {
        Self { rounded: ABSENT, lost: 0.0 }
    }
}

impl Sum {
    pub fn total(&self) -> f64 {
        self.result().unwrap_or(0.0)
    }
}

impl Fold for Sum {
    fn add(&mut self, value: f64) {
        let before = present(self.rounded).unwrap_or(0.0);
        let (large, small) = if before.abs() >= value.abs() { (before, value) } else { (value, before) };
        self.rounded = large + small;
        self.lost = if self.rounded.is_infinite() { 0.0 } else { self.lost + ((large - self.rounded) + small) };
    }

    fn result(&self) -> Option<f64> {
        present(self.rounded).map(|rounded| rounded + self.lost)
    }
}

impl Mean {
    /// A power of two, so scaling is exact, and above any count.
    const LARGE: f64 = (1_u64 << 40) as f64;
}

impl Fold for Mean {
    fn add(&mut self, value: f64) {
        if !self.is_scaled && self.count > 0 && (self.sum.rounded + value).is_infinite() {
            self.sum = Sum { rounded: self.sum.rounded / Self::LARGE, lost: self.sum.lost / Self::LARGE };
            self.is_scaled = true;
        }
        self.sum.add(if self.is_scaled { value / Self::LARGE } else { value });
        self.count += 1;
    }

    fn result(&self) -> Option<f64> {
        let mean = self.sum.result()? / f64::from(self.count);
        Some(if self.is_scaled { mean * Self::LARGE } else { mean })
    }
}

impl Fold for Variance {
    fn add(&mut self, value: f64) {
        self.count += 1.0;
        let distance = value - self.mean.total();
        self.mean.add(distance / self.count);
        self.squares.add(distance * (value - self.mean.total()));
    }

    fn result(&self) -> Option<f64> {
        Some(self.squares.result()? / self.count)
    }
}

impl Fold for Count {
    fn add(&mut self, _: f64) {
        self.0 += 1;
    }

    fn result(&self) -> Option<f64> {
        (self.0 > 0).then_some(f64::from(self.0))
    }
}

impl<const IS_MAX: bool> Default for Extreme<IS_MAX> {
    fn default() -> Self {
        Self(ABSENT)
    }
}

impl<const IS_MAX: bool> Fold for Extreme<IS_MAX> {
    fn add(&mut self, value: f64) {
        if self.0.is_nan() || (IS_MAX && value > self.0) || (!IS_MAX && value < self.0) {
            self.0 = value;
        }
    }

    fn result(&self) -> Option<f64> {
        present(self.0)
    }
}

/// Ascending order, with NaN below every number.
pub(super) fn rising(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| b.is_nan().cmp(&a.is_nan()))
}

/// The result of any quantile if `share` is outside 0 to 1.
pub(super) fn beyond(share: f64) -> Option<f64> {
    (!(0.0..=1.0).contains(&share)).then_some(share * f64::INFINITY)
}

/// The `share`-quantile of `values`, interpolated between the two nearest ranks. It reorders `values`.
pub(super) fn quantile(share: f64, values: &mut [f64]) -> Option<f64> {
    let rank = share * values.len().checked_sub(1)? as f64;
    beyond(share).or_else(|| {
        let (_, lower, above) = values.select_nth_unstable_by(rank as usize, |a, b| rising(*a, *b));
        let upper = above.iter().copied().min_by(|a, b| rising(*a, *b)).filter(|_| rank.fract() > 0.0);
        Some(upper.map_or(*lower, |upper| *lower * (1.0 - rank.fract()) + upper * rank.fract()))
    })
}
