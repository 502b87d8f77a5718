//! Applying log entries: a pure function from a state and some entries to a [`Plan`] of writes, responses and events.
//!
//! I4: no clock, no randomness, no hash order; every map whose order is observable is ordered. All checks of a command
//! come before its first write, so a rejected command needs no rollback and uses up no revision. The driver
//! (`machine.rs`) turns the plan into one atomic write (I5).

mod alarm;
mod enforce_quota;
mod import;
mod operation;
mod overlay;
mod ranges;
mod txn;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use pintle_base::planted::{self, Bug};
use pintle_proto::etcdserverpb::{
    CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantResponse, LeaseRevokeResponse, PutRequest,
    PutResponse, ResponseHeader, TxnRequest,
};
use pintle_proto::store_v1::failure::Reason;
use pintle_proto::store_v1::import_record::Phase;
use pintle_proto::store_v1::reply::Outcome;
use pintle_proto::store_v1::{
    AuthChange, AuthFailure, Failure, ImportRecord, ImportStatus, ImportStep, LeaseExpire, LeaseGrant, LeaseRecord,
    Reply,
};
use prost::Message;

pub(crate) use self::alarm::member as alarm_member;
pub(crate) use self::overlay::{Change, Overlay, Plan};
pub(crate) use self::txn::{is_read_only, is_serializable, read_txn};
use crate::auth::{self, AuthState};
use crate::command::{Command, Operation};
use crate::limits;
use crate::mvcc::key::Interval;
use crate::mvcc::view::Source;
use crate::quota::Quotas;

/// The rejection of a command. It is part of the reply, and the same on every member. Only [`Reason::Unknown`] can follow
/// a write: it replaces a response that is too large.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub reason: Reason,
    pub detail: i64,
    /// Human-readable message.
    pub text: String,
}

impl Refusal {
    fn detailed(reason: Reason, detail: i64) -> Self {
        Self { detail, ..reason.into() }
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        Self { reason, detail: 0, text: String::new() }
    }
}

impl From<AuthFailure> for Refusal {
    fn from(failure: AuthFailure) -> Self {
        Self::detailed(Reason::Auth, i32::from(failure).into())
    }
}

impl From<Refusal> for Failure {
    fn from(Refusal { reason, detail, text }: Refusal) -> Self {
        Self { reason: reason.into(), detail, text }
    }
}

/// A command's outcome inside an I/O result: the outer error stops the process.
pub(crate) type Applied<T> = io::Result<Result<T, Refusal>>;

/// Users, roles, quotas and the import: the part of the state that is kept in memory.
pub(crate) struct Policies {
    pub auth: Arc<AuthState>,
    pub quotas: Arc<Quotas>,
    pub import: ImportRecord,
}

/// Called after each command with its name and whether it succeeded. Compacting what is compacted already counts as
/// success, as in etcd.
pub(crate) type OnApplied<'a> = dyn FnMut(&'static str, bool) + 'a;

/// Plans the first of `entries`, which are all of `term`, and as many of the next as can share its write. Returns their
/// number too. The changes and replies are those of planning each entry alone.
///
/// Only entries that change nothing but keys share a write: other effects are published once per plan.
pub(crate) fn apply<'a>(
    base: &dyn Source,
    policies: Policies,
    term: u64,
    entries: impl Iterator<Item = &'a [Bytes]>,
    on_applied: &mut OnApplied<'_>,
) -> io::Result<(Plan, usize)> {
    let is_importing = matches!(policies.import.phase(), Phase::Loading | Phase::Following);
    let mut overlay = Overlay::new(base, policies.auth, policies.quotas, policies.import);
    let mut replies = Vec::new();
    let mut planned = 0;
    let mut bytes = 0;
    for raw in entries {
        let commands = decode(raw);
        let can_share = !is_importing && commands.iter().all(changes_only_keys);
        if planned > 0 && !can_share {
            break;
        }

        let earlier_replies = replies.len();
        run_entry(&mut overlay, term, commands, on_applied, &mut replies)?;
        planned += 1;
        bytes += raw.iter().chain(&replies[earlier_replies..]).map(Bytes::len).sum::<usize>();
        if !can_share || bytes >= limits::APPLY_BATCH_BYTES || overlay.changes() >= limits::APPLY_BATCH_CHANGES {
            break;
        }
    }
    Ok((overlay.into_plan(replies), planned))
}

fn decode(commands: &[Bytes]) -> Vec<Command> {
    commands.iter().map(|raw| Command::decode(raw.clone()).unwrap_or_default()).collect()
}

fn changes_only_keys(command: &Command) -> bool {
    matches!(command.operation, Some(Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_)))
}

fn run_entry(
    overlay: &mut Overlay<'_>,
    term: u64,
    commands: Vec<Command>,
    on_applied: &mut OnApplied<'_>,
    replies: &mut Vec<Bytes>,
) -> io::Result<()> {
    overlay.range_bytes = 0;
    for command in commands {
        overlay.begin();
        let name = command.operation.as_ref().map_or("unknown", operation::name);
        let outcome = run(overlay, term, command)?;
        on_applied(name, outcome.as_ref().err().is_none_or(|refusal| refusal.reason == Reason::Compacted));
        let outcome = outcome.unwrap_or_else(|refusal| Outcome::Failure(refusal.into()));
        let reply = Reply { revision: overlay.revision(), outcome: Some(outcome) };
        replies.push(Bytes::from(reply.encode_to_vec()));
    }
    Ok(())
}

fn run(overlay: &mut Overlay<'_>, term: u64, command: Command) -> Applied<Outcome> {
    if command.fence.is_some_and(|fence| fence != term) && !planted::is(Bug::TwoLeaders) {
        return Ok(Err(Refusal::detailed(Reason::Fenced, term.cast_signed())));
    }
    let Some(operation) = command.operation else { return Ok(Err(Reason::Malformed.into())) };
    if let Some(caller) = &command.caller
        && let Err(refused) = auth::access::authorize(overlay.auth(), caller, &operation, overlay)?
    {
        return Ok(Err(refused.0.into()));
    }
    if let Some(refusal) =
        import::refuses(&overlay.import, &operation).or_else(|| alarm::refuses(overlay.alarms(), &operation))
    {
        return Ok(Err(refusal));
    }
    match operation {
        Operation::Put(request) => decoded(request, |request| put(overlay, &request)),
        Operation::DeleteRange(request) => decoded(request, |request| delete_range(overlay, &request)),
        Operation::Txn(request) => decoded(request, |request: TxnRequest| txn::apply(overlay, &request)),
        Operation::Compact(revision) => compact(overlay, revision),
        Operation::LeaseGrant(grant) => lease_grant(overlay, grant),
        Operation::LeaseRevoke(id) => lease_revoke(overlay, id),
        Operation::LeaseRenew(id) => lease_renew(overlay, id, command.fence.is_some()),
        Operation::LeaseExpire(expire) => lease_expire(overlay, expire),
        Operation::SetAlarm(set) => Ok(Ok(alarm::set(overlay, &set))),
        Operation::Publish(attributes) => {
            overlay.publish(attributes);
            Ok(Ok(Outcome::Answer(Bytes::new())))
        }
        Operation::ExpectVoter(id) => {
            overlay.expect_voter(id);
            Ok(Ok(Outcome::Answer(Bytes::new())))
        }
        Operation::Auth(change) => Ok(change_auth(overlay, &change)),
        Operation::Quota(change) => {
            let changed = overlay.change_quotas(|quotas, revision| quotas.change(&change, revision));
            Ok(changed.map(|()| Outcome::Answer(Bytes::new())).map_err(Refusal::from))
        }
        Operation::QuotaCount(count) => {
            overlay.change_quotas(|quotas, revision| quotas.counted(&count, revision));
            Ok(Ok(Outcome::Answer(Bytes::new())))
        }
        Operation::Login(signature) => {
            overlay.log_in(signature);
            Ok(Ok(Outcome::Answer(Bytes::new())))
        }
        Operation::Compare(with) => {
            overlay.compare(with);
            Ok(Ok(Outcome::Answer(Bytes::new())))
        }
        Operation::Import(step) => import_step(overlay, *step),
    }
}

fn import_step(overlay: &mut Overlay<'_>, step: ImportStep) -> Applied<Outcome> {
    let applied = import::apply(overlay, step)?;
    let status = ImportStatus {
        record: Some(overlay.import),
        revision: overlay.revision(),
        compact_revision: overlay.compacted(),
        cluster_id: 0,
    };
    encode_outcome(applied.map(|()| status))
}

fn change_auth(overlay: &mut Overlay<'_>, change: &AuthChange) -> Result<Outcome, Refusal> {
    let mut state = AuthState::clone(overlay.auth());
    let change = change.change.as_ref().ok_or(Reason::Malformed)?;
    let rows = state.change(change).map_err(|_| Reason::Malformed)??;
    if !rows.is_empty() {
        overlay.change_auth(state, rows);
    }
    Ok(Outcome::Answer(Bytes::new()))
}

fn decoded<Q: Message + Default, A: Message>(raw: Bytes, run: impl FnOnce(Q) -> Applied<A>) -> Applied<Outcome> {
    match Q::decode(raw) {
        Ok(request) => encode_outcome(run(request)?),
        Err(_) => Ok(Err(Reason::Malformed.into())),
    }
}

fn encode_outcome<A: Message>(outcome: Result<A, Refusal>) -> Applied<Outcome> {
    Ok(outcome.map(|response| Outcome::Answer(Bytes::from(response.encode_to_vec()))))
}

pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

fn put(overlay: &mut Overlay<'_>, request: &PutRequest) -> Applied<PutResponse> {
    // etcd checks the lease of a single put first; within a transaction it checks the key first.
    if !lease_exists(overlay, request)? {
        return Ok(Err(Reason::LeaseNotFound.into()));
    }
    if let Err(refusal) = check_put(overlay, request)? {
        return Ok(Err(refusal));
    }
    if let Err(refusal) = enforce_quota::put(overlay.quotas(), overlay, request)? {
        return Ok(Err(refusal));
    }
    do_put(overlay, request).map(Ok)
}

/// Stateful checks of a put: its lease exists, and so does its key if `ignore_value` or `ignore_lease` is set.
fn check_put(overlay: &Overlay<'_>, request: &PutRequest) -> Applied<()> {
    if request.key.is_empty() {
        return Ok(Err(Reason::Malformed.into()));
    }
    let keeps = request.ignore_value || request.ignore_lease;
    if keeps && overlay.newest(&request.key)?.is_none_or(|version| version.live.is_none()) {
        return Ok(Err(Reason::KeyNotFound.into()));
    }
    if !lease_exists(overlay, request)? {
        return Ok(Err(Reason::LeaseNotFound.into()));
    }
    Ok(Ok(()))
}

fn lease_exists(overlay: &Overlay<'_>, request: &PutRequest) -> io::Result<bool> {
    Ok(request.lease == 0 || overlay.lease(request.lease)?.is_some())
}

fn do_put(overlay: &mut Overlay<'_>, request: &PutRequest) -> io::Result<PutResponse> {
    let before = overlay.newest(&request.key)?.and_then(|version| version.to_kv(request.key.clone()));
    let value = match request.ignore_value {
        true => before.as_ref().map(|kv| kv.value.clone()).unwrap_or_default(),
        false => request.value.clone(),
    };
    let lease = if request.ignore_lease { before.as_ref().map_or(0, |kv| kv.lease) } else { request.lease };
    let prev_kv = if request.prev_kv { before.clone() } else { None };
    overlay.put(request.key.clone(), value, lease, before);
    Ok(PutResponse { header: header(overlay.revision()), prev_kv })
}

fn delete_range(overlay: &mut Overlay<'_>, request: &DeleteRangeRequest) -> Applied<DeleteRangeResponse> {
    do_delete_range(overlay, request).map(Ok)
}

fn do_delete_range(overlay: &mut Overlay<'_>, request: &DeleteRangeRequest) -> io::Result<DeleteRangeResponse> {
    let interval = Interval::new(&request.key, &request.range_end);
    let mut prev_kvs = Vec::new();
    let deleted = if request.prev_kv {
        prev_kvs = overlay.live_keys(&interval)?;
        prev_kvs.iter().for_each(|kv| overlay.delete(kv.clone()));
        prev_kvs.len()
    } else {
        overlay.delete_range(&interval)?
    };

    let deleted = i64::try_from(deleted).unwrap_or(i64::MAX);
    Ok(DeleteRangeResponse { header: header(overlay.revision()), deleted, prev_kvs })
}

/// Raises the compact revision. Earlier revisions are unreadable from this entry on, on every member. The rows are
/// deleted later ([`crate::mvcc::scrub`]), so that applying stays fast.
fn compact(overlay: &mut Overlay<'_>, revision: i64) -> Applied<Outcome> {
    if revision <= overlay.compacted() {
        return Ok(Err(Refusal::detailed(Reason::Compacted, overlay.compacted())));
    }
    if revision > overlay.revision() {
        return Ok(Err(Reason::FutureRevision.into()));
    }
    overlay.compact(revision);
    encode_outcome(Ok(CompactionResponse { header: header(overlay.revision()) }))
}

fn lease_grant(overlay: &mut Overlay<'_>, grant: LeaseGrant) -> Applied<Outcome> {
    if grant.ttl_seconds > limits::LEASE_TTL_MAX {
        return Ok(Err(Reason::LeaseTtlTooLarge.into()));
    }
    if grant.id == 0 {
        return Ok(Err(Reason::Malformed.into()));
    }
    if overlay.lease(grant.id)?.is_some() {
        return Ok(Err(Reason::LeaseExists.into()));
    }
    overlay.set_lease(grant.id, grant.ttl_seconds);
    let (id, ttl) = (grant.id, grant.ttl_seconds);
    encode_outcome(Ok(LeaseGrantResponse { header: header(overlay.revision()), id, ttl, error: String::new() }))
}

fn lease_revoke(overlay: &mut Overlay<'_>, id: i64) -> Applied<Outcome> {
    if overlay.lease(id)?.is_none() {
        return Ok(Err(Reason::LeaseNotFound.into()));
    }
    end_lease(overlay, id)?;
    encode_outcome(Ok(LeaseRevokeResponse { header: header(overlay.revision()) }))
}

/// Revokes a lease that the leader found expired, unless it was renewed or granted again since. Both change its stamp,
/// so a logged renewal always wins against an expiry that was decided before it.
fn lease_expire(overlay: &mut Overlay<'_>, expire: LeaseExpire) -> Applied<Outcome> {
    match overlay.lease(expire.id)? {
        Some(LeaseRecord { stamp, .. }) if stamp == expire.stamp => {
            end_lease(overlay, expire.id)?;
            encode_outcome(Ok(LeaseRevokeResponse { header: header(overlay.revision()) }))
        }
        _ => Ok(Err(Reason::LeaseNotFound.into())),
    }
}

/// Deletes a lease and all keys attached to it. The keys go in one revision and in key order, so that every member
/// assigns the same sub-revisions (I4).
fn end_lease(overlay: &mut Overlay<'_>, id: i64) -> io::Result<()> {
    for key in overlay.lease_keys(id)? {
        if let Some(kv) = overlay.newest(&key)?.and_then(|version| version.to_kv(key)) {
            overlay.delete(kv);
        }
    }
    overlay.remove_lease(id);
    Ok(())
}

/// Renews a lease and returns its full TTL. The log decides its order against an expiry.
fn lease_renew(overlay: &mut Overlay<'_>, id: i64, opens_window: bool) -> Applied<Outcome> {
    match overlay.lease(id)? {
        Some(lease) => {
            overlay.set_lease(id, lease.ttl_seconds);
            if opens_window {
                overlay.open_window(id);
            }
            Ok(Ok(Outcome::LeaseTtlSeconds(lease.ttl_seconds)))
        }
        None if planted::is(Bug::LeaseRevived) => {
            overlay.set_lease(id, limits::LEASE_TTL_MAX);
            Ok(Ok(Outcome::LeaseTtlSeconds(limits::LEASE_TTL_MAX)))
        }
        None => Ok(Err(Reason::LeaseNotFound.into())),
    }
}
