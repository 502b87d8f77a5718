//! Cuts the store's changes into segments, and decides which moments each can vouch for. Pure.
//!
//! A change is stamped when it arrives, which is never before its commit but may be long after it. A [`Mark`] bounds
//! that delay. Invariant: for every moment in a segment's span, the changes that are stamped up to it give a state that
//! the cluster had at most [`limits::RECORDING_LAG`] earlier. All times are Unix milliseconds by the leader's clock.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use pintle_backup::changes::Change;
use pintle_backup::name::{Origin, SegmentName};

use crate::limits;

/// A linearizable read: every change that was committed before `started` has at most this revision.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    pub started: i64,
    pub revision: i64,
    /// Changes whenever the clock jumps, also to that of a new leader.
    pub clock_epoch: u64,
}

/// A segment that is ready to be written.
#[derive(Debug)]
pub struct Segment {
    pub name: SegmentName,
    pub payload: Vec<u8>,
}

/// The moments that the marks so far prove.
#[derive(Clone, Copy, Debug)]
struct Coverage {
    /// The first one that is in no segment yet.
    from: i64,
    until: i64,
    last_mark: Mark,
}

#[derive(Debug)]
pub struct Recorder {
    origin: Origin,
    /// The last revision in a closed segment, and the last one received.
    closed_revision: i64,
    revision: i64,
    /// The last revision with a recorded change. Others, such as heartbeats, do not alter the restored state.
    changed_revision: i64,
    payload: Vec<u8>,
    /// The latest time seen since the coverage began. Stamps never fall behind it, even if the clock does.
    latest: i64,
    /// When the open segment is to be closed.
    deadline: i64,
    coverage: Option<Coverage>,
    /// A mark whose revision has not arrived yet.
    awaited: Option<Mark>,
    closed: VecDeque<Segment>,
}

impl Recorder {
    /// Records the changes after `revision`.
    pub fn new(origin: Origin, revision: i64, now: i64) -> Self {
        Self {
            origin,
            closed_revision: revision,
            revision,
            changed_revision: revision,
            payload: Vec::new(),
            latest: now,
            deadline: now + millis(limits::SEGMENT_IDLE_INTERVAL),
            coverage: None,
            awaited: None,
            closed: VecDeque::new(),
        }
    }

    /// The last revision received.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Takes the changes up to `revision`, and stamps them.
    pub fn receive(&mut self, changes: impl IntoIterator<Item = Change>, revision: i64, now: i64) {
        self.latest = self.latest.max(now);
        for mut change in changes {
            change.millis = self.latest;
            change.encode(&mut self.payload);
            self.changed_revision = change.revision;
            self.close_soon(now);
        }
        self.revision = self.revision.max(revision);

        if let Some(mark) = self.awaited.take() {
            self.mark(mark, now);
        }
        if self.payload.len() >= limits::SEGMENT_BYTES {
            self.close(now);
        }
    }

    pub fn mark(&mut self, mark: Mark, now: i64) {
        if mark.revision > self.revision {
            // An earlier mark is reached first. Replaced by each later one, it might never be.
            self.awaited = Some(self.awaited.unwrap_or(mark));
            return;
        }
        let until = mark.started + millis(limits::RECORDING_LAG);
        if now > until || now < mark.started {
            return;
        }

        // Without a change, the state was the same all the time, however long there was no mark.
        let continued = self.coverage.filter(|coverage| {
            let is_unchanged = self.changed_revision <= coverage.last_mark.revision;
            coverage.last_mark.clock_epoch == mark.clock_epoch && (now <= coverage.until || is_unchanged)
        });
        let from = match continued {
            Some(coverage) => coverage.from,
            None => {
                // A segment has only one span, and the earlier stamps may be by another clock.
                if self.span(now).is_some() || !self.payload.is_empty() {
                    self.close(now);
                }
                self.close_soon(now);
                self.latest = now;
                now
            }
        };
        self.latest = self.latest.max(now);
        self.coverage = Some(Coverage { from, until, last_mark: mark });
    }

    /// Closes the open segment if its time has come.
    pub fn tick(&mut self, now: i64) {
        let is_clock_set_back = self.deadline - now > millis(limits::SEGMENT_IDLE_INTERVAL);
        if now >= self.deadline || is_clock_set_back {
            self.close(now);
        }
    }

    /// Closes the open segment, unless it would say nothing.
    pub fn close(&mut self, now: i64) {
        self.deadline = now + millis(limits::SEGMENT_IDLE_INTERVAL);
        let span = self.span(now);
        if span.is_none() && self.revision == self.closed_revision {
            return;
        }

        if let (Some(coverage), Some((_, to))) = (&mut self.coverage, span) {
            coverage.from = to;
            self.latest = self.latest.max(to);
        }
        let mut name = SegmentName::new(timestamp(now), self.closed_revision + 1, self.revision, self.origin.clone());
        name.span = span.map(|(from, to)| (timestamp(from), timestamp(to)));
        self.closed.push_back(Segment { name, payload: std::mem::take(&mut self.payload) });
        self.closed_revision = self.revision;
    }

    /// The next segment to write.
    pub fn take_closed(&mut self) -> Option<Segment> {
        self.closed.pop_front()
    }

    /// The time until [`Self::tick`] has something to do.
    pub fn time_until_due(&self, now: i64) -> Duration {
        Duration::from_millis(u64::try_from(self.deadline - now).unwrap_or(0))
    }

    fn span(&self, now: i64) -> Option<(i64, i64)> {
        let coverage = self.coverage?;
        let to = now.max(self.latest).min(coverage.until);
        (coverage.from < to).then_some((coverage.from, to))
    }

    fn close_soon(&mut self, now: i64) {
        self.deadline = self.deadline.min(now + millis(limits::SEGMENT_FLUSH_INTERVAL));
    }
}

const fn millis(duration: Duration) -> i64 {
    duration.as_millis() as i64
}

/// No clock is outside the range of a timestamp, which has ten thousand years.
pub(crate) fn timestamp(millis: i64) -> Timestamp {
    Timestamp::from_millisecond(millis).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    enum Event {
        /// A second, and the revision of a change that arrives then.
        Change(i64, i64),
        /// A second, and the revision of a mark that starts and ends then.
        Mark(i64, i64),
        Close(i64),
        ClockJump,
    }
    use Event::*;

    /// Returns the last revision of each segment, and its span in seconds.
    fn record(events: &[Event]) -> Vec<(i64, Option<(i64, i64)>)> {
        let mut recorder = Recorder::new(Origin::new(1, "a"), 10, 0);
        let mut clock_epoch = 0;
        for event in events {
            match *event {
                Change(second, revision) => {
                    let change = pintle_backup::changes::Change::new(revision, second * 1000, "key".into(), None);
                    recorder.receive([change], revision, second * 1000);
                }
                Mark(second, revision) => {
                    recorder.mark(super::Mark { started: second * 1000, revision, clock_epoch }, second * 1000);
                }
                Close(second) => recorder.close(second * 1000),
                ClockJump => clock_epoch += 1,
            }
        }

        let seconds = |(from, to): (Timestamp, Timestamp)| (from.as_second(), to.as_second());
        let closed = std::iter::from_fn(|| recorder.take_closed());
        closed.map(|segment| (segment.name.last, segment.name.span.map(seconds))).collect()
    }

    #[test]
    fn spans_continue_each_other_while_marks_arrive() {
        let events = [Mark(1, 10), Change(2, 11), Mark(3, 11), Close(6), Mark(7, 11), Close(9)];
        assert_eq!(record(&events), [(11, Some((1, 6))), (11, Some((6, 9)))]);
    }

    #[test]
    fn changes_that_arrive_after_a_partition_leave_a_gap() {
        let events = [Mark(1, 10), Change(60, 11), Mark(61, 11), Close(65)];
        assert_eq!(record(&events), [(11, Some((1, 9))), (11, Some((61, 65)))]);
    }

    #[test]
    fn partition_without_changes_leaves_no_gap() {
        let events = [Mark(1, 10), Close(30), Mark(61, 10), Close(65)];
        assert_eq!(record(&events), [(10, Some((1, 9))), (10, Some((9, 65)))]);
    }

    #[test]
    fn mark_counts_only_if_its_revision_arrives_in_time() {
        assert_eq!(record(&[Mark(1, 11), Change(2, 11), Close(5)]), [(11, None), (11, Some((2, 5)))]);
        assert_eq!(record(&[Mark(1, 11), Change(20, 11), Close(21)]), [(11, None)]);
    }

    #[test]
    fn time_that_the_clock_skips_is_not_covered() {
        let events = [Mark(1, 10), ClockJump, Mark(5000, 10), Close(5004)];
        assert_eq!(record(&events), [(10, Some((1, 9))), (10, Some((5000, 5004)))]);
    }
}
