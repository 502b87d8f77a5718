//! The keys that a restore changes in the data, beyond those that it restores. Pure.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;

use super::snapshot::Contents;
use crate::shared::PREFIX;
use crate::view::{BRANCH, Branch, ID, ROTATION, SERVERS};

/// New values by key; `None` deletes.
pub type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// Records where the new history begins.
pub fn record(branch: &Branch, changes: &mut Changes) -> Result<()> {
    changes.insert(key(BRANCH), Some(serde_json::to_vec(branch)?.into()));
    Ok(())
}

/// Deletes what refers to the old keys, for a cluster that gets new ones.
///
/// That includes the id in the names of backups. The new backups have another secret, so they must neither continue nor
/// prune the old ones. The first server chooses a new id.
pub fn forget_keys(contents: &Contents, changes: &mut Changes) {
    changes.insert(key(ID), None);
    changes.insert(key(ROTATION), None);
    changes.extend(contents.join_tokens.iter().map(|key| (key.clone(), None)));
    for id in contents.servers.keys() {
        changes.insert(key(&format!("{SERVERS}{id}")), None);
    }
}

fn key(name: &str) -> Bytes {
    format!("{PREFIX}{name}").into()
}
