//! The clock of lease deadlines. It counts only time in which clients could renew their leases.
//!
//! Always holds: it never runs faster than real time, so a deadline on it is never early.

use std::time::Duration;

use pintle_base::clock::{self, Instant};

use crate::limits;

#[derive(Default)]
pub(super) struct LeaseClock {
    /// The reading at the last tick.
    elapsed: Duration,
    /// The time of the last tick; `None` while the clock is stopped.
    ticked: Option<Instant>,
}

impl LeaseClock {
    /// A long gap since the last tick means that the process was paused. It then cannot know whether there was a leader.
    pub fn now(&self) -> Duration {
        self.elapsed + self.ticked.map_or(Duration::ZERO, |ticked| ticked.elapsed().min(limits::LEASE_CLOCK_GAP))
    }

    pub fn tick(&mut self) {
        self.set_running(self.ticked.is_some());
    }

    pub fn set_running(&mut self, running: bool) {
        *self = Self { elapsed: self.now(), ticked: running.then(clock::now) };
    }
}
