//! Finds the cluster of a server whose data directory is empty, by asking the other listed servers.
//!
//! Invariant: a server that has a [`record`] of its membership never founds a cluster.

use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_raft as raft;

use super::plan::{self, Discovered, Discovery, Start};
use super::record::{self, MemberRecord};
use crate::identity::Identity;
use crate::settings::Settings;

const RETRY: Duration = Duration::from_secs(1);

/// Returns the settings with which to look for the cluster, if this server has been a member of one. Blocks.
pub fn recall(settings: &Settings, identity: &Identity) -> Result<Option<Settings>> {
    let ca_keys = identity.authority().lineage()?;
    let record = record::read(&settings.pki_dir, &settings.me.name).unwrap_or_else(|error| {
        // That the file exists is what counts. A running server rewrites it.
        tracing::warn!(error = format!("{error:#}"), "the recorded members are unknown");
        Some(MemberRecord { id: settings.me.id, ca_keys: ca_keys.clone(), ..MemberRecord::default() })
    });
    Ok(record.and_then(|record| plan::recall(settings, &record, &ca_keys)))
}

/// Returns how this server starts. A server that has joined waits for another to respond.
pub async fn discover(settings: &Settings, identity: &Identity, peering: &raft::Peering) -> Result<Start> {
    let mut discovery = Discovery::new(settings)?;
    let mut has_warned = false;
    loop {
        match discovery.next(settings, describe(settings, peering).await)? {
            Discovered::NoCluster => return Ok(Start::as_configured(settings, identity.authority().cluster_id()?)),
            Discovered::Member { start, other_address } => {
                if let Some(recorded) = other_address {
                    tracing::warn!(
                        recorded,
                        "an empty server cannot change its address; remove it with `pintle member remove`, and join it again"
                    );
                }
                return Ok(start);
            }
            Discovered::NoResponse if has_warned => tracing::info!("waiting for another server to respond"),
            Discovered::NoResponse => {
                tracing::warn!(
                    data_dir = %settings.data_dir.display(),
                    "this server has no data, and waits for another server of its cluster. If its disk is not mounted, \
                     mount it; if no server has data, stop this one and run `pintle restore`"
                );
                has_warned = true;
            }
            Discovered::Unlisted => (),
        }
        clock::sleep(RETRY).await;
    }
}

/// The responses of the other listed servers.
async fn describe(settings: &Settings, peering: &raft::Peering) -> Vec<raft::Description> {
    let others = settings.members.iter().filter(|member| member.name != settings.me.name);
    let others: Vec<raft::Peer> = others.map(|member| member.to_peer()).collect();
    let responses = raft::describe_members(peering, &others).await;

    let known = responses.into_iter().filter_map(|response| {
        response.inspect_err(|error| tracing::info!(%error, "a listed server does not respond")).ok()
    });
    known.collect()
}
