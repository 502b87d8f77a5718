//! Deletes a server's expired files. A failure only warns, because a bucket may forbid deleting.

use anyhow::{Result, anyhow};
use jiff::Timestamp;
use pintle_backup::Target;
use pintle_backup::name::{BackupName, Origin};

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

/// Deletes segments and key records from all targets. Fails if too many stay: everything lists them.
pub(super) async fn prune_changes(settings: &Settings, origin: &Origin, now: Timestamp) -> Result<()> {
    let mut outcome = Ok(());
    for target in settings.targets() {
        let mut count = 0;
        let pruned = async {
            let expired = plan::expired_changes(&listing::files(&target).await?, origin, now, settings.retention());
            count = expired.len();
            delete(&target, expired.iter().map(ToString::to_string).collect()).await
        };
        let Err(error) = pruned.await else { continue };

        tracing::warn!(error = format!("{error:#}"), %target, "expired changes are not deleted");
        if count > limits::UNDELETED_SEGMENTS {
            outcome = Err(anyhow!(
                "over {} expired files stay in {target}, and slow down restores; allow their deletion, or expire \
                 changes/ with a lifecycle rule",
                limits::UNDELETED_SEGMENTS
            ));
        }
    }
    outcome
}

/// Oldest first, so that an interruption leaves no gap, and a locked file is the last that is tried.
async fn delete(target: &Target, mut names: Vec<String>) -> Result<()> {
    names.sort();
    for name in names {
        target.delete(&name).await?;
    }
    Ok(())
}
