//! Marks a static pod that started without a server, so that it still preempts after an agent restart.

use std::io;
use std::path::PathBuf;

use tokio::fs;

use crate::volumes::PodDirs;

fn marker(dirs: &PodDirs) -> PathBuf {
    dirs.root().join("preemption-pending")
}

/// Only logs an error, because a full disk must not keep a static pod from starting.
pub(in crate::pods) async fn mark(dirs: &PodDirs) {
    let write = async {
        fs::create_dir_all(dirs.root()).await?;
        fs::write(marker(dirs), "").await
    };
    if let Err(error) = write.await {
        tracing::warn!(%error, "a static pod will not preempt if the agent restarts before a server responds");
    }
}

/// False if that is unknown, because an eviction cannot be undone.
pub(in crate::pods) async fn is_marked(dirs: &PodDirs) -> bool {
    fs::try_exists(marker(dirs)).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot tell whether a static pod has yet to preempt");
        false
    })
}

pub(in crate::pods) async fn unmark(dirs: &PodDirs) {
    if let Err(error) = fs::remove_file(marker(dirs)).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "the next agent will check again whether a static pod must preempt");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pending_preemption_is_on_disk_until_it_is_done() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "a").expect("plain");
        assert!(!is_marked(&dirs).await);
        mark(&dirs).await;
        assert!(is_marked(&dirs).await);
        unmark(&dirs).await;
        assert!(!is_marked(&dirs).await);
    }
}
