//! Range reads over any [`Source`]: the interval, then filters, order and limit as etcd defines them.
//!
//! Behaviour kept for compatibility: `count` ignores limit and filters. Sorting by another target than the key without
//! a direction sorts only the first `limit + 1` keys. Filters and directions read the whole interval first.
//!
//! Values are read only for keys that may be returned.

use std::cmp::Ordering;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use pintle_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_proto::mvccpb::KeyValue;

use super::key::Interval;
use super::pieces::{Draft, Pieces};
use super::record::{Row, Version};
use super::view::Source;
use crate::limits;

/// Reads `request` at revision `at`. Callers add the header.
#[cfg(test)]
pub(crate) fn read(source: &dyn Source, request: &RangeRequest, at: i64) -> io::Result<RangeResponse> {
    read_counted(source, request, at, &mut |_| Ok(None))
}

/// Reads `request` at revision `at`, or stops with `None` as soon as its keys take more than `most` bytes, by
/// [`memory_of`]. Callers add the header.
pub(crate) fn read_within(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    most: usize,
) -> io::Result<Option<RangeResponse>> {
    select(source, request, at, &mut |_| Ok(None), most)
}

fn select(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
    most: usize,
) -> io::Result<Option<RangeResponse>> {
    let mut selection = Selection::new(request);
    let count = take(source, request, at, counted, &mut |row| {
        selection.push(row);
        if selection.fits(most) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if !selection.fits(most) {
        return Ok(None);
    }

    let mut response = selection.into_response(count);
    if values(request) == Values::LookedUp {
        let mut bytes = memory_of(&response.kvs);
        for kv in &mut response.kvs {
            source.scan(&Interval::Key(kv.key.clone()), at, &mut |row| {
                kv.value = Bytes::copy_from_slice(row.value);
                ControlFlow::Continue(())
            })?;
            bytes += kv.value.len();
            if bytes > most {
                return Ok(None);
            }
        }
    }
    Ok(Some(response))
}

/// How a request gets its values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Values {
    Unwanted,
    Scanned,
    /// Few of many keys are returned, as in a lock's search for its owner.
    LookedUp,
}

fn values(request: &RangeRequest) -> Values {
    if request.sort_target() == SortTarget::Value {
        return Values::Scanned;
    }
    if request.keys_only {
        return Values::Unwanted;
    }

    let chooses_few = (1..=limits::SORTED_LOOKUPS).contains(&request.limit) && rows_to_take(request).is_none();
    if chooses_few && !request.range_end.is_empty() { Values::LookedUp } else { Values::Scanned }
}

/// The bytes that these keys take in memory.
pub(crate) fn memory_of(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len() + limits::RANGE_KEY_COST).sum()
}

/// Builds the response to a single-key request from the version at its revision. Callers add the header.
pub(crate) fn of_one(request: &RangeRequest, version: Option<&Version>) -> RangeResponse {
    let found = version.and_then(|version| version.to_kv(request.key.clone()));
    let count = i64::from(found.is_some());
    let is_returned = |kv: &KeyValue| !request.count_only && passes(&Row::of_kv(kv), request);
    let mut kvs: Vec<KeyValue> = found.into_iter().filter(is_returned).collect();
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    RangeResponse { header: None, kvs, more: false, count }
}

/// Returns the number of keys in an interval without a scan, if it is known.
pub(crate) type Count<'a> = dyn FnMut(&Interval) -> io::Result<Option<i64>> + 'a;

/// Reads `request` at revision `at`, with a function that counts the keys beyond the limit. Callers add the header.
pub(crate) fn read_counted(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
) -> io::Result<RangeResponse> {
    let response = select(source, request, at, counted, usize::MAX)?;
    Ok(response.expect("no response exceeds the address space"))
}

/// The keys of a response. They are filtered, sorted and limited while they are read, so that memory grows with the
/// response and not with the interval.
struct Selection<'a> {
    request: &'a RangeRequest,
    keeps_values: bool,
    limit: usize,
    kvs: Vec<KeyValue>,
    /// [`memory_of`] `kvs`.
    bytes: usize,
    more: bool,
}

impl<'a> Selection<'a> {
    fn new(request: &'a RangeRequest) -> Self {
        let limit = usize::try_from(request.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX);
        let keeps_values = values(request) == Values::Scanned;
        Self { request, keeps_values, limit, kvs: Vec::new(), bytes: 0, more: false }
    }

    /// Adds the next row in key order.
    fn push(&mut self, mut row: Row<'_>) {
        if !passes(&row, self.request) {
            return;
        }
        if !self.keeps_values {
            row.value = &[];
        }

        let kv = row.to_kv();
        self.bytes += memory_of(std::slice::from_ref(&kv));
        self.kvs.push(kv);

        // Waiting for twice the limit spreads the cost of a sort over as many rows.
        if self.kvs.len() / 2 > self.limit {
            self.sort_and_truncate();
        }
    }

    /// Whether the keys that would be returned so far take at most `most` bytes.
    fn fits(&mut self, most: usize) -> bool {
        if self.bytes > most && self.kvs.len() > self.limit {
            self.sort_and_truncate();
        }
        self.bytes <= most
    }

    /// The sort is stable and later rows have greater keys, so ties stay in key order however often this runs.
    fn sort_and_truncate(&mut self) {
        sort(&mut self.kvs, self.request.sort_order(), self.request.sort_target());
        if self.kvs.len() > self.limit {
            self.bytes -= memory_of(&self.kvs[self.limit..]);
            self.kvs.truncate(self.limit);
            self.more = true;
        }
    }

    fn into_response(mut self, count: i64) -> RangeResponse {
        self.sort_and_truncate();
        if self.request.keys_only {
            // `clear` would keep the allocation.
            self.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        let more = self.more || (is_plain(self.request) && has_more(self.request, count));
        RangeResponse { header: None, kvs: self.kvs, more, count }
    }
}

/// Whether the response is exactly the rows as they are read: in ascending key order, and without filters.
pub(crate) fn is_plain(request: &RangeRequest) -> bool {
    request.sort_order() != SortOrder::Descend && request.sort_target() == SortTarget::Key && !has_filters(request)
}

/// Whether a plain request leaves out some of `count` keys.
fn has_more(request: &RangeRequest, count: i64) -> bool {
    !request.count_only && request.limit > 0 && count > request.limit
}

/// Reads a plain request at revision `at` into a response that already has its header.
pub(crate) fn encode(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
    mut draft: Draft,
) -> io::Result<Pieces> {
    let count = take(source, request, at, counted, &mut |row| {
        draft.push(&if request.keys_only { Row { value: &[], ..row } } else { row });
        ControlFlow::Continue(())
    })?;
    Ok(draft.finish(has_more(request, count), count))
}

/// Visits the rows to return, and returns the number of all rows, unless `each` stops the scan.
fn take(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
    each: &mut dyn FnMut(Row<'_>) -> ControlFlow<()>,
) -> io::Result<i64> {
    let interval = Interval::new(&request.key, &request.range_end);
    if request.count_only {
        return count(source, &interval, at, counted);
    }

    let wanted = rows_to_take(request);
    let mut taken = 0;
    let mut rest = Interval::Empty;
    let mut visit = |row: Row<'_>| {
        taken += 1;
        each(row)?;
        if Some(taken) == wanted {
            rest = interval.after(row.key);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    match values(request) {
        Values::Scanned => source.scan(&interval, at, &mut visit)?,
        Values::Unwanted | Values::LookedUp => source.scan_keys(&interval, at, &mut visit)?,
    }
    Ok(taken + count(source, &rest, at, counted)?)
}

/// The number of keys in `interval` at revision `at`.
pub(crate) fn count(source: &dyn Source, interval: &Interval, at: i64, counted: &mut Count<'_>) -> io::Result<i64> {
    if let Some(count) = counted(interval)? {
        return Ok(count);
    }

    let mut count = 0;
    source.scan_keys(interval, at, &mut |_| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// Number of rows to read; `None` for all.
fn rows_to_take(request: &RangeRequest) -> Option<i64> {
    if request.limit <= 0 {
        return None;
    }
    if is_plain(request) {
        return Some(request.limit);
    }
    let reads_everything = request.sort_order() != SortOrder::None || has_filters(request);
    (!reads_everything).then(|| request.limit.saturating_add(1))
}

pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        .iter()
        .any(|&bound| bound != 0)
}

fn passes(row: &Row<'_>, request: &RangeRequest) -> bool {
    let above = |bound: i64, value: i64| bound == 0 || value >= bound;
    let below = |bound: i64, value: i64| bound == 0 || value <= bound;
    above(request.min_mod_revision, row.modified)
        && below(request.max_mod_revision, row.modified)
        && above(request.min_create_revision, row.created)
        && below(request.max_create_revision, row.created)
}

pub(crate) fn sort(kvs: &mut [KeyValue], order: SortOrder, target: SortTarget) {
    let by = |a: &KeyValue, b: &KeyValue| -> Ordering {
        match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        }
    };
    match (order, target) {
        (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => (), // rows are read in key order
        (SortOrder::None | SortOrder::Ascend, _) => kvs.sort_by(by),
        (SortOrder::Descend, _) => kvs.sort_by(|a, b| by(b, a)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mvcc::record::Live;
    use crate::tests::history::History;

    /// 40 keys with many ties in every field.
    fn forty_keys() -> History {
        let version = |number: u8| {
            let value = Bytes::from(vec![number % 7; 10]);
            let live = Live { created: i64::from(number % 3) + 2, version: i64::from(number % 4), lease: 0, value };
            Version { modified: i64::from(number % 5) + 4, sub: 0, live: Some(live) }
        };
        let keys = (0..40).map(|number| (Bytes::from(vec![b'k', number]), version(number))).collect();
        History(BTreeMap::from([(9, keys)]))
    }

    fn all_keys() -> RangeRequest {
        RangeRequest { key: Bytes::from_static(b"k"), range_end: Bytes::from_static(b"l"), ..RangeRequest::default() }
    }

    #[test]
    fn limited_sorted_range_is_the_start_of_the_unlimited_one() {
        let history = forty_keys();
        let targets = [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];
        for target in targets {
            for order in [SortOrder::Ascend, SortOrder::Descend] {
                let sorted = RangeRequest {
                    sort_order: order.into(),
                    sort_target: target.into(),
                    min_mod_revision: 5,
                    ..all_keys()
                };
                let all = read(&history, &sorted, 9).unwrap().kvs;
                assert_eq!(all.len(), 32);

                for limit in 1..=33 {
                    let request = RangeRequest { limit: limit as i64, keys_only: true, ..sorted.clone() };
                    let response = read(&history, &request, 9).unwrap();
                    let wanted = all.iter().take(limit).map(|kv| KeyValue { value: Bytes::new(), ..kv.clone() });
                    assert_eq!(response.kvs, wanted.collect::<Vec<_>>(), "{request:?}");
                    assert_eq!((response.count, response.more), (40, limit < 32), "{request:?}");
                }
            }
        }
    }

    #[test]
    fn only_returned_keys_and_values_count_as_memory() {
        let history = forty_keys();
        let key_bytes = 2 + limits::RANGE_KEY_COST;
        let newest = RangeRequest {
            limit: 3,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Mod.into(),
            ..all_keys()
        };
        let cases = [
            (all_keys(), 40 * (key_bytes + 10)),
            (RangeRequest { keys_only: true, ..all_keys() }, 40 * key_bytes),
            (RangeRequest { max_mod_revision: 4, ..all_keys() }, 8 * (key_bytes + 10)),
            (RangeRequest { limit: 1, ..all_keys() }, key_bytes + 10),
            (newest, 3 * (key_bytes + 10)),
        ];
        for (request, bytes) in cases {
            let whole = read(&history, &request, 9).unwrap();
            assert_eq!(read_within(&history, &request, 9, bytes).unwrap(), Some(whole), "{request:?}");
            assert_eq!(read_within(&history, &request, 9, bytes - 1).unwrap(), None, "{request:?}");
        }
    }

    #[test]
    fn single_key_fast_path_matches_scan() {
        let live = Live { created: 3, version: 2, lease: 7, value: Bytes::from_static(b"value") };
        let held = Version { modified: 5, sub: 0, live: Some(live) };
        let deleted = Version { live: None, ..held.clone() };
        for version in [None, Some(&held), Some(&deleted)] {
            let living = version.filter(|version| version.live.is_some()).into_iter();
            let living = living.map(|version| (Bytes::from_static(b"k"), version.clone())).collect();
            let history = History(BTreeMap::from([(5, living)]));
            for bits in 0..1 << 8 {
                let on = |bit: i64| i64::from(bits >> bit & 1 == 1);
                let request = RangeRequest {
                    key: Bytes::from_static(b"k"),
                    limit: on(0),
                    count_only: on(1) == 1,
                    keys_only: on(2) == 1,
                    min_mod_revision: on(3) * 6,
                    max_mod_revision: on(4) * 5,
                    min_create_revision: on(5) * 3,
                    max_create_revision: on(6) * 2,
                    sort_order: i32::from(on(7) == 1),
                    ..RangeRequest::default()
                };
                assert_eq!(of_one(&request, version), read(&history, &request, 9).unwrap(), "{request:?}");
            }
        }
    }
}
