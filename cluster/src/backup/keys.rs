//! Key records: a server's keys, settings and revocations, saved whenever they change.
//!
//! A restore needs the keys that wrote each recorded change, and the newest ones whichever moment it restores.
//! Invariant: a record precedes the segments and backups with changes that need it, unless its failure is reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use pintle_backup::name::{KEYS_DIR, KeysName, Origin};
use pintle_base::clock;
use pintle_store::WatchOptions;
use serde::{Deserialize, Serialize};

use super::file;
use super::name::FileName;
use super::service::{Backups, Job};
use crate::blocking::blocking;
use crate::bundle::Bundle;
use crate::view::{Branch, REVOKED, Rotation};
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
    /// Runs forever. Covers the times without segments, and saves a revocation at once.
    pub(super) async fn run_key_records(self: Arc<Self>) {
        let key = Bytes::from(format!("{}{REVOKED}", shared::PREFIX));
        let range_end = Bytes::from(format!("{}{}0", shared::PREFIX, REVOKED.trim_end_matches('/')));
        loop {
            let options = WatchOptions { key: key.clone(), range_end: range_end.clone(), ..WatchOptions::default() };
            let watcher = self.store.watch(options);
            self.ship_keys_or_report().await;

            let revocation = async {
                let has_changed = match watcher {
                    Ok(mut watcher) => watcher.next().await.is_ok(),
                    Err(_) => false,
                };
                if !has_changed {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = revocation => (),
                () = clock::sleep(limits::KEY_RECORD_INTERVAL) => (),
            }
        }
    }

    /// Saves a revocation that this server has applied, and gives its upload a moment. A failure is reported, and does
    /// not undo the revocation.
    pub async fn save_revocation(&self) {
        if self.wait_until_started().await.is_err() {
            return;
        }
        self.ship_keys_or_report().await;

        let mut pending = self.pending.subscribe();
        let uploaded = pending.wait_for(|pending| !matches!(pending.first(), Some(FileName::Keys(_))));
        if clock::timeout(limits::REVOCATION_UPLOAD_TIMEOUT, uploaded).await.is_err() {
            tracing::warn!("a revocation has not reached the bucket yet, so a restore from there would undo it");
        }
    }

    /// A missing file of some other setting must not stop the recording of changes.
    pub(super) async fn ship_keys_or_report(&self) {
        self.report(Job::Keys, self.ship_keys().await.as_ref().err());
    }

    /// Saves a record, unless the last one is the same.
    pub(super) async fn ship_keys(&self) -> Result<()> {
        if !self.owner.is_server() {
            return Ok(());
        }
        let mut shipped = self.shipped_keys.lock().await;
        let origin = self.origin();

        // The keys follow the rotation's record, so in this order they are never ahead of it.
        let owner = self.owner.clone();
        let collected = blocking(move || owner.bundle()).await;
        let view = shared::read(&self.store).await?;
        // Without automatic backups, a manual one has the keys. It cannot have later revocations or secrets.
        let has_new_secret = matches!(&collected, Ok(Some(bundle)) if bundle.keys.has_rotated_backup_secret());
        if !self.settings.is_scheduled() && !has_new_secret && view.policy.revoked.is_empty() {
            return Ok(());
        }

        if shipped.is_none() {
            *shipped = self.newest_saved(&origin).await;
        }
        let last = shipped.as_ref().and_then(|payload| serde_json::from_slice::<KeyRecord>(payload).ok());
        // A revocation must not wait for an unreadable file.
        let (bundle, outcome) = match (collected, last) {
            (Ok(Some(bundle)), _) => (bundle, Ok(())),
            (Ok(None), _) => return Ok(()),
            (Err(error), Some(last)) => (last.bundle, Err(error)),
            (Err(error), None) => return Err(error),
        };

        let record = KeyRecord { bundle, revoked: view.policy.revoked, rotation: view.rotation, branch: view.branch };
        let payload = serde_json::to_vec(&record)?;
        if shipped.as_deref() != Some(&payload[..]) {
            let name = KeysName::new(self.now(), view.revision, origin);
            self.save_file(&FileName::Keys(name.clone()), Arc::new(payload.clone())).await?;
            tracing::info!(%name, "saved the keys and settings");
            *shipped = Some(payload.into());
        }
        outcome
    }

    /// The payload of this server's newest record. `None` also if it is unreadable, which a new one corrects.
    async fn newest_saved(&self, origin: &Origin) -> Option<Bytes> {
        let local = self.settings.local();
        let entries = local.list(KEYS_DIR).await.ok()?;
        let names = entries.iter().filter_map(|entry| KeysName::parse(&entry.name));
        let newest = FileName::Keys(names.filter(|name| name.origin == *origin).max()?);

        let content = local.read(&newest.to_string()).await.ok()?;
        let owner = self.owner.clone();
        blocking(move || Ok(file::unseal(&newest, &owner.secret()?, &content)?)).await.ok()
    }
}
