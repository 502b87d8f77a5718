//! Finds the values that a running server's store held at a point in time.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use pintle_apiserver::storage::keys;
use pintle_backup::Target;

use super::history;
use crate::blocking::blocking;
use crate::data_dir::Scratch;
use crate::parts::Parts;

/// The decrypted values at `time` of the namespace, its objects, and all PersistentVolumes, by store key.
///
/// Unpacks a whole backup into one directory, so the caller runs one restore at a time.
pub(crate) async fn namespace_at(parts: &Parts, namespace: &str, time: Timestamp) -> Result<BTreeMap<Bytes, Bytes>> {
    // `Timestamp::MAX` asks for the latest state.
    let time = time.min(Timestamp::now());
    let settings = &parts.backups.settings;
    ensure!(!settings.history.is_zero(), "this server records no changes (backup: history is 0)");
    parts.backups.wait_until_recorded(time).await?;
    let mut stored = stored_values(parts, &settings.local(), namespace, time).await;
    // The bucket also has the changes that the other servers recorded while this one was down.
    if let (Err(_), Some(remote)) = (&stored, settings.remote()) {
        stored = stored_values(parts, &remote, namespace, time).await;
    }

    let mut values = BTreeMap::new();
    for (key, value) in stored? {
        let value = parts.encryption.decrypt(&key, &value).await?;
        values.insert(key, value);
    }
    Ok(values)
}

async fn stored_values(
    parts: &Parts,
    target: &Target,
    namespace: &str,
    time: Timestamp,
) -> Result<BTreeMap<Bytes, Bytes>> {
    let (cluster, secret) = (parts.backups.origin().cluster, parts.identity.authority().backup_secret()?);
    let name = history::choose(target, time, Some(cluster)).await?.to_string();
    let scratch = Scratch::new(parts.settings.data_dir.join("restore"))?;
    let (file, snapshot) = (target.fetch(&name, &scratch.join("download"), &|_| ()).await?, scratch.join("snapshot"));
    history::unpack(&name, file, secret.clone(), snapshot.clone()).await?;
    let owned = namespace.to_owned();
    let (mut values, revision) = blocking(move || {
        let mut values = BTreeMap::new();
        let revision = pintle_store::snapshot::scan(&snapshot, &mut |key, value| {
            if is_wanted(&owned, &key) {
                values.insert(key, value);
            }
        })?;
        Ok((values, revision))
    })
    .await?;
    let delta = history::changes(target, &secret, (cluster, revision), time, &|key| is_wanted(namespace, key)).await?;
    ensure!(!delta.has_gap, "{target} lacks some changes before {time:.0}; try another server, or an earlier time");
    values.extend(delta.values);
    Ok(values.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())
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
