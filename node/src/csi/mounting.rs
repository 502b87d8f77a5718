//! Stages, publishes and unpublishes CSI volumes.
//!
//! A volume that several pods of the node use is staged once, and published for each of them:
//!
//! ```text
//! record on disk → stage (first pod) → publish → the pod's symlink to it
//! unpublish → record removed → unstage (last pod)
//! ```
//!
//! Invariant: each step is idempotent, also across agent restarts.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pintle_base::clock;
use pintle_client::attachments::{attachment_name, unique_name};
use tokio_util::sync::CancellationToken;

use super::Drivers;
use super::driver::{Driver, DriverError, MountParams};
use super::records::{self, PublishState, Record};
use super::source::Source;
use super::uncertain::{Method, MountCall};
use crate::volumes::{PodDirs, has_selinux_labels, is_in_mount_table, is_mounted, link_volume, ownership};
use crate::{blocking, limits};

#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("{what}")]
    Io {
        what: &'static str,
        #[source]
        source: io::Error,
    },
}

pub(super) fn failed(what: &'static str) -> impl FnOnce(io::Error) -> MountError {
    move |source| MountError::Io { what, source }
}

/// The `fsGroup` ownership change that the node applies after a driver has mounted a volume.
#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    pub group: u32,
    pub unless_right: bool,
}

/// The paths of one volume for one pod.
struct VolumePaths {
    /// The directory that holds the record.
    directory: PathBuf,
    target: PathBuf,
    staging: PathBuf,
}

impl Drivers {
    fn spot(&self, dirs: &PodDirs, source: &Source) -> VolumePaths {
        let directory = records::volume_dir(dirs.root(), &source.name);
        let (target, staging) = match source.is_block {
            true => {
                let staging = records::device_staging(&self.data_dir, &source.name);
                (records::device(&self.data_dir, &source.name, &dirs.uid()), staging)
            }
            false => {
                let staging = records::staging(&self.data_dir, &source.driver, &source.handle).join("globalmount");
                (directory.join("mount"), staging)
            }
        };
        VolumePaths { directory, target, staging }
    }

    /// Adds the volume to `volumesInUse` and waits until a server has accepted that. Continues after a timeout, because
    /// an unreachable server detaches nothing either.
    async fn hold(&self, record: &Record) {
        let volume = record.unique_name();
        self.held.lock().insert(volume.clone(), record.clone());
        self.in_use.send_if_modified(|in_use| in_use.insert(volume.clone()));
        let mut reported = self.reported.subscribe();
        let node_infos =
            clock::timeout(limits::VOLUME_IN_USE_WAIT, reported.wait_for(|reported| reported.contains(&volume))).await;
        if node_infos.is_err() {
            tracing::warn!(volume, "volume is mounted before a server knows that it is in use");
        }
    }

    /// Stages and publishes `source` as the pod's volume `name`. Can be retried without cleanup.
    ///
    /// Gives up a hung NodePublishVolume after `stop`. The record stays, so the volume is
    /// unpublished all the same. NodeStageVolume is awaited: a late one would mount a disk that is being detached.
    pub(crate) async fn publish_until(
        &self,
        dirs: &PodDirs,
        name: &str,
        source: &Source,
        mut given: MountParams,
        ownership: Option<Ownership>,
        stop: &CancellationToken,
    ) -> Result<(), MountError> {
        let driver = self.get(&source.driver)?;
        let silent = || DriverError::Silent { driver: source.driver.clone(), call: "NodePublishVolume" };
        let turn = self.turn(&unique_name(&source.driver, &source.handle));
        let _turn = unless_hung_after(stop, turn.lock()).await.ok_or_else(silent)?;
        let spot = self.spot(dirs, source);
        let record = Record {
            driver_name: source.driver.clone(),
            volume_handle: source.handle.clone(),
            name: source.name.clone(),
            node_name: self.node_name.clone(),
            attachment: attachment_name(&source.driver, &source.handle, &self.node_name),
            volume_lifecycle_mode: if source.is_ephemeral { "Ephemeral" } else { "Persistent" }.to_owned(),
            target_path: self.paths.known(&spot.target),
            publish_state: None,
        };
        let (directory, saved) = (spot.directory.clone(), record.clone());
        let begun = blocking::run(move || records::begin_publish(&directory, &saved)).await;
        let is_first = begun.map_err(failed("write the volume's mount record"))?;
        if given.is_attached {
            self.hold(&record).await; // until the record is removed
        }
        if !driver.gives_to_groups() {
            given.group = None;
        }
        let mut staging = String::new();
        if driver.stages() && !source.is_ephemeral {
            staging = self.paths.known(&spot.staging);
            if let Err(error) = self.stage(&driver, source, &given, &spot.staging, record.clone()).await {
                if is_first {
                    mark_never_published(spot, record).await;
                }
                return Err(error);
            }
        }
        let parent = spot.target.parent().map(Path::to_owned).unwrap_or_default();
        blocking::run(move || fs::create_dir_all(parent)).await.map_err(failed("make the volume's directory"))?;

        let call = MountCall { method: Method::Publish, directory: spot.directory.clone(), record: record.clone() };
        let response = async {
            let publishing = driver.publish(source, &given, &staging, &record.target_path);
            unless_hung_after(stop, publishing).await.unwrap_or_else(|| Err(silent()))
        };
        let published = self.track_call(call, response).await;
        if let Err(error) = published {
            if is_first && error.is_final() {
                mark_never_published(spot, record).await;
            }
            return Err(error.into());
        }

        let target = spot.target;
        let dirs = dirs.clone();
        let name = name.to_owned();
        let device_link = source.is_block.then(|| dirs.csi_device(&source.name));
        let has_writable_files = !source.read_only && !source.is_block;
        let ownership = ownership.filter(|_| !driver.gives_to_groups());
        let finished = blocking::run(move || {
            if let Some(Ownership { group, unless_right }) = ownership {
                ownership::give(&target, group, unless_right)?;
            }
            if has_writable_files && has_selinux_labels(&target)? {
                dirs.allow_relabel(&name)?;
            }
            if let Some(link) = device_link {
                link_volume(&link, &target)?;
            }
            link_volume(&dirs.volume(&name), &target)
        });
        finished.await.map_err(failed("apply fsGroup and link the volume into the pod"))
    }

    /// Stages the volume at `path`, unless that has been done. The caller holds the volume's lock.
    async fn stage(
        &self,
        driver: &Driver,
        source: &Source,
        given: &MountParams,
        path: &Path,
        record: Record,
    ) -> Result<(), MountError> {
        let (directory, known) =
            (records::staging(&self.data_dir, &source.driver, &source.handle), self.paths.known(path));
        let was_staged = driver.staging_paths.lock().get(&source.handle) == Some(&known);
        let point = path.to_owned();
        // If the mount has gone, the driver would publish an empty directory.
        if was_staged && (source.is_block || blocking::run(move || is_in_mount_table(&point)).await.unwrap_or(false)) {
            return Ok(());
        }
        driver.staging_paths.lock().remove(&source.handle);

        let (paths, record) = ((path.to_owned(), directory.clone()), Record { target_path: known.clone(), ..record });
        let call = MountCall { method: Method::Stage, directory: directory.clone(), record: record.clone() };
        let made = blocking::run(move || {
            let is_first = matches!(records::try_read(&paths.1), Ok(None));
            fs::create_dir_all(paths.0).and_then(|()| records::write(&paths.1, &record)).map(|()| is_first)
        });
        let is_first = made.await.map_err(failed("make the directory in which the volume is staged"))?;
        let staged = self.track_call(call, driver.stage(source, given, &known)).await;
        // The driver may refuse to unstage a volume it never staged, which would then stay attached for ever.
        if is_first && staged.as_ref().is_err_and(DriverError::is_final) {
            let path = path.to_owned();
            if let Err(error) = blocking::run(move || clear(&path).and_then(|()| records::remove(&directory))).await {
                tracing::warn!(%error, volume = source.handle, "cannot clean up after a failed NodeStageVolume; the volume will be unstaged");
            }
        }
        staged?;
        driver.staging_paths.lock().insert(source.handle.clone(), known);
        Ok(())
    }

    /// Calls NodeExpandVolume for a mounted volume. Returns false if the driver does not support that.
    ///
    /// # Errors
    /// [`DriverError`].
    pub async fn expand(
        &self,
        dirs: &PodDirs,
        source: &Source,
        secrets: BTreeMap<String, String>,
        bytes: i64,
    ) -> Result<bool, DriverError> {
        let driver = self.get(&source.driver)?;
        if !driver.expands() {
            return Ok(false);
        }
        let turn = self.turn(&unique_name(&source.driver, &source.handle));
        let _turn = turn.lock().await;
        let spot = self.spot(dirs, source);
        let staging = if driver.stages() { self.paths.known(&spot.staging) } else { String::new() };
        driver.expand(source, secrets, bytes, &staging, &self.paths.known(&spot.target)).await.map(|()| true)
    }

    /// Returns the pods that have CSI volumes mounted, including deleted pods. Blocks.
    pub fn served(&self) -> impl Iterator<Item = PodDirs> {
        let pods = records::of_pods(&self.data_dir).into_iter().filter_map(|(directory, _)| {
            let pod = directory.ancestors().nth(3)?.file_name()?.to_str()?.to_owned();
            PodDirs::new(&self.data_dir, &pod).map(|dirs| (pod, dirs))
        });
        pods.collect::<BTreeMap<_, _>>().into_values()
    }

    /// Unpublishes all CSI volumes of a pod whose containers are gone.
    ///
    /// # Errors
    /// [`MountError`]; a retry handles the remaining volumes.
    pub async fn release(&self, dirs: &PodDirs) -> Result<(), MountError> {
        let mounted = self.published(dirs).await;
        if mounted.is_empty() {
            return Ok(());
        }
        let own = dirs.clone();
        // A subPath bind mount keeps its volume busy.
        blocking::run(move || own.unbind_subpaths()).await.map_err(failed("unmount paths within volumes"))?;

        let mut result = Ok(());
        for name in mounted {
            let released = self.release_volume(dirs, &name).await;
            result = result.and(released);
        }
        result
    }

    /// Returns the names of a pod's CSI volumes: for a PVC, that of its PersistentVolume.
    pub(crate) async fn published(&self, dirs: &PodDirs) -> Vec<String> {
        let pod = dirs.root().to_owned();
        blocking::run(move || records::volume_names(&pod)).await
    }

    /// Unpublishes one of the [`Self::published`] volumes. The caller has unmounted its subPaths.
    pub(crate) async fn release_volume(&self, dirs: &PodDirs, name: &str) -> Result<(), MountError> {
        let directory = records::volume_dir(dirs.root(), name);
        let recorded = directory.clone();
        // As on a kubelet, an unreadable record keeps the pod: only the driver can undo what it has set up.
        let record = blocking::run(move || records::try_read(&recorded)).await;
        let Some(record) = record.map_err(failed("read the volume's mount record"))? else { return Ok(()) };

        let turn = self.turn(&record.unique_name());
        let _turn = turn.lock().await;
        self.unpublish_recorded(directory, &record).await?;
        if !self.try_unstage(&record).await {
            // The volume is unpublished, so the pod need not wait.
            self.request_unstaging(&record.driver_name);
        }
        Ok(())
    }

    /// Unpublishes a volume, and removes the `directory` of its record. The caller holds the volume's lock.
    pub(super) async fn unpublish_recorded(&self, directory: PathBuf, record: &Record) -> Result<(), MountError> {
        let target = self.paths.here(Path::new(&record.target_path));
        let point = target.clone();
        let may_be_published = record.publish_state != Some(PublishState::NeverPublished);
        if may_be_published || blocking::run(move || records::is_listed(&point)).await {
            let driver = self.get(&record.driver_name)?;
            match driver.unpublish(&record.volume_handle, &record.target_path).await {
                Err(DriverError::Refused { code: tonic::Code::NotFound, .. }) => (), // the check below verifies that it is unmounted
                other => other?,
            }
        }

        let removed = blocking::run(move || {
            clear(&target)?;
            if let Some(parent) = target.parent().filter(|parent| *parent != directory) {
                let _ = fs::remove_dir(parent); // a block device's directory, which other pods may still use
            }
            records::remove(&directory)
        });
        removed.await.map_err(failed("remove the volume's directory"))
    }
}

/// Exempts a volume from NodeUnpublishVolume, as a kubelet does. A driver that has refused the volume, for example for a
/// malformed handle, may refuse that call too, and the pod could then never be deleted.
async fn mark_never_published(paths: VolumePaths, record: Record) {
    let volume = record.volume_handle.clone();
    let record = Record { publish_state: Some(PublishState::NeverPublished), ..record };
    let marked = blocking::run(move || clear(&paths.target).and_then(|()| records::write(&paths.directory, &record)));
    if let Err(error) = marked.await {
        tracing::warn!(%error, volume, "cannot clean up after a failed mount; the volume will be unpublished");
    }
}

/// Awaits `work`, but after `stop` only for as long as a healthy driver takes.
async fn unless_hung_after<F: Future>(stop: &CancellationToken, work: F) -> Option<F::Output> {
    let given_up = async {
        stop.cancelled().await;
        clock::sleep(limits::DRIVER_SLOW).await;
    };
    tokio::select! {
        output = work => Some(output),
        () = given_up => None,
    }
}

/// Removes a former mount point. Drivers should do that, but some do not.
///
/// # Errors
/// Also if it is still mounted or not empty, because it may hold data.
pub(super) fn clear(path: &Path) -> io::Result<()> {
    if is_mounted(path)? {
        return Err(io::Error::other(format!("{} is still mounted", path.display())));
    }
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use pintle_base::error::Chain;

    use super::*;

    #[test]
    fn nobodys_data_is_removed_with_its_place() {
        let data = tempfile::tempdir().expect("directory");
        let path = data.path().join("mount");
        clear(&path).expect("gone already");
        fs::create_dir(&path).expect("made");
        fs::write(path.join("row"), "1").expect("written");
        assert!(clear(&path).is_err() && path.join("row").exists());
        fs::remove_file(path.join("row")).expect("removed");
        clear(&path).expect("removed");
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn corrupt_record_fails_the_release_and_is_named() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "a").expect("plain");
        let directory = records::volume_dir(dirs.root(), "pv");
        fs::create_dir_all(&directory).expect("made");
        let drivers = Drivers::new(data.path().to_owned(), "node");
        drivers.release(&dirs).await.expect("nothing is recorded");

        fs::write(directory.join("vol_data.json"), "corrupt").expect("written");
        let error = drivers.release(&dirs).await.expect_err("unreadable");
        assert!(Chain(&error).to_string().contains("pv/vol_data.json"), "{error:?}");
    }
}
