//! The tree of pod and container log directories, and the labels of their streams.
//!
//! Always holds: a directory is listed only if it may have changed, so an idle one costs one `stat` a pass; and
//! positions are dropped only when a listing shows that their files are gone, never because of an error.

use std::collections::BTreeMap;
use std::fs::FileType;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pintle_base::clock::Instant;

use super::Describe;
use super::container::Container;
use super::cri::STREAM_NAMES;
use super::disk::{self, ChangeDetector, Now, Stamp};
use super::limits::DESCRIBED_LABELS;
use super::position::{self, Positions};
use crate::batch::Labels;

pub(super) struct Tree {
    pods: Directory<Pod>,
    /// Positions from the spool's note whose files have not been seen yet.
    restored: Positions,
    describe: Describe,
}

struct Directory<T> {
    path: PathBuf,
    watch: ChangeDetector,
    entries: BTreeMap<String, T>,
}

struct Pod {
    containers: Directory<Source>,
    labels: Labels,
}

/// A container, with its labels and scheduling state.
pub(super) struct Source {
    pub container: Container,
    /// The labels of stdout and of stderr.
    pub labels: [Arc<Labels>; 2],
    /// The number of its last turn, among those of all containers.
    pub last_turn: u64,
}

impl Tree {
    pub fn new(logs: &Path, note: &[u8], describe: Describe) -> Self {
        // The trailing slash lets `logs` itself be a symbolic link.
        Self { pods: Directory::new(logs.join("")), restored: position::decode(note), describe }
    }

    /// Scans all pods, or only those related to a path in `leaving`. An error in one directory does not hide the
    /// others.
    pub fn scan(&mut self, leaving: Option<&[PathBuf]>, now: Now) -> io::Result<()> {
        let mut result = gone_is_fine(self.pods.scan(now.instant, |name, path| Pod::new(name, path, &self.describe)));
        for (pod_name, Pod { containers, labels }) in &mut self.pods.entries {
            let is_related = |path: &PathBuf| path.starts_with(&containers.path) || containers.path.starts_with(path);
            if leaving.is_some_and(|leaving| !leaving.iter().any(is_related)) {
                continue;
            }
            let listed = containers.scan(now.instant, |name, path| Some(Source::new(pod_name, labels, name, path)));
            result = result.and(gone_is_fine(listed));
            for source in containers.entries.values_mut() {
                result = result.and(gone_is_fine(source.container.scan(&mut self.restored, now)));
            }
        }
        // Without any pod, the logs may be on a disk that is not mounted yet.
        if result.is_ok() && leaving.is_none() && !self.pods.entries.is_empty() {
            self.restored.clear();
        }
        result
    }

    pub fn sources(&mut self) -> impl Iterator<Item = &mut Source> {
        self.pods.entries.values_mut().flat_map(|pod| pod.containers.entries.values_mut())
    }

    pub fn note(&self) -> Vec<u8> {
        let sources = self.pods.entries.values().flat_map(|pod| pod.containers.entries.values());
        let seen = sources.flat_map(|source| source.container.positions());
        position::encode(seen.chain(self.restored.iter().map(|(key, position)| (*key, *position))))
    }
}

impl<T> Directory<T> {
    fn new(path: PathBuf) -> Self {
        Self { path, watch: ChangeDetector::default(), entries: BTreeMap::new() }
    }

    /// Synchronizes `entries` with the subdirectories on disk.
    fn scan(&mut self, now: Instant, create: impl Fn(&str, PathBuf) -> Option<T>) -> io::Result<()> {
        let stamp = Stamp::read(&self.path)?;
        if self.watch.is_quiet(stamp) {
            return Ok(());
        }
        let names = disk::names(&self.path, FileType::is_dir)?;
        self.watch.scanned(stamp, now);
        self.entries.retain(|name, _| names.binary_search(name).is_ok());
        for name in names {
            if !self.entries.contains_key(&name)
                && let Some(entry) = create(&name, self.path.join(&name))
            {
                self.entries.insert(name, entry);
            }
        }
        Ok(())
    }
}

impl Pod {
    /// Creates a pod; `None` unless `name` is `<namespace>_<pod>_<uid>`.
    fn new(name: &str, path: PathBuf, describe: &Describe) -> Option<Self> {
        let (namespace, rest) = name.split_once('_')?;
        let (pod, uid) = rest.split_once('_')?;
        let mut labels: Labels = describe(namespace, pod, uid).into_iter().take(DESCRIBED_LABELS).collect();
        labels.extend([("namespace".to_owned(), namespace.to_owned()), ("pod".to_owned(), pod.to_owned())]);
        Some(Self { containers: Directory::new(path), labels })
    }
}

impl Source {
    fn new(pod_name: &str, pod_labels: &Labels, name: &str, path: PathBuf) -> Self {
        let labels = STREAM_NAMES.map(|stream| {
            let own = [("container".to_owned(), name.to_owned()), ("stream".to_owned(), stream.to_owned())];
            Arc::new(pod_labels.clone().into_iter().chain(own).collect())
        });
        let sum = crc32c::crc32c(format!("{pod_name}/{name}").as_bytes());
        Self { container: Container::new(path, sum), labels, last_turn: 0 }
    }
}

/// Ignores `NotFound`, because pods may be removed during a scan.
fn gone_is_fine(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
