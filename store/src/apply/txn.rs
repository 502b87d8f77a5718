//! Applies etcd transactions in three passes: all comparisons, nested ones included; the checks of the branches taken;
//! the operations. Comparing first makes every comparison see the state before the transaction. Checking before writing
//! makes it atomic without a rollback.
//!
//! Always holds: every member reaches the same outcome. A range never influences a write, and whether its revision is
//! readable depends on the replicated compact revision, not on how much history a member has removed.

use std::cmp::Ordering;
use std::io;
use std::ops::ControlFlow;

use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::response_op::Response;
use pintle_proto::etcdserverpb::{
    Compare, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use pintle_proto::store_v1::failure::Reason;

use super::overlay::Overlay;
use super::ranges::{self, RangeReader};
use super::{Applied, Refusal, check_put, do_delete_range, do_put, enforce_quota, header};
use crate::mvcc::key::Interval;
use crate::mvcc::record::Row;
use crate::mvcc::view::Source;

/// The branches that a tree of transactions takes, in the order in which the transactions are visited.
struct Path {
    taken: Vec<bool>,
    next: usize,
}

impl Path {
    fn take(&mut self) -> bool {
        let taken = self.taken.get(self.next).copied().unwrap_or(false);
        self.next += 1;
        taken
    }
}

pub(super) fn apply(overlay: &mut Overlay<'_>, request: &TxnRequest) -> Applied<TxnResponse> {
    let mut path = Path { taken: Vec::new(), next: 0 };
    choose(overlay, request, &mut path.taken)?;
    if let Err(refusal) = check(overlay, request, &mut path)? {
        return Ok(Err(refusal));
    }
    path.next = 0;
    let mut reader = RangeReader::in_entry(overlay.range_bytes);
    let mut response = execute(overlay, request, &mut path, &mut reader)?;
    debug_assert_eq!(path.next, path.taken.len(), "execution visits exactly the transactions that were compared");

    let Some(returned) = reader.returned() else { return Ok(Err(ranges::response_dropped())) };
    overlay.range_bytes += returned;
    response.header = header(overlay.revision());
    Ok(Ok(response))
}

/// Executes a read-only transaction without a log entry.
pub(crate) fn read_txn(source: &dyn Source, request: &TxnRequest) -> Applied<TxnResponse> {
    let mut taken = Vec::new();
    choose(source, request, &mut taken)?;
    let succeeded = taken.first().copied().unwrap_or(false);

    let mut requests = Vec::new();
    for operation in branch(request, succeeded) {
        let Some(Request::RequestRange(range)) = &operation.request else { continue };
        if let Err(refusal) = check_range(source, range) {
            return Ok(Err(refusal));
        }
        requests.push(range);
    }

    let mut reader = RangeReader::read_only(&requests);
    let mut responses = Vec::new();
    for range in requests {
        responses.push(ResponseOp { response: Some(Response::ResponseRange(reader.read(source, range)?)) });
    }
    if reader.returned().is_none() {
        return Ok(Err(ranges::overlap_too_large()));
    }
    Ok(Ok(TxnResponse { header: header(source.revision()), succeeded, responses }))
}

/// Whether both branches hold nothing but ranges, without nested transactions.
pub(crate) fn is_read_only(request: &TxnRequest) -> bool {
    operations(request).all(|operation| matches!(operation.request, Some(Request::RequestRange(_))))
}

/// Whether every operation is a serializable range, so that no ReadIndex is needed.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    operations(request).all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn operations(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// Chooses every branch by the state before the whole transaction.
fn choose(source: &dyn Source, request: &TxnRequest, taken: &mut Vec<bool>) -> io::Result<()> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !holds(source, compare)? {
            succeeded = false;
            break;
        }
    }
    taken.push(succeeded);
    for operation in branch(request, succeeded) {
        if let Some(Request::RequestTxn(nested)) = &operation.request {
            choose(source, nested, taken)?;
        }
    }
    Ok(())
}

/// Whether every live key of the interval satisfies the comparison. An interval without keys counts as one missing key.
fn holds(source: &dyn Source, compare: &Compare) -> io::Result<bool> {
    let interval = Interval::new(&compare.key, &compare.range_end);
    let compares_values = CompareTarget::try_from(compare.target) == Ok(CompareTarget::Value);

    let mut found = false;
    let mut all = true;
    let mut visit = |row: Row<'_>| {
        found = true;
        all = satisfies(compare, &row);
        if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if compares_values {
        source.scan(&interval, i64::MAX, &mut visit)?;
    } else {
        source.scan_keys(&interval, i64::MAX, &mut visit)?;
    }
    if found {
        return Ok(all);
    }
    // A missing key has revisions, version and lease 0, and no value to compare.
    let missing = Row { key: &[], modified: 0, sub: 0, live: false, created: 0, version: 0, lease: 0, value: &[] };
    Ok(!compares_values && satisfies(compare, &missing))
}

/// As in etcd, an unknown target compares as equal, and an unknown result is always satisfied.
fn satisfies(compare: &Compare, row: &Row<'_>) -> bool {
    let wanted = compare.target_union.as_ref();
    let ordering = match (CompareTarget::try_from(compare.target), wanted) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(version))) => row.version.cmp(version),
        (Ok(CompareTarget::Version), _) => row.version.cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(revision))) => row.created.cmp(revision),
        (Ok(CompareTarget::Create), _) => row.created.cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(revision))) => row.modified.cmp(revision),
        (Ok(CompareTarget::Mod), _) => row.modified.cmp(&0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(value))) => row.value.cmp(value.as_ref()),
        (Ok(CompareTarget::Value), _) => row.value.cmp(&[]),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(lease))) => row.lease.cmp(lease),
        (Ok(CompareTarget::Lease), _) => row.lease.cmp(&0),
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering == Ordering::Equal,
        Ok(CompareResult::Greater) => ordering == Ordering::Greater,
        Ok(CompareResult::Less) => ordering == Ordering::Less,
        Ok(CompareResult::NotEqual) => ordering != Ordering::Equal,
        Err(_) => true,
    }
}

/// Checks the branches taken before anything is written: all puts, then all ranges, then the quotas.
fn check(overlay: &Overlay<'_>, request: &TxnRequest, path: &mut Path) -> Applied<()> {
    let puts = check_each(request, path, &mut |operation| match operation {
        Request::RequestPut(put) => check_put(overlay, put),
        _ => Ok(Ok(())),
    })?;
    if puts.is_err() {
        return Ok(puts);
    }
    path.next = 0;
    let reads = check_each(request, path, &mut |operation| match operation {
        Request::RequestRange(range) => Ok(check_range(overlay, range)),
        _ => Ok(Ok(())),
    })?;
    if reads.is_err() || overlay.quotas().is_empty() {
        return Ok(reads);
    }
    path.next = 0;
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    taken(request, path, &mut |operation| match operation {
        Request::RequestPut(put) => puts.push(put),
        Request::RequestDeleteRange(delete) => deletes.push(Interval::new(&delete.key, &delete.range_end)),
        _ => (),
    });
    enforce_quota::together(overlay.quotas(), overlay, &puts, &deletes)
}

/// Visits the operations of the branches taken.
fn taken<'a>(request: &'a TxnRequest, path: &mut Path, visit: &mut dyn FnMut(&'a Request)) {
    let succeeded = path.take();
    for operation in branch(request, succeeded) {
        match &operation.request {
            Some(Request::RequestTxn(nested)) => taken(nested, path, visit),
            Some(other) => visit(other),
            None => (),
        }
    }
}

/// Visits the operations of the branches taken until one is rejected.
fn check_each(request: &TxnRequest, path: &mut Path, check: &mut dyn FnMut(&Request) -> Applied<()>) -> Applied<()> {
    let succeeded = path.take();
    for operation in branch(request, succeeded) {
        let checked = match &operation.request {
            Some(Request::RequestTxn(nested)) => check_each(nested, path, check)?,
            Some(other) => check(other)?,
            None => Err(Reason::KeyNotFound.into()),
        };
        if checked.is_err() {
            return Ok(checked);
        }
    }
    Ok(Ok(()))
}

/// Checks that the requested revision is readable. Only replicated state may decide this, or members would take
/// different outcomes (I4).
fn check_range(source: &dyn Source, range: &RangeRequest) -> Result<(), Refusal> {
    let compacted = source.compacted();
    // Before the first compaction etcd's compact revision is -1, and a range at that revision reads the present.
    let first = if compacted == 0 { -1 } else { compacted };
    match range.revision {
        0 => Ok(()),
        revision if revision > source.revision() => Err(Reason::FutureRevision.into()),
        revision if revision < first => Err(Refusal::detailed(Reason::Compacted, compacted)),
        _ => Ok(()),
    }
}

fn execute(
    overlay: &mut Overlay<'_>,
    request: &TxnRequest,
    path: &mut Path,
    reader: &mut RangeReader,
) -> io::Result<TxnResponse> {
    let succeeded = path.take();
    let mut responses = Vec::new();
    for operation in branch(request, succeeded) {
        let response = match &operation.request {
            Some(Request::RequestRange(range)) => Response::ResponseRange(reader.read(overlay, range)?),
            Some(Request::RequestPut(put)) => Response::ResponsePut(do_put(overlay, put)?),
            Some(Request::RequestDeleteRange(delete)) => {
                Response::ResponseDeleteRange(do_delete_range(overlay, delete)?)
            }
            Some(Request::RequestTxn(nested)) => Response::ResponseTxn(execute(overlay, nested, path, reader)?),
            None => continue,
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
}
