//! Lists the files in one target.

use anyhow::{Context, Result};
use pintle_backup::Target;
use pintle_backup::name::BackupName;

use super::name::{DIRECTORIES, FileName};

/// The backups in `target` with their sizes, oldest first.
pub async fn backups(target: &Target) -> Result<Vec<(BackupName, u64)>> {
    let entries = target.list("").await.with_context(|| format!("list {target}"))?;
    let mut found: Vec<_> =
        entries.iter().filter_map(|entry| Some((BackupName::parse(&entry.name)?, entry.size))).collect();
    found.sort();
    Ok(found)
}

/// All backups, segments and key records in `target`, with their sizes.
pub async fn files(target: &Target) -> Result<Vec<(FileName, u64)>> {
    let mut found = Vec::new();
    // Key records come last: those that the listed segments need were written before them.
    for directory in DIRECTORIES {
        let entries = target.list(directory).await.with_context(|| format!("list {target}"))?;
        found.extend(entries.iter().filter_map(|entry| Some((FileName::parse(&entry.name)?, entry.size))));
    }
    Ok(found)
}

/// The highest revision in the names of the files in `target`, or 0.
pub async fn highest_revision(target: &Target) -> Result<i64> {
    let revision = |(name, _): &(FileName, u64)| match name {
        FileName::Keys(keys) => keys.revision,
        FileName::Segment(segment) => segment.last,
        FileName::Backup(backup) => backup.revision.unwrap_or(0),
    };
    Ok(files(target).await?.iter().map(revision).max().unwrap_or(0))
}
