//! Stateless request validation before a proposal, on all branches of a transaction, with etcd's errors.
//!
//! Always holds afterwards: a key changes at most once in a revision.

use std::collections::BTreeSet;

use bytes::Bytes;
use pintle_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

use crate::error::StoreError;
use crate::mvcc::key::Interval;

pub(crate) fn range(request: &RangeRequest) -> Result<(), StoreError> {
    if request.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err() || SortTarget::try_from(request.sort_target).is_err() {
        return Err(StoreError::InvalidSortOption);
    }
    Ok(())
}

pub(crate) fn put(request: &PutRequest) -> Result<(), StoreError> {
    if request.key.is_empty() {
        return Err(StoreError::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(StoreError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(StoreError::LeaseProvided);
    }
    Ok(())
}

pub(crate) fn delete_range(request: &DeleteRangeRequest) -> Result<(), StoreError> {
    if request.key.is_empty() { Err(StoreError::EmptyKey) } else { Ok(()) }
}

pub(crate) fn txn(request: &TxnRequest, most: usize) -> Result<(), StoreError> {
    operations(request, most)?;
    branch(&request.success)?;
    branch(&request.failure)?;
    Ok(())
}

/// Bytes that etcd adds for each put to its key, value and lease when it checks the space quota.
pub(crate) const PUT_COST: usize = 256;
pub(crate) const LEASE_COST: usize = 64;

/// Bytes that a transaction may add to the data: those of its larger branch.
pub(crate) fn cost(request: &TxnRequest) -> usize {
    let of = |operations: &[RequestOp]| -> usize {
        operations
            .iter()
            .map(|operation| match &operation.request {
                Some(Request::RequestPut(put)) => PUT_COST + put.key.len() + put.value.len(),
                Some(Request::RequestTxn(nested)) => cost(nested),
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
            })
            .sum()
    };
    of(&request.success).max(of(&request.failure))
}

/// Counts and checks operations. Nested transactions share the remaining budget.
fn operations(request: &TxnRequest, budget: usize) -> Result<(), StoreError> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = budget.checked_sub(count).ok_or(StoreError::TooManyOperations)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(StoreError::EmptyKey);
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(nested)) => operations(nested, left)?,
            None => return Err(StoreError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that a branch may write, nested transactions included.
#[derive(Default)]
struct Footprint {
    puts: BTreeSet<Bytes>,
    /// Apart from the ranges, so that thousands of them are not each compared with every put.
    deleted_keys: BTreeSet<Bytes>,
    deleted_ranges: Vec<Interval>,
}

impl Footprint {
    fn deletes(&self, key: &[u8]) -> bool {
        self.deleted_keys.contains(key) || self.deleted_ranges.iter().any(|interval| interval.contains(key))
    }

    /// Adds the keys of another operation of the same branch. Rejects a key that is put twice, or put and deleted.
    fn add(&mut self, other: Self) -> Result<(), StoreError> {
        let clash = other.puts.iter().any(|key| self.puts.contains(key) || self.deletes(key))
            || other.deleted_keys.iter().any(|key| self.puts.contains(key))
            || other.deleted_ranges.iter().any(|range| self.puts.iter().any(|key| range.contains(key)));
        if clash {
            return Err(StoreError::DuplicateKey);
        }
        self.puts.extend(other.puts);
        self.deleted_keys.extend(other.deleted_keys);
        self.deleted_ranges.extend(other.deleted_ranges);
        Ok(())
    }

    /// Adds the keys of the other branch; only one of both is taken.
    fn or(mut self, other: Self) -> Self {
        self.puts.extend(other.puts);
        self.deleted_keys.extend(other.deleted_keys);
        self.deleted_ranges.extend(other.deleted_ranges);
        self
    }
}

fn branch(operations: &[RequestOp]) -> Result<Footprint, StoreError> {
    let mut footprint = Footprint::default();
    for operation in operations {
        let one = match &operation.request {
            Some(Request::RequestPut(put)) => {
                Footprint { puts: BTreeSet::from([put.key.clone()]), ..Footprint::default() }
            }
            Some(Request::RequestDeleteRange(delete)) => match Interval::new(&delete.key, &delete.range_end) {
                Interval::Key(key) => Footprint { deleted_keys: BTreeSet::from([key]), ..Footprint::default() },
                range => Footprint { deleted_ranges: vec![range], ..Footprint::default() },
            },
            Some(Request::RequestTxn(nested)) => branch(&nested.success)?.or(branch(&nested.failure)?),
            Some(Request::RequestRange(_)) | None => continue,
        };
        footprint.add(one)?;
    }
    Ok(footprint)
}
