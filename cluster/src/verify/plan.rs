//! When a server verifies the backups, and when it reports that they are unverified. Pure.
//!
//! Servers take turns by the clock. That needs no key in the store, which a standalone store does not have to offer.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::limits;

/// What a server remembers of its verifications, across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Record {
    /// When the schedule was turned on.
    pub since: Timestamp,
    /// When the last attempt began. It is stored first, so that an attempt which ends the server counts too.
    pub attempt: Option<Timestamp>,
    /// When the last successful attempt began.
    pub success: Option<Timestamp>,
    /// The attempts since then.
    pub failures: u32,
    /// Why the last finished attempt has failed.
    pub error: Option<String>,
}

impl Record {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { since: now, ..Self::default() }
    }

    pub(super) fn begin(&mut self, now: Timestamp) {
        self.attempt = Some(now);
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn finish(&mut self, error: Option<String>) {
        if error.is_none() {
            self.success = self.attempt;
            self.failures = 0;
        }
        self.error = error;
    }

    pub(super) fn is_due(&self, now: Timestamp, interval: Duration) -> bool {
        let pause = match self.failures {
            0 => interval,
            failures => limits::FIRST_RETRY.saturating_mul(2_u32.saturating_pow(failures - 1)).min(interval),
        };
        self.attempt.is_none_or(|attempt| distance(attempt, now) >= pause)
    }

    /// What `pintle status` and the alert report.
    pub(super) fn problem(&self, now: Timestamp, interval: Duration) -> Option<String> {
        if self.error.is_some() {
            return self.error.clone();
        }
        let last = self.success.unwrap_or(self.since);
        let allowed = interval.saturating_mul(2).saturating_add(limits::TIMEOUT);
        (distance(last, now) > allowed)
            .then(|| format!("it is overdue, with no test restore since {last:.0}; run `pintle backup verify`"))
    }
}

/// Whether the server at `position` among `servers` may begin now.
///
/// It may in the first half of its turn. Unless the interval is short, the second half is as long as a verification may
/// take, so two never overlap.
pub(super) fn is_turn(position: usize, servers: usize, now: Timestamp, interval: Duration) -> bool {
    if servers <= 1 {
        return true;
    }
    let servers = servers as u128;
    // A whole number of rounds, so that a server's turn has come again when its next verification is due.
    let rounds = (interval.as_millis() / (servers * 2 * limits::TIMEOUT.as_millis())).max(1);
    let turn = (interval.as_millis() / (servers * rounds)).max(2);
    let now = u128::try_from(now.as_millisecond()).unwrap_or(0);
    (now / turn) % servers == position as u128 && now % turn < turn / 2
}

/// How often a server checks whether to begin: several times in each of its turns.
pub(super) fn check_interval(servers: usize, interval: Duration) -> Duration {
    let checks = u32::try_from(servers).unwrap_or(u32::MAX).max(1).saturating_mul(8);
    (interval / checks).min(limits::CHECK_INTERVAL)
}

/// In either direction, so that a time from a clock that was far ahead does not stop the schedule.
fn distance(one: Timestamp, other: Timestamp) -> Duration {
    one.duration_since(other).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn minute(minutes: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + minutes * 60).expect("a time")
    }

    #[test]
    fn each_server_verifies_daily_and_no_two_overlap() {
        for servers in [1, 2, 3, 5, 7] {
            let mut records = vec![Record::new(minute(0)); servers];
            let mut starts = Vec::new();
            for now in (0..30 * 24 * 60).map(minute) {
                for (position, record) in records.iter_mut().enumerate() {
                    assert_eq!(record.problem(now, DAY), None, "{servers} servers");
                    if record.is_due(now, DAY) && is_turn(position, servers, now, DAY) {
                        record.begin(now);
                        record.finish(None);
                        starts.push(now);
                    }
                }
            }
            assert!((25 * servers..=30 * servers).contains(&starts.len()), "{} for {servers}", starts.len());
            assert!(starts.windows(2).all(|pair| distance(pair[0], pair[1]) >= limits::TIMEOUT), "{servers}");
        }
    }

    #[test]
    fn failed_or_interrupted_attempt_is_repeated_with_backoff() {
        let mut record = Record::new(minute(0));
        let mut starts = Vec::new();
        for now in 0..400 {
            if record.is_due(minute(now), DAY) {
                record.begin(minute(now));
                starts.push(now);
            }
        }
        assert_eq!(starts, [0, 10, 30, 70, 150, 310]);

        record.finish(Some("damaged".to_owned()));
        record.begin(minute(700));
        assert_eq!(record.problem(minute(701), DAY).as_deref(), Some("damaged"), "until an attempt succeeds");
        record.finish(None);
        assert_eq!((record.problem(minute(702), DAY), record.is_due(minute(2000), DAY)), (None, false));
    }

    #[test]
    fn verification_that_never_ends_is_overdue() {
        let mut record = Record::new(minute(0));
        record.begin(minute(48 * 60));
        assert_eq!(record.problem(minute(49 * 60), DAY), None);
        assert!(record.problem(minute(50 * 60), DAY).is_some_and(|text| text.contains("overdue")));
    }

    #[test]
    fn clock_that_was_far_ahead_does_not_stop_the_schedule() {
        let mut record = Record::new(minute(0));
        record.begin(minute(1_000_000));
        record.finish(None);
        assert!(record.is_due(minute(10), DAY));
    }
}
