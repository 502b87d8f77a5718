//! Carries a new backup secret through the store, in an envelope for each server.
//!
//! The store's contents go into files under the old secret, so no key on any disk may open the envelopes. A server that
//! restarts before it has opened its own has therefore missed the secret, and the rotation begins again with another.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, ensure};
use pintle_backup::Secret;
use pintle_backup::envelope::{self, KeyPair};
use pintle_common::pki::Authority;
use pintle_raft::Peer;

use crate::view::{Phase, Rotation, RotationKind, View};

/// By the public key of the recipient.
type Envelopes = BTreeMap<String, String>;

/// The error of a server that cannot get the secret of the running rotation.
#[derive(Debug)]
pub(super) struct Missed;

impl fmt::Display for Missed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it has missed the new backup secret; `pintle rotate backup-secret` sends another")
    }
}

/// Generates a secret, and returns the first phase of the rotation to it.
pub(super) fn begin(view: &View, members: &[Peer], serial: u64) -> Result<Rotation> {
    let secret = Secret::random()?;
    let mut envelopes = Envelopes::new();
    for member in members {
        // A server that has yet to publish its key reports the secret as missed.
        let recipient = view.servers.get(&member.id).map_or("", |record| &record.keys.recipient);
        if !recipient.is_empty() {
            let sealed =
                envelope::seal(&secret, recipient).with_context(|| format!("encrypt for server {}", member.name))?;
            envelopes.insert(recipient.to_owned(), sealed);
        }
    }

    let sealed = serde_json::to_string(&envelopes)?;
    Ok(Rotation {
        kind: RotationKind::BackupSecret,
        id: secret.id(),
        phase: Phase::Add,
        serial,
        sealed,
        is_finished: false,
    })
}

/// `received` is the result of [`Recipient::receive`].
pub(super) fn apply(rotation: &Rotation, keys: &mut Authority, received: Option<&Secret>) -> Result<()> {
    if rotation.phase == Phase::Add {
        keys.add_backup_secret(received.context(Missed)?);
    } else {
        ensure!(keys.use_backup_secret(&rotation.id)?, Missed);
    }
    Ok(())
}

/// A member that uses a secret which `own` does not include. A running rotation repairs that itself.
pub(super) fn member_ahead<'a>(view: &View, others: &'a [Peer], own: &Secret) -> Option<&'a Peer> {
    let running = view.rotation.as_ref().filter(|rotation| !rotation.is_finished);
    if running.is_some_and(|rotation| rotation.kind == RotationKind::BackupSecret) {
        return None;
    }

    others.iter().find(|member| {
        let used = view.servers.get(&member.id).and_then(|record| record.backup_secret_id.as_ref());
        used.is_some_and(|id| own.candidates().all(|known| known.id() != *id))
    })
}

/// A server's end of the exchange.
#[derive(Default)]
pub(super) struct Recipient {
    key_pair: Option<KeyPair>,
    /// An envelope opens only once, and the write of the keyring may have to be retried.
    received: Option<Secret>,
}

impl Recipient {
    /// The key to publish, which is new after each envelope. Empty if none can be generated.
    pub(super) fn public_key(&mut self) -> String {
        if self.key_pair.is_none() {
            match KeyPair::generate() {
                Ok(key_pair) => self.key_pair = Some(key_pair),
                Err(error) => tracing::error!(%error, "cannot generate a key to receive backup secrets"),
            }
        }
        self.key_pair.as_ref().map(KeyPair::public_key).unwrap_or_default()
    }

    /// The secret of `rotation`, if it was sent to this process.
    pub(super) fn receive(&mut self, rotation: &Rotation) -> Option<Secret> {
        let envelopes: Envelopes = serde_json::from_str(&rotation.sealed).ok()?;
        if let Some(envelope) = envelopes.get(&self.public_key()) {
            self.received = self.key_pair.take()?.open(envelope).ok();
        }
        self.received.clone().filter(|secret| secret.id() == rotation.id)
    }
}
