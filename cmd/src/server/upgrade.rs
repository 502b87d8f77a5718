//! The cluster format, which determines the stored state that servers may use. It rises only when all of them support
//! the new one, and an operator or a timeout has confirmed the upgrade. Until then, the older release can be
//! reinstalled.
//!
//! | format | adds |
//! |---|---|
//! | 1 | everything up to `db24b0b` |
//! | 2 | rotated keys, revoked users, witnesses |

use std::time::Duration;

use anyhow::Result;
use pintle_api::status::Status;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_cluster::blocking::blocking;
use pintle_cluster::data_dir::{FORMAT, Stamp};

use super::Parts;
use super::admin::{conflict, no_quorum};
use super::shared::{FORMAT_KEY, PROBE, View};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
const CONFIRM_RETRY: Duration = Duration::from_secs(60);

/// Refuses `feature` while a rollback is still possible, because servers of an older release would ignore or misread
/// it.
pub(super) fn require_confirmed(view: &View, feature: &str) -> Result<(), Status> {
    match view.format >= FORMAT {
        true => Ok(()),
        false => Err(conflict(format!(
            "{feature} rules out going back to the previous release; upgrade all servers, then run `pintle upgrade confirm`"
        ))),
    }
}

/// Raises the format. Returns whether it was lower.
pub(super) async fn confirm(parts: &Parts) -> Result<bool, Status> {
    if parts.shared.current().await.map_err(no_quorum)?.format >= FORMAT {
        return Ok(false);
    }
    // A record outlives a rollback, so each server must show that it runs this code now.
    let probe = rng::uuid();
    parts.shared.put(PROBE, probe.clone()).await.map_err(no_quorum)?;
    let lagging = |view: &View| -> Vec<String> {
        let is_ready =
            |id| view.servers.get(&id).is_some_and(|record| record.probe == probe && record.format >= FORMAT);
        let members = parts.raft.description().members.into_iter();
        members.filter(|member| !is_ready(member.id)).map(|member| member.name).collect()
    };
    let mut views = parts.shared.views();
    let is_over = |view: &std::sync::Arc<View>| view.format >= FORMAT || lagging(view).is_empty();
    if !matches!(clock::timeout(PROBE_TIMEOUT, views.wait_for(is_over)).await, Ok(Ok(_))) {
        let names = lagging(&parts.shared.view()).join(", ");
        return Err(conflict(format!(
            "these servers are down or run an older release: {names}; upgrade or remove them"
        )));
    }
    parts.shared.put(FORMAT_KEY, FORMAT.to_string()).await.map_err(no_quorum)?;
    tracing::info!(format = FORMAT, "the upgrade is confirmed");
    Ok(true)
}

pub(super) fn start(parts: &Parts, group: &Group) -> Result<()> {
    group.spawn_until_stopped("format", mark_when_confirmed(parts.clone()));
    let wait = parts.config.confirm_upgrade_after()?;
    if !wait.is_zero() {
        group.spawn_until_stopped("upgrade", confirm_after(wait, parts.clone()));
    }
    Ok(())
}

/// The leader confirms once every server has run for its `confirm-upgrade-after`.
async fn confirm_after(wait: Duration, parts: Parts) {
    clock::sleep(wait).await;
    let (mut views, mut status) = (parts.shared.views(), parts.raft.status_watch());
    while views.borrow_and_update().format < FORMAT {
        parts.shared.describe(|record| record.is_settled = true);
        let (view, raft) = (parts.shared.view(), parts.raft.status());
        let is_settled = |id| view.servers.get(&id).is_some_and(|record| record.is_settled);
        if raft.is_leader() && raft.peers.iter().all(|member| is_settled(member.peer.id)) {
            if let Err(status) = confirm(&parts).await {
                tracing::warn!(reason = status.message, "the upgrade is not confirmed, will retry");
                clock::sleep(CONFIRM_RETRY).await;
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

/// Makes older releases refuse this server's data directory.
async fn mark_when_confirmed(parts: Parts) {
    if parts.shared.views().wait_for(|view| view.format >= FORMAT).await.is_err() {
        return;
    }
    loop {
        let (raft, data_dir) = (parts.raft.clone(), parts.config.data_dir.clone());
        let mark = move || {
            raft.refuse_legacy_releases()?;
            let found = Stamp::read(&data_dir)?;
            if found.format < FORMAT { Stamp { format: FORMAT, ..found }.write(&data_dir) } else { Ok(()) }
        };
        match blocking(mark).await {
            Ok(()) => return,
            Err(_) if parts.raft.status().joining => (),
            Err(error) => tracing::warn!(error = format!("{error:#}"), "the data directory's format is not recorded"),
        }
        clock::sleep(RETRY).await;
    }
}
