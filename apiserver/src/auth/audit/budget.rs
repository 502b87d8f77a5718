//! Each tenant's budget of retained audit events, as a token bucket. Pure.
//!
//! The archive deletes its oldest events when it is full. Events beyond a budget therefore go to a second archive, where
//! a flood displaces only other floods.

use std::collections::HashMap;

use pintle_base::clock::Instant;

use super::limits::{BUDGET_BYTES, BUDGET_BYTES_PER_SECOND, BUDGET_NOTICE, BUDGETS};

#[derive(Default)]
pub(super) struct Budgets {
    tenants: HashMap<String, Bucket>,
    swept: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Charge {
    Within,
    /// Beyond the budget, and this has not been reported recently.
    NewlyExceeded,
    Exceeded,
}

struct Bucket {
    bytes: u64,
    charged: Instant,
    reported: Option<Instant>,
}

impl Budgets {
    pub fn charge(&mut self, mut tenant: String, bytes: u64, now: Instant) -> Charge {
        if self.swept.is_none_or(|swept| now - swept >= BUDGET_NOTICE) {
            self.tenants.retain(|_, bucket| bucket.available(now) < BUDGET_BYTES);
            self.swept = Some(now);
        }
        if self.tenants.len() >= BUDGETS && !self.tenants.contains_key(&tenant) {
            tenant.clear();
        }

        let bucket = self.tenants.entry(tenant).or_insert(Bucket { bytes: BUDGET_BYTES, charged: now, reported: None });
        if let Some(left) = bucket.available(now).checked_sub(bytes) {
            bucket.bytes = left;
            bucket.charged = now;
            return Charge::Within;
        }
        if bucket.reported.is_some_and(|reported| now - reported < BUDGET_NOTICE) {
            return Charge::Exceeded;
        }
        bucket.reported = Some(now);
        Charge::NewlyExceeded
    }
}

impl Bucket {
    fn available(&self, now: Instant) -> u64 {
        let refill = (now - self.charged).as_millis() as u64 * BUDGET_BYTES_PER_SECOND / 1000;
        (self.bytes + refill).min(BUDGET_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pintle_base::clock;

    use super::*;

    #[test]
    fn budget_is_exact_refills_and_spares_other_tenants() {
        let mut budgets = Budgets::default();
        let start = clock::now();
        let mut charge =
            |tenant: &str, bytes, seconds| budgets.charge(tenant.into(), bytes, start + Duration::from_secs(seconds));

        assert_eq!(charge("a", BUDGET_BYTES - 1, 0), Charge::Within);
        assert_eq!(charge("a", 1, 0), Charge::Within);
        assert_eq!(charge("a", 1, 0), Charge::NewlyExceeded);
        assert_eq!(charge("a", 1, 0), Charge::Exceeded);
        assert_eq!(charge("b", BUDGET_BYTES, 0), Charge::Within);
        assert_eq!(charge("a", BUDGET_BYTES_PER_SECOND, 1), Charge::Within);
        assert_eq!(charge("a", BUDGET_BYTES, BUDGET_NOTICE.as_secs()), Charge::NewlyExceeded);
    }

    #[test]
    fn number_of_budgets_is_bounded_and_idle_ones_expire() {
        let mut budgets = Budgets::default();
        let start = clock::now();
        for tenant in 0..2 * BUDGETS {
            budgets.charge(tenant.to_string(), 1, start);
        }
        assert_eq!(budgets.tenants.len(), BUDGETS + 1);

        budgets.charge("late".into(), 1, start + BUDGET_NOTICE);
        assert_eq!(budgets.tenants.len(), 1);
    }
}
