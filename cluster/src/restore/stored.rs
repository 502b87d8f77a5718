//! Finds the values that a running cluster's store held at a point in time, in the files of all its servers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use pintle_apiserver::storage::keys;
use pintle_backup::changes::Change;

use super::recover::{Recovery, Wanted};
use super::replay;
use crate::backup::catalogue::{HistoryId, Moment};
use crate::blocking::blocking;
use crate::data_dir::{RESTORE_SCRATCH, Scratch};
use crate::parts::Parts;
use crate::verify::keys::Keys;

/// A time up to this far in the future means now: the client's clock may be ahead of the leader's.
const CLIENT_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(10);

pub(crate) struct Stored {
    /// Decrypted, by store key. A value that no key decrypts stays as it was stored.
    pub values: BTreeMap<Bytes, Bytes>,
    pub warnings: Vec<String>,
}

/// The namespace, its objects, and all PersistentVolumes at `time`.
///
/// Unpacks a whole backup into one directory, so the caller runs one restore at a time.
pub(crate) async fn namespace_at(parts: &Parts, namespace: &str, time: Timestamp) -> Result<Stored> {
    let scratch = Scratch::new(parts.settings.data_dir.join(RESTORE_SCRATCH))?;
    let moment = moment(parts, time);
    let mut problems = Vec::new();
    match flush(parts, time).await {
        Ok(()) => (),
        Err(error) if moment == Moment::Latest => return Err(error),
        // Another server may have recorded the moment, which the catalogue will tell.
        Err(error) => problems.push(format!("{error:#}")),
    }
    let (mut recovery, mut unlisted) = open(parts, &scratch).await?;

    // If this server was down or behind at a recent moment, only an open segment of another has it.
    if matches!(moment, Moment::At(_)) && recovery.plan(moment, None).is_err() {
        parts.backups.flush_peers(time).await;
        (recovery, unlisted) = open(parts, &scratch).await?;
    }
    problems.extend(unlisted);

    // Old servers that a restore could not reach may have gone on writing to the bucket.
    let own = parts.backups.origin().history.map(HistoryId);
    if recovery.plan(moment, own).is_ok() {
        recovery.history = own;
    }

    let wanted = Wanted::Moment(moment);
    let is_own = |key: &[u8]| is_wanted(namespace, key);
    let (found, newest) = match recovery.find_with_keys(&wanted, &is_own).await {
        Ok(found) => found,
        Err(error) if problems.is_empty() => return Err(error),
        Err(error) => bail!("{error:#}. Also: {}", problems.join("; ")),
    };
    let warnings = [recovery.damage_warnings(), found.warnings].concat();

    let (snapshot, owned) = (recovery.base_path(), namespace.to_owned());
    let mut stored = blocking(move || {
        let mut values = BTreeMap::new();
        pintle_store::snapshot::scan(&snapshot, &mut |key, value| {
            if is_wanted(&owned, &key) {
                values.insert(key, value);
            }
        })?;
        Ok(values)
    })
    .await?;
    stored.extend(found.changes);

    let keys = Keys::of_server(&parts.encryption, &newest.bundles);
    let mut values = BTreeMap::new();
    for (key, value) in stored {
        let Some(value) = value else { continue };
        let plain = keys.decrypt(&key, &value).await.unwrap_or(value);
        values.insert(key, plain);
    }
    Ok(Stored { values, warnings })
}

/// Every value that was written to one of `keys` after `time`, decrypted and in the order of revisions. A few earlier
/// ones may be among them. Fails unless all those changes are recorded.
pub(crate) async fn writes_after(
    parts: &Parts,
    keys: &BTreeSet<Bytes>,
    time: Timestamp,
) -> Result<Vec<(Bytes, Bytes)>> {
    let Moment::At(time) = moment(parts, time) else { return Ok(Vec::new()) };
    let scratch = Scratch::new(parts.settings.data_dir.join(RESTORE_SCRATCH))?;
    flush(parts, Timestamp::MAX).await?;
    let (mut recovery, _) = open(parts, &scratch).await?;

    recovery.history = parts.backups.origin().history.map(HistoryId);
    let then = recovery.plan(Moment::At(time), recovery.history).context("the cluster was restored since")?;
    let latest = recovery.plan(Moment::Latest, recovery.history)?;

    let mut writes = Vec::new();
    let mut keep = |change: Change| {
        if let Some(value) = change.value.filter(|_| keys.contains(&change.key)) {
            writes.push((Bytes::copy_from_slice(&change.key), Bytes::copy_from_slice(&value)));
        }
    };
    let (copies, secret) = (&mut recovery.copies, &recovery.secret);
    let replayed = replay::replay(copies, secret, then.segments, then.revision, latest.revision, &mut keep).await;
    ensure!(replayed.is_ok(), "some changes after {time:.0} were not recorded");

    let (newest, _) = recovery.newest_keys().await;
    let keys = Keys::of_server(&parts.encryption, &newest.bundles);
    for (key, value) in &mut writes {
        *value = keys.decrypt(key, value).await?;
    }
    Ok(writes)
}

fn moment(parts: &Parts, time: Timestamp) -> Moment {
    let ahead = time.duration_since(parts.backups.now());
    if ahead.is_positive() && ahead <= CLIENT_CLOCK_SKEW { Moment::Latest } else { Moment::from(time) }
}

/// Has this server write the changes up to `time` to its files.
async fn flush(parts: &Parts, time: Timestamp) -> Result<()> {
    ensure!(!parts.backups.settings.history.is_zero(), "this server records no changes (backup: history is 0)");
    parts.backups.flush(time).await
}

/// Also returns why some locations could not be listed.
async fn open<'a>(parts: &Parts, scratch: &'a Scratch) -> Result<(Recovery<'a>, Vec<String>)> {
    let (copies, errors) = parts.backups.copies().await;
    let recovery = Recovery::new(copies, parts.backups.origin().cluster, parts.backups.secret()?, scratch);
    Ok((recovery, errors.iter().map(|error| format!("{error:#}")).collect()))
}

fn is_wanted(namespace: &str, key: &[u8]) -> bool {
    belongs_to(namespace, key) || keys::resource(key) == Some(("", "persistentvolumes"))
}

/// Whether `key` is that of the namespace, or of an object in it.
fn belongs_to(namespace: &str, key: &[u8]) -> bool {
    keys::split(key).is_some_and(|(_, local)| match local.split_once('/') {
        Some((own, _)) => own == namespace,
        None => local == namespace && keys::resource(key) == Some(("", "namespaces")),
    })
}
