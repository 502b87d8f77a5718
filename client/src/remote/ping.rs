//! The adjustable interval at which an idle connection is pinged.
//!
//! The HTTP/2 library fixes its keep-alive interval at the start, before the server has reported how many clients it
//! has. So it gets a timer that runs late by the difference. Always holds: the interval is at least
//! [`limits::KEEP_ALIVE_INTERVAL`], and at most [`limits::TIMEOUT_FACTOR_MAX`] times that.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

use crate::limits;

/// The timer that implements the ping interval. Cheap to clone; clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct PingTimer {
    /// Number of default intervals to skip.
    skipped: Arc<AtomicU32>,
}

impl PingTimer {
    pub fn set(&self, beat: Duration) {
        let times = u32::try_from(beat.as_millis() / limits::KEEP_ALIVE_INTERVAL.as_millis()).unwrap_or(u32::MAX);
        self.skipped.store(times.clamp(1, limits::TIMEOUT_FACTOR_MAX) - 1, Ordering::Relaxed);
    }

    /// The interval as a multiple of the default.
    pub fn times(&self) -> u32 {
        self.skipped.load(Ordering::Relaxed) + 1
    }

    pub fn interval(&self) -> Duration {
        limits::KEEP_ALIVE_INTERVAL * self.times()
    }

    fn late(&self) -> Duration {
        self.interval() - limits::KEEP_ALIVE_INTERVAL
    }
}

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep(duration + self.late())
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        TokioTimer::new().sleep_until(deadline + self.late())
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        TokioTimer::new().reset(sleep, deadline + self.late());
    }
}
