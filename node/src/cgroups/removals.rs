//! The record of the pods whose cgroups this agent has removed lately.
//!
//! A pod's directory goes with the pod. After that, only this record shows that a cgroup which comes back is ours, and
//! not that of another agent or a kubelet on the machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use pintle_base::clock::{self, Instant};

/// Has an empty file for each uid. They are not synced, because no cgroup outlives a crash of the machine.
const DIRECTORY: &str = "removed-cgroups";

/// The default is kept in memory only.
#[derive(Default)]
pub(super) struct Removals {
    directory: Option<PathBuf>,
    times: BTreeMap<String, Instant>,
}

impl Removals {
    /// Loads the removals of an earlier agent, which count as made now. Blocks.
    pub(super) fn open(data_dir: &Path) -> Self {
        let directory = data_dir.join(DIRECTORY);
        let mut times = BTreeMap::new();
        match fs::read_dir(&directory) {
            Ok(entries) => {
                let uids = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
                times.extend(uids.map(|uid| (uid, clock::now())));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => (),
            Err(error) => tracing::warn!(%error, "the record of removed cgroups is unreadable"),
        }
        Self { directory: Some(directory), times }
    }

    pub(super) fn uids(&self) -> Vec<String> {
        self.times.keys().cloned().collect()
    }

    pub(super) fn time_of(&self, uid: &str) -> Option<Instant> {
        self.times.get(uid).copied()
    }

    /// Does not fail, because a full disk must not hold up a pod's teardown.
    pub(super) async fn record(&mut self, uid: &str) {
        self.times.insert(uid.to_owned(), clock::now());

        let Some(directory) = &self.directory else { return };
        let writing = async {
            tokio::fs::create_dir_all(directory).await?;
            tokio::fs::write(directory.join(uid), "").await
        };
        if let Err(error) = writing.await {
            tracing::warn!(%error, uid, "the removal of a pod's cgroup is not recorded");
        }
    }

    pub(super) async fn forget(&mut self, uid: &str) {
        if self.times.remove(uid).is_some()
            && let Some(directory) = &self.directory
            && let Err(error) = tokio::fs::remove_file(directory.join(uid)).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, uid, "the record of a removed cgroup remains");
        }
    }
}
