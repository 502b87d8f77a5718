//! Enforces `ReadWriteOncePod`. The scheduler does too, but pods that set `nodeName` bypass it.
//!
//! Invariant: a pod holds such a volume while a file with the volume's name is in its directory, so this survives agent
//! restarts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;

use super::PodDirs;
use crate::tree;

/// Held from checking the other pods until the file is written.
static TURN: Mutex<()> = Mutex::new(());

fn held_by(pod: &Path) -> PathBuf {
    pod.join("exclusive")
}

/// Acquires `volume` for the pod, if it is `ReadWriteOncePod`.
///
/// # Errors
/// A message for users if another pod holds it.
pub fn take(dirs: &PodDirs, volume: &PersistentVolume) -> Result<(), String> {
    let mut modes = volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    let Some(name) = volume.metadata.name.as_deref().filter(|_| modes.any(|mode| mode == "ReadWriteOncePod")) else {
        return Ok(());
    };
    let failed = |why: &dyn std::fmt::Display| format!("MountVolume.SetUp failed for volume \"{name}\" : {why}");
    let (own, _turn) = (held_by(dirs.root()), TURN.lock());
    if own.join(name).exists() {
        return Ok(());
    }
    let mut pods = dirs.root().parent().and_then(|all| fs::read_dir(all).ok()).into_iter().flatten().flatten();
    if pods.any(|pod| held_by(&pod.path()).join(name).exists()) {
        return Err(failed(&"volume uses the ReadWriteOncePod access mode and is already in use by another pod"));
    }
    fs::create_dir_all(&own).and_then(|()| fs::write(own.join(name), b"")).map_err(|error| failed(&error))
}

/// Releases the `ReadWriteOncePod` volumes of a terminated pod.
///
/// # Errors
/// Any I/O error.
pub fn release(dirs: &PodDirs) -> io::Result<()> {
    tree::remove(&held_by(dirs.root()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_second_pod_waits_until_the_first_is_over() {
        let data = tempfile::tempdir().expect("directory");
        let [first, second] = ["a", "b"].map(|uid| PodDirs::new(data.path(), uid).expect("plain"));
        let [one, shared] = ["ReadWriteOncePod", "ReadWriteOnce"].map(|mode| {
            serde_json::from_value(json!({"metadata": {"name": mode}, "spec": {"accessModes": [mode]}}))
                .expect("a volume")
        });
        for (pod, volume) in [(&first, &one), (&first, &one), (&first, &shared), (&second, &shared)] {
            take(pod, volume).expect("given");
        }
        assert!(take(&second, &one).expect_err("taken").contains("already in use by another pod"));
        release(&first).expect("released");
        take(&second, &one).expect("free again");
    }
}
