//! Predicts what committed commands will do to leases, so that renewals need not wait until they are applied.

use std::collections::BTreeSet;

use bytes::Bytes;
use pintle_proto::store_v1::Caller;
use prost::Message;

use crate::command::{Command, Operation};

/// The leases that `commands` may grant or end; `None` if that can be any.
pub(super) fn granted_or_ended(commands: &[Bytes]) -> Option<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for raw in commands {
        let id = match Command::decode(raw.clone()).unwrap_or_default().operation {
            Some(Operation::LeaseGrant(grant)) => grant.id,
            Some(Operation::LeaseRevoke(id)) => id,
            Some(Operation::LeaseExpire(expire)) => expire.id,
            Some(Operation::Import(_)) => return None,
            _ => continue,
        };
        ids.insert(id);
    }
    Some(ids)
}

/// The leases that certainly do not exist after `commands`, if no alarm or import blocks revocations before them.
/// `is_unrestricted` says whether a client may revoke any lease at that point.
pub(super) fn revoked(commands: &[Bytes], is_unrestricted: impl Fn(&Caller) -> bool) -> BTreeSet<i64> {
    let mut ids = BTreeSet::new();
    for raw in commands {
        let Command { fence, caller, operation } = Command::decode(raw.clone()).unwrap_or_default();
        match operation {
            Some(Operation::LeaseRevoke(id)) if fence.is_none() && caller.as_ref().is_none_or(&is_unrestricted) => {
                ids.insert(id);
            }
            Some(Operation::LeaseGrant(grant)) => {
                ids.remove(&grant.id);
            }
            Some(Operation::Auth(_) | Operation::SetAlarm(_) | Operation::Import(_)) => return BTreeSet::new(),
            _ => (),
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use pintle_proto::store_v1::{LeaseGrant, SetAlarm};

    use super::*;

    fn check(operations: Vec<Operation>, is_unrestricted: bool, want: &[i64]) {
        let command = |operation| Command { fence: None, caller: Some(Caller::default()), operation: Some(operation) };
        let commands: Vec<Bytes> = operations.into_iter().map(command).map(Command::into_bytes).collect();
        assert_eq!(Vec::from_iter(revoked(&commands, |_| is_unrestricted)), want);
    }

    #[test]
    fn lease_counts_as_revoked_only_if_nothing_can_reject_or_undo_that() {
        let revoke = Operation::LeaseRevoke;
        let grant = |id| Operation::LeaseGrant(LeaseGrant { id, ttl_seconds: 5 });
        check(vec![grant(1), revoke(1), revoke(2), grant(2)], true, &[1]);
        check(vec![revoke(1)], false, &[]);
        check(vec![Operation::SetAlarm(SetAlarm::default()), revoke(1)], true, &[]);
    }
}
