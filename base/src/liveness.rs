//! The clock by which the silence of nodes is measured. It stands still while the control plane is overloaded.
//!
//! A heartbeat that waits in a server's queues looks like one that was never sent. If that time counted, an overloaded
//! control plane would mark healthy nodes NotReady, and the writes that follow would overload it further.
//!
//! Invariant: the clock never goes back, and never runs faster than the monotonic clock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{self, Instant};

/// The interval at which overload is checked.
const TICK: Duration = Duration::from_secs(1);
/// If two checks are further apart than this, the process was paused or starved.
const STALL: Duration = Duration::from_secs(2);
/// After a stall, the clock stays paused for as long again, up to this: the time that agents take to reconnect.
const RECOVERY: Duration = Duration::from_secs(10);

/// Runs like the monotonic clock unless [`LivenessClock::monitor`] pauses it. Cheap to clone; clones share their state.
#[derive(Clone, Debug, Default)]
pub struct LivenessClock(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The total time for which the clock has stood still.
    behind: Duration,
    /// The monotonic time at which it stops, unless the monitor extends it.
    limit: Option<Instant>,
    /// When the monitor began the current pause.
    paused_since: Option<Instant>,
}

impl State {
    fn counted(&self, now: Instant) -> Instant {
        self.limit.map_or(now, |limit| limit.min(now))
    }

    fn set_limit(&mut self, now: Instant, limit: Option<Instant>) {
        self.behind += now - self.counted(now);
        self.limit = limit;
    }
}

impl LivenessClock {
    /// The time now. It is comparable only with other readings of this clock.
    pub fn now(&self) -> Instant {
        let state = self.0.lock();
        state.counted(clock::now()) - state.behind
    }

    /// Returns how long to sleep before checking again whether `remaining` has passed on this clock.
    pub fn delay(&self, remaining: Duration) -> Duration {
        let is_paused = self.0.lock().limit.is_some_and(|limit| limit <= clock::now());
        if is_paused { remaining.max(TICK) } else { remaining }
    }

    /// The duration of the current pause; zero if the clock runs.
    pub fn paused_for(&self) -> Duration {
        self.0.lock().paused_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Pauses the clock while `is_overloaded` returns true or this process stalls. Runs until dropped, once per clock.
    pub async fn monitor<F: Future<Output = bool>>(&self, is_overloaded: impl Fn() -> F) {
        let _resume = Resume(self);
        let (mut checked, mut recovered) = (clock::now(), clock::now());
        loop {
            let is_overloaded = is_overloaded().await;
            let now = clock::now();
            let gap = now - std::mem::replace(&mut checked, now);
            if gap > STALL {
                recovered = recovered.max(now + (gap - TICK).min(RECOVERY));
            }
            let pauses = is_overloaded || now < recovered;
            let paused_since = {
                let mut state = self.0.lock();
                state.set_limit(now, Some(if pauses { now } else { now + STALL }));
                let before = state.paused_since;
                state.paused_since = pauses.then(|| before.unwrap_or(now));
                before
            };
            match (pauses, paused_since) {
                (true, None) => {
                    let reason = if is_overloaded { "a server is overloaded" } else { "this server has stalled" };
                    tracing::warn!(reason, "node failure detection is paused");
                }
                (false, Some(since)) => tracing::info!(paused = ?now - since, "node failure detection has resumed"),
                (true, Some(_)) | (false, None) => (),
            }
            clock::sleep(TICK).await;
        }
    }
}

struct Resume<'a>(&'a LivenessClock);

impl Drop for Resume<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.set_limit(clock::now(), None);
        state.paused_since = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Returns the whole seconds that `liveness` counts during `wait`.
    async fn counted(liveness: &LivenessClock, wait: impl Future<Output = ()>) -> u64 {
        let before = liveness.now();
        wait.await;
        (liveness.now() - before).as_secs_f64().round() as u64
    }

    #[tokio::test(start_paused = true)]
    async fn overload_and_stalls_do_not_count() {
        static IS_OVERLOADED: AtomicBool = AtomicBool::new(false);
        let (liveness, seconds) = (LivenessClock::default(), Duration::from_secs);
        let monitor = tokio::spawn({
            let liveness = liveness.clone();
            async move { liveness.monitor(|| async { IS_OVERLOADED.load(Ordering::Relaxed) }).await }
        });
        assert_eq!(counted(&liveness, clock::sleep(Duration::from_millis(30_100))).await, 30);
        assert_eq!(liveness.delay(Duration::ZERO), Duration::ZERO);

        assert_eq!(counted(&liveness, tokio::time::advance(seconds(300))).await, 2);
        assert_eq!(counted(&liveness, clock::sleep(seconds(9))).await, 0, "agents get time to reconnect");
        assert_eq!(counted(&liveness, clock::sleep(Duration::from_millis(6100))).await, 5);

        IS_OVERLOADED.store(true, Ordering::Relaxed);
        assert_eq!(counted(&liveness, clock::sleep(seconds(300))).await, 1);
        assert_eq!(liveness.delay(Duration::ZERO), TICK);
        assert_eq!(liveness.paused_for().as_secs(), 299);

        monitor.abort();
        assert!(monitor.await.is_err());
        assert_eq!(liveness.paused_for(), Duration::ZERO);
        assert_eq!(counted(&liveness, clock::sleep(seconds(30))).await, 30);
    }
}
