//! Undoes the NodeStageVolume and NodePublishVolume calls that complete after their volume's teardown. A driver can
//! continue a call that has timed out, or whose agent has ended.
//!
//! Invariant: a call is on disk from before it starts until its outcome is known or its watch has ended. The file is not
//! synced: a power cut that loses it also ends the call.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::attachments::digest;
use serde::{Deserialize, Serialize};

use super::Drivers;
use super::driver::DriverError;
use super::mounting::{MountError, failed};
use super::records::{self, Record};
use crate::plugins::KubeletPaths;
use crate::{blocking, limits};

/// The directory of the calls, below the data directory.
const CALLS: &str = "csi-calls";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Method {
    Stage,
    Publish,
}

/// A call that mounts a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MountCall {
    pub method: Method,
    /// The directory that holds the record.
    pub directory: PathBuf,
    pub record: Record,
}

impl MountCall {
    fn call_file(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(CALLS).join(digest(&self.directory.to_string_lossy()))
    }

    fn save_call(&self, data_dir: &Path) -> io::Result<()> {
        fs::create_dir_all(data_dir.join(CALLS))?;
        fs::write(self.call_file(data_dir), serde_json::to_vec(self)?)
    }

    /// Whether the mount point exists without a record. With one, it is in use, or its teardown is still to come.
    fn has_completed_late(&self, data_dir: &Path) -> bool {
        let target = &self.record.target_path;
        matches!(records::try_read(&self.directory), Ok(None))
            && records::is_listed(&KubeletPaths::new(data_dir).here(Path::new(target)))
            // A block volume is staged under the name of its PersistentVolume, which another volume may have by now.
            && !records::staged(data_dir).iter().any(|(_, staged)| staged.target_path == *target)
    }
}

/// Returns the calls that earlier agents have left. Those that have completed since get their records back, so that
/// their volumes are not unmounted without the driver. Blocks.
pub(super) fn recover_calls(data_dir: &Path) -> Vec<MountCall> {
    let mut calls = Vec::new();
    for file in records::below(&data_dir.join(CALLS)) {
        match fs::read(&file).and_then(|bytes| serde_json::from_slice::<MountCall>(&bytes).map_err(io::Error::from)) {
            Ok(call) => calls.push(call),
            Err(error) => {
                tracing::warn!(%error, file = %file.display(), "record of a CSI call is unreadable");
                let _ = fs::remove_file(&file); // the next agent tries again
            }
        }
    }

    for call in calls.iter().filter(|call| call.has_completed_late(data_dir)) {
        if let Err(error) = records::write(&call.directory, &call.record) {
            tracing::warn!(%error, volume = call.record.volume_handle, "cannot record a volume that was mounted late");
        }
    }
    calls
}

impl Drivers {
    /// Awaits the `response` to `call`, and watches the call if its outcome is unknown. The caller holds the volume's
    /// lock.
    pub(super) async fn track_call(
        &self,
        call: MountCall,
        response: impl Future<Output = Result<(), DriverError>>,
    ) -> Result<(), DriverError> {
        // The outcome of this call says nothing about an earlier one.
        let is_watched = self.uncertain.borrow().contains_key(&call.directory);
        if !is_watched {
            let saved = call.clone();
            let data_dir = self.data_dir.clone();
            // A full disk must not stop a republish, which may renew credentials.
            if let Err(error) = blocking::run(move || saved.save_call(&data_dir)).await {
                tracing::warn!(%error, volume = call.record.volume_handle, "cannot record a CSI call");
            }
        }

        let result = response.await;
        if result.as_ref().is_err_and(|error| !error.is_final()) {
            self.uncertain.send_modify(|calls| drop(calls.insert(call.directory.clone(), (call, clock::now()))));
        } else if !is_watched {
            self.forget_call(&call).await;
        }
        result
    }

    /// Watches the uncertain calls to the driver `name`, each by itself, because undoing one can hang. Runs until
    /// dropped.
    pub(super) async fn watch_uncertain_calls(&self, name: &str) {
        let mut changes = self.uncertain.subscribe();
        let mut running = FuturesUnordered::new();
        let mut watched = BTreeSet::new();
        loop {
            let calls = changes.borrow_and_update().clone();
            for (directory, (call, _)) in calls {
                if call.record.driver_name == name && watched.insert(directory.clone()) {
                    running.push(self.watch_call(directory));
                }
            }

            tokio::select! {
                Some(directory) = running.next() => {
                    watched.remove(&directory);
                }
                _ = changes.changed() => (), // `self` holds the sender
            }
        }
    }

    /// Returns the call's `directory` when its watch has ended.
    async fn watch_call(&self, directory: PathBuf) -> PathBuf {
        loop {
            let latest = self.uncertain.borrow().get(&directory).cloned();
            let Some((call, _)) = latest else { return directory };
            if let Err(error) = self.undo_if_late(&call).await {
                let volume = call.record.volume_handle;
                tracing::warn!(error = %Chain(&error), volume, "a volume that was mounted late stays, will retry");
            }
            clock::sleep(limits::VOLUME_TEARDOWN_RETRY_MAX).await;
        }
    }

    /// Also ends the watch when it is due.
    async fn undo_if_late(&self, call: &MountCall) -> Result<(), MountError> {
        let turn = self.turn(&call.record.unique_name());
        let _turn = turn.lock().await;

        let checked = call.clone();
        let data_dir = self.data_dir.clone();
        if blocking::run(move || checked.has_completed_late(&data_dir)).await {
            let MountCall { method, directory, record } = call.clone();
            match method {
                Method::Publish => {
                    self.unpublish_recorded(directory.clone(), &record).await?;
                    let pods = self.data_dir.join("pods");
                    blocking::run(move || remove_empty_parents(&directory, &pods)).await;
                }
                Method::Stage => {
                    let written = blocking::run(move || records::write(&directory, &record)).await;
                    written.map_err(failed("write the volume's mount record"))?;
                }
            }
            self.request_unstaging(&call.record.driver_name);
        }

        let age = self.uncertain.borrow().get(&call.directory).map(|(_, since)| since.elapsed());
        if age.is_some_and(|age| age >= limits::LATE_PUBLISH_WATCH) {
            self.forget_call(call).await;
        }
        Ok(())
    }

    async fn forget_call(&self, call: &MountCall) {
        self.uncertain.send_if_modified(|calls| calls.remove(&call.directory).is_some());
        // A file that stays only makes the next agent watch the call again.
        let _ = tokio::fs::remove_file(call.call_file(&self.data_dir)).await;
    }
}

/// Removes the directories below `pods` that a late publish has recreated for a deleted pod. Blocks.
fn remove_empty_parents(directory: &Path, pods: &Path) {
    for parent in directory.ancestors().skip(1).take_while(|parent| parent.starts_with(pods) && *parent != pods) {
        let _ = fs::remove_dir(parent); // one with content is left to the pod's worker, or to the next agent
    }
}
