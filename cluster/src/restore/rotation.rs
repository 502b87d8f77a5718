//! Keeps the store's record of key rotations in step with the keys, which a restore never sets back.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};

use super::replica;
use super::snapshot::{inspect, rotation_key};
use crate::blocking::blocking;
use crate::data_dir::Scratch;
use crate::rotation::plan;
use crate::view::Rotation;

/// Reads the running or last rotation from a snapshot.
pub async fn read(snapshot: &Path) -> Result<Option<Rotation>> {
    let snapshot = snapshot.to_owned();
    blocking(move || Ok(inspect(&snapshot)?.rotation)).await
}

/// Writes the rotation that has produced the latest keys into `snapshot`. Returns false if that has it already.
pub async fn carry_over(snapshot: &Path, latest: &Rotation, scratch: &Scratch) -> Result<bool> {
    let restored = read(snapshot).await?;
    let Some(rotation) = plan::after_restore(restored.as_ref(), latest) else { return Ok(false) };

    let changes = BTreeMap::from([(rotation_key(), Some(serde_json::to_vec(&rotation)?.into()))]);
    let directory = scratch.join("rotation-replica");
    replica::patch(snapshot, changes, &directory, snapshot).await.context("record the latest key rotation")?;
    Ok(true)
}
