//! Reads and replaces the files of a key directory.
//!
//! Invariant: a crash at any point of a replacement leaves a directory that loads, with its old serial and a CA key
//! that fits the first certificate. Local servers share one directory, so it is locked.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use pintle_apiserver::storage::encryption::RotatedKeys;
use pintle_base::{durable, text};
use serde::{Deserialize, Serialize};

use super::{Authority, KEYRING, as_pkcs8, key_hashes, key_id, private_directory};

/// The keys and state beside `ca.crt`, `ca.key` and `sa.key`. The file may be missing before the first rotation.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Keyring {
    /// Counts the phases of all rotations.
    pub serial: u64,
    /// `None` while it follows from the CA key. A CA rotation keeps it, so that the operator's copy stays valid.
    pub(super) backup_secret: Option<String>,
    /// Its successor, between the phases of a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_backup_secret: Option<String>,
    /// Its predecessors, oldest first. They only read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) former_backup_secrets: Vec<String>,
    /// The names of the encryption keys that no restore or join may bring back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) dropped_encryption_keys: Vec<String>,
    /// The keys of all CAs in `ca.crt`, during a rotation.
    pub(super) ca_keys: Vec<String>,
    /// The ids of all CA keys that the cluster has had.
    pub(super) ca_lineage: Vec<String>,
    /// Internal. Each CA, signed by its predecessor; newest first.
    #[doc(hidden)]
    pub cross_certificates: Vec<String>,
    pub encryption: RotatedKeys,
}

impl Authority {
    pub fn load(directory: &Path) -> Result<Self> {
        // If the directory cannot be opened, the error names the first file.
        let lock = File::open(directory).ok();
        if let Some(Err(error)) = lock.as_ref().map(File::lock_shared) {
            tracing::debug!(%error, "reading the keys without a lock");
        }
        Self::read(directory)
    }

    fn read(directory: &Path) -> Result<Self> {
        let read = |name: &str| {
            let path = directory.join(name);
            text::read(&path).with_context(|| format!("read {}", path.display()))
        };
        let mut authority = Self {
            directory: directory.to_owned(),
            certificate: read("ca.crt")?,
            key: as_pkcs8(read("ca.key")?),
            service_account_key: as_pkcs8(read("sa.key")?),
            keyring: Keyring::default(),
        };
        let path = directory.join(KEYRING);
        if path.exists() {
            // The parser's message may quote a key.
            authority.keyring = serde_json::from_str(&read(KEYRING)?).map_err(|error| {
                anyhow!("{} is corrupt in line {}; copy it from another server", path.display(), error.line())
            })?;
            authority.select_ca_key()?;
        } else {
            authority.keyring.encryption = authority.initial_encryption()?;
        }
        Ok(authority)
    }

    /// Takes the key of the first certificate from the keyring, if it is there.
    pub(super) fn select_ca_key(&mut self) -> Result<()> {
        let first = key_hashes(&self.certificate)?.remove(0);
        if let Some(key) = self.keyring.ca_keys.iter().find(|key| key_id(key).is_ok_and(|id| id == first)) {
            self.key.clone_from(key);
        }
        Ok(())
    }

    /// Applies `change` to the keys in `directory`, unless they have reached `serial`. Returns them. Blocks.
    pub fn update(directory: &Path, serial: u64, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<Self> {
        let _lock = lock(directory)?;
        let old = Self::read(directory)?;
        if old.keyring.serial >= serial {
            return Ok(old);
        }
        let mut new = old.clone();
        change(&mut new)?;
        new.keyring.serial = serial;
        new.check()?;
        new.replace(&old).map(|()| new)
    }

    /// Writes these keys to `directory`. Keys that are there stay if `keeps` says so; else they are copied aside first.
    /// The encryption keys of both are kept, except those that a rotation has dropped.
    pub fn install(&self, directory: &Path, keeps: impl FnOnce(&Keyring) -> bool) -> Result<()> {
        if !directory.join("ca.crt").exists() {
            return self.write_new(directory);
        }
        let _lock = lock(directory)?;
        let old = Self::read(directory)?;
        let is_kept = keeps(&old.keyring);
        let (mut new, other) = if is_kept { (old.clone(), self) } else { (self.clone(), &old) };
        let keys = &mut new.keyring.encryption.keys;
        let missing: Vec<_> = other.keyring.encryption.keys.iter().filter(|key| !keys.contains(key)).cloned().collect();
        keys.extend(missing.into_iter().filter(|key| !new.keyring.dropped_encryption_keys.contains(&key.name)));

        let loses_keys = new.certificate != old.certificate
            || new.service_account_key != old.service_account_key
            || new.keyring.backup_secret != old.keyring.backup_secret
            || old.keyring.encryption.keys.iter().any(|key| !keys.contains(key));
        if loses_keys {
            let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
            old.write_new(&directory.join(format!("replaced-{time}")))?;
        }
        new.replace(&old)
    }

    fn write_new(&self, directory: &Path) -> Result<()> {
        private_directory(directory)?;
        write(directory, "ca.key", &self.key)?;
        write(directory, "sa.key", &self.service_account_key)?;
        if self.keyring != Keyring::default() || self.has_encrypting_ca() {
            self.keyring.write(directory)?;
        }
        // Last, so that a directory with a certificate is complete.
        write(directory, "ca.crt", &self.certificate)
    }

    fn replace(&self, old: &Self) -> Result<()> {
        let directory = &old.directory;
        let is_new_ca = self.certificate != old.certificate;
        if is_new_ca {
            // Fits either certificate, since no two files can be replaced at once.
            let mut between = Keyring { serial: old.keyring.serial, ..self.keyring.clone() };
            between.ca_keys = [&self.keyring.ca_keys[..], &[self.key.clone(), old.key.clone()]].concat();
            between.backup_secret = Some(self.backup_secret()?.expose());
            between.write(directory)?;
            write(directory, "ca.crt", &self.certificate)?;
        }
        // Also after a crash, when the file holds another key than the one that was loaded.
        if text::read(&directory.join("ca.key")).map(as_pkcs8).ok().as_ref() != Some(&self.key) {
            write(directory, "ca.key", &self.key)?;
        }
        if self.service_account_key != old.service_account_key {
            write(directory, "sa.key", &self.service_account_key)?;
        }
        match is_new_ca || self.keyring != old.keyring {
            true => self.keyring.write(directory),
            false => Ok(()),
        }
    }

    /// Internal. Whether the directory has had other keys, before a rotation, a restore or a join.
    #[doc(hidden)]
    pub fn has_replaced_keys(&self) -> bool {
        let mut entries = std::fs::read_dir(&self.directory).into_iter().flatten().flatten();
        self.keyring.serial > 0 || entries.any(|entry| entry.file_name().to_string_lossy().starts_with("replaced-"))
    }

    /// Internal. The encryption keys in a `directory` whose other files may be lost.
    #[doc(hidden)]
    pub fn surviving_encryption_keys(directory: &Path) -> Option<RotatedKeys> {
        let keyring: Keyring = serde_json::from_str(&text::read(&directory.join(KEYRING)).ok()?).ok()?;
        Some(keyring.encryption)
    }

    /// The ids of the present and former CA keys. They identify the cluster across renewals and rotations.
    pub fn lineage(&self) -> Result<Vec<String>> {
        let mut ids = [key_hashes(&self.certificate)?, self.keyring.ca_lineage.clone()].concat();
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    /// Whether the cluster has, or had, one of the CAs in `pem`.
    pub fn knows_ca(&self, pem: &str) -> Result<bool> {
        let lineage = self.lineage()?;
        Ok(key_hashes(pem)?.iter().any(|id| lineage.contains(id)))
    }
}

impl Keyring {
    pub(super) fn write(&self, directory: &Path) -> Result<()> {
        write(directory, KEYRING, &serde_json::to_string_pretty(self)?)
    }
}

fn write(directory: &Path, name: &str, content: &str) -> Result<()> {
    let (path, replace): (_, fn(&Path, &[u8]) -> _) =
        (directory.join(name), if name == "ca.crt" { durable::replace } else { durable::replace_private });
    replace(&path, content.as_bytes()).with_context(|| format!("write {}", path.display()))
}

fn lock(directory: &Path) -> Result<File> {
    let locked = File::open(directory).and_then(|file| file.lock().map(|()| file));
    locked.with_context(|| format!("lock {}", directory.display()))
}
