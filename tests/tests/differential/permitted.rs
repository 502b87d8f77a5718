//! The differences that are permitted, each with its reason. What is not in this file must be the same.
//!
//! What answers may differ in stands in [`PERMITTED`] and [`settle_events`]. These requests are not sent:
//! - Transactions that change a key twice in one revision: pintle refuses more of them (`twice`).
//! - Sort orders and targets that are none: 3.6 and pintle refuse them, older ones take some and end at others.
//! - The first compaction at 0, which etcd lets through as it begins at -1; it changes nothing.
//! - HashKV of a revision that was compacted at: of those etcd remembers a hash over what the compaction removed, once
//!   it is through.
//! - Puts with a lease whose id the server chose: the ids differ, and hashes and events hold them.
//! - Empty intervals where callers have to be allowed them: pintle allows them to nobody but root, etcd by what lies
//!   around them.
//! - Of 3.4: a watch from the compacted revision itself (it loses the delete there), from a negative one (it takes it),
//!   and one that begins in the past and gets nothing of it (nothing tells when it has caught up, and a compaction
//!   would end it until then).

use pintle_proto::etcdserverpb::range_request::SortTarget;
use pintle_proto::etcdserverpb::{
    HashKvResponse, RangeRequest, RangeResponse, ResponseHeader, StatusResponse, TxnRequest, TxnResponse, request_op,
    response_op,
};
use pintle_proto::mvccpb::{Event, KeyValue};
use tonic::Code;

use super::step::{Call, Refused, Response};

/// The etcd release series to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reference {
    V3_4,
    V3_5,
    V3_6,
    V3_7,
}

/// A permitted difference, which removes from both responses what may differ.
struct Permitted {
    why: &'static str,
    /// The etcd release series that have this difference.
    lines: &'static [Reference],
    settle: fn(&Call, &mut Response),
}

const ALL: &[Reference] = &[Reference::V3_4, Reference::V3_5, Reference::V3_6, Reference::V3_7];

const OLD: &[Reference] = &[Reference::V3_4];

const PERMITTED: &[Permitted] = &[
    Permitted {
        why: "ids of cluster and member are of the cluster, terms of its elections",
        lines: ALL,
        settle: |_, response| without_ids(response.header()),
    },
    Permitted {
        why: "a lease's remaining time is the clock's: it must be positive, and not above what was granted",
        lines: ALL,
        settle: |_, response| {
            let longest_run = if pintle_base::testing::asserts_speed() { 60 } else { 3600 };
            if let Response::TimeToLive(response) = response
                && (response.granted_ttl.saturating_sub(longest_run)..=response.granted_ttl).contains(&response.ttl)
                && response.ttl > 0
            {
                response.ttl = response.granted_ttl;
            }
        },
    },
    Permitted {
        why: "leases are listed, and their keys told, in no order",
        lines: ALL,
        settle: |_, response| match response {
            Response::Leases(response) => response.leases.sort_by_key(|lease| lease.id),
            Response::TimeToLive(response) => response.keys.sort(),
            _ => (),
        },
    },
    Permitted {
        why: "etcd's sort keeps no order among more than twelve keys that are equal in what is sorted by; pintle's is by key",
        lines: ALL,
        settle: |call, response| for_each_range(call, response, &unordered),
    },
    Permitted {
        why: "etcd tells a winner the revision of its first try, pintle the one at which it was seen to have won",
        lines: ALL,
        settle: |call, response| {
            if let (Call::Campaign(_), Some(header)) = (call, response.header()) {
                header.revision = 0;
            }
        },
    },
    Permitted {
        why: "sizes, indexes and the version are of the implementation",
        lines: ALL,
        settle: |_, response| {
            if let Response::Status(response) = response {
                *response = StatusResponse {
                    header: response.header,
                    errors: std::mem::take(&mut response.errors),
                    is_learner: response.is_learner,
                    ..StatusResponse::default()
                };
            }
        },
    },
    Permitted {
        why: "members have ids and addresses of their own",
        lines: ALL,
        settle: |_, response| {
            if let Response::MemberList(response) = response {
                for member in &mut response.members {
                    member.id = 0;
                    member.peer_ur_ls.truncate(1);
                    member.client_ur_ls.truncate(1);
                    member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls).for_each(String::clear);
                }
            }
        },
    },
    Permitted {
        why: "etcd refuses strangers these calls without a code that clients would log in again for",
        lines: ALL,
        settle: |call, response| {
            if let (Call::HashKv(_) | Call::Defragment(_), Response::Refused(refused)) = (call, response)
                && let Some(text) = refused.text.strip_prefix("auth: ").or(refused.text.strip_prefix("etcdserver: "))
                && ["user name is empty", "invalid auth token", "permission denied"].contains(&text)
            {
                *refused = Refused { code: Code::PermissionDenied, text: text.to_owned() };
            }
        },
    },
    Permitted {
        why: "etcd takes a stranger, whose name is empty, for the user with an empty name, who may ask for itself and does not exist; \
              here strangers are told to log in",
        lines: ALL,
        settle: |call, response| {
            if let (Call::UserGet(request), Response::Refused(refused)) = (call, response)
                && request.name.is_empty()
                && refused.text == "etcdserver: user name is empty"
            {
                *refused =
                    Refused { code: Code::FailedPrecondition, text: "etcdserver: user name not found".to_owned() };
            }
        },
    },
    Permitted {
        why: "etcd sorts the permissions of a role by their keys alone, and keeps no order among equals",
        lines: ALL,
        settle: |_, response| {
            if let Response::RoleGet(response) = response {
                response.perm.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
            }
        },
    },
    Permitted {
        why: "if a transaction has several faults, each release reports another one first; pintle has the order of 3.5",
        lines: &[Reference::V3_6, Reference::V3_7],
        settle: |call, response| {
            let faults = ["key not found", "lease not found", "has been compacted", "is a future revision"];
            if let (Call::Txn(_), Response::Refused(refused)) = (call, response)
                && faults.iter().any(|fault| refused.text.ends_with(fault))
            {
                *refused = Refused { code: Code::InvalidArgument, text: faults.join(", or ") };
            }
        },
    },
    Permitted {
        why: "3.7 leaves out the lease when it returns only keys",
        lines: &[Reference::V3_7],
        settle: |call, response| {
            for_each_range(call, response, &|request, response| {
                response.kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.lease = 0);
            });
        },
    },
    Permitted {
        why: "from 3.6 on, as in pintle, the role root shows access to all keys, whatever it was granted",
        lines: &[Reference::V3_4, Reference::V3_5],
        settle: |call, response| {
            if let (Call::RoleGet(request), Response::RoleGet(response)) = (call, response)
                && request.role == "root"
            {
                response.perm.clear();
            }
        },
    },
    Permitted {
        why: "3.4 answers about alarms without a header",
        lines: OLD,
        settle: |_, response| {
            if let Response::Alarm(response) = response {
                response.header = None;
            }
        },
    },
    Permitted {
        why: "etcd tells the hashed revision from 3.6 on, as pintle does",
        lines: &[Reference::V3_4, Reference::V3_5],
        settle: |_, response| {
            if let Response::HashKv(HashKvResponse { hash_revision, .. }) = response {
                *hash_revision = 0;
            }
        },
    },
    Permitted {
        why: "after a compaction the hash of 3.4 is another than that of 3.5 and pintle, which agree",
        lines: OLD,
        settle: |_, response| {
            if let Response::HashKv(HashKvResponse { hash, compact_revision: 1.., .. }) = response {
                *hash = 0;
            }
        },
    },
];

const OPENED_LATER: &str = "3.6 opened Status to all users, and 3.7 AuthStatus to everybody; pintle does as 3.7";

/// Whether this release series denies a call that etcd 3.7 and pintle serve.
fn was_opened_later(reference: Reference, call: &Call, ours: &Response, theirs: &Response) -> bool {
    let Response::Refused(refused) = theirs else { return false };
    let denies = |texts: &[&str]| texts.iter().any(|text| refused.text.ends_with(text));
    match (call, ours) {
        (Call::Status(_), Response::Status(_)) => reference == Reference::V3_5 && denies(&["permission denied"]),
        (Call::AuthStatus(_), Response::AuthStatus(_)) => {
            reference != Reference::V3_7 && denies(&["permission denied", "user name is empty"])
        }
        _ => false,
    }
}

/// The reasons why responses may differ from this release series.
pub fn reasons(reference: Reference) -> impl Iterator<Item = &'static str> {
    let permitted = PERMITTED.iter().filter(move |permitted| permitted.lines.contains(&reference));
    permitted.map(|permitted| permitted.why).chain((reference != Reference::V3_7).then_some(OPENED_LATER))
}

/// Removes from both responses what may differ.
pub fn settle(reference: Reference, call: &Call, ours: &mut Response, theirs: &mut Response) {
    if was_opened_later(reference, call, ours, theirs) {
        ours.clone_from(theirs);
    }
    for permitted in PERMITTED.iter().filter(|permitted| permitted.lines.contains(&reference)) {
        (permitted.settle)(call, ours);
        (permitted.settle)(call, theirs);
    }
}

/// For writes at the compacted revision itself, etcd has lost the previous value, whereas pintle reports it while it is
/// still in memory.
pub fn settle_events(compacted: i64, events: &mut [Event]) {
    for event in events {
        if event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= compacted) {
            event.prev_kv = None;
        }
    }
}

pub fn without_ids(header: Option<&mut ResponseHeader>) {
    if let Some(header) = header {
        *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
    }
}

/// Up to so many elements Go sorts by insertion, which keeps the order of equals.
const SORTED_BY_INSERTION: i64 = 12;

fn unordered(request: &RangeRequest, response: &mut RangeResponse) {
    if request.sort_target == i32::from(SortTarget::Key) || response.count <= SORTED_BY_INSERTION {
        return;
    }
    let target = request.sort_target;
    let sorted_by = |kv: &KeyValue| match SortTarget::try_from(target) {
        Ok(SortTarget::Version) => (kv.version, bytes::Bytes::new()),
        Ok(SortTarget::Create) => (kv.create_revision, bytes::Bytes::new()),
        Ok(SortTarget::Mod) => (kv.mod_revision, bytes::Bytes::new()),
        // With keys alone the value is not there to tell equals by.
        Ok(SortTarget::Value) if !request.keys_only => (0, kv.value.clone()),
        _ => (0, bytes::Bytes::new()),
    };
    let last = response.kvs.last().map(sorted_by);
    for equals in response.kvs.chunk_by_mut(|a, b| sorted_by(a) == sorted_by(b)) {
        if response.more && Some(sorted_by(&equals[0])) == last {
            equals.fill(KeyValue::default()); // which of them were cut off is as open
        } else {
            equals.sort_by(|a, b| a.key.cmp(&b.key));
        }
    }
}

type RangeVisitor<'a> = &'a dyn Fn(&RangeRequest, &mut RangeResponse);

/// Visits a range call, or the ranges of a transaction.
fn for_each_range(call: &Call, response: &mut Response, visit: RangeVisitor<'_>) {
    match (call, response) {
        (Call::Range(request), Response::Range(response)) => visit(request, response),
        (Call::Txn(request), Response::Txn(response)) => for_each_range_within(request, response, visit),
        _ => (),
    }
}

fn for_each_range_within(request: &TxnRequest, reply: &mut TxnResponse, visit: RangeVisitor<'_>) {
    let branch = if reply.succeeded { &request.success } else { &request.failure };
    for (op, response) in branch.iter().zip(&mut reply.responses) {
        match (&op.request, &mut response.response) {
            (Some(request_op::Request::RequestRange(request)), Some(response_op::Response::ResponseRange(reply))) => {
                visit(request, reply);
            }
            (Some(request_op::Request::RequestTxn(request)), Some(response_op::Response::ResponseTxn(reply))) => {
                for_each_range_within(request, reply, visit);
            }
            _ => (),
        }
    }
}
