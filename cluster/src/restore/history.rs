//! Point-in-time lookup in a backup target: finds the last backup before a given time, and the changes since.

use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use pintle_backup::changes::{self, Change};
use pintle_backup::name::{BackupName, CHANGES_DIR, SegmentName};
use pintle_backup::{Secret, Target, archive};

use super::plan::{self, Delta, Replay};
use crate::backup::file::{self, Manifest};
use crate::backup::listing::{backups, segments};
use crate::blocking::blocking;

const PARALLEL_READS: usize = 8;

/// The highest revision in the change segments of `target`, or 0.
pub async fn highest_revision(target: &Target) -> Result<i64> {
    let entries = target.list(CHANGES_DIR).await.with_context(|| format!("list {target}"))?;
    Ok(entries.iter().filter_map(|entry| SegmentName::parse(&entry.name)).map(|name| name.last).max().unwrap_or(0))
}

/// The newest backup of each cluster in `target`.
pub async fn newest_of_each_cluster(target: &Target) -> Result<Vec<BackupName>> {
    Ok(plan::newest_of_each_cluster(&backups(target).await?))
}

/// The newest backup that was complete at `time`. Without `cluster`, the target must hold the backups of only one.
pub async fn choose(target: &Target, time: Timestamp, cluster: Option<u32>) -> Result<BackupName> {
    plan::choose(&backups(target).await?, time, cluster, &target.to_string())
}

/// Decrypts the backup at `path`, which is called `name`, and writes its snapshot to `snapshot`.
pub async fn unpack(name: &str, path: PathBuf, secret: Secret, snapshot: PathBuf) -> Result<Manifest> {
    blocking(move || file::unpack(&path, &secret, &snapshot)).await.with_context(|| format!("read {name}"))
}

/// Reads the changes after `revision` up to `time`, of the keys that `is_wanted`.
pub(crate) async fn changes(
    target: &Target,
    secret: &Secret,
    (cluster, revision): (u32, i64),
    time: Timestamp,
    is_wanted: &(dyn Fn(&[u8]) -> bool + Sync),
) -> Result<Delta> {
    let all: Vec<SegmentName> = segments(target, cluster).await?.into_iter().map(|(name, _)| name).collect();
    let (mut replay, chain) = Replay::new(&all, revision, time);

    let mut contents = stream::iter(chain).map(|name| read(target, secret, name)).buffered(PARALLEL_READS);
    while let Some((last, changes)) = contents.try_next().await? {
        if replay.apply(last, changes, is_wanted).is_break() {
            break;
        }
    }
    Ok(replay.finish())
}

/// The last revision of a segment, and its changes.
async fn read(target: &Target, secret: &Secret, name: SegmentName) -> Result<(i64, Vec<Change>)> {
    let text = name.to_string();
    let failed = || format!("read {name} in {target}");
    let (content, secret) = (target.read(&text).await.with_context(failed)?, secret.clone());
    let decoded = blocking(move || {
        let (manifest, mut reader) = archive::Reader::new(&content[..], &secret)?;
        ensure!(manifest == text.as_bytes(), "the file was renamed");
        let mut payload = Vec::new();
        reader.read_to_end(&mut payload)?;
        Ok(changes::decode(payload.into())?)
    });
    Ok((name.last, decoded.await.with_context(failed)?))
}
