//! Times a read, without the time for which its thread waits for a core: a busy machine makes no read large.

use std::time::Duration;

use pintle_base::clock::{self, Instant};
use pintle_base::priority::CoreTime;

/// Valid only on the thread that started it.
pub(super) struct Stopwatch {
    began: Instant,
    /// How long the thread had waited for a core by then.
    waited: Duration,
}

impl Stopwatch {
    pub fn start() -> Self {
        let waited = CoreTime::own().waited;
        Self { began: clock::now(), waited }
    }

    pub fn has_reached(&self, limit: Duration) -> bool {
        self.has_reached_with(limit, || CoreTime::own().waited)
    }

    /// `waited` costs system calls, so the clock is checked first.
    fn has_reached_with(&self, limit: Duration, waited: impl FnOnce() -> Duration) -> bool {
        let elapsed = self.began.elapsed();
        elapsed >= limit && elapsed.saturating_sub(waited().saturating_sub(self.waited)) >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_core_does_not_count() {
        let second = Duration::from_secs(1);
        let stopwatch = Stopwatch::start();
        clock::sleep(second * 3).await;

        assert!(stopwatch.has_reached_with(second, || stopwatch.waited + second));
        assert!(!stopwatch.has_reached_with(second, || stopwatch.waited + second * 3));
    }
}
