//! Saves the status of a terminated pod before its containers are removed, or if they do not show why it ended.
//!
//! Neither the API nor the checkpoint may have the pod's end by then, and the next agent would run the pod again. The
//! phase is in the file's name, because a full disk may have room only for an empty file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

use crate::evictions::PREEMPTING;
use crate::volumes::PodDirs;

/// Stands for the phase in the name of a file that is not in use yet.
const RESERVED: &str = "reserved";

fn path(dirs: &PodDirs, phase: &str) -> PathBuf {
    dirs.root().join(format!("{phase}.json"))
}

/// Whether the next agent would take the pod's exited containers for crashed or completed. A node shutdown does not
/// count: if no server has learnt of it, no replacement exists, and the pod should run again.
pub(super) fn must_be_saved(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Failed")
        && matches!(status.reason.as_deref(), Some(PREEMPTING | "DeadlineExceeded"))
}

/// Creates the file in advance, because a full disk may allow only a rename. Blocks.
pub(super) fn reserve(dirs: &PodDirs) -> io::Result<()> {
    create(dirs).map(drop)
}

fn create(dirs: &PodDirs) -> io::Result<File> {
    fs::create_dir_all(dirs.root())?;
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path(dirs, RESERVED))
}

/// Succeeds if at least the phase is on disk. Blocks.
pub(super) fn save(dirs: &PodDirs, status: &PodStatus) -> io::Result<()> {
    let mut file = create(dirs)?;
    if let Err(error) = file.write_all(&serde_json::to_vec(status)?).and_then(|()| file.sync_all()) {
        tracing::warn!(%error, uid = dirs.uid(), "only the phase of a terminated pod was saved");
    }

    fs::rename(path(dirs, RESERVED), path(dirs, status.phase.as_deref().unwrap_or_default()))?;
    File::open(dirs.root())?.sync_all()
}

/// Returns the saved status. If only the phase was saved, the rest is that of `pod`.
pub(super) fn load(dirs: &PodDirs, pod: &Pod) -> Option<PodStatus> {
    let phase = ["Succeeded", "Failed"].into_iter().find(|phase| path(dirs, phase).exists())?;
    let saved = fs::read(path(dirs, phase)).ok().and_then(|bytes| serde_json::from_slice::<PodStatus>(&bytes).ok());
    let status = saved.or_else(|| pod.status.clone()).unwrap_or_default();
    Some(PodStatus { phase: Some(phase.to_owned()), ..status })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preemption_and_deadline_outlast_the_agent_but_a_shutdown_does_not() {
        for (reason, want) in [(PREEMPTING, true), ("DeadlineExceeded", true), ("Terminated", false)] {
            let status =
                PodStatus { phase: Some("Failed".into()), reason: Some(reason.into()), ..PodStatus::default() };
            assert_eq!(must_be_saved(&status), want, "{reason}");
        }
    }

    #[test]
    fn the_phase_survives_without_the_files_content() {
        let dir = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(dir.path(), "u1").expect("plain");
        let pod = Pod::default();
        reserve(&dirs).expect("reserve");
        assert_eq!(load(&dirs, &pod), None);

        let status = PodStatus { phase: Some("Failed".into()), reason: Some("Evicted".into()), ..PodStatus::default() };
        save(&dirs, &status).expect("save");
        assert_eq!(fs::read_dir(dirs.root()).expect("list").count(), 1, "the reserved file is used");
        assert_eq!(load(&dirs, &pod).as_ref(), Some(&status));

        fs::write(path(&dirs, "Failed"), "").expect("truncate");
        assert_eq!(load(&dirs, &pod), Some(PodStatus { reason: None, ..status }));
    }
}
