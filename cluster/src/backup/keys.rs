//! Key records: a server's keys, settings and revocations, saved whenever they change.
//!
//! A restore needs the keys that wrote each recorded change, and the newest ones whichever moment it restores.
//! Invariant: a record precedes the segments and backups with changes that need it, unless its failure is reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use pintle_backup::name::{KEYS_DIR, KeysName, Origin};
use pintle_base::clock;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::file;
use super::name::FileName;
use super::service::{Backups, Job};
use crate::blocking::blocking;
use crate::bundle::Bundle;
use crate::view::{Branch, Rotation};
use crate::{limits, shared};

/// Holds private keys, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct KeyRecord {
    pub bundle: Bundle,
    /// By user, the Unix milliseconds up to which their certificates are revoked.
    #[serde(default)]
    pub revoked: BTreeMap<String, u64>,
    pub rotation: Option<Rotation>,
    pub branch: Option<Branch>,
}

impl Backups {
    /// Runs forever. Covers the times without segments.
    pub(super) async fn run_key_records(self: Arc<Self>) {
        loop {
            self.ship_keys_or_report().await;
            clock::sleep(limits::KEY_RECORD_INTERVAL).await;
        }
    }

    /// A missing file of some other setting must not stop the recording of changes.
    pub(super) async fn ship_keys_or_report(&self) {
        self.report(Job::Keys, self.ship_keys().await.as_ref().err());
    }

    /// Saves a record, unless the last one is the same.
    pub(super) async fn ship_keys(&self) -> Result<()> {
        if !self.owner.is_server() || !self.settings.is_scheduled() {
            return Ok(());
        }
        let mut shipped = self.shipped_keys.lock().await;

        // The keys follow the rotation's record, so in this order they are never ahead of it.
        let owner = self.owner.clone();
        let Some(bundle) = blocking(move || owner.bundle()).await? else { return Ok(()) };
        let view = shared::read(&self.store).await?;
        let record = KeyRecord { bundle, revoked: view.policy.revoked, rotation: view.rotation, branch: view.branch };
        let payload = serde_json::to_vec(&record)?;
        let hash: [u8; 32] = Sha256::digest(&payload).into();

        let origin = self.origin();
        if shipped.is_none() {
            *shipped = self.newest_saved_hash(&origin).await;
        }
        if *shipped == Some(hash) {
            return Ok(());
        }

        let name = KeysName::new(self.now(), view.revision, origin);
        self.save_file(&FileName::Keys(name.clone()), Arc::new(payload)).await?;
        tracing::info!(%name, "saved the keys and settings");
        *shipped = Some(hash);
        Ok(())
    }

    /// `None` also if the record is unreadable, which a new one corrects.
    async fn newest_saved_hash(&self, origin: &Origin) -> Option<[u8; 32]> {
        let local = self.settings.local();
        let entries = local.list(KEYS_DIR).await.ok()?;
        let names = entries.iter().filter_map(|entry| KeysName::parse(&entry.name));
        let newest = FileName::Keys(names.filter(|name| name.origin == *origin).max()?);

        let content = local.read(&newest.to_string()).await.ok()?;
        let owner = self.owner.clone();
        let payload = blocking(move || Ok(file::unseal(&newest, &owner.secret()?, &content)?)).await.ok()?;
        Some(Sha256::digest(&payload).into())
    }
}
