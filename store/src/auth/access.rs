//! Permission checks of requests: one visitor collects everything a request touches, and every access must be allowed.
//!
//! All branches and comparisons of a transaction count, whichever is taken. A put that returns the previous value also
//! reads. A put with a lease also writes all keys of that lease, since they end with it.

use std::io;

use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use pintle_proto::store_v1::Caller;
use prost::Message;

use super::state::{AuthState, Grant};
use crate::command::Operation;
use crate::error::AuthError;
use crate::mvcc::key::Interval;
use crate::mvcc::view::Source;

/// An authorization decision inside an I/O result, because the check reads the keys of a lease.
type Decision = io::Result<Result<(), AuthError>>;

/// One access that a request needs.
enum Access {
    Read(Interval),
    Write(Interval),
    /// A write to every key attached to the lease.
    WriteLease(i64),
}

/// Authorizes a command before it is applied. A command that cannot be decoded passes, and is rejected later as
/// malformed.
pub(crate) fn authorize(state: &AuthState, caller: &Caller, operation: &Operation, source: &dyn Source) -> Decision {
    if !state.enabled {
        return Ok(Ok(()));
    }
    let grant = match state.grant(caller) {
        Ok(grant) => grant,
        Err(_) if caller.name.is_empty() && touches_nothing(operation) => return Ok(Ok(())),
        Err(error) => return Ok(Err(error)),
    };
    let mut all = Vec::new();
    match operation {
        Operation::Put(raw) => PutRequest::decode(raw.clone()).iter().for_each(|request| put(request, &mut all)),
        Operation::DeleteRange(raw) => {
            DeleteRangeRequest::decode(raw.clone()).iter().for_each(|request| delete(request, &mut all));
        }
        Operation::Txn(raw) => TxnRequest::decode(raw.clone()).iter().for_each(|request| txn(request, &mut all)),
        // Renewing a lease keeps the keys that revoking it would delete, so both need the same permission.
        Operation::LeaseRevoke(id) | Operation::LeaseRenew(id) => all.push(Access::WriteLease(*id)),
        // Any user may create leases.
        Operation::LeaseGrant(_) => (),
        // Administrators call the first ones; members propose the last five themselves.
        Operation::Compact(_)
        | Operation::SetAlarm(_)
        | Operation::ExpectVoter(_)
        | Operation::Auth(_)
        | Operation::Quota(_)
        | Operation::Import(_)
        | Operation::QuotaCount(_)
        | Operation::Login(_)
        | Operation::Compare(_)
        | Operation::LeaseExpire(_)
        | Operation::Publish(_) => return Ok(grant.administer()),
    }
    allowed(&grant, &all, source)
}

/// As in etcd, any caller may send a transaction without operations; its reply holds only the revision.
fn touches_nothing(operation: &Operation) -> bool {
    let Operation::Txn(raw) = operation else { return false };
    TxnRequest::decode(raw.clone()).is_ok_and(|request| is_of_nothing(&request))
}

/// Whether a transaction names no key.
pub(crate) fn is_of_nothing(request: &TxnRequest) -> bool {
    let mut all = Vec::new();
    txn(request, &mut all);
    all.is_empty()
}

/// Authorizes a range request.
pub(crate) fn authorize_range(grant: &Grant, request: &RangeRequest) -> Result<(), AuthError> {
    grant.read(&Interval::new(&request.key, &request.range_end))
}

/// Authorizes a read-only transaction, which bypasses the log. It writes nothing, so leases do not matter.
pub(crate) fn authorize_read_txn(grant: &Grant, request: &TxnRequest) -> Result<(), AuthError> {
    let mut all = Vec::new();
    txn(request, &mut all);
    all.iter().try_for_each(|access| match access {
        Access::Read(interval) => grant.read(interval),
        Access::Write(interval) => grant.write(interval),
        Access::WriteLease(_) => grant.administer(),
    })
}

fn allowed(grant: &Grant, all: &[Access], source: &dyn Source) -> Decision {
    if grant.administer().is_ok() {
        return Ok(Ok(())); // administrators may do everything: their requests need no visit
    }
    for access in all {
        let decision = match access {
            Access::Read(interval) => grant.read(interval),
            Access::Write(interval) => grant.write(interval),
            Access::WriteLease(id) => {
                let mut keys = source.lease_keys(*id)?.into_iter();
                keys.try_for_each(|key| grant.write(&Interval::Key(key)))
            }
        };
        if decision.is_err() {
            return Ok(decision);
        }
    }
    Ok(Ok(()))
}

fn range(request: &RangeRequest, all: &mut Vec<Access>) {
    all.push(Access::Read(Interval::new(&request.key, &request.range_end)));
}

fn put(request: &PutRequest, all: &mut Vec<Access>) {
    let key = Interval::Key(request.key.clone());
    if request.prev_kv {
        all.push(Access::Read(key.clone()));
    }
    all.push(Access::Write(key));
    if request.lease != 0 {
        all.push(Access::WriteLease(request.lease));
    }
}

fn delete(request: &DeleteRangeRequest, all: &mut Vec<Access>) {
    let interval = Interval::new(&request.key, &request.range_end);
    if request.prev_kv {
        all.push(Access::Read(interval.clone()));
    }
    all.push(Access::Write(interval));
}

fn txn(request: &TxnRequest, all: &mut Vec<Access>) {
    for compare in &request.compare {
        all.push(Access::Read(Interval::new(&compare.key, &compare.range_end)));
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request, all),
            Some(Request::RequestPut(request)) => put(request, all),
            Some(Request::RequestDeleteRange(request)) => delete(request, all),
            Some(Request::RequestTxn(request)) => txn(request, all),
            None => (),
        }
    }
}
