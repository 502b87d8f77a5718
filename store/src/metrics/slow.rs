//! Log lines about slow operations: a few each second, however many are slow, so that logging does not slow them
//! further.

use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};

use crate::limits;

/// Operations of one kind with a time limit.
pub(crate) struct Slow {
    limit: Duration,
    second: Mutex<Second>,
}

#[derive(Default)]
struct Second {
    began: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Slow {
    pub fn new(limit: Duration) -> Self {
        Self { limit, second: Mutex::default() }
    }

    /// Whether an operation that `took` this long was slow. If so, calls `log` with the limit and the number of slow
    /// operations not logged before, unless this second had enough lines.
    pub fn observe(&self, took: Duration, log: impl FnOnce(Duration, u64)) -> bool {
        if took <= self.limit {
            return false;
        }
        if let Some(suppressed) = self.turn(clock::now()) {
            log(self.limit, suppressed);
        }
        true
    }

    fn turn(&self, now: Instant) -> Option<u64> {
        let mut second = self.second.lock();
        if second.began.is_none_or(|began| now.saturating_duration_since(began) >= Duration::from_secs(1)) {
            (second.began, second.logged) = (Some(now), 0);
        }
        if second.logged == limits::SLOW_LOG_LINES {
            second.suppressed += 1;
            return None;
        }
        second.logged += 1;
        Some(std::mem::take(&mut second.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_log_is_rate_limited_and_counts_suppressed_lines() {
        let slow = Slow::new(Duration::from_millis(10));
        let mut logged = Vec::new();
        assert!(!slow.observe(Duration::from_millis(10), |_, _| panic!("it was not slow")));
        let now = clock::now();
        for _ in 0..limits::SLOW_LOG_LINES + 5 {
            logged.extend(slow.turn(now));
        }
        assert_eq!(logged, vec![0; limits::SLOW_LOG_LINES as usize]);
        assert_eq!(slow.turn(now + Duration::from_secs(1)), Some(5));
        assert!(slow.observe(Duration::from_millis(11), |limit, _| assert_eq!(limit, Duration::from_millis(10))));
    }
}
