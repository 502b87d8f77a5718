//! Volumes that one pod alone may use (`ReadWriteOncePod`). The scheduler sees to that, too, but pods that name their node pass it by.
//!
//! Always holds: a pod has such a volume while a file of the volume's name is in its directory, so the next agent knows it, too.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;

use super::PodDirs;

/// Between looking at the other pods and writing the file.
static TURN: Mutex<()> = Mutex::new(());

fn held_by(pod: &Path) -> PathBuf {
    pod.join("exclusive")
}

/// Gives `volume` to the pod, if it is for one pod alone.
///
/// # Errors
/// The text for users, if another pod has it.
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

/// Leaves the volumes of a pod that is over to others.
///
/// # Errors
/// That of the file system.
pub fn release(dirs: &PodDirs) -> io::Result<()> {
    match fs::remove_dir_all(held_by(dirs.root())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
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
