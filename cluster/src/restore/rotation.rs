//! Keeps the store's record of key rotations in step with the keys that a restore installs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use bytes::Bytes;

use super::replica;
use super::snapshot::{inspect, rotation_key};
use crate::blocking::blocking;
use crate::data_dir::Scratch;
use crate::rotation::plan;
use crate::view::Rotation;

/// Returns a copy of `snapshot` with the rotation that has produced the latest keys. `None` if it has that already.
pub async fn carry_over(snapshot: &Path, latest: &Rotation, scratch: &Scratch) -> Result<Option<PathBuf>> {
    let file = snapshot.to_owned();
    let restored = blocking(move || Ok(inspect(&file)?.rotation)).await?;
    let Some(rotation) = plan::after_restore(restored.as_ref(), latest) else { return Ok(None) };

    let changes = BTreeMap::from([(rotation_key(), Some(serde_json::to_vec(&rotation)?.into()))]);
    let directory = Scratch::new(scratch.join("rotation-replica"))?;
    let patched = scratch.join("rotation-snapshot");
    replica::patch(snapshot, changes, &directory.join("data"), &patched)
        .await
        .context("record the latest key rotation")?;
    Ok(Some(patched))
}

/// The change that replaces the rotation in `snapshot` with `latest`, if it is ahead of the keys with this `serial`.
/// Servers would otherwise wait for keys that the cluster no longer has.
pub async fn set_back(
    snapshot: &Path,
    serial: u64,
    latest: Option<&Rotation>,
) -> Result<Option<(Bytes, Option<Bytes>)>> {
    let file = snapshot.to_owned();
    let restored = blocking(move || Ok(inspect(&file)?.rotation)).await?;
    let is_latest = |rotation: &Rotation| latest.is_some_and(|latest| latest.id == rotation.id);
    if restored.is_none_or(|rotation| rotation.serial <= serial || is_latest(&rotation)) {
        return Ok(None);
    }
    Ok(Some((rotation_key(), latest.map(serde_json::to_vec).transpose()?.map(Bytes::from))))
}
