//! Carries the new key through the store, encrypted under the current ones, and applies a phase to a server's keys.

use std::io::Write;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use pintle_api::tokens::jwt;
use pintle_backup::{Secret, archive};
use pintle_common::pki::Authority;
use pintle_common::pki::rotation::{KeyKind, NewKey};
use pintle_raft::Peer;

use super::{backup_secret, plan};
use crate::view::{Phase, Rotation, RotationKind, View};

/// Generates a key, and returns the first phase of the rotation to it.
pub(super) fn begin(kind: RotationKind, view: &View, members: &[Peer], current: &Authority) -> Result<Rotation> {
    let serial = plan::first_serial(view, current.keyring.serial);
    let Some(key_kind) = kind.key_kind() else { return backup_secret::begin(view, members, serial) };

    let new = NewKey::generate(key_kind, current)?;
    let mut writer = archive::Writer::new(Vec::new(), &sealing_secret(current)?, &[])?;
    writer.write_all(&serde_json::to_vec(&new)?)?;
    let sealed = BASE64_STANDARD.encode(writer.finish()?);
    Ok(Rotation { kind, id: new.id()?, phase: Phase::Add, serial, sealed, is_finished: false })
}

/// `received` is the new backup secret, if the phase has brought one.
pub(super) fn apply(
    rotation: &Rotation,
    keys: &mut Authority,
    replaceable: Vec<String>,
    received: Option<&Secret>,
) -> Result<()> {
    let Some(kind) = rotation.kind.key_kind() else { return backup_secret::apply(rotation, keys, received) };
    match rotation.phase {
        Phase::Add => {
            keys.add_key(unseal(rotation, keys).context("decrypt the new key with the keys in pki-dir")?, replaceable)
        }
        Phase::Use => keys.use_key(kind, &rotation.id),
        Phase::Retire if kind == KeyKind::EncryptionKey => keys.drop_old_encryption_keys(&rotation.id),
        Phase::Retire => keys.retire_others(kind, &rotation.id),
    }
}

fn unseal(rotation: &Rotation, keys: &Authority) -> Result<NewKey> {
    let sealed = BASE64_STANDARD.decode(&rotation.sealed)?;
    let (_, payload) = archive::Reader::new(&sealed[..], &sealing_secret(keys)?)?;
    Ok(serde_json::from_reader(payload)?)
}

/// Includes a rotated backup secret, so that a leaked CA key does not reveal its successor in a disk or plain snapshot.
fn sealing_secret(keys: &Authority) -> Result<Secret> {
    let mut material = [b"rotation", &keys.key_material()?[..]].concat();
    if keys.has_rotated_backup_secret() {
        material.extend(keys.backup_secret()?.expose().bytes());
    }
    Ok(Secret::derive(&material))
}

/// Signs with the first key in `sa.key`, and verifies only that key's tokens.
pub fn token_keys(keys: &Authority) -> Result<jwt::Keys> {
    jwt::Keys::from_pem(&keys.service_account_key, &[]).context("read sa.key")
}
