//! Alarms. They are replicated, so every member rejects the same requests from the same entry on.

use bytes::Bytes;
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{AlarmMember, AlarmResponse, AlarmType, RequestOp, TxnRequest};
use pintle_proto::store_v1::failure::Reason;
use pintle_proto::store_v1::reply::Outcome;
use pintle_proto::store_v1::{Alarm, SetAlarm};
use prost::Message;

use super::overlay::Overlay;
use super::{Refusal, header};
use crate::command::Operation;
use crate::mvcc::view::Source;

/// Rejects operations that an active alarm forbids: NOSPACE those that grow the data, CORRUPT every change to it.
pub(super) fn refuses(alarms: &[Alarm], operation: &Operation) -> Option<Refusal> {
    let raised = |kind: AlarmType| alarms.iter().any(|alarm| alarm.kind == i32::from(kind));
    let changes = match operation {
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact(_)
        | Operation::LeaseGrant(_)
        | Operation::LeaseRevoke(_)
        | Operation::LeaseExpire(_) => true,
        Operation::LeaseRenew(_)
        | Operation::SetAlarm(_)
        | Operation::Publish(_)
        | Operation::ExpectVoter(_)
        | Operation::Auth(_)
        | Operation::Quota(_)
        | Operation::QuotaCount(_)
        | Operation::Login(_)
        | Operation::Compare(_) => false,
        // Any alarm stops an import, which says so in its own words.
        Operation::Import(_) => return None,
    };
    if changes && raised(AlarmType::Corrupt) {
        return Some(Reason::Corrupt.into());
    }
    if !raised(AlarmType::Nospace) {
        return None; // transactions are searched for puts only while this matters
    }
    let grows = match operation {
        Operation::Put(_) | Operation::LeaseGrant(_) => true,
        Operation::Txn(request) => TxnRequest::decode(request.clone()).is_ok_and(|request| puts(&request)),
        _ => false,
    };
    grows.then(|| Reason::NoSpace.into())
}

/// Whether a transaction has a put on any branch.
fn puts(request: &TxnRequest) -> bool {
    let any = |operation: &RequestOp| match &operation.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => puts(nested),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
    };
    request.success.iter().chain(&request.failure).any(any)
}

/// Activates or disarms an alarm. The response lists it if it is active now, or was until this call.
pub(super) fn set(overlay: &mut Overlay<'_>, set: &SetAlarm) -> Outcome {
    let alarm = set.alarm.unwrap_or_default();
    let known = AlarmType::try_from(alarm.kind).is_ok_and(|kind| kind != AlarmType::None);
    let index = overlay.alarms().binary_search_by_key(&order(&alarm), order);
    let named = match (set.active, index) {
        _ if !known => false,
        (true, Ok(_)) => true,
        (true, Err(index)) => {
            overlay.change_alarms(|alarms| alarms.insert(index, alarm));
            true
        }
        (false, Ok(index)) => {
            overlay.change_alarms(|alarms| {
                alarms.remove(index);
            });
            true
        }
        (false, Err(_)) => false,
    };
    let alarms = if named { vec![member(&alarm)] } else { Vec::new() };
    let response = AlarmResponse { header: header(overlay.revision()), alarms };
    Outcome::Answer(Bytes::from(response.encode_to_vec()))
}

fn order(alarm: &Alarm) -> (i32, u64) {
    (alarm.kind, alarm.member)
}

pub(crate) fn member(alarm: &Alarm) -> AlarmMember {
    AlarmMember { member_id: alarm.member, alarm: alarm.kind }
}
