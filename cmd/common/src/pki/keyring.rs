//! The symmetric keys in a keyring: backup secrets, and the encryption keys of Secrets. No I/O.
//!
//! Invariant: a backup secret is never written to a file that an earlier secret opens.

use anyhow::{Context, Result, ensure};
use pintle_apiserver::storage::encryption::{RotatedKey, RotatedKeys};
use pintle_backup::Secret;
use ring::hmac;

use super::{Authority, KEYRING, key_id};

/// The organizational unit in the first CA of a cluster that has encrypted Secrets from its start.
pub(super) const ENCRYPTING_UNIT: &str = "encrypted-secrets";

impl Authority {
    /// The secret of the cluster's backups. All servers have it, and it is in no data directory. It also opens the files
    /// from before its rotations.
    pub fn backup_secret(&self) -> Result<Secret> {
        let mut secret = match &self.keyring.backup_secret {
            Some(text) => parse(text)?,
            None => Secret::derive(&self.key_material()?),
        };
        for text in self.keyring.former_backup_secrets.iter().chain(&self.keyring.next_backup_secret) {
            secret.add_fallback(&parse(text)?);
        }
        Ok(secret)
    }

    /// Internal. Phase 1 of a rotation: reads the files of servers that use `next` already.
    #[doc(hidden)]
    pub fn add_backup_secret(&mut self, next: &Secret) {
        self.keyring.next_backup_secret = Some(next.expose());
    }

    /// Internal. Phase 2: encrypts with the secret `id`. Returns false if phase 1 has not added it.
    #[doc(hidden)]
    pub fn use_backup_secret(&mut self, id: &str) -> Result<bool> {
        let current = self.backup_secret()?;
        let next = self.keyring.next_backup_secret.as_deref().map(parse).transpose()?;
        if next.is_none_or(|next| next.id() != id) {
            return Ok(current.id() == id);
        }

        self.keyring.former_backup_secrets.push(current.expose());
        self.keyring.backup_secret = self.keyring.next_backup_secret.take();
        Ok(true)
    }

    /// Internal. Removes what must not be written under the current backup secret.
    #[doc(hidden)]
    pub fn forget_next_backup_secret(&mut self) {
        self.keyring.next_backup_secret = None;
    }

    /// Internal. Whether the backup secret is independent of every CA key.
    #[doc(hidden)]
    pub fn has_rotated_backup_secret(&self) -> bool {
        !self.keyring.former_backup_secrets.is_empty()
    }

    /// Internal. Drops all encryption keys but the active one, which must be `id`.
    #[doc(hidden)]
    pub fn drop_old_encryption_keys(&mut self, id: &str) -> Result<()> {
        let rotated = &mut self.keyring.encryption;
        ensure!(
            rotated.active.as_deref() == Some(id),
            "this server does not use the new encryption-key; copy the files in pki-dir from another server"
        );

        let dropped = rotated.keys.extract_if(.., |key| key.name != id);
        self.keyring.dropped_encryption_keys.extend(dropped.map(|key| key.name));
        Ok(())
    }

    /// Internal. Whether an encryption key was ever dropped.
    #[doc(hidden)]
    pub fn has_dropped_encryption_keys(&self) -> bool {
        !self.keyring.dropped_encryption_keys.is_empty()
    }

    /// The encryption keys of a directory without a keyring.
    ///
    /// A new cluster's first key follows from its CA, so that a copy of only `ca.crt`, `ca.key` and `sa.key` is complete
    /// until the first rotation, as it is for clusters of earlier releases.
    pub(super) fn initial_encryption(&self) -> Result<RotatedKeys> {
        let mut initial = RotatedKeys::default();
        if !self.has_encrypting_ca() {
            return Ok(initial);
        }

        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.key_material()?), b"pintle encryption key");
        let mut key = RotatedKey::new(tag.as_ref().try_into()?);
        key.name = format!("rotated-{:.8}", key_id(&self.key).context("read ca.key")?);
        initial.active = Some(key.name.clone());
        initial.keys.push(key);
        Ok(initial)
    }

    /// No server starts with an unreadable certificate, and its other users report why.
    pub(super) fn has_encrypting_ca(&self) -> bool {
        let Ok(der) = self.der() else { return false };
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(&der) else { return false };
        parsed.subject().iter_organizational_unit().any(|unit| unit.as_str().is_ok_and(|unit| unit == ENCRYPTING_UNIT))
    }
}

fn parse(text: &str) -> Result<Secret> {
    text.parse().with_context(|| format!("read {KEYRING}"))
}

#[cfg(test)]
mod tests {
    use super::super::rotation::{KeyKind, NewKey};
    use super::*;

    #[test]
    fn only_a_new_cluster_gets_an_encryption_key() {
        let directory = tempfile::tempdir().expect("tempdir");
        let existing = directory.path().join("existing");
        Authority::load_or_create(&existing, "test").expect("keys");
        assert!(Authority::load_or_create_encrypting(&existing, "test").expect("keys").keyring == Default::default());

        let new = Authority::load_or_create_encrypting(directory.path(), "test").expect("keys");
        assert!(new.keyring.encryption.active.is_some());
        std::fs::remove_file(directory.path().join(KEYRING)).expect("a keyring");
        assert!(Authority::load(directory.path()).expect("keys") == new);
    }

    #[test]
    fn dropped_key_returns_neither_from_a_backup_nor_from_an_old_directory() {
        let directory = tempfile::tempdir().expect("tempdir");
        let old = Authority::load_or_create_encrypting(directory.path(), "test").expect("keys");
        let key = NewKey::generate(KeyKind::EncryptionKey, &old).expect("a key");
        let id = key.id().expect("an id");
        let mut new = old.clone();
        new.add_key(key, Vec::new()).expect("added");
        assert!(new.drop_old_encryption_keys(&id).is_err(), "the old key still encrypts");
        new.use_key(KeyKind::EncryptionKey, &id).expect("used");
        new.drop_old_encryption_keys(&id).expect("dropped");

        for (installed, keeps) in [(&new, false), (&old, true)] {
            installed.install(directory.path(), |_| keeps).expect("installed");
            assert!(Authority::load(directory.path()).expect("keys").keyring == new.keyring);
        }
    }
}
