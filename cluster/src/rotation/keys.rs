//! Carries the new key through the store, encrypted under the CA key, and applies a phase to a server's keys.

use std::io::Write;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use pintle_api::tokens::jwt;
use pintle_backup::{Secret, archive};
use pintle_common::pki::Authority;
use pintle_common::pki::rotation::{KeyKind, NewKey};

use crate::view::{Phase, Rotation};

/// Generates a key, and returns the first phase of the rotation to it.
pub(super) fn begin(kind: KeyKind, serial: u64, current: &Authority) -> Result<Rotation> {
    let new = NewKey::generate(kind, current)?;
    let mut writer = archive::Writer::new(Vec::new(), &sealing_secret(current)?, &[])?;
    writer.write_all(&serde_json::to_vec(&new)?)?;
    let sealed = BASE64_STANDARD.encode(writer.finish()?);
    Ok(Rotation { kind, id: new.id()?, phase: Phase::Add, serial, sealed, is_finished: false })
}

pub(super) fn apply(rotation: &Rotation, keys: &mut Authority, replaceable: Vec<String>) -> Result<()> {
    match rotation.phase {
        Phase::Add => keys.add_key(unseal(rotation, keys).context("decrypt the new key with ca.key")?, replaceable),
        Phase::Use => keys.use_key(rotation.kind, &rotation.id),
        Phase::Retire => keys.retire_others(rotation.kind, &rotation.id),
    }
}

fn unseal(rotation: &Rotation, keys: &Authority) -> Result<NewKey> {
    let sealed = BASE64_STANDARD.decode(&rotation.sealed)?;
    let (_, payload) = archive::Reader::new(&sealed[..], &sealing_secret(keys)?)?;
    Ok(serde_json::from_reader(payload)?)
}

fn sealing_secret(keys: &Authority) -> Result<Secret> {
    Ok(Secret::derive(&[b"rotation", &keys.key_material()?[..]].concat()))
}

/// Signs with the first key in `sa.key`, and verifies only that key's tokens.
pub fn token_keys(keys: &Authority) -> Result<jwt::Keys> {
    jwt::Keys::from_pem(&keys.service_account_key, &[]).context("read sa.key")
}
