//! Rotates container logs that grew too large: renames the file, has the runtime reopen it, and keeps a few old ones.
//!
//! Invariant: a container writes to the path that its readers know.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_proto::cri_v1::ContainerState;

use crate::runtime::Runtime;
use crate::{blocking, limits};

const PERIOD: Duration = Duration::from_secs(10);

/// Runs until dropped.
pub async fn run(runtime: Arc<dyn Runtime>) {
    let mut ticker = clock::ticker(PERIOD);
    loop {
        ticker.tick().await;
        let Ok(containers) = runtime.containers(None).await else { continue };
        for container in containers.iter().filter(|one| one.state == ContainerState::ContainerRunning as i32) {
            let Ok(status) = runtime.container(&container.id).await else { continue };
            let path = PathBuf::from(status.log_path);
            if !tokio::fs::metadata(&path).await.is_ok_and(|meta| meta.len() > limits::LOG_ROTATE_BYTES) {
                continue;
            }
            let stamp = clock::unix_millis().to_string();
            let log = path.clone();
            if let Err(error) = tokio::fs::rename(&path, rotated(&path, &stamp)).await {
                tracing::warn!(path = %path.display(), %error, "log not rotated");
            } else if let Err(error) = runtime.reopen_log(&container.id).await {
                tracing::warn!(path = %path.display(), error = %Chain(&error), "log not reopened after rotation");
                // Otherwise the container would keep writing to the renamed file, which nobody reads.
                if let Err(error) = blocking::run(move || restore(&log, &stamp)).await {
                    tracing::warn!(path = %path.display(), %error, "log not renamed back");
                }
            } else if let Err(error) = blocking::run(move || prune(&log)).await {
                tracing::warn!(path = %path.display(), %error, "old logs not removed");
            }
        }
    }
}

fn rotated(path: &Path, stamp: &str) -> PathBuf {
    let mut rotated = path.as_os_str().to_owned();
    rotated.push(format!(".{stamp}"));
    rotated.into()
}

/// Undoes a rotation, unless the runtime has reopened the log after all.
fn restore(path: &Path, stamp: &str) -> io::Result<()> {
    if path.exists() { Ok(()) } else { fs::rename(rotated(path, stamp), path) }
}

/// Removes the oldest rotated files beyond those that are kept.
fn prune(path: &Path) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
        return Ok(());
    };
    let prefix = format!("{name}.");
    let mut old: Vec<PathBuf> = fs::read_dir(dir)?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    old.sort();
    let surplus = old.len().saturating_sub(limits::LOG_FILES);
    old.iter().take(surplus).try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_was_not_reopened_is_back_in_its_place() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("0.log");
        fs::write(&path, "old").expect("write");
        fs::rename(&path, rotated(&path, "1")).expect("rotate");
        restore(&path, "1").expect("restore");
        assert_eq!(fs::read_to_string(&path).expect("log"), "old");
        fs::rename(&path, rotated(&path, "2")).expect("rotate");
        fs::write(&path, "new").expect("reopened");
        restore(&path, "2").expect("restore");
        assert_eq!(fs::read_to_string(&path).expect("log"), "new");
    }

    #[test]
    fn the_newest_rotated_files_are_kept() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("0.log");
        for stamp in 1..=7 {
            fs::write(&path, stamp.to_string()).expect("write");
            fs::rename(&path, rotated(&path, &stamp.to_string())).expect("rotate");
            prune(&path).expect("prune");
        }
        let mut names: Vec<_> = fs::read_dir(dir.path())
            .expect("list")
            .map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names, ["0.log.4", "0.log.5", "0.log.6", "0.log.7"]);
    }
}
