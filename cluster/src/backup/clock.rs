//! The leader's wall clock, as another server estimates it. All copies of a change then have nearly the same time.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use parking_lot::Mutex;
use pintle_base::clock;

use super::recorder::timestamp;

/// A larger difference between the wall clock and the monotonic clock is a jump, in milliseconds.
const JUMP_MILLIS: i64 = 1000;

#[derive(Default)]
pub(super) struct LeaderClock(Mutex<Option<Reading>>);

#[derive(Clone, Copy)]
struct Reading {
    /// Milliseconds by which the leader's clock is ahead.
    offset: i64,
    /// The leader's time at the instant `at`.
    millis: i64,
    at: clock::Instant,
    epoch: u64,
}

impl Reading {
    fn extrapolated(&self) -> i64 {
        self.millis.saturating_add(i64::try_from(self.at.elapsed().as_millis()).unwrap_or(i64::MAX))
    }
}

impl LeaderClock {
    /// Takes a measurement of the offset, or only notes the time if that failed. Returns the number of jumps so far, or
    /// `None` if the leader's clock is still unknown.
    pub fn adjust(&self, bounds: Option<RangeInclusive<i64>>) -> Option<u64> {
        let mut last = self.0.lock();
        let previous = last.map(|reading| reading.offset);
        let offset = match bounds {
            // Synchronized clocks are left alone, whatever the round trip.
            Some(bounds) if bounds.contains(&0) => 0,
            Some(bounds) => previous.unwrap_or(0).max(*bounds.start()).min(*bounds.end()),
            None => previous?,
        };

        let millis = own_millis().saturating_add(offset);
        let epoch = match *last {
            Some(reading) if reading.extrapolated().abs_diff(millis) > JUMP_MILLIS.unsigned_abs() => reading.epoch + 1,
            Some(reading) => reading.epoch,
            None => 0,
        };
        *last = Some(Reading { offset, millis, at: clock::now(), epoch });
        Some(epoch)
    }

    /// Unix milliseconds. Between two measurements it errs on the late side, because a change must never be stamped
    /// before its commit: the wall clock can be set back, and the monotonic one can miss a suspend.
    pub fn millis(&self) -> i64 {
        match *self.0.lock() {
            Some(reading) => own_millis().saturating_add(reading.offset).max(reading.extrapolated()),
            None => own_millis(),
        }
    }

    pub fn now(&self) -> Timestamp {
        timestamp(self.millis())
    }
}

/// Rounded up, so that a moment within the millisecond before a change does not include it.
fn own_millis() -> i64 {
    i64::try_from(clock::unix_millis()).unwrap_or(i64::MAX).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn clock_follows_the_leader_and_counts_jumps() {
        let clock = LeaderClock::default();
        assert_eq!(clock.adjust(None), None);

        let epoch = clock.adjust(Some(-HOUR - 10..=-HOUR + 10)).expect("measured");
        assert!((clock.millis() - own_millis() + HOUR).abs() < HOUR / 2);
        assert_eq!(clock.adjust(None), Some(epoch), "the offset stays while no leader responds");

        assert_eq!(clock.adjust(Some(0..=0)), Some(epoch + 1));
        assert!((clock.millis() - own_millis()).abs() < HOUR / 2);
    }
}
