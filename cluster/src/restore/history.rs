//! Point-in-time lookup in a backup target: finds the last backup before a given time, and the changes since.

use std::collections::BTreeMap;
use std::io::Read;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use pintle_backup::changes::{self, Change};
use pintle_backup::name::{BackupName, CHANGES_DIR, Kind, SegmentName};
use pintle_backup::{Secret, Target, archive};
use pintle_cluster::backup::listing::{backups, segments};
use pintle_cluster::blocking::blocking;
use pintle_common::exit::{self, Exit};

const PARALLEL_READS: usize = 8;

/// The highest revision in the change segments of `target`, or 0.
pub(crate) async fn highest_revision(target: &Target) -> Result<i64> {
    let entries = target.list(CHANGES_DIR).await.with_context(|| format!("list {target}"))?;
    Ok(entries.iter().filter_map(|entry| SegmentName::parse(&entry.name)).map(|name| name.last).max().unwrap_or(0))
}

/// The newest backup of each cluster in `target`.
pub(super) async fn newest_of_each_cluster(target: &Target) -> Result<Vec<BackupName>> {
    let mut newest = BTreeMap::new();
    for (name, _) in backups(target).await? {
        // 0 is for the backup before an upgrade from a version that had no id.
        if name.origin.cluster != 0 {
            newest.insert(name.origin.cluster, name);
        }
    }
    Ok(newest.into_values().collect())
}

/// The newest backup that was complete at `time`. Without `cluster`, the target must hold the backups of only one.
pub(crate) async fn choose(target: &Target, time: Timestamp, cluster: Option<u32>) -> Result<BackupName> {
    let mut all: Vec<BackupName> = backups(target).await?.into_iter().map(|(name, _)| name).collect();
    all.retain(|name| cluster.is_none_or(|cluster| name.origin.cluster == cluster));

    // No recorded changes continue a backup without a cluster id, so it is the last resort. Within one second,
    // the backup before an upgrade is the older one.
    let complete = all.iter().filter(|name| name.time <= time);
    complete.max_by_key(|name| (name.origin.cluster != 0, name.time, name.kind != Kind::Upgrade)).cloned().ok_or_else(
        || {
            let text = match all.first() {
                Some(oldest) => format!("the oldest backup in {target} is from {}; choose a later time", oldest.time),
                None => format!("{target} holds no backup"),
            };
            exit::with(Exit::NotFound, text)
        },
    )
}

/// The changes between a backup and a point in time.
#[derive(Default)]
pub(crate) struct Delta {
    /// The last value of each changed key; `None` if it was deleted.
    pub(crate) values: BTreeMap<Bytes, Option<Bytes>>,
    /// When the last of these changes was made, whether or not its key was wanted.
    pub(crate) last_change: Option<Timestamp>,
    /// Later changes were recorded, but some before them are missing.
    pub(crate) has_gap: bool,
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
    // A server that was down stamps changes late, when it catches up. These revisions are known to be early enough.
    let certain = all.iter().filter(|name| name.time <= time).map(|name| name.last).max().unwrap_or(0);
    let chain: Vec<SegmentName> = changes::chain(&all, revision, i64::MAX).into_iter().cloned().collect();
    let mut contents = stream::iter(chain).map(|name| read(target, secret, name)).buffered(PARALLEL_READS);
    let (mut delta, mut reached) = (Delta::default(), revision);
    while let Some((last, changes)) = contents.try_next().await? {
        for change in changes.into_iter().filter(|change| change.revision > reached) {
            if change.revision > certain && change.millis > time.as_millisecond() {
                return Ok(delta);
            }
            delta.last_change = Timestamp::from_millisecond(change.millis).ok().map(|made| made.min(time));
            if is_wanted(&change.key) {
                // Copied, or each value would keep its whole segment in memory.
                let value = change.value.as_deref().map(Bytes::copy_from_slice);
                delta.values.insert(Bytes::copy_from_slice(&change.key), value);
            }
        }
        reached = last;
    }
    delta.has_gap = reached < certain;
    Ok(delta)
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
