//! Limits the log lines about refused connections, which a client can cause as fast as it reconnects.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};

use crate::limits;

/// Internal. Admits one log line for each sender and reason in a period, and a bounded number in all.
#[doc(hidden)]
#[derive(Default)]
pub struct LogThrottle(Mutex<Period>);

#[derive(Default)]
struct Period {
    began: Option<Instant>,
    logged: BTreeSet<u64>,
}

impl LogThrottle {
    /// Whether to log this refusal. Digits in `reason` do not count: that for an expired certificate has the time.
    pub fn admits(&self, sender: impl Hash, reason: &str) -> bool {
        let mut hasher = DefaultHasher::new();
        sender.hash(&mut hasher);
        reason.replace(char::is_numeric, "").hash(&mut hasher);

        let mut period = self.0.lock();
        if period.began.is_none_or(|began| began.elapsed() >= limits::REFUSAL_LOG_PERIOD) {
            *period = Period { began: Some(clock::now()), logged: BTreeSet::new() };
        }
        period.logged.len() < limits::REFUSAL_LOG_LINES && period.logged.insert(hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_refusals_are_logged_once_in_a_period() {
        let throttle = LogThrottle::default();
        assert!(throttle.admits("a", "expired 9 seconds ago"));
        assert!(!throttle.admits("a", "expired 10 seconds ago"));
        assert!(throttle.admits("a", "revoked"));
        let others = (0..1000).filter(|sender| throttle.admits(*sender, "revoked")).count();
        assert_eq!(others, limits::REFUSAL_LOG_LINES - 2);

        clock::sleep(limits::REFUSAL_LOG_PERIOD).await;
        assert!(throttle.admits("a", "revoked"));
    }
}
