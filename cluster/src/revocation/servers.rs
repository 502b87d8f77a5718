//! Applies revocations to the peer port, and revokes the certificates of removed servers.
//!
//! Every server watches the membership, because the one that got the request may be the removed one, and etcd's
//! `MemberRemove` is another way to remove it.

use std::collections::BTreeSet;
use std::sync::Arc;

use pintle_base::clock;
use pintle_base::task::Group;
use pintle_proto::etcdserverpb::DeleteRangeRequest;
use pintle_raft::{CERTIFICATE_NAME_PREFIX, PeerAccess, PeerPolicy};
use pintle_store::StoreError;

use super::limits;
use crate::parts::Parts;
use crate::shared::PREFIX;
use crate::view::REVOKED;

pub fn start(parts: &Parts, group: &Group) {
    group.spawn_until_stopped("peer-policy", apply_to_peer_port(parts.clone()));
    group.spawn_until_stopped("server-revocations", follow_membership(parts.clone()));
}

async fn apply_to_peer_port(parts: Parts) {
    let clients = parts.clients.clone();
    let policy: PeerPolicy = Arc::new(move |chain| {
        if !clients.trusts(chain) {
            PeerAccess::Untrusted
        } else if chain.first().is_some_and(|leaf| clients.is_revoked(leaf)) {
            PeerAccess::Revoked
        } else {
            PeerAccess::Full
        }
    });

    let mut changes = parts.clients.changes();
    loop {
        parts.raft.set_peer_policy(Arc::clone(&policy));
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_membership(parts: Parts) {
    let mut known = BTreeSet::new();
    loop {
        let current = certificate_names(&parts);
        known.extend(current.iter().cloned());

        let view = parts.shared.view();
        let has_returned = current.iter().any(|name| view.policy.revoked.contains_key(name));
        if has_returned || known != current {
            match reconcile(&parts, &known).await {
                Ok(members) => known = members,
                Err(error) => tracing::debug!(%error, "the revocations of servers are not updated, will retry"),
            }
        }
        clock::sleep(limits::MEMBER_CHECK_INTERVAL).await;
    }
}

/// Revokes those of `known` that are no members. A name that has joined again is readmitted, because its clock may be
/// behind its revocation. Returns the members.
async fn reconcile(parts: &Parts, known: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError> {
    let now = clock::unix_millis();
    let view = parts.shared.current().await?;
    let members = certificate_names(parts);

    for name in known.difference(&members).filter(|name| !view.policy.revoked.contains_key(*name)) {
        parts.shared.put(&format!("{REVOKED}{name}"), now.to_string()).await?;
        tracing::info!(name, "revoked the certificates of a removed server");
    }
    for name in members.iter().filter(|name| view.policy.revoked.contains_key(*name)) {
        let key = format!("{PREFIX}{REVOKED}{name}").into();
        parts.store.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await?;
    }
    Ok(members)
}

fn certificate_names(parts: &Parts) -> BTreeSet<String> {
    let members = parts.raft.description().members;
    members.iter().map(|member| format!("{CERTIFICATE_NAME_PREFIX}{}", member.name)).collect()
}
