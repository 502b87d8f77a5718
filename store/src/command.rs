//! The commands of the replicated log. Their bytes cross members and versions: a field number is never reused, and a
//! reader ignores fields that it does not know.
//!
//! The protobuf message is declared here, because generated types are public and so could not gain an operation. Its
//! parts are in `store.proto`. Requests of the etcd API stay encoded, so that decoding a command never copies a value.

use bytes::Bytes;
use pintle_proto::store_v1::{
    AuthChange, Caller, Comparison, ImportStep, LeaseExpire, LeaseGrant, MemberAttributes, QuotaChange, QuotaCount,
    SetAlarm,
};
use prost::{Message, Oneof};

/// One proposed operation.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Command {
    /// Fencing token: the Raft term in which the writer acts. The command is refused in any other term (I9).
    #[prost(uint64, optional, tag = "1")]
    pub fence: Option<u64>,
    /// `None` for an operation of a later release.
    #[prost(oneof = "Operation", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 13, 14, 15, 16, 17, 18, 19")]
    pub operation: Option<Operation>,
    /// The client on whose behalf the command runs. Absent on the members' own commands, which need no authorization.
    #[prost(message, optional, tag = "12")]
    pub caller: Option<Caller>,
}

/// Each tag must also be listed at [`Command::operation`].
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Operation {
    /// An encoded `PutRequest`.
    #[prost(bytes = "bytes", tag = "2")]
    Put(Bytes),
    /// An encoded `DeleteRangeRequest`.
    #[prost(bytes = "bytes", tag = "3")]
    DeleteRange(Bytes),
    /// An encoded `TxnRequest`.
    #[prost(bytes = "bytes", tag = "4")]
    Txn(Bytes),
    /// The revision.
    #[prost(int64, tag = "5")]
    Compact(i64),
    #[prost(message, tag = "6")]
    LeaseGrant(LeaseGrant),
    /// The lease's ID.
    #[prost(int64, tag = "7")]
    LeaseRevoke(i64),
    /// The lease's ID. With a fence, it opens the window for unlogged renewals.
    #[prost(int64, tag = "8")]
    LeaseRenew(i64),
    #[prost(message, tag = "9")]
    LeaseExpire(LeaseExpire),
    #[prost(message, tag = "10")]
    SetAlarm(SetAlarm),
    #[prost(message, tag = "11")]
    Publish(MemberAttributes),
    #[prost(message, tag = "13")]
    Auth(AuthChange),
    /// The ID of a member that is to vote once it has caught up.
    #[prost(uint64, tag = "14")]
    ExpectVoter(u64),
    #[prost(message, tag = "15")]
    Quota(QuotaChange),
    #[prost(message, tag = "16")]
    QuotaCount(QuotaCount),
    #[prost(message, tag = "17")]
    Compare(Comparison),
    /// The signature of an issued token. Every member measures the token's lifetime from here, on a monotonic clock.
    #[prost(bytes = "bytes", tag = "18")]
    Login(Bytes),
    /// Boxed, so that it does not enlarge every other command.
    #[prost(message, tag = "19")]
    Import(Box<ImportStep>),
}

impl Command {
    /// Encodes the command for the log, with its fields in the order in which all releases write them: an import step
    /// follows the caller, and any other operation precedes it. Readers accept any order.
    pub fn into_bytes(mut self) -> Bytes {
        let import = self.operation.take_if(|operation| matches!(operation, Operation::Import(_)));

        let mut raw = self.encode_to_vec();
        if let Some(import) = import {
            import.encode(&mut raw);
        }
        raw.into()
    }
}

#[cfg(test)]
mod tests {
    use pintle_proto::store_v1 as released;
    use pintle_proto::store_v1::command::Operation as ReleasedOperation;
    use pintle_proto::store_v1::import_step::Step;

    use super::*;

    fn root() -> Option<Caller> {
        Some(Caller { name: "root".into(), ..Caller::default() })
    }

    #[track_caller]
    fn check(command: Command, stored: &[u8]) {
        assert_eq!(Command::decode(stored).expect("a command"), command);
        assert_eq!(command.into_bytes(), stored);
    }

    #[test]
    fn stored_commands_keep_their_bytes() {
        let put = Some(Operation::Put(Bytes::from_static(b"\x0a\x01k")));
        check(
            Command { fence: Some(3), operation: put, caller: root() },
            b"\x08\x03\x12\x03\x0a\x01k\x62\x06\x0a\x04root",
        );

        let claim = Some(Operation::Import(Box::new(ImportStep { session: 7, step: Some(Step::Claim(9)) })));
        check(Command { fence: None, operation: claim.clone(), caller: None }, b"\x9a\x01\x04\x08\x07\x10\x09");
        check(
            Command { fence: None, operation: claim, caller: root() },
            b"\x62\x06\x0a\x04root\x9a\x01\x04\x08\x07\x10\x09",
        );
    }

    #[test]
    fn released_command_type_has_the_same_encoding() {
        macro_rules! check_operations {
            ($($variant:ident($value:expr)),* $(,)?) => {$(
                let operation = Some(ReleasedOperation::$variant($value));
                let stored = released::Command { fence: Some(3), operation, caller: root() }.encode_to_vec();
                let operation = Some(Operation::$variant($value));
                check(Command { fence: Some(3), operation, caller: root() }, &stored);
            )*};
        }
        check_operations![
            Put(Bytes::from_static(b"put")),
            DeleteRange(Bytes::from_static(b"delete")),
            Txn(Bytes::new()),
            Compact(-5),
            LeaseGrant(LeaseGrant { id: 1, ttl_seconds: 60 }),
            LeaseRevoke(i64::MIN),
            LeaseRenew(-1),
            LeaseExpire(LeaseExpire { id: 1, stamp: 2 }),
            SetAlarm(SetAlarm { alarm: None, active: true }),
            Publish(MemberAttributes { id: 1, ..MemberAttributes::default() }),
            Auth(AuthChange::default()),
            ExpectVoter(u64::MAX),
            Quota(QuotaChange::default()),
            QuotaCount(QuotaCount { keys: 4, ..QuotaCount::default() }),
            Compare(Comparison { index: 8, ..Comparison::default() }),
            Login(Bytes::from_static(b"signature")),
        ];
    }

    #[test]
    fn operation_of_a_later_release_decodes_as_none() {
        let command = Command::decode(&b"\x08\x03\xa0\x06\x01"[..]).expect("a command");
        assert_eq!(command, Command { fence: Some(3), operation: None, caller: None });
    }
}
