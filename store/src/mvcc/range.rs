//! Range reads over any [`Source`]: the interval, then filters, order and limit as etcd defines them.
//!
//! Behaviour kept for compatibility: `count` ignores limit and filters. Sorting by another target than the key without
//! a direction sorts only the first `limit + 1` keys. Filters and directions read the whole interval first.

use std::cmp::Ordering;
use std::io;
use std::ops::ControlFlow;

use pintle_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_proto::mvccpb::KeyValue;

use super::key::Interval;
use super::pieces::{Draft, Pieces};
use super::record::{Row, Version};
use super::view::Source;

/// Reads `request` at revision `at`. Callers add the header.
pub(crate) fn read(source: &dyn Source, request: &RangeRequest, at: i64) -> io::Result<RangeResponse> {
    read_counted(source, request, at, &mut |_| Ok(None))
}

/// Builds the response to a single-key request from the version at its revision. Callers add the header.
pub(crate) fn of_one(request: &RangeRequest, version: Option<&Version>) -> RangeResponse {
    let found = version.and_then(|version| version.to_kv(request.key.clone()));
    let count = i64::from(found.is_some());
    let mut kvs: Vec<KeyValue> = found.into_iter().filter(|kv| !request.count_only && passes(kv, request)).collect();
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    RangeResponse { header: None, kvs, more: false, count }
}

/// Returns the number of keys in an interval without a scan, if it is known.
pub(crate) type Count<'a> = dyn FnMut(&Interval) -> io::Result<Option<i64>> + 'a;

/// Like [`read`], with a function that counts the keys beyond the limit.
pub(crate) fn read_counted(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
) -> io::Result<RangeResponse> {
    let mut kvs: Vec<KeyValue> = Vec::new();
    let count = take(source, request, at, counted, &mut |row| kvs.push(row.to_kv()))?;
    kvs.retain(|kv| passes(kv, request));
    sort(&mut kvs, request.sort_order(), request.sort_target());
    let mut more = false;
    if let Some(limit) = usize::try_from(request.limit).ok().filter(|&limit| limit > 0)
        && kvs.len() > limit
    {
        kvs.truncate(limit);
        more = true;
    }
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
    Ok(RangeResponse { header: None, kvs, more, count })
}

/// Whether the response is exactly the rows as they are read: no sorting and no filters.
pub(crate) fn is_plain(request: &RangeRequest) -> bool {
    request.sort_order() == SortOrder::None && request.sort_target() == SortTarget::Key && !has_filters(request)
}

/// Reads a plain request at revision `at` into a response that already has its header.
pub(crate) fn encode(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
    mut draft: Draft,
) -> io::Result<Pieces> {
    let limit = usize::try_from(request.limit).ok().filter(|&limit| limit > 0);
    let mut read = 0;
    let count = take(source, request, at, counted, &mut |row| {
        read += 1;
        if limit.is_none_or(|limit| read <= limit) {
            draft.push(&if request.keys_only { Row { value: &[], ..row } } else { row });
        }
    })?;
    Ok(draft.finish(limit.is_some_and(|limit| read > limit), count))
}

/// Visits the rows to return, and returns the number of all rows.
fn take(
    source: &dyn Source,
    request: &RangeRequest,
    at: i64,
    counted: &mut Count<'_>,
    each: &mut dyn FnMut(Row<'_>),
) -> io::Result<i64> {
    let interval = Interval::new(&request.key, &request.range_end);
    let take = rows_to_take(request);
    let (mut taken, mut beyond) = (0, false);
    source.scan(&interval, at, &mut |row| {
        if take.is_some_and(|take| taken >= take) {
            beyond = true;
            return ControlFlow::Break(());
        }
        taken += 1;
        each(row);
        ControlFlow::Continue(())
    })?;
    if !beyond {
        return Ok(i64::try_from(taken).unwrap_or(i64::MAX));
    }
    match counted(&interval)? {
        Some(count) => Ok(count),
        None => count_all(source, &interval, at),
    }
}

fn count_all(source: &dyn Source, interval: &Interval, at: i64) -> io::Result<i64> {
    let mut count = 0;
    source.scan(interval, at, &mut |_| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// Number of rows to read. One more than the limit shows whether there are more.
fn rows_to_take(request: &RangeRequest) -> Option<usize> {
    if request.count_only {
        return Some(0);
    }
    let everything = request.sort_order() != SortOrder::None || has_filters(request);
    usize::try_from(request.limit).ok().filter(|&limit| limit > 0 && !everything).map(|limit| limit.saturating_add(1))
}

pub(crate) fn has_filters(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        .iter()
        .any(|&bound| bound != 0)
}

fn passes(kv: &KeyValue, request: &RangeRequest) -> bool {
    let above = |bound: i64, value: i64| bound == 0 || value >= bound;
    let below = |bound: i64, value: i64| bound == 0 || value <= bound;
    above(request.min_mod_revision, kv.mod_revision)
        && below(request.max_mod_revision, kv.mod_revision)
        && above(request.min_create_revision, kv.create_revision)
        && below(request.max_create_revision, kv.create_revision)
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

    use bytes::Bytes;

    use super::*;
    use crate::mvcc::record::Live;
    use crate::tests::history::History;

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
