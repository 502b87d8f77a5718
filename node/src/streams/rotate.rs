//! Rotates container logs that grew too large: renames the file, has the runtime reopen it, and keeps a few old ones.
//!
//! Invariant: a container writes to the path that its readers know. A log that is missing, because somebody removed it
//! or an agent died while rotating it, is reopened.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_proto::cri_v1::ContainerState;

use crate::runtime::{Runtime, RuntimeError};
use crate::{blocking, limits};

const PERIOD: Duration = Duration::from_secs(10);

/// The log paths of running containers, by container id.
type Logs = BTreeMap<String, PathBuf>;

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Rotate,
    Reopen,
}

/// Runs until dropped.
pub async fn run(runtime: Arc<dyn Runtime>) {
    let mut ticker = clock::ticker(PERIOD);
    let mut known = Logs::new();
    loop {
        ticker.tick().await;
        let Ok(logs) = running_logs(runtime.as_ref(), &known).await else { continue };
        known.clone_from(&logs);

        for (action, id, path) in blocking::run(move || due_actions(logs)).await {
            match action {
                Action::Rotate => rotate(runtime.as_ref(), &id, &path).await,
                Action::Reopen => reopen(runtime.as_ref(), &id, &path).await,
            }
        }
    }
}

/// A container's log path never changes, so the `known` ones are not requested again.
async fn running_logs(runtime: &dyn Runtime, known: &Logs) -> Result<Logs, RuntimeError> {
    let mut containers = runtime.containers(None).await?;
    containers.retain(|container| container.state == ContainerState::ContainerRunning as i32);

    let mut logs = Logs::new();
    for container in containers {
        if let Some(path) = known.get(&container.id) {
            logs.insert(container.id, path.clone());
        } else if let Ok(status) = runtime.container(&container.id).await {
            logs.insert(container.id, status.log_path.into());
        }
    }
    Ok(logs)
}

fn due_actions(logs: Logs) -> Vec<(Action, String, PathBuf)> {
    logs.into_iter().filter_map(|(id, path)| Some((due_action(&path)?, id, path))).collect()
}

fn due_action(path: &Path) -> Option<Action> {
    match fs::metadata(path) {
        Ok(file) if file.len() > limits::LOG_ROTATE_BYTES => Some(Action::Rotate),
        // A container without a log has an empty path.
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_absolute() => Some(Action::Reopen),
        _ => None,
    }
}

async fn reopen(runtime: &dyn Runtime, id: &str, path: &Path) {
    match runtime.reopen_log(id).await {
        Ok(()) => tracing::info!(path = %path.display(), "reopened the missing log of a running container"),
        Err(error) if error.is_not_found() => (),
        Err(error) => tracing::warn!(path = %path.display(), error = %Chain(&error), "missing log not reopened"),
    }
}

async fn rotate(runtime: &dyn Runtime, id: &str, path: &Path) {
    let stamp = clock::unix_millis().to_string();
    let log = path.to_owned();
    if let Err(error) = tokio::fs::rename(path, rotated(path, &stamp)).await {
        tracing::warn!(path = %path.display(), %error, "log not rotated");
    } else if let Err(error) = runtime.reopen_log(id).await {
        tracing::warn!(path = %path.display(), error = %Chain(&error), "log not reopened after rotation");
        // Otherwise the container would keep writing to the renamed file, which nobody reads.
        if let Err(error) = blocking::run(move || restore(&log, &stamp)).await {
            tracing::warn!(path = %path.display(), %error, "log not renamed back");
        }
    } else if let Err(error) = blocking::run(move || prune(&log)).await {
        tracing::warn!(path = %path.display(), %error, "old logs not removed");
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
    fn missing_log_is_reopened_and_large_log_is_rotated() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("0.log");
        assert_eq!(due_action(&path), Some(Action::Reopen));
        assert_eq!(due_action(Path::new("")), None);

        let file = fs::File::create(&path).expect("create");
        assert_eq!(due_action(&path), None);
        file.set_len(limits::LOG_ROTATE_BYTES + 1).expect("grow");
        assert_eq!(due_action(&path), Some(Action::Rotate));
    }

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
