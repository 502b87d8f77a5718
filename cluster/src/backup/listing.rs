//! Lists the backups and change segments in a target.

use anyhow::{Context, Result};
use pintle_backup::Target;
use pintle_backup::name::{BackupName, CHANGES_DIR, SegmentName};
use pintle_common::admin_api::{BackupEntry, BackupList};

/// The backups in `target` with their sizes, oldest first.
pub async fn backups(target: &Target) -> Result<Vec<(BackupName, u64)>> {
    let entries = target.list("").await.with_context(|| format!("list {target}"))?;
    let mut found: Vec<_> =
        entries.iter().filter_map(|entry| Some((BackupName::parse(&entry.name)?, entry.size))).collect();
    found.sort();
    Ok(found)
}

/// The change segments of one cluster, with their sizes.
pub(crate) async fn segments(target: &Target, cluster: u32) -> Result<Vec<(SegmentName, u64)>> {
    let entries = target.list(CHANGES_DIR).await.with_context(|| format!("list {target}"))?;
    let parsed = entries.iter().filter_map(|entry| Some((SegmentName::parse(&entry.name)?, entry.size)));
    Ok(parsed.filter(|(name, _)| name.origin.cluster == cluster).collect())
}

/// The backups in `targets`, oldest first.
pub async fn list(targets: &[Target]) -> BackupList {
    let mut list = BackupList::default();
    for target in targets {
        let found = backups(target).await.inspect_err(|error| list.errors.push(format!("{error:#}")));
        for (name, bytes) in found.into_iter().flatten() {
            let name = name.to_string();
            match list.backups.iter_mut().find(|known| known.name == name) {
                Some(known) => known.targets.push(target.to_string()),
                None => list.backups.push(BackupEntry { name, bytes, targets: vec![target.to_string()] }),
            }
        }
    }
    list.backups.sort_by(|one, other| one.name.cmp(&other.name));
    list
}
