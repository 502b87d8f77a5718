//! Measures the disk usage of a pod's volumes and logs.
//!
//! Invariant: the walk never follows a pod's symlinks out of its directories, even if the pod changes them meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock::{self, Instant};
use rustix::fs::{Mode, OFlags, Stat, fstat, open};
use rustix::io::Errno;
use tokio::task::JoinHandle;

use super::disks::Counted;
use crate::volumes::PodDirs;
use crate::{limits, tree};

/// A pod's disk usage in bytes, without its containers' writable layers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// By the name of the volume.
    pub volumes: BTreeMap<String, u64>,
    /// By the name of the container.
    pub logs: BTreeMap<String, u64>,
    /// `/etc/hosts` and the termination messages, which containers can write too.
    pub files: u64,
    /// The inodes of all these.
    pub inodes: u64,
    /// Why volumes could not be measured completely, by name.
    pub unmeasured: BTreeMap<String, String>,
}

impl Space {
    pub fn sum(&self) -> u64 {
        self.volumes.values().chain(self.logs.values()).sum::<u64>() + self.files
    }
}

/// The disk usage of pods, by uid.
pub(super) type Spaces = BTreeMap<String, Space>;

/// A measurement that runs on a blocking thread. Its result includes when the next one is due.
pub(super) struct Measurement(JoinHandle<(Spaces, Instant)>);

impl Measurement {
    /// Starts to measure pods, each given with its log directory.
    pub(super) fn begin(pods: Vec<(Pod, PodDirs, PathBuf)>, counted: Counted) -> Self {
        Self(tokio::task::spawn_blocking(move || {
            let began = clock::now();
            let spaces: Spaces =
                pods.iter().map(|(pod, dirs, logs)| (dirs.uid(), of(pod, dirs, logs, counted))).collect();
            // Measure less often if there are many files.
            (spaces, clock::now() + began.elapsed() * limits::PRESSURE_SHARE)
        }))
    }

    /// Waits for the result, which can be taken once.
    pub(super) async fn result(&mut self) -> (Spaces, Instant) {
        (&mut self.0).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the disk usage of pods was not measured");
            (Spaces::new(), clock::now())
        })
    }

    /// Like [`Self::result`], but waits only briefly. After `None`, the measurement continues.
    pub(super) async fn result_unless_slow(&mut self) -> Option<(Spaces, Instant)> {
        clock::timeout(limits::DISK_USAGE_WAIT, self.result()).await.ok()
    }
}

/// Measures the pod's `emptyDir` volumes and logs. Blocks.
pub(super) fn of(pod: &Pod, dirs: &PodDirs, logs: &Path, counted: Counted) -> Space {
    let mut inodes = 0;
    let mut taken = |root: &Path, is_counted: bool| {
        let usage = if is_counted { measure(root) } else { TreeUsage::default() };
        inodes += usage.inodes;
        usage
    };

    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let on_disk = volumes.filter(|volume| {
        volume.empty_dir.as_ref().is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty())
    });
    let mut volumes = BTreeMap::new();
    let mut unmeasured = BTreeMap::new();
    for volume in on_disk {
        let usage = taken(&dirs.found(&volume.name), counted.volumes);
        volumes.insert(volume.name.clone(), usage.bytes);
        if let Some(error) = usage.error {
            unmeasured.insert(volume.name.clone(), error);
        }
    }

    let names = crate::pod_spec::members::all(pod).map(|container| container.name.clone());
    let logs = names.map(|name| (name.clone(), taken(&logs.join(name), counted.logs).bytes)).collect();
    let files = [dirs.hosts(), dirs.earlier_hosts(), dirs.termination_files()];
    let files = files.iter().map(|path| taken(path, counted.volumes).bytes).sum();
    Space { volumes, logs, files, inodes, unmeasured }
}

#[derive(Default)]
struct TreeUsage {
    bytes: u64,
    inodes: u64,
    /// Why a part of the tree is unreadable.
    error: Option<String>,
}

impl TreeUsage {
    fn add(&mut self, stat: &Stat) {
        self.bytes = self.bytes.saturating_add(stat.st_blocks.unsigned_abs().saturating_mul(512));
        self.inodes += 1;
    }
}

/// Measures `root` and the files below it.
fn measure(root: &Path) -> TreeUsage {
    let mut usage = TreeUsage::default();
    let Ok(file) = open(root, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) else { return usage };
    let Ok(stat) = fstat(&file) else { return usage };
    usage.add(&stat);
    if !tree::is_directory(&stat) {
        return usage;
    }

    let mut hard_links = BTreeSet::new();
    let skipped = tree::walk(&file, &mut |entry| {
        let has_one_name = tree::is_directory(entry.stat) || entry.stat.st_nlink <= 1;
        if has_one_name || hard_links.insert(tree::file_id(entry.stat)) {
            usage.add(entry.stat);
        }
        Ok(())
    });
    if let Some(error) = skipped.error {
        tracing::warn!(%error, directory = %root.display(), "the disk usage of a pod is incomplete");
        // The agent's own shortage says nothing about this tree, and would get every pod with a limit evicted.
        if !matches!(skipped.errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) {
            usage.error = Some(error.to_string());
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use super::*;

    #[test]
    fn files_count_once_and_links_lead_nowhere() {
        let dir = tempfile::tempdir().expect("directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("deep")).expect("mkdir");
        fs::create_dir(&outside).expect("mkdir");
        fs::write(outside.join("large"), vec![1; 4 << 20]).expect("write");
        fs::write(volume.join("deep/file"), vec![1; 1 << 20]).expect("write");
        fs::hard_link(volume.join("deep/file"), volume.join("again")).expect("link");
        std::os::unix::fs::symlink(&outside, volume.join("out")).expect("link");
        let taken = |root: &Path| measure(root).bytes;
        let bytes = taken(&volume);
        assert!((1 << 20..2 << 20).contains(&bytes), "{bytes}");
        assert_eq!(taken(&volume.join("out")), 0, "a link is no directory");
        assert_eq!(taken(&volume.join("none")), 0);
    }

    #[test]
    fn deeply_nested_files_and_the_hosts_file_count() {
        let dir = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        let volume = dirs.root().join("volumes/kubernetes.io~empty-dir/v");
        crate::volumes::link_volume(&dirs.volume("v"), &volume).expect("link");
        tree::tests::nest(&volume, 200).write_all(&vec![1; 2 << 20]).expect("write");
        fs::write(dirs.hosts(), vec![1; 2 << 20]).expect("write");

        let pod = serde_json::json!({ "spec": { "containers": [], "volumes": [{ "name": "v", "emptyDir": {} }] } });
        let space = of(&serde_json::from_value(pod).expect("pod"), &dirs, dir.path(), Counted::ALL);
        assert!(space.sum() >= 4 << 20, "{space:?}");
        assert_eq!(space.inodes, 203);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_measurement_is_not_awaited_and_keeps_its_result() {
        let mut measurement = Measurement(tokio::spawn(async {
            clock::sleep(limits::EVICTION_INTERVAL).await;
            (Spaces::from([("u1".to_owned(), Space::default())]), clock::now())
        }));
        assert!(measurement.result_unless_slow().await.is_none());

        clock::sleep(limits::EVICTION_INTERVAL).await;
        let (spaces, _) = measurement.result_unless_slow().await.expect("finished");
        assert!(spaces.contains_key("u1"));
    }
}
