//! A server's part in a key rotation: applies each phase to its files, puts it into effect, and acknowledges it.
//!
//! Invariant: a phase is acknowledged only when it is on disk, in effect, and backed up. The coordinator starts the
//! next phase only when all members have acknowledged, so no two servers are more than one phase apart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::exit::{self, Exit};
use pintle_common::kubeconfig_file::{self, ADMIN_KUBECONFIG};
use pintle_common::pki::{self, Authority};

use super::backup_secret::{self, Missed, Recipient};
use super::keys::apply;
use super::{old_keys, plan};
use crate::blocking::blocking;
use crate::parts::Parts;
use crate::view::{KeyState, Rotation, RotationKind};

const RETRY: Duration = Duration::from_secs(2);

/// Hands new keys to the API server and the controllers. A witness has neither.
pub type KeyUsers = Box<dyn Fn(&Authority) -> Result<()> + Send + Sync>;

/// Refuses a server that would write backups under a retired secret, as after its disk was rolled back. The view must be
/// current.
pub fn check_backup_secret(parts: &Parts) -> Result<()> {
    let me = &parts.settings.me;
    let own = parts.identity.authority().backup_secret()?;
    let mut others = parts.raft.description().members;
    others.retain(|member| member.id != me.id);

    let Some(other) = backup_secret::member_ahead(&parts.shared.view(), &others, &own) else { return Ok(()) };
    let text = format!(
        "server {} lacks the backup secret that {} uses; copy the files in that server's pki-dir",
        me.name, other.name
    );
    Err(exit::with(Exit::Conflict, text))
}

/// To be called once the view is current.
pub fn start(parts: &Parts, users: Option<KeyUsers>, group: &Group) {
    let (parts, mut views) = (parts.clone(), parts.shared.views());
    let (view, loaded) = (parts.shared.view(), parts.identity.authority().keyring.serial);
    let serial = plan::acknowledged_at_start(&view, parts.settings.me.id, loaded);
    let mut recipient = Recipient::default();
    let state = KeyState { serial, recipient: recipient.public_key(), ..KeyState::default() };
    parts.shared.describe(|record| record.keys = state);

    group.spawn_until_stopped("key-rotation", async move {
        let mut acknowledged = serial;
        loop {
            let rotation = plan::phase_to_apply(&views.borrow_and_update(), acknowledged).cloned();
            let Some(rotation) = rotation else {
                match views.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            let followed = follow(&parts, users.as_ref(), &rotation, &mut recipient).await;
            let missed = followed.as_ref().is_err_and(|error| error.is::<Missed>()).then_some(rotation.serial);
            let error = followed.map(|serial| acknowledged = serial).err().map(|error| format!("{error:#}"));
            let state =
                KeyState { serial: acknowledged, error: error.clone(), recipient: recipient.public_key(), missed };
            parts.shared.describe(|record| record.keys = state);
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
async fn follow(
    parts: &Parts,
    users: Option<&KeyUsers>,
    rotation: &Rotation,
    recipient: &mut Recipient,
) -> Result<u64> {
    if rotation.drops_encryption_keys() {
        old_keys::check_all(&parts.store, &parts.identity.authority().keyring.encryption).await?;
    }

    let received = recipient.receive(rotation);
    let (settings, phase) = (Arc::clone(&parts.settings), rotation.clone());
    let replaceable = parts.encryption.replaceable_keys().unwrap_or_default();
    let update = move || {
        Authority::update(&settings.pki_dir, phase.serial, |keys| apply(&phase, keys, replaceable, received.as_ref()))
    };
    let keys = blocking(update).await?;
    let serial = keys.keyring.serial;
    if keys != *parts.identity.authority() {
        activate(parts, users, keys)?;
    }
    if rotation.kind == RotationKind::Ca {
        let parts = parts.clone();
        if let Err(error) = blocking(move || renew_kubeconfig(&parts)).await {
            tracing::warn!(
                error = format!("{error:#}"),
                "{ADMIN_KUBECONFIG} is not renewed; run `pintle renew --for 0`"
            );
        }
    }
    // A backup that has begun under the old secret must not see what is written after the rotation.
    if rotation.kind == RotationKind::BackupSecret {
        parts.backups.wait_for_running_backup().await;
    }
    // The changes that follow may need the new key, and a restore needs it to read them.
    if !parts.settings.me.witness {
        parts.backups.save_keys().await.context("back up the new keys")?;
    }
    Ok(serial)
}

fn activate(parts: &Parts, users: Option<&KeyUsers>, keys: Authority) -> Result<()> {
    parts.encryption.set_rotated_keys(&keys.keyring.encryption)?;
    if let Some(set_keys) = users {
        set_keys(&keys)?;
    }
    // First, since the API's TLS settings are rebuilt from it with the new certificate.
    parts.clients.set_verifier(keys.clients()?);
    let has_new_issuer = keys.key != parts.identity.authority().key;
    parts.identity.replace(keys)?;

    // Connections with the old certificate are closed when its CA is retired, which would lose forwarded writes.
    if has_new_issuer {
        parts.raft.reconnect_peers();
    }
    Ok(())
}

/// The file that `pintle init` writes beside the key directory. A revoked certificate stays as it is.
fn renew_kubeconfig(parts: &Parts) -> Result<()> {
    let (path, keys) = (parts.settings.pki_dir.with_file_name(ADMIN_KUBECONFIG), parts.identity.authority());
    kubeconfig_file::replace_credentials(&path, &keys.certificate, &keys.certificate, |certificate| {
        let is_old = pki::issuer_position(&keys.certificate, certificate).is_some_and(|position| position > 0);
        (is_old && !parts.clients.is_revoked(certificate)).then(|| keys.reissue(certificate)).transpose()
    })
}
