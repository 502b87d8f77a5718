//! Statistics of the largest and the busiest prefixes, collected only while a client polls them.
//!
//! Counting begins with a call of [`crate::Store::top`] and ends some time after the last one; otherwise it costs one
//! load of a flag. Reads and writes are counted as they happen. Keys and bytes are counted once in the background,
//! time-sliced with other reads, and then updated with every change, so that a refresh does not read the data again.
//!
//! Always holds: the numbers of a prefix equal the sum of those below it, at every depth. Memory is bounded
//! ([`table`]).

mod table;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_proto::store_v1::{TopResponse, TopRow};

use self::table::prefix_of_range;
pub(crate) use self::table::{Counts, Table};
use crate::apply::Change;
use crate::limits;
use crate::quota::Size;

/// The count, shared by those that add to it and those that read it.
#[derive(Default)]
pub(crate) struct Top {
    /// Whether a [`Count`] exists. Cheap to check for every request.
    counting: AtomicBool,
    count: Mutex<Option<Count>>,
}

struct Count {
    began: Instant,
    /// Time of the last call of [`crate::Store::top`].
    looked: Instant,
    table: Table,
    census: Census,
}

/// Progress in counting the existing keys and bytes.
enum Census {
    /// Not begun. Keeps all changes, since it is not known yet which of them the count will include.
    Begun(Vec<(i64, Bytes, Size)>),
    /// Too many changes came before the count began. It starts again with the next call.
    Lost,
    /// Keys of this revision are being counted; later changes are in the table.
    From(i64),
    /// The table has all keys, counted at this revision, and all later changes.
    Over(i64),
}

impl Top {
    /// Adds the changes of a written entry. Called on the apply thread.
    pub fn wrote(&self, changes: &[Change]) {
        if !self.counting.load(Ordering::Relaxed) || changes.is_empty() {
            return;
        }
        let mut count = self.count.lock();
        let Some(Count { table, census, .. }) = count.as_mut() else { return };
        if matches!(census, Census::Begun(waiting) if waiting.len() + changes.len() > limits::TOP_WAITING) {
            *census = Census::Lost;
        }
        for change in changes {
            let after = change.version.live.as_ref().map_or(Size::default(), |live| Size::of(&change.key, &live.value));
            let size = after - change.size_before();
            table.add(&change.key, Counts { writes: 1, ..Counts::default() });
            match census {
                Census::Begun(waiting) => waiting.push((change.version.modified, change.key.clone(), size)),
                Census::From(at) | Census::Over(at) if change.version.modified > *at => {
                    table.add(&change.key, Counts::of(size));
                }
                Census::From(_) | Census::Over(_) => (), // included in the count
                Census::Lost => (),
            }
        }
    }

    /// Adds a read.
    pub fn read(&self, key: &[u8], range_end: &[u8]) {
        if !self.counting.load(Ordering::Relaxed) {
            return;
        }
        if let Some(Count { table, .. }) = self.count.lock().as_mut() {
            table.add(prefix_of_range(key, range_end), Counts { reads: 1, ..Counts::default() });
        }
    }

    /// Starts to count, unless that has begun. Returns whether it did.
    pub fn begin(&self) -> bool {
        let mut count = self.count.lock();
        let now = clock::now();
        if let Some(count) = count.as_mut() {
            count.looked = now;
            return false;
        }
        let (table, census) = (Table::default(), Census::Begun(Vec::new()));
        *count = Some(Count { began: now, looked: now, table, census });
        self.counting.store(true, Ordering::Relaxed);
        true
    }

    /// Stops counting if nobody looked for a while. Otherwise returns when to check again.
    pub fn end(&self) -> Option<Instant> {
        let mut count = self.count.lock();
        let due = count.as_ref()?.looked + limits::TOP_IDLE;
        if due > clock::now() {
            return Some(due);
        }
        self.counting.store(false, Ordering::Relaxed);
        *count = None;
        None
    }

    /// Records that the existing keys are being counted, at revision `at`.
    pub fn census_from(&self, at: i64) {
        let mut count = self.count.lock();
        let Some(Count { table, census, .. }) = count.as_mut() else { return };
        if let Census::Begun(waiting) = census {
            let waiting = std::mem::take(waiting);
            *census = Census::From(at);
            let later = waiting.into_iter().filter(|(revision, ..)| *revision > at);
            later.for_each(|(_, key, size)| table.add(&key, Counts::of(size)));
        }
    }

    /// Adds the completed count.
    pub fn census_over(&self, counted: Table) {
        let mut count = self.count.lock();
        let Some(Count { table, census, .. }) = count.as_mut() else { return };
        match *census {
            Census::From(at) => {
                table.merge(counted);
                *census = Census::Over(at);
            }
            Census::Lost => {
                self.counting.store(false, Ordering::Relaxed);
                *count = None;
            }
            Census::Begun(_) | Census::Over(_) => (),
        }
    }

    /// Stops counting, because the state was replaced.
    pub fn reset(&self) {
        let mut count = self.count.lock();
        self.counting.store(false, Ordering::Relaxed);
        *count = None;
    }

    pub fn report(&self, depth: usize, limit: usize) -> TopResponse {
        let count = self.count.lock();
        let Some(Count { began, table, census, .. }) = count.as_ref() else { return TopResponse::default() };
        let (total, rows) = table.rows(depth, limit);
        let row = |(prefix, counts): (Bytes, Counts)| {
            let positive = |number: i64| u64::try_from(number).unwrap_or(0);
            let Counts { keys, bytes, writes, reads } = counts;
            TopRow { prefix, keys: positive(keys), bytes: positive(bytes), writes, reads }
        };
        TopResponse {
            millis: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            counting: !matches!(census, Census::Over(_)),
            total: Some(row((Bytes::new(), total))),
            rows: rows.into_iter().map(row).collect(),
            ..TopResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::record::{Live, Version};

    fn change(key: &str, modified: i64, value: Option<&str>, before: Option<&str>) -> Change {
        let value_of = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let live = value.map(|value| Live { created: 1, version: 1, lease: 0, value: value_of(value) });
        let previous = before.map(|value| pintle_proto::mvccpb::KeyValue {
            key: value_of(key),
            value: value_of(value),
            ..Default::default()
        });
        Change { key: value_of(key), version: Version { modified, sub: 0, live }, previous, omitted_bytes: 0 }
    }

    #[test]
    fn change_during_count_is_counted_once() {
        let top = Top::default();
        top.wrote(&[change("/a/x", 2, Some("1"), None)]);
        assert!(top.begin() && !top.begin());
        top.wrote(&[change("/a/y", 3, Some("12"), None), change("/a/z", 4, Some("1"), None)]);
        top.census_from(3); // revision 3 is included, 4 is not
        top.wrote(&[change("/a/y", 5, None, Some("12"))]);
        let mut counted = Table::default();
        for (key, value) in [("/a/x", "1"), ("/a/y", "12")] {
            counted.add(key.as_bytes(), Counts::of(Size::of(key.as_bytes(), value.as_bytes())));
        }
        assert!(top.report(1, 10).counting);
        top.census_over(counted);
        top.wrote(&[change("/b/x", 3, Some("late"), None)]); // reported after the count could already read it
        let response = top.report(1, 10);
        let total = response.total.expect("a total");
        assert_eq!((total.keys, total.bytes, total.writes), (2, 10, 4));
        assert_eq!((response.counting, response.rows.len()), (false, 2));
        assert_eq!(response.rows[0].prefix, "/a/");
    }

    #[test]
    fn delayed_count_buffers_limited_changes_then_restarts() {
        let top = Top::default();
        assert!(top.begin());
        for modified in 0..i64::try_from(limits::TOP_WAITING).unwrap() + 1 {
            top.wrote(&[change("/a", modified, Some("1"), None)]);
        }
        assert!(matches!(top.count.lock().as_ref().unwrap().census, Census::Lost));
        top.census_from(7);
        assert!(top.report(1, 10).counting, "what is known is not all");
        top.census_over(Table::default());
        assert!(top.begin(), "whoever looks next begins anew");
    }

    #[tokio::test(start_paused = true)]
    async fn counting_stops_after_idle_timeout() {
        let top = Top::default();
        top.begin();
        clock::sleep(limits::TOP_IDLE / 2).await;
        top.begin();
        clock::sleep(limits::TOP_IDLE / 2).await;
        assert!(top.end().is_some());
        clock::sleep(limits::TOP_IDLE).await;
        assert!(top.end().is_none() && !top.counting.load(Ordering::Relaxed));
        assert!(top.begin(), "it begins anew");
    }
}
