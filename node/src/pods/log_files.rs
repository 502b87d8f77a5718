//! Creates and removes the symlinks to container log files, and removes the logs.
//!
//! The runtime writes `<logs>/<namespace>_<pod>_<uid>/<container>/<attempt>.log`. Log collectors read symlinks to these
//! files, whose names identify the pod and container.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::plugins::var_log;

/// Longest link name without its extension; file systems allow 255 bytes.
const NAME: usize = 251;

/// The link to the log of one container, below `links`.
fn link(links: &Path, pod: &Pod, container: &str, id: &str) -> PathBuf {
    let part = |value: &Option<String>| value.clone().unwrap_or_default();
    let mut name = format!("{}_{}_{container}-{id}", part(&pod.metadata.name), part(&pod.metadata.namespace));
    name.truncate((0..=NAME).rev().find(|end| name.is_char_boundary(*end)).unwrap_or(0));
    links.join(name + ".log")
}

/// Links the log of a container that has started.
///
/// # Errors
/// Any I/O error.
pub fn announce(links: &Path, pod: &Pod, container: &str, id: &str, log: &Path) -> io::Result<()> {
    fs::create_dir_all(links)?;
    match symlink(var_log::link_target(links, log), link(links, pod, container, id)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

fn gone_is_fine(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes the log of a removed container, its rotated files and its symlink.
///
/// # Errors
/// Any I/O error.
pub fn remove(links: Option<&Path>, pod: &Pod, container: &str, id: &str, log: &Path) -> io::Result<()> {
    if let Some(links) = links {
        gone_is_fine(fs::remove_file(link(links, pod, container, id)))?;
    }
    let (Some(dir), Some(name)) = (log.parent(), log.file_name().map(|name| name.to_string_lossy().into_owned()))
    else {
        return Ok(());
    };
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let other = entry.file_name().to_string_lossy().into_owned();
        if other == name || other.strip_prefix(&name).is_some_and(|rest| rest.starts_with('.')) {
            gone_is_fine(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// Finds the log directory of the pod `uid` below `logs`. The returned pod has only its name.
pub(super) fn find_pod(logs: &Path, uid: &str) -> io::Result<Option<(Pod, PathBuf)>> {
    if !logs.try_exists()? {
        return Ok(None);
    }
    let suffix = format!("_{uid}");
    for entry in fs::read_dir(logs)? {
        let directory = entry?.file_name().to_string_lossy().into_owned();
        if let Some((_namespace, name)) = directory.strip_suffix(&suffix).and_then(|rest| rest.split_once('_')) {
            let mut pod = Pod::default();
            pod.metadata.name = Some(name.to_owned());
            return Ok(Some((pod, logs.join(&directory))));
        }
    }
    Ok(None)
}

/// Removes all logs of a pod below `dir`, and the symlinks to them. Symlinks of other agents on this machine stay.
///
/// # Errors
/// Any I/O error.
pub fn remove_all(links: Option<&Path>, pod: &Pod, dir: &Path) -> io::Result<()> {
    let begin = format!("{}_", pod.metadata.name.as_deref().unwrap_or_default());
    let linked = links.map_or_else(|| dir.to_owned(), |links| var_log::link_target(links, dir));
    for entry in links.map(fs::read_dir).into_iter().flatten().flatten().flatten() {
        let ours = entry.file_name().to_string_lossy().starts_with(&begin)
            && fs::read_link(entry.path()).is_ok_and(|target| target.starts_with(&linked) || target.starts_with(dir));
        if ours {
            gone_is_fine(fs::remove_file(entry.path()))?;
        }
    }
    crate::tree::remove(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("list").flatten();
        let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn links_live_as_long_as_their_logs() {
        let root = tempfile::tempdir().expect("directory");
        let links = root.path().join("containers");
        let pod: Pod = serde_json::from_value(json!({ "metadata": { "name": "p", "namespace": "ns" } })).expect("pod");
        let log = |agent: &str, file: &str| {
            let path = root.path().join(agent).join("ns_p_u/a").join(file);
            fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
            fs::write(&path, "line").expect("write");
            path
        };
        for (agent, file, id) in [("one", "0.log", "c0"), ("one", "1.log", "c1"), ("two", "0.log", "c2")] {
            let log = log(agent, file);
            announce(&links, &pod, "a", id, &log).expect("linked");
            announce(&links, &pod, "a", id, &log).expect("again");
        }
        log("one", "0.log.20260101-000000");
        assert_eq!(names(&links), ["p_ns_a-c0.log", "p_ns_a-c1.log", "p_ns_a-c2.log"]);
        assert_eq!(fs::read_to_string(links.join("p_ns_a-c0.log")).expect("read"), "line");

        let dir = root.path().join("one/ns_p_u");
        remove(Some(&links), &pod, "a", "c0", &dir.join("a/0.log")).expect("removed");
        assert_eq!((names(&links).len(), names(&dir.join("a"))), (2, vec!["1.log".to_owned()]));
        assert!(find_pod(&root.path().join("one"), "other").expect("list").is_none());
        let (pod, found) = find_pod(&root.path().join("one"), "u").expect("list").expect("found");
        remove_all(Some(&links), &pod, &found).expect("removed");
        assert_eq!(names(&links), ["p_ns_a-c2.log"], "another agent's log of a pod with the same name");
        assert!(!dir.exists());
        remove_all(Some(&root.path().join("none")), &pod, &dir).expect("nothing there");
    }

    #[test]
    fn long_names_are_cut() {
        let pod = Pod::default();
        let name = link(Path::new("/l"), &pod, &"c".repeat(300), "id");
        assert_eq!(name.file_name().map(|name| name.len()), Some(255));
    }
}
