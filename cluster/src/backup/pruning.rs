//! Deletes a server's expired files. A failure only warns, because a bucket may forbid deleting.

use anyhow::{Result, anyhow};
use pintle_backup::Target;
use pintle_backup::name::BackupName;

use super::service::{Backups, Job};
use super::settings::Settings;
use super::{listing, plan};
use crate::limits;

/// To be called once `target` has a verified copy of `latest`.
pub(super) async fn prune_backups(target: &Target, latest: &BackupName, settings: &Settings) {
    let pruned = async {
        let all: Vec<BackupName> = listing::backups(target).await?.into_iter().map(|(name, _)| name).collect();
        let expired = plan::expired_backups(&all, latest, settings.retention());
        delete(target, expired.iter().map(ToString::to_string).collect()).await
    };
    if let Err(error) = pruned.await {
        tracing::warn!(error = format!("{error:#}"), %target, "expired backups are not deleted");
    }
}

impl Backups {
    /// Deletes segments and key records from all targets. Reports it if too many stay, because everything lists them.
    pub(super) async fn prune_changes(&self) {
        let mut backlog = None;
        let mut is_known = true;
        for target in self.settings.targets() {
            let mut count = None;
            let pruned = async {
                let files = listing::files(&target).await?;
                let expired = plan::expired_changes(&files, &self.origin(), self.now(), self.settings.retention());
                count = Some(expired.len());
                delete(&target, expired.iter().map(ToString::to_string).collect()).await
            };
            let Err(error) = pruned.await else { continue };

            tracing::warn!(error = format!("{error:#}"), %target, "expired changes are not deleted");
            is_known &= count.is_some();
            if count > Some(limits::UNDELETED_SEGMENTS) {
                backlog = Some(anyhow!(
                    "over {} expired files stay in {target}, and slow down restores; allow their deletion, or expire \
                     changes/ with a lifecycle rule",
                    limits::UNDELETED_SEGMENTS
                ));
            }
        }
        if is_known || backlog.is_some() {
            self.report(Job::Pruning, backlog.as_ref());
        }
    }
}

/// Oldest first, so that an interruption leaves no gap, and a locked file is the last that is tried.
async fn delete(target: &Target, mut names: Vec<String>) -> Result<()> {
    names.sort();
    for name in names {
        target.delete(&name).await?;
    }
    Ok(())
}
