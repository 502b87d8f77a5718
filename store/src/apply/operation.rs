//! Names of operations in metrics: etcd's, and similar ones where etcd has none.

use pintle_proto::store_v1::auth_change::Change;

use crate::command::Operation;

pub(super) fn name(operation: &Operation) -> &'static str {
    match operation {
        Operation::Put(_) => "Put",
        Operation::DeleteRange(_) => "DeleteRange",
        Operation::Txn(_) => "Txn",
        Operation::Compact(_) => "Compaction",
        Operation::LeaseGrant(_) => "LeaseGrant",
        // etcd revokes expired leases by the same request.
        Operation::LeaseRevoke(_) | Operation::LeaseExpire(_) => "LeaseRevoke",
        Operation::LeaseRenew(_) => "LeaseRenew",
        Operation::SetAlarm(_) => "Alarm",
        Operation::Publish(_) => "ClusterMemberAttrSet",
        Operation::ExpectVoter(_) => "ExpectVoter",
        Operation::Quota(_) => "Quota",
        Operation::QuotaCount(_) => "QuotaCount",
        Operation::Login(_) => "Login",
        Operation::Compare(_) => "Compare",
        Operation::Import(_) => "Import",
        Operation::Auth(change) => change.change.as_ref().map_or("unknown", auth_name),
    }
}

fn auth_name(change: &Change) -> &'static str {
    match change {
        Change::Enable(_) => "AuthEnable",
        Change::Disable(_) => "AuthDisable",
        Change::UserAdd(_) => "AuthUserAdd",
        Change::UserDelete(_) => "AuthUserDelete",
        Change::UserChangePassword(_) => "AuthUserChangePassword",
        Change::UserGrantRole(_) => "AuthUserGrantRole",
        Change::UserRevokeRole(_) => "AuthUserRevokeRole",
        Change::RoleAdd(_) => "AuthRoleAdd",
        Change::RoleDelete(_) => "AuthRoleDelete",
        Change::RoleGrantPermission(_) => "AuthRoleGrantPermission",
        Change::RoleRevokePermission(_) => "AuthRoleRevokePermission",
    }
}
