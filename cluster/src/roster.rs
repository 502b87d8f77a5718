//! Reads the membership and the history id from a data directory, whether or not its server runs.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_common::config::MemberConfig;
use pintle_raft as raft;
use pintle_store::snapshot::RAFT_DIR;
use serde::Deserialize;

/// A server's cluster, as of the last time that it had a leader.
#[derive(Debug, Default)]
pub struct Roster {
    /// Raft's history id.
    pub history: u64,
    pub members: Vec<MemberConfig>,
}

/// The parts of [`raft::repair::Roster`] that matter here, under the names with which it is serialized.
#[derive(Deserialize)]
struct Stored {
    history: StoredTag,
    members: BTreeMap<u64, StoredMember>,
}

#[derive(Deserialize)]
struct StoredTag {
    id: u64,
}

#[derive(Deserialize)]
struct StoredMember {
    name: String,
    peer_addr: String,
    client_addr: String,
    api_addr: String,
}

/// Blocks.
///
/// # Errors
/// The file is damaged or missing. Releases up to `98433dc5` wrote none.
pub fn read(data_dir: &Path) -> Result<Roster> {
    let roster = raft::repair::Roster::read(&data_dir.join(RAFT_DIR))?;
    let stored: Stored = serde_json::from_value(serde_json::to_value(roster)?).context("decode the roster")?;

    let mut members = Vec::new();
    for (id, StoredMember { name, peer_addr, client_addr, api_addr }) in stored.members {
        members.push(MemberConfig::from_peer(&raft::Peer { id, name, peer_addr, client_addr, api_addr }));
    }
    Ok(Roster { history: stored.history.id, members })
}
