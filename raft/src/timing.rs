//! This member's election timeout, which follows from what it measures (docs/internals/adr/0062). The configured values
//! are the minimum.
//!
//! Always holds: members choose different timeouts, so only availability may depend on them, never safety.

use std::time::Duration;

use pintle_base::clock::Instant;

use crate::limits;

/// Heartbeats to a follower are a round trip apart at least, and a leader's newest response is up to two round trips
/// old. The timeout allows for twice that.
const ROUND_TRIPS: u32 = 4;

/// The configured timing, the measurements, and the last contact with a leader. Pure: callers pass the time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub heartbeat: Duration,
    election_min: Duration,
    election_max: Duration,
    /// To the leader, or to the farthest member of the nearest quorum if that is longer.
    pub round_trip: Duration,
    /// The longest recent gap between two messages of one leader, and when it ended. Gaps show what round trips miss:
    /// retransmissions, and a leader that is short of CPU.
    longest_gap: Option<(Duration, Instant)>,
    /// The term and the time of the last message from a leader.
    contact: Option<(u64, Instant)>,
}

impl Timing {
    pub fn new(heartbeat: Duration, election_min: Duration, election_max: Duration) -> Self {
        Self { heartbeat, election_min, election_max, round_trip: Duration::ZERO, longest_gap: None, contact: None }
    }

    pub fn configured_timeout(&self) -> Duration {
        self.election_min + self.election_max
    }

    /// The shortest silence of the leader after which this member campaigns. A leader that has not heard from a quorum
    /// for as long stops acting as one.
    pub fn timeout(&self) -> Duration {
        let gap = self.longest_gap.map_or(Duration::ZERO, |(gap, _)| gap);
        let measured = (self.round_trip * ROUND_TRIPS).max(gap * 2);
        measured.min(limits::ELECTION_TIMEOUT_MAX).max(self.configured_timeout())
    }

    /// The time in transit of a follower's write or read: one round trip to the leader, and one from there to a quorum.
    pub fn forwarding_time(&self) -> Duration {
        self.round_trip * 2
    }

    /// How long before the timeout a pre-vote begins, so that the election can start when the timeout expires.
    pub fn pre_vote_lead(&self) -> Duration {
        self.round_trip.min(self.timeout() / ROUND_TRIPS)
    }

    /// Records a message from the leader of `term`.
    pub fn record_contact(&mut self, term: u64, now: Instant) {
        let Some((previous_term, previous)) = self.contact.replace((term, now)) else { return };
        let gap = now.saturating_duration_since(previous);
        // A much longer gap was an outage, and says nothing about normal operation.
        if previous_term != term || gap >= self.timeout() * 2 {
            return;
        }

        self.forget_old_gap(now);
        let gap = gap.min(self.timeout());
        if self.longest_gap.is_none_or(|(longest, _)| gap >= longest) {
            self.longest_gap = Some((gap, now));
        }
    }

    /// Moves the last contact with the leader of `term`, without counting a gap.
    pub fn extend_contact(&mut self, term: u64, now: Instant) {
        if self.contact.is_some_and(|(last_term, _)| last_term == term) {
            self.contact = Some((term, now));
        }
    }

    /// Halves a gap that has not recurred.
    pub fn forget_old_gap(&mut self, now: Instant) {
        if let Some((gap, at)) = self.longest_gap
            && now.saturating_duration_since(at) >= limits::GAP_HALF_LIFE
        {
            self.longest_gap = Some((gap / 2, now));
        }
    }

    pub fn last_contact(&self) -> Option<Instant> {
        self.contact.map(|(_, at)| at)
    }

    /// Whether a leader was heard so recently that this member refuses pre-votes. That ends well before its own
    /// timeout, because the candidate may have heard the leader's last heartbeat but one.
    pub fn hears_leader(&self, now: Instant) -> bool {
        let refusing = self.timeout() * 2 / 3 - self.pre_vote_lead() / 2;
        self.last_contact().is_some_and(|at| now < at + refusing)
    }

    /// When this member campaigns unless a leader is heard again. `random` is in `0.0..1.0`.
    pub fn silence_deadline(&self, random: f64) -> Option<Instant> {
        let spread = self.election_max.saturating_sub(self.election_min);
        self.last_contact().map(|at| at + self.timeout() + spread.mul_f64(random))
    }

    /// How long this member leaves an election to finish before it starts another. `failed` counts the elections that
    /// have produced no leader.
    pub fn retry_delay(&self, sync: Duration, failed: u32, random: f64) -> Duration {
        let least = self.election_min.max(self.round_trip * 2 + sync * 2);
        let spread = self.election_max.saturating_sub(self.election_min).max(self.round_trip * 2);

        let limit = (limits::ELECTION_TIMEOUT_MAX / 2).max(self.election_max);
        let backed_off = |delay: Duration| delay.saturating_mul(2u32.saturating_pow(failed)).min(limit);
        backed_off(least) + backed_off(spread).mul_f64(random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn server() -> Timing {
        Timing::new(MS * 100, MS * 160, MS * 320)
    }

    #[test]
    fn timeout_follows_round_trip_between_configured_value_and_limit() {
        for (round_trip, timeout) in [(0, 480), (60, 480), (250, 1000), (60_000, 5000)] {
            assert_eq!(Timing { round_trip: MS * round_trip, ..server() }.timeout(), MS * timeout);
        }
        assert_eq!(Timing::new(MS, MS * 4000, MS * 7000).timeout(), MS * 11_000);
    }

    #[test]
    fn late_heartbeat_raises_timeout_for_a_while_but_outage_does_not() {
        let start = Instant::now();
        let mut timing = server();
        let mut timeout_after = |term, millis| {
            timing.record_contact(term, start + MS * millis);
            timing.timeout().as_millis()
        };
        assert_eq!([timeout_after(1, 0), timeout_after(1, 100)], [480, 480]);
        assert_eq!(timeout_after(1, 5000), 480, "a partition");
        assert_eq!(timeout_after(2, 5400), 480, "a failover");
        assert_eq!(timeout_after(2, 5800), 800);

        timing.forget_old_gap(start + MS * 5800 + limits::GAP_HALF_LIFE);
        assert_eq!(timing.timeout(), MS * 480);
    }

    #[test]
    fn retry_delay_covers_syncs_and_backs_off_to_a_limit() {
        let delay = |sync, failed| server().retry_delay(MS * sync, failed, 0.0).as_millis();
        assert_eq!([delay(1, 0), delay(1, 1), delay(1, 2), delay(1, u32::MAX)], [160, 320, 640, 2500]);
        assert_eq!(delay(700, 0), 1400);
    }
}
