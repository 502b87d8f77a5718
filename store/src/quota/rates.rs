//! Per-user rate limits on this member, as token buckets.
//!
//! A request needs a positive bucket, and is charged with its actual cost afterwards. A bucket may therefore become
//! negative; requests are then rejected until it has refilled. No request waits.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_proto::store_v1::UserQuota;

use crate::limits;

#[derive(Default)]
pub(crate) struct Rates {
    users: Mutex<HashMap<String, Arc<Account>>>,
}

/// The buckets of a user.
pub(crate) struct Account(Mutex<Buckets>);

struct Buckets {
    quota: UserQuota,
    requests: f64,
    bytes: f64,
    filled: Instant,
}

impl Rates {
    /// Admits a request of a user and returns the account for its bytes; `None` if the user exceeded its rate.
    pub fn admit(&self, quota: &UserQuota) -> Option<Arc<Account>> {
        let account = {
            let mut users = self.users.lock();
            if users.len() >= limits::QUOTAS * 2 {
                // Some users may have no quota any more. The others begin again with full buckets.
                users.clear();
            }
            Arc::clone(users.entry(quota.user.clone()).or_insert_with(|| Arc::new(Account::new(quota))))
        };
        account.admit(quota).then_some(account)
    }
}

/// The capacity of a bucket. Exact up to 2^53 per second.
#[allow(clippy::cast_precision_loss)]
fn size(limit: Option<u64>) -> f64 {
    limit.map_or(f64::INFINITY, |limit| limit as f64)
}

impl Account {
    fn new(quota: &UserQuota) -> Self {
        let (requests, bytes) = (size(quota.requests), size(quota.bytes));
        Self(Mutex::new(Buckets { quota: quota.clone(), requests, bytes, filled: clock::now() }))
    }

    fn admit(&self, quota: &UserQuota) -> bool {
        let mut buckets = self.0.lock();
        if buckets.quota != *quota {
            let (requests, bytes) = (size(quota.requests), size(quota.bytes));
            *buckets = Buckets { quota: quota.clone(), requests, bytes, filled: clock::now() };
        }
        let now = clock::now();
        let seconds = now.duration_since(buckets.filled).as_secs_f64();
        let (requests, bytes) = (size(quota.requests), size(quota.bytes));
        // A bucket saves up at most one second. A limit of zero never fills.
        buckets.requests = (buckets.requests + requests.min(f64::MAX) * seconds).min(requests);
        buckets.bytes = (buckets.bytes + bytes.min(f64::MAX) * seconds).min(bytes);
        buckets.filled = now;
        if buckets.requests < 1.0 || buckets.bytes <= 0.0 {
            return false;
        }
        buckets.requests -= 1.0;
        true
    }

    /// Charges the bytes of a request or a response.
    #[allow(clippy::cast_precision_loss)]
    pub fn take(&self, bytes: usize) {
        self.0.lock().bytes -= bytes as f64;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn quota(requests: Option<u64>, bytes: Option<u64>) -> UserQuota {
        UserQuota { user: "u".to_owned(), requests, bytes }
    }

    fn admitted(rates: &Rates, quota: &UserQuota, tries: usize) -> usize {
        (0..tries).filter(|_| rates.admit(quota).is_some()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_admitted_at_rate_with_one_second_burst() {
        let (rates, quota) = (Rates::default(), quota(Some(10), None));
        assert_eq!(admitted(&rates, &quota, 50), 10);
        clock::sleep(Duration::from_millis(300)).await;
        assert_eq!(admitted(&rates, &quota, 50), 3);
        clock::sleep(Duration::from_secs(60)).await;
        assert_eq!(admitted(&rates, &quota, 50), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn byte_overdraft_blocks_user_until_repaid() {
        let (rates, quota) = (Rates::default(), quota(None, Some(1000)));
        rates.admit(&quota).expect("there is something").take(3500);
        clock::sleep(Duration::from_millis(2400)).await;
        assert!(rates.admit(&quota).is_none());
        clock::sleep(Duration::from_millis(200)).await;
        assert_eq!(admitted(&rates, &quota, 5), 5, "only bytes are limited");
    }

    #[tokio::test(start_paused = true)]
    async fn changed_quota_applies_immediately_and_zero_admits_nothing() {
        let rates = Rates::default();
        assert_eq!(admitted(&rates, &quota(Some(1), None), 5), 1);
        assert_eq!(admitted(&rates, &quota(Some(3), None), 5), 3);
        assert_eq!(admitted(&rates, &quota(Some(0), None), 5), 0);
        let other = UserQuota { user: "v".to_owned(), ..quota(Some(1), None) };
        assert_eq!(admitted(&rates, &other, 5), 1);
    }
}
