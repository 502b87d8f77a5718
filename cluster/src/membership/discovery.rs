//! Finds the cluster of a server whose data directory is empty, by asking the other listed servers.

use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_raft as raft;

use super::plan::{Discovered, Discovery, Start};
use crate::identity::Identity;
use crate::settings::Settings;

const RETRY: Duration = Duration::from_secs(1);

/// Returns how this server starts. A server that has joined waits for another to respond.
pub async fn discover(settings: &Settings, identity: &Identity, peering: &raft::Peering) -> Result<Start> {
    let mut discovery = Discovery::new(settings)?;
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
            Discovered::NoResponse => tracing::info!("waiting for another server in `members` to respond"),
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
