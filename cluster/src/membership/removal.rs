//! Stops a server or store member that was removed from its cluster. The leader does not notify it, so it polls the
//! other members. It leaves a mark, so that it also stops after a restart, when those may all be gone.

use std::path::{Path, PathBuf};

use pintle_base::task::Group;
use pintle_base::{clock, durable};
use pintle_raft as raft;
use pintle_store::snapshot::RAFT_DIR;
use tokio_util::sync::CancellationToken;

use super::plan::RemovalCheck;
use crate::blocking::blocking;
use crate::limits;

/// In Raft's directory, so that a join or a restore moves it aside with the log.
const MARK: &str = "removed";

/// Stops `server` once this member is removed. The returned token is cancelled before that.
pub fn watch(handle: &raft::Handle, data_dir: &Path, server: &Group) -> CancellationToken {
    let handle = handle.clone();
    let mark = data_dir.join(RAFT_DIR).join(MARK);
    let stop = server.token();
    let removed = CancellationToken::new();

    let found = removed.clone();
    server.spawn_until_stopped("removal", async move {
        wait_for_removal(&handle, &mark).await;
        set_mark(mark, true).await;
        tracing::error!(
            "the member has been permanently removed from the cluster: it ends, its data directory can be deleted"
        );
        found.cancel();
        stop.cancel();
    });
    removed
}

async fn wait_for_removal(handle: &raft::Handle, mark: &Path) {
    let is_marked = tokio::fs::try_exists(mark).await.unwrap_or(false);
    let mut check = RemovalCheck::new(is_marked);
    let mut ticker = clock::ticker(limits::REMOVAL_CHECK_INTERVAL);

    while !check.is_removed() {
        ticker.tick().await;
        let was_marked = check.is_marked();
        let has_quorum = was_marked && reaches_quorum(handle).await;
        let status = handle.status();
        check.observe(&status, &handle.newest_description().await.members);
        if has_quorum {
            check.observe_quorum();
        }

        if was_marked && !check.is_marked() {
            tracing::info!("the removal of this member was never committed; it stays in the cluster");
            set_mark(mark.to_owned(), false).await;
        }
    }
}

async fn reaches_quorum(handle: &raft::Handle) -> bool {
    matches!(clock::timeout(limits::HEALTH_READ_TIMEOUT, handle.read_index()).await, Ok(Ok(_)))
}

async fn set_mark(mark: PathBuf, is_removed: bool) {
    let changed = blocking(move || {
        let changed = if is_removed { durable::replace_private(&mark, b"") } else { std::fs::remove_file(&mark) };
        Ok(changed?)
    });
    if let Err(error) = changed.await {
        tracing::warn!(error = format!("{error:#}"), is_removed, "the mark of this member's removal is not updated");
    }
}
