//! Rebuilds a past state as a plain snapshot, with the newest keys. Restores, exports and verification begin here.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use futures::future::join_all;
use pintle_backup::Secret;
use pintle_backup::name::BackupName;
use pintle_common::admin_api::BackupList;

use super::lookup::Found;
pub use super::lookup::{Point, Recovery};
pub use super::newest_keys::NewestKeys;
use super::newest_keys::{Base, Source};
use super::{newest_keys, replica};
use crate::backup::catalogue::{HistoryId, Moment};
use crate::backup::copies::{Copies, Damage, DamageKind};
use crate::backup::file::{self, Manifest};
use crate::backup::keys::KeyRecord;
use crate::backup::name::FileName;
use crate::backup::restorable::Listing;
use crate::data_dir::Scratch;
use crate::limits;

/// The damaged copies that the warnings name.
const NAMED_DAMAGE: usize = 3;

/// What a command restores.
#[derive(Clone, Debug)]
pub enum Wanted {
    Moment(Moment),
    /// A backup as it is, without the changes since.
    Backup(BackupName),
}

pub struct Recovered {
    /// In the scratch directory.
    pub snapshot: PathBuf,
    /// The backup that it is based on.
    pub backup: BackupName,
    pub manifest: Manifest,
    pub point: Point,
    pub keys: NewestKeys,
    /// For the operator. Damaged copies are in [`Recovery::damage_warnings`].
    pub warnings: Vec<String>,
}

impl Recovery<'_> {
    pub async fn recover(&mut self, wanted: &Wanted) -> Result<Recovered> {
        let (found, keys) = self.find_with_keys(wanted, &|_| true).await?;
        let Found { point, base, changes, warnings } = found;

        let snapshot = self.base_path();
        if !changes.is_empty() {
            self.unpacked = None;
            let summary = format!("{} keys changed", changes.len());
            let directory = Scratch::new(self.scratch.join("replay"))?;
            self.show("replay", replica::patch(&snapshot, changes, &directory.join("data"), &snapshot), &summary)
                .await?;
        }
        Ok(Recovered { snapshot, backup: base.name, manifest: base.manifest, point, keys, warnings })
    }

    /// The keys and revocations in these backups, for data from another source.
    pub async fn newest_keys(&mut self) -> (NewestKeys, Option<String>) {
        if self.copies.names(self.cluster).is_empty() {
            return (NewestKeys::default(), None);
        }
        let (sources, warning) = self.key_sources().await;
        (NewestKeys::new(sources, None), warning)
    }

    pub(super) async fn find_with_keys(
        &mut self,
        wanted: &Wanted,
        is_wanted: super::lookup::KeyFilter<'_>,
    ) -> Result<(Found, NewestKeys)> {
        let (mut found, (sources, warning)) = match wanted {
            Wanted::Moment(moment) => {
                // First, because the search for keys may already find files lost.
                let hoped = self.plan(*moment, self.history)?;
                let keys = self.key_sources_with_progress().await;
                (self.find(&hoped, *moment, self.history, is_wanted).await?, keys)
            }
            Wanted::Backup(name) => {
                let keys = self.key_sources_with_progress().await;
                (self.find_backup(name).await?, keys)
            }
        };

        if self.has_named_file
            && matches!(wanted, Wanted::Moment(Moment::Latest))
            && let Ok(newest) = self.plan(Moment::Latest, None)
            && newest.history != found.point.history
        {
            found.warnings.push(format!(
                "the cluster was restored after this backup, and ran until {:.0}; for that state, name the directory",
                newest.time
            ));
        }
        // A standalone store has no keys that a restore could set back.
        if found.base.manifest.bundle.is_some() {
            found.warnings.extend(warning);
        }

        let Manifest { bundle, history, taken, .. } = found.base.manifest.clone();
        let base = bundle.map(|bundle| Base { bundle, revision: found.base.revision, history, taken });
        Ok((found, NewestKeys::new(sources, base)))
    }

    /// Shows one step, and none for a backup that it unpacks.
    async fn key_sources_with_progress(&mut self) -> (Vec<Source>, Option<String>) {
        let Some(progress) = self.progress.take() else { return self.key_sources().await };
        let step = progress.begin("keys");
        let (sources, warning) = progress.during(&step, self.key_sources()).await;
        progress.done(step, &format!("{} records", sources.len()));
        self.progress = Some(progress);
        (sources, warning)
    }

    async fn find_backup(&mut self, name: &BackupName) -> Result<Found> {
        let history = self.copies.catalogue(self.cluster).history_of(name);
        let Ok(base) = self.open(name).await? else {
            let cause = self.copies.damage().last().map(ToString::to_string);
            return Err(anyhow!(cause.unwrap_or_else(|| format!("there is no backup {name}"))));
        };

        let mut warnings = Vec::new();
        // A cluster gets its id with its first writes.
        if base.manifest.cluster == 0 && base.revision <= 1 {
            warnings.push("this backup has no keys; choose a later one from `pintle backup list`".to_owned());
        }
        if let Ok(latest) = self.plan(Moment::Latest, history)
            && latest.revision > base.revision
        {
            warnings.push(format!(
                "this leaves out the changes recorded up to {:.0}; to include them, repeat it with `--to latest`",
                latest.time
            ));
        }

        let point = Point { history: history.unwrap_or(HistoryId(0)), revision: base.revision, time: name.time };
        Ok(Found { point, base, changes: BTreeMap::new(), warnings })
    }

    /// Reads every copy of every file of the cluster. [`Copies::damage`] then has all that fail,
    /// and the catalogue offers only what the others restore.
    pub async fn find_damage(&mut self) -> Result<()> {
        let names: Vec<FileName> = self.copies.names(self.cluster).into_iter().cloned().collect();
        let (backups, others): (Vec<FileName>, Vec<FileName>) = names.into_iter().partition(FileName::is_backup);
        let summary = format!("{} backups and {} other files", backups.len(), others.len());

        let check = async {
            let mut failures = Vec::new();
            for names in others.chunks(limits::PARALLEL_SEGMENTS) {
                failures.extend(join_all(names.iter().map(|name| self.check_file(name))).await.into_iter().flatten());
            }
            for name in &backups {
                failures.extend(self.check_backup(name).await?);
            }
            anyhow::Ok(failures)
        };
        for damage in self.show("files", check, &summary).await? {
            self.copies.exclude(damage);
        }
        Ok(())
    }

    async fn check_file(&self, name: &FileName) -> Vec<Damage> {
        let mut failures = Vec::new();
        for holder in self.copies.holders(name) {
            failures.extend(holder.read(name, &self.secret).await.err());
        }
        failures
    }

    async fn check_backup(&self, name: &FileName) -> Result<Vec<Damage>> {
        let download = self.scratch.join("download");
        let mut failures = Vec::new();
        for holder in self.copies.holders(name) {
            let path = match holder.fetch(name, &download, &|_| ()).await {
                Ok(path) => path,
                Err(damage) => {
                    failures.push(damage);
                    continue;
                }
            };

            let secret = self.secret.clone();
            let checked = tokio::task::spawn_blocking(move || file::check_backup(&path, &secret)).await;
            if let Err(error) = checked.context("check a backup")? {
                failures.push(holder.damage(name, DamageKind::of_content(&error), &error));
            }
        }
        Ok(failures)
    }

    /// Names the first copies that could not be read. One that was deleted meanwhile has merely expired.
    pub fn damage_warnings(&self) -> Vec<String> {
        let failures: Vec<&Damage> = self.copies.damage().iter().filter(|it| it.kind != DamageKind::Missing).collect();
        let mut warnings: Vec<String> = failures.iter().take(NAMED_DAMAGE).map(|it| format!("skipped: {it}")).collect();
        if failures.len() > NAMED_DAMAGE {
            warnings.push(format!("skipped {} more unreadable files", failures.len() - NAMED_DAMAGE));
        }
        warnings
    }

    /// Whether the secret opens a key record which shows that the cluster began with a restore, and so is no new one.
    pub async fn was_restored(&self) -> bool {
        let names = self.copies.names(self.cluster);
        let Some(name) = names.into_iter().rfind(|name| matches!(name, FileName::Keys(_))) else { return false };
        for holder in self.copies.holders(name) {
            if let Ok(payload) = holder.read(name, &self.secret).await {
                return serde_json::from_slice::<KeyRecord>(&payload).is_ok_and(|record| record.branch.is_some());
            }
        }
        false
    }

    /// Lets the secret open the files from before its rotations. To be called once the copies are listed.
    pub async fn learn_former_secrets(&mut self) {
        newest_keys::learn_former_secrets(&self.copies, &mut self.secret).await;
    }

    /// Shows that the secret is not one of this cluster. `None` if it opens a file, or if none can be read.
    ///
    /// A few files are tried, since a corrupt header may look like another secret, and the newest backup, since the
    /// secret may have been rotated.
    pub async fn secret_mismatch(&self) -> Option<Damage> {
        const ATTEMPTS: usize = 3;
        let names = self.copies.names(self.cluster);
        let (oldest, others) = names.split_at(names.len().min(ATTEMPTS));

        let mut mismatch = None;
        for name in oldest.iter().chain(others.last()) {
            let failures = match name {
                FileName::Backup(_) => self.check_backup(name).await.ok()?,
                _ => self.check_file(name).await,
            };
            if failures.len() < self.copies.holders(name).len() {
                return None;
            }
            mismatch = failures.into_iter().find(|damage| damage.kind.is_locked()).or(mismatch);
        }
        mismatch
    }
}

/// What `pintle backup list` shows. With the `secret`, it includes the parents of the histories.
pub async fn listing(mut copies: Copies, errors: Vec<String>, mut secret: Option<Secret>) -> Listing {
    if let Some(secret) = &mut secret {
        newest_keys::learn_former_secrets(&copies, secret).await;
    }

    let mut listing = Listing { files: BackupList { backups: copies.backups(), errors }, ..Listing::default() };
    for cluster in copies.clusters() {
        let intervals = copies.catalogue(cluster).intervals();
        if let Some(secret) = &secret {
            let histories = newest_keys::histories(&mut copies, cluster, secret).await;
            let is_locked = |it: &Damage| it.kind.is_locked() && it.name.origin().cluster == cluster;
            if histories.is_empty() && copies.damage().iter().any(is_locked) {
                listing.locked.extend(intervals.iter().map(|interval| interval.history));
            }
            listing.histories.extend(histories);
        }
        listing.intervals.extend(intervals);
    }
    listing
}
