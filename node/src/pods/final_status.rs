//! Saves the status of a terminated pod before its containers are removed, or if they do not show why it ended.
//!
//! Neither the API nor the checkpoint may have the pod's end by then, and the next agent would run the pod again. The
//! phase is in the file's name, because a full disk may have room only for an empty file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::observed::Observed;
use super::plan;
use crate::evictions::{NODE_SHUTDOWN, PREEMPTING};
use crate::pod_spec::members;
use crate::volumes::PodDirs;

/// Stands for the phase in the name of a file that is not in use yet.
const RESERVED: &str = "reserved";

fn path(dirs: &PodDirs, phase: &str) -> PathBuf {
    dirs.root().join(format!("{phase}.json"))
}

/// Whether the next agent would take the pod's exited containers for crashed or completed.
pub(super) fn must_be_saved(pod: &Pod, observed: &Observed, status: &PodStatus) -> bool {
    match (status.phase.as_deref(), status.reason.as_deref()) {
        (Some("Failed"), Some(PREEMPTING | "DeadlineExceeded")) => true,
        // If no server has learnt of the shutdown, no replacement exists. So a pod that can run again should.
        (Some("Failed"), Some(NODE_SHUTDOWN)) => has_decisive_exit(pod, observed),
        _ => false,
    }
}

/// Whether the pod runs to completion, and the exit code of one of its containers would count towards its result.
fn has_decisive_exit(pod: &Pod, observed: &Observed) -> bool {
    let can_complete = members::apps(pod).all(|app| !plan::restarts(pod, &app, 0));
    let has_final_exit = members::apps(pod).any(|app| {
        observed.latest(&app.name).is_some_and(|last| last.exited() && !plan::restarts(pod, &app, last.exit_code))
    });
    can_complete && has_final_exit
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
    use serde_json::json;

    use super::*;
    use crate::pods::observed::{ObservedContainer, State};

    #[test]
    fn failure_outlasts_the_agent_unless_the_pod_restarts_after_a_shutdown() {
        for (reason, policy, exit_code, want) in [
            (PREEMPTING, "Always", 0, true),
            ("DeadlineExceeded", "Always", 0, true),
            (NODE_SHUTDOWN, "Always", 0, false),
            (NODE_SHUTDOWN, "OnFailure", 143, false),
            (NODE_SHUTDOWN, "OnFailure", 0, true),
            (NODE_SHUTDOWN, "Never", 143, true),
            (NODE_SHUTDOWN, "Never", 0, true),
        ] {
            let spec = json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] });
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("pod");
            let exited = ObservedContainer { name: "a".into(), state: State::Exited, exit_code, ..Default::default() };
            let observed = Observed { sandboxes: Vec::new(), containers: vec![exited] };
            let status =
                PodStatus { phase: Some("Failed".into()), reason: Some(reason.into()), ..PodStatus::default() };
            assert_eq!(must_be_saved(&pod, &observed, &status), want, "{reason}, {policy}, {exit_code}");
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
