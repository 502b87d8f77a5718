//! Deletes a server's expired files. A failure only warns, because a bucket may forbid deleting.

use anyhow::Result;
use jiff::Timestamp;
use pintle_backup::Target;
use pintle_backup::name::{BackupName, Origin};

use super::settings::Settings;
use super::{listing, plan};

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

/// Deletes segments and key records from all targets.
pub(super) async fn prune_changes(settings: &Settings, origin: &Origin, now: Timestamp) {
    for target in settings.targets() {
        let pruned = async {
            let expired = plan::expired_changes(&listing::files(&target).await?, origin, now, settings.retention());
            delete(&target, expired.iter().map(ToString::to_string).collect()).await
        };
        if let Err(error) = pruned.await {
            tracing::warn!(error = format!("{error:#}"), %target, "expired changes are not deleted");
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
