//! A server's part in a key rotation: applies each phase to its files, puts it into effect, and acknowledges it.
//!
//! Invariant: a phase is acknowledged only when it is on disk, in effect, and in a backup. `admin/rotation` starts the
//! next phase only when all members have acknowledged, so no two servers are more than one phase apart.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use pintle_api::tokens::jwt;
use pintle_apiserver::ApiServer;
use pintle_backup::{Secret, archive};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::blocking::blocking;
use pintle_cluster::parts::Parts;
use pintle_cluster::view::{KeyState, Phase, Rotation};
use pintle_common::kubeconfig_file;
use pintle_common::pki::rotation::{KeyKind, NewKey};
use pintle_common::pki::{self, Authority};
use pintle_controllers::{KeyUpdates, csr};

use crate::init::ADMIN_KUBECONFIG;

const RETRY: Duration = Duration::from_secs(2);

/// Generates a key, and returns the first phase of the rotation to it.
pub(super) fn begin(kind: KeyKind, serial: u64, current: &Authority) -> Result<Rotation> {
    let new = NewKey::generate(kind, current)?;
    let mut writer = archive::Writer::new(Vec::new(), &sealing_secret(current)?, &[])?;
    writer.write_all(&serde_json::to_vec(&new)?)?;
    let sealed = BASE64_STANDARD.encode(writer.finish()?);
    Ok(Rotation { kind, id: new.id()?, phase: Phase::Add, serial, sealed, is_finished: false })
}

fn apply(rotation: &Rotation, keys: &mut Authority, replaceable: Vec<String>) -> Result<()> {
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

/// The components that hold keys on a server that serves the API.
pub(super) struct KeyUsers {
    pub(super) api: ApiServer,
    pub(super) controllers: KeyUpdates,
}

/// To be called once the view is current.
pub(super) fn start(parts: &Parts, users: Option<KeyUsers>, group: &Group) {
    let (parts, mut views) = (parts.clone(), parts.shared.views());
    let (view, loaded) = (parts.shared.view(), parts.identity.authority().keyring.serial);
    // The server may have crashed after writing the files but before taking the backup.
    let serial = match view.rotation.as_ref().filter(|rotation| !rotation.is_finished) {
        Some(_) => view.servers.get(&parts.settings.me.id).map_or(0, |record| record.keys.serial).min(loaded),
        None => loaded,
    };
    parts.shared.describe(|record| record.keys = KeyState { serial, error: None });
    group.spawn_until_stopped("key-rotation", async move {
        let mut acknowledged = serial;
        loop {
            let rotation = views.borrow_and_update().rotation.clone();
            let Some(rotation) = rotation.filter(|rotation| rotation.serial > acknowledged) else {
                match views.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            let followed = follow(&parts, users.as_ref(), &rotation).await;
            let error = followed.map(|serial| acknowledged = serial).err().map(|error| format!("{error:#}"));
            parts.shared.describe(|record| record.keys = KeyState { serial: acknowledged, error: error.clone() });
            match error {
                None => {
                    tracing::info!(key = %rotation.kind, phase = ?rotation.phase, "applied a phase of a key rotation")
                }
                Some(error) => {
                    tracing::error!(error, key = %rotation.kind, "key rotation failed on this server, will retry");
                    clock::sleep(RETRY).await;
                }
            }
        }
    });
}

/// Returns the serial to acknowledge.
async fn follow(parts: &Parts, users: Option<&KeyUsers>, rotation: &Rotation) -> Result<u64> {
    let (settings, phase) = (Arc::clone(&parts.settings), rotation.clone());
    let replaceable = parts.encryption.replaceable_keys().unwrap_or_default();
    let update = move || Authority::update(&settings.pki_dir, phase.serial, |keys| apply(&phase, keys, replaceable));
    let keys = blocking(update).await?;
    let serial = keys.keyring.serial;
    if keys != *parts.identity.authority() {
        activate(parts, users, keys)?;
    }
    if rotation.kind == KeyKind::Ca {
        let parts = parts.clone();
        if let Err(error) = blocking(move || renew_kubeconfig(&parts)).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "{ADMIN_KUBECONFIG} is not renewed; run `pintle renew --for 0`"
            );
        }
    }
    // The changes that follow may need the new key, and only a backup holds keys.
    if !parts.settings.me.witness {
        parts.backups.save_keys().await.context("take a backup with the new keys")?;
    }
    Ok(serial)
}

fn activate(parts: &Parts, users: Option<&KeyUsers>, keys: Authority) -> Result<()> {
    parts.encryption.set_rotated_keys(&keys.keyring.encryption)?;
    if let Some(KeyUsers { api, controllers }) = users {
        api.set_keys(&keys.certificate, &keys.service_account_key, &keys.service_account_public_keys())?;
        controllers.replace(signer(&keys), token_keys(&keys)?);
    }
    // First, since the API's TLS settings are rebuilt from it with the new certificate.
    parts.clients.set_verifier(keys.clients()?);
    parts.identity.replace(keys)
}

pub(super) fn signer(keys: &Authority) -> csr::Authority {
    csr::Authority { certificate: keys.certificate.clone(), key: keys.key.clone() }
}

/// Signs with the first key in `sa.key`, and verifies only that key's tokens.
pub(super) fn token_keys(keys: &Authority) -> Result<jwt::Keys> {
    jwt::Keys::from_pem(&keys.service_account_key, &[]).context("read sa.key")
}

/// The file that `pintle init` writes beside the key directory. A revoked certificate stays as it is.
fn renew_kubeconfig(parts: &Parts) -> Result<()> {
    let (path, keys) = (parts.settings.pki_dir.with_file_name(ADMIN_KUBECONFIG), parts.identity.authority());
    kubeconfig_file::replace_credentials(&path, &keys.certificate, &keys.certificate, |certificate| {
        let is_old = pki::issuer_position(&keys.certificate, certificate).is_some_and(|position| position > 0);
        (is_old && !parts.clients.is_revoked(certificate)).then(|| keys.reissue(certificate)).transpose()
    })
}
