//! The CEL cost model: static estimates from schemas before a rule is accepted, and runtime costs during evaluation.
//!
//! The numbers are upstream's. They decide which rules a CRD may have, so changing one breaks users.

mod charge;
mod estimate;
mod functions;

pub(crate) use charge::Charge;
pub(crate) use estimate::estimate;

/// The cost per character of traversing a string, and of a pattern.
pub(crate) const TRAVERSAL: f64 = 0.1;
pub(crate) const PATTERN: f64 = 0.25;
/// The cost of an authorization check: two fit into one evaluation.
pub(crate) const CHECK: u64 = 350_000;

/// A range of costs or sizes. Sums and products saturate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    pub min: u64,
    pub max: u64,
}

impl Estimate {
    pub(crate) const UNKNOWN: Self = Self { min: 0, max: u64::MAX };

    pub(crate) const fn exactly(value: u64) -> Self {
        Self { min: value, max: value }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub(crate) fn times(self, other: Self) -> Self {
        Self { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    /// Rounds up.
    pub(crate) fn scaled(self, factor: f64) -> Self {
        Self { min: scaled(self.min, factor), max: scaled(self.max, factor) }
    }

    /// The range that holds both.
    pub(crate) fn or(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

pub(crate) fn scaled(value: u64, factor: f64) -> u64 {
    // Conversions to integers saturate.
    (value as f64 * factor).ceil() as u64
}
