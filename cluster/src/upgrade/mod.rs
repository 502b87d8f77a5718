//! The cluster format, which determines the stored state that servers may use. It rises only when all of them support
//! the new one, and an operator or a timeout has confirmed the upgrade. Until then, the older release can be
//! reinstalled. [`rollout`] installs a release on all machines.
//!
//! | format | adds |
//! |---|---|
//! | 1 | everything up to `db24b0b` |
//! | 2 | rotated keys, revoked users, witnesses; everything up to `98433dc5` |
//! | 3 | rotated backup secrets, dropped encryption keys |

pub mod plan;
pub mod rollout;
#[cfg(test)]
mod simulation;

use std::sync::Arc;
use std::time::Duration;

use pintle_api::status::Status;
use pintle_base::task::Group;
use pintle_base::{clock, rng};

use crate::blocking::blocking;
use crate::data_dir::{FORMAT, Stamp};
use crate::errors::{conflict, no_quorum};
use crate::limits;
use crate::parts::Parts;
use crate::view::{FORMAT_KEY, PROBE, RotationKind, View};

const RETRY: Duration = Duration::from_secs(1);

/// Raises the format. Returns whether it was lower.
pub async fn confirm(parts: &Parts) -> Result<bool, Status> {
    if plan::is_confirmed(&*parts.shared.current().await.map_err(no_quorum)?) {
        return Ok(false);
    }
    // A record outlives a rollback, so each server must show that it runs this code now.
    let probe = rng::uuid();
    parts.shared.put(PROBE, probe.clone()).await.map_err(no_quorum)?;
    let mut views = parts.shared.views();
    let is_over = |view: &Arc<View>| plan::may_raise(view, &parts.raft.description().members, &probe);
    if !matches!(clock::timeout(limits::UPGRADE_PROBE_TIMEOUT, views.wait_for(is_over)).await, Ok(Ok(_))) {
        let names = plan::lagging(&parts.shared.view(), &parts.raft.description().members, &probe).join(", ");
        return Err(conflict(format!(
            "these servers are down or run an older release: {names}; upgrade or remove them"
        )));
    }
    rollout::require_no_trial(parts).await?;
    parts.shared.put(FORMAT_KEY, FORMAT.to_string()).await.map_err(no_quorum)?;
    tracing::info!(format = FORMAT, "the upgrade is confirmed");
    Ok(true)
}

pub fn start(parts: &Parts, group: &Group) {
    group.spawn_until_stopped("format", mark_when_confirmed(parts.clone()));
    let wait = parts.settings.confirm_upgrade_after;
    let keys = parts.identity.authority();
    let is_rotating = parts.shared.view().rotation.as_ref().is_some_and(|it| it.kind == RotationKind::BackupSecret);
    let needs_format_3 = is_rotating || keys.has_rotated_backup_secret() || keys.has_dropped_encryption_keys();
    if needs_format_3 && parts.shared.view().format < plan::FORMAT_3 {
        // A restore has combined data from before the confirmation with keys from after it.
        group.spawn_until_stopped("upgrade", confirm_after(Duration::ZERO, parts.clone()));
    } else if !wait.is_zero() {
        group.spawn_until_stopped("upgrade", confirm_after(wait, parts.clone()));
    }
}

/// The leader confirms once every server has run for its `confirm-upgrade-after`.
async fn confirm_after(wait: Duration, parts: Parts) {
    clock::sleep(wait).await;
    let (mut views, mut status) = (parts.shared.views(), parts.raft.status_watch());
    while !plan::is_confirmed(&views.borrow_and_update()) {
        parts.shared.describe(|record| record.is_settled = true);
        let (view, raft) = (parts.shared.view(), parts.raft.status());
        if plan::should_confirm(&view, &raft) {
            if let Err(status) = confirm(&parts).await {
                tracing::warn!(reason = status.message, "the upgrade is not confirmed, will retry");
                clock::sleep(limits::UPGRADE_CONFIRM_RETRY).await;
            }
            continue;
        }
        tokio::select! {
            Ok(()) = views.changed() => (),
            Ok(()) = async { status.wait_for(|now| now.leader != raft.leader).await.map(drop) } => (),
            else => return,
        }
    }
}

/// Makes the releases that lack the confirmed format refuse this server's data directory.
async fn mark_when_confirmed(parts: Parts) {
    let mut views = parts.shared.views();
    for format in plan::FORMAT_2..=FORMAT {
        if views.wait_for(|view| view.format >= format).await.is_err() {
            return;
        }
        mark(&parts, format).await;
    }
}

async fn mark(parts: &Parts, format: u32) {
    loop {
        let (raft, data_dir) = (parts.raft.clone(), parts.settings.data_dir.clone());
        let mark = move || {
            raft.refuse_legacy_releases()?;
            plan::mark(Stamp::read(&data_dir)?, format).map_or(Ok(()), |stamp| stamp.write(&data_dir))
        };
        match blocking(mark).await {
            Ok(()) => return,
            Err(_) if parts.raft.status().joining => (),
            Err(error) => tracing::warn!(error = format!("{error:#}"), "the data directory's format is not recorded"),
        }
        clock::sleep(RETRY).await;
    }
}
