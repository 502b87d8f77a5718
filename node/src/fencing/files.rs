//! What the next agent needs: the ledger, which survives a reboot, and the [`Handover`], which must not.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::{clock, durable};
use pintle_rules::fencing::{Holder, Ledger};
use serde::{Deserialize, Serialize};

use crate::fencing_gate::uptime;
use crate::options::NodeOptions;
use crate::run_dir::is_memory;
use crate::{blocking, limits};

const LEDGER: &str = "fencing.json";
const HANDOVER: &str = "fencing-handover.json";

/// The state of the lease. It is on a tmpfs, so it is current even if the disk is full, read-only or hung.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Handover {
    /// Overrides an armed ledger. It must be withdrawn before an armed record is sent.
    pub is_disarmed: bool,
    renewed: Option<Duration>,
}

impl Handover {
    pub(super) fn of(holder: &Holder) -> Self {
        Self { is_disarmed: !holder.is_armed(), renewed: holder.renewed() }
    }

    pub(super) fn into_holder(self, mut ledger: Ledger) -> Holder {
        ledger.is_armed &= !self.is_disarmed;
        Holder::resume(Some(ledger), self.renewed)
    }
}

pub(super) fn read_ledger(options: &NodeOptions) -> Option<Ledger> {
    let path = options.data_dir.join(LEDGER);
    match fs::read(&path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::from)) {
        Ok(ledger) => Some(ledger),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::error!(%error, file = %path.display(), "fencing state is unreadable; all pods need a server");
            Some(Ledger { is_armed: true, ..Ledger::default() })
        }
    }
}

/// Keeps the file up to date, which exists if there is a ledger in `found`. Runs until dropped.
pub(super) async fn save_ledger(options: &Arc<NodeOptions>, found: Option<Ledger>) {
    let mut written = found;
    // An earlier agent may have ended before its write or its sync.
    let mut is_synced = written.is_none();
    loop {
        let wanted = options.fencing.lock().holder.begin_save();
        if is_synced && wanted == written {
            clock::sleep(limits::FENCING_TICK).await;
            continue;
        }

        let is_armed = wanted.as_ref().is_some_and(|ledger| ledger.is_armed);
        options.fencing.lock().is_armed_on_disk |= is_armed;
        let (paths, ledger) = (Arc::clone(options), wanted.clone());
        let result = blocking::run(move || write_ledger(&paths, ledger.as_ref())).await;
        is_synced = result.is_ok();
        if let Err(error) = result {
            report_failure(options, &error);
            clock::sleep(limits::FENCING_RETRY).await;
            continue;
        }

        written.clone_from(&wanted);
        let mut shared = options.fencing.lock();
        shared.is_armed_on_disk = is_armed;
        shared.holder.saved(wanted);
    }
}

/// A node that is armed stays armed on a full disk.
fn report_failure(options: &NodeOptions, error: &io::Error) {
    tracing::warn!(%error, "fencing state not saved, will retry");
    let mut shared = options.fencing.lock();
    if !shared.holder.is_armed() {
        shared.refusal = Some((format!("cannot write {LEDGER} in the data directory: {}", error.kind()), uptime()));
    }
}

fn write_ledger(options: &NodeOptions, ledger: Option<&Ledger>) -> io::Result<()> {
    let path = options.data_dir.join(LEDGER);
    match ledger {
        Some(ledger) => durable::replace_private(&path, &serde_json::to_vec(ledger)?),
        None => remove_if_present(&path).and_then(|()| durable::sync_dir(&options.data_dir)),
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Without a readable file, the ledger applies and the lease has ended.
pub(super) fn read_handover(options: &NodeOptions) -> Handover {
    let bytes = handover_path(options).and_then(|path| fs::read(path).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

pub(super) fn write_handover(options: &NodeOptions, handover: Handover) -> io::Result<()> {
    let path = handover_path(options).ok_or_else(|| io::Error::other("the agent has no directory on a tmpfs"))?;
    durable::replace_private(&path, &serde_json::to_vec(&handover)?)
}

pub(super) fn remove_handover(options: &NodeOptions) -> io::Result<()> {
    handover_path(options).map_or(Ok(()), |path| remove_if_present(&path))
}

fn handover_path(options: &NodeOptions) -> Option<PathBuf> {
    let dir = options.run_dir.as_ref()?;
    // Its parent may be writable by all.
    let is_own = fs::symlink_metadata(dir).ok()?.uid() == nix::unistd::Uid::effective().as_raw();
    (is_own && is_memory(dir)).then(|| dir.join(HANDOVER))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::options::RuntimeChoice;

    #[test]
    fn next_agent_kills_no_pod_if_the_disk_has_missed_the_disarming() {
        if !is_memory(Path::new("/dev/shm")) {
            pintle_base::testing::skip("no file system in memory at /dev/shm");
            return;
        }
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let mut options =
            NodeOptions::new("n", dir.path().to_owned(), Ipv4Addr::LOCALHOST.into(), RuntimeChoice::Simulated);
        options.run_dir = Some(dir.path().to_owned());
        let armed = Ledger { is_armed: true, ..Ledger::default() };
        write_ledger(&options, Some(&armed)).expect("written");
        let kills_at = |seconds: u64| {
            let next = read_handover(&options).into_holder(read_ledger(&options).expect("a ledger"));
            next.must_stop(Duration::from_secs(seconds)).is_some()
        };

        write_handover(&options, Handover::of(&Holder::resume(Some(armed), Some(Duration::ZERO)))).expect("written");
        assert_eq!([1, 60].map(kills_at), [false, true], "after a crash");
        write_handover(&options, Handover::of(&Holder::default())).expect("written");
        assert_eq!([1, 60].map(kills_at), [false, false], "after disarming");
        remove_handover(&options).expect("removed");
        assert_eq!([1, 60].map(kills_at), [true, true], "after a reboot");
    }
}
