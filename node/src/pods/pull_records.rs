//! Records which repositories needed credentials, and which namespaces have shown some. A pod may use a cached image of
//! such a repository only after a pull from its own namespace has succeeded, as with the kubelet's
//! `KubeletEnsureSecretPulledImages`.
//!
//! Access is recorded per repository, as registries grant it, and per namespace, because a pod can use any Secret of its
//! namespace.
//!
//! Invariant: a repository is durably marked before a pull with credentials begins, so a crash exposes no image.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use pintle_base::durable;
use pintle_proto::cri_v1::Image;
use serde::{Deserialize, Serialize};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

use super::keyring::repository;

const FILE: &str = "private-images.json";

pub(super) struct PullRecords {
    path: PathBuf,
    /// Read from `path` on first use.
    records: Mutex<Option<Records>>,
}

/// The private repositories, by name.
type Records = BTreeMap<String, Record>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// The namespaces whose credentials the registry has accepted.
    namespaces: BTreeSet<String>,
    /// The IDs of the images that were on the node before the first pull with credentials. Anyone may use them.
    preloaded: BTreeSet<String>,
    #[serde(skip)]
    pulls: Weak<()>,
}

/// A pull with credentials in progress. It keeps its record from being pruned.
pub(super) struct Pull(#[expect(dead_code, reason = "held for its drop")] Arc<()>);

impl PullRecords {
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(FILE), records: Mutex::default() }
    }

    /// Returns true if a pod of `namespace` may use the cached `image`, which it calls `name`, without a pull.
    pub async fn allows(&self, namespace: &str, name: &str, image: &Image) -> Result<bool, String> {
        let records = self.load().await?;
        let is_open = |repository: &String| {
            records
                .get(repository)
                .is_none_or(|it| it.namespaces.contains(namespace) || it.preloaded.contains(&image.id))
        };
        let (named, all) = (repository(name), repositories(image));
        // An image can also be named by its ID.
        Ok(if all.contains(&named) { is_open(&named) } else { all.iter().all(is_open) })
    }

    /// Marks the repository of `name` as private. `list` is awaited only if it was not; records without an image in it
    /// are then pruned.
    pub async fn begin_pull(
        &self,
        name: &str,
        list: impl Future<Output = Result<Vec<Image>, String>>,
    ) -> Result<Pull, String> {
        let (mut records, repository) = (self.load().await?, repository(name));
        if !records.contains_key(&repository) {
            // Read before the list: a pull that ends in between then has its image in it.
            let pulling = records.iter().filter(|(_, record)| record.pulls.strong_count() > 0);
            let mut in_use: BTreeSet<String> = pulling.map(|(repository, _)| repository.clone()).collect();
            let images = list.await?;
            in_use.extend(images.iter().flat_map(repositories));
            let preloaded = images.into_iter().filter(|image| repositories(image).contains(&repository));
            let record = Record { preloaded: preloaded.map(|image| image.id).collect(), ..Record::default() };
            self.change(&mut records, |records| {
                records.retain(|repository, _| in_use.contains(repository));
                records.insert(repository.clone(), record);
            })
            .await?;
        }
        let record = records.entry(repository).or_default();
        let pulls = record.pulls.upgrade().unwrap_or_default();
        record.pulls = Arc::downgrade(&pulls);
        Ok(Pull(pulls))
    }

    /// Records that the registry has accepted credentials of `namespace`.
    pub async fn grant(&self, name: &str, namespace: &str) -> Result<(), String> {
        let (mut records, repository) = (self.load().await?, repository(name));
        if records.get(&repository).is_none_or(|record| record.namespaces.contains(namespace)) {
            return Ok(());
        }
        self.change(&mut records, |records| {
            records.entry(repository).or_default().namespaces.insert(namespace.to_owned());
        })
        .await
    }

    /// Records that a pull has succeeded with what every pod has: the node's credentials, or none.
    pub async fn make_public(&self, name: &str) -> Result<(), String> {
        let (mut records, repository) = (self.load().await?, repository(name));
        if !records.contains_key(&repository) {
            return Ok(());
        }
        self.change(&mut records, |records| drop(records.remove(&repository))).await
    }

    /// Fails closed: without the records, any image might be private.
    async fn load(&self) -> Result<MappedMutexGuard<'_, Records>, String> {
        let mut records = self.records.lock().await;
        if records.is_none() {
            let read = match tokio::fs::read(&self.path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Records::new()),
                read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
            };
            let path = self.path.display();
            *records = Some(read.map_err(|error| {
                format!("cannot read {path}: {error}; deleting it lets every pod use the images on this node")
            })?);
        }
        Ok(MutexGuard::map(records, Option::get_or_insert_default))
    }

    /// Applies `change` in memory only after it is on disk.
    async fn change(&self, records: &mut Records, change: impl FnOnce(&mut Records)) -> Result<(), String> {
        let mut changed = records.clone();
        change(&mut changed);
        let (path, text) = (self.path.clone(), serde_json::to_vec(&changed).map_err(|error| error.to_string())?);
        let written = tokio::task::spawn_blocking(move || durable::replace_private(&path, &text)).await;
        let written = written.map_err(io::Error::other).flatten();
        written.map_err(|error| format!("cannot write {}: {error}", self.path.display()))?;
        *records = changed;
        Ok(())
    }
}

fn repositories(image: &Image) -> BTreeSet<String> {
    image.repo_tags.iter().chain(&image.repo_digests).map(|name| repository(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: &str = "registry.example.com/app:1";

    fn image(id: &str, name: &str) -> Image {
        Image { id: id.into(), repo_tags: vec![name.into()], ..Image::default() }
    }

    async fn begin(records: &PullRecords, name: &str, present: &[&Image]) -> Pull {
        let present = present.iter().copied().cloned().collect();
        records.begin_pull(name, std::future::ready(Ok(present))).await.expect("recorded")
    }

    #[tokio::test]
    async fn a_private_image_is_for_the_namespaces_that_pulled_it_also_after_a_crash() {
        let dir = tempfile::tempdir().expect("directory");
        let (records, app) = (PullRecords::new(dir.path()), image("sha256:1", APP));
        let allows = async |namespace, name| PullRecords::new(dir.path()).allows(namespace, name, &app).await;
        begin(&records, APP, &[]).await;
        assert_eq!(allows("a", APP).await, Ok(false));
        records.grant(APP, "a").await.expect("recorded");
        for name in [APP, "registry.example.com/app@sha256:2", "sha256:1"] {
            assert_eq!((allows("a", name).await, allows("b", name).await), (Ok(true), Ok(false)), "{name}");
        }
        records.make_public(APP).await.expect("recorded");
        assert_eq!(allows("b", APP).await, Ok(true));
    }

    #[tokio::test]
    async fn a_pull_with_credentials_takes_no_preloaded_image_away() {
        let dir = tempfile::tempdir().expect("directory");
        let (records, busybox) = (PullRecords::new(dir.path()), image("sha256:1", "docker.io/library/busybox:1"));
        begin(&records, "busybox:2", &[&busybox]).await;
        assert_eq!(records.allows("b", "busybox:1", &busybox).await, Ok(true));
        assert_eq!(
            records.allows("b", "busybox:2", &image("sha256:2", "docker.io/library/busybox:2")).await,
            Ok(false)
        );
    }

    #[tokio::test]
    async fn records_last_as_long_as_an_image_or_a_pull() {
        let dir = tempfile::tempdir().expect("directory");
        let records = PullRecords::new(dir.path());
        let present = image("sha256:1", "r.example.com/present:1");
        begin(&records, "r.example.com/present:1", &[]).await;
        let _pull = begin(&records, "r.example.com/pulling:1", &[&present]).await;
        begin(&records, "r.example.com/failed:1", &[&present]).await;
        begin(&records, "r.example.com/new:1", &[&present]).await;
        let names: Vec<String> = records.load().await.expect("loaded").keys().cloned().collect();
        assert_eq!(names, ["new", "present", "pulling"].map(|name| format!("r.example.com/{name}")));
    }

    #[tokio::test]
    async fn corrupt_records_allow_nothing() {
        let dir = tempfile::tempdir().expect("directory");
        std::fs::write(dir.path().join(FILE), "{").expect("written");
        let allowed = PullRecords::new(dir.path()).allows("a", APP, &image("sha256:1", APP)).await;
        assert!(allowed.is_err_and(|error| error.contains(FILE)));
    }
}
