//! Reads the variables that a container takes from files in its pod's emptyDir volumes (`fileKeyRef`).
//!
//! The pod controls these files. The kernel therefore resolves each path inside its volume, and only regular files are
//! opened.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Container, FileKeySelector, Pod};
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

use crate::limits::EXPANDED_BYTES;
use crate::pod_spec::env::{Data, Sources};
use crate::pod_spec::env_file;
use crate::volumes::PodDirs;

/// A container's ConfigMaps and Secrets, and the values from its files.
pub(super) struct WithFiles<'a> {
    pub(super) objects: &'a dyn Sources,
    pub(super) files: FileValues,
}

/// The values from a container's files, by volume, path and key.
#[derive(Default)]
pub(super) struct FileValues(BTreeMap<[String; 3], Bytes>);

impl Sources for WithFiles<'_> {
    fn config_map(&self, name: &str) -> Option<&Data> {
        self.objects.config_map(name)
    }

    fn secret(&self, name: &str) -> Option<&Data> {
        self.objects.secret(name)
    }

    fn file_value(&self, selector: &FileKeySelector) -> Option<Bytes> {
        self.files.0.get(&place(selector)).cloned()
    }
}

impl FileValues {
    /// Reads each file of the container once, and at most [`EXPANDED_BYTES`] of all together.
    ///
    /// # Errors
    /// A message for users if a file is invalid, or a file or key that is not optional is missing.
    pub(super) fn read_files(pod: &Pod, container: &Container, dirs: &PodDirs) -> Result<Self, String> {
        let mut files: BTreeMap<(&str, &str), Vec<&FileKeySelector>> = BTreeMap::new();
        for variable in container.env.iter().flatten() {
            if let Some(selector) = variable.value_from.as_ref().and_then(|from| from.file_key_ref.as_ref()) {
                files.entry((selector.volume_name.as_str(), selector.path.as_str())).or_default().push(selector);
            }
        }
        let mut values = BTreeMap::new();
        let mut budget = EXPANDED_BYTES;
        for ((volume, path), selectors) in files {
            let failed = |why: String| format!("env file {path:?} in volume {volume:?}: {why}");
            let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            if !volumes.any(|one| one.name == volume && one.empty_dir.is_some()) {
                return Err(failed("the pod has no emptyDir volume of this name".to_owned()));
            }
            let are_optional = selectors.iter().all(|selector| selector.optional == Some(true));
            let text = match read(&dirs.volume(volume), path, budget) {
                Err(error) if are_optional && error.kind() == io::ErrorKind::NotFound => continue,
                result => result.map_err(|error| failed(error.to_string()))?,
            };
            budget -= text.len();
            let keys = selectors.iter().map(|selector| selector.key.as_str()).collect();
            let found = env_file::values(&text, keys).map_err(|error| failed(error.to_string()))?;
            for selector in &selectors {
                // As in the kubelet, an empty value counts as missing.
                if let Some(value) = found.get(selector.key.as_str()).filter(|value| !value.is_empty()) {
                    values.insert(place(selector), value.clone());
                } else if selector.optional != Some(true) {
                    return Err(failed(format!("key {:?} not found", selector.key)));
                }
            }
        }
        Ok(Self(values))
    }
}

fn place(selector: &FileKeySelector) -> [String; 3] {
    [selector.volume_name.clone(), selector.path.clone(), selector.key.clone()]
}

/// Reads a regular file of at most `limit` bytes.
fn read(volume: &Path, path: &str, limit: usize) -> io::Result<Vec<u8>> {
    let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve);
    let found = File::from(openat2(File::open(volume)?, Path::new(path), how)?);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // Without O_NONBLOCK, a lease that the pod holds on the file would block the open.
    let reopened = format!("/proc/self/fd/{}", found.as_raw_fd());
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(reopened)?;
    let mut text = Vec::new();
    file.take(limit as u64 + 1).read_to_end(&mut text)?;
    if text.len() > limit {
        return Err(io::Error::other(format!("the container's env files exceed {} MiB", EXPANDED_BYTES >> 20)));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::pod_spec::downward::DownwardContext;
    use crate::pod_spec::{env, members};

    struct NoObjects;

    impl Sources for NoObjects {
        fn config_map(&self, _: &str) -> Option<&Data> {
            None
        }

        fn secret(&self, _: &str) -> Option<&Data> {
            None
        }
    }

    /// Returns the value of a variable that refers to a volume, path and key.
    fn value(dirs: &PodDirs, [volume, path, key]: [&str; 3], optional: bool) -> Result<Option<Bytes>, String> {
        let selector = json!({ "volumeName": volume, "path": path, "key": key, "optional": optional });
        let pod: Pod = serde_json::from_value(json!({ "spec": {
            "containers": [{ "name": "a", "env": [{ "name": "X", "valueFrom": { "fileKeyRef": selector } }] }],
            "volumes": [{ "name": "v", "emptyDir": {} }, { "name": "host", "hostPath": { "path": "/x" } }],
        } }))
        .expect("pod");
        let container = members::find(&pod, "a").expect("there");
        let sources = WithFiles { objects: &NoObjects, files: FileValues::read_files(&pod, &container, dirs)? };
        let made = env::environment(&pod, &container, &BTreeMap::new(), &sources, &DownwardContext::default());
        Ok(made.expect("environment").pop().map(|(_, value)| value))
    }

    #[test]
    fn variables_come_from_regular_files_inside_an_empty_dir() {
        let data = tempfile::tempdir().expect("directory");
        let dirs = PodDirs::new(data.path(), "uid-1").expect("a valid uid");
        let volume = dirs.volume("v");
        fs::create_dir_all(volume.join("directory")).expect("mkdir");
        fs::write(volume.join("env"), "A='1'\nB='2'\n").expect("write");
        fs::write(data.path().join("outside"), "A='secret'\n").expect("write");
        std::os::unix::fs::symlink(data.path().join("outside"), volume.join("link")).expect("symlink");
        File::create(volume.join("large")).expect("create").set_len(1 << 30).expect("a sparse file");

        assert_eq!(value(&dirs, ["v", "env", "B"], false), Ok(Some(Bytes::from_static(b"2"))));
        assert_eq!(value(&dirs, ["v", "env", "C"], true), Ok(None));
        assert_eq!(value(&dirs, ["v", "absent", "A"], true), Ok(None));
        let table = [
            (["v", "env", "C"], "key \"C\" not found"),
            (["v", "absent", "A"], "No such file"),
            (["v", "link", "A"], "No such file"),
            (["v", "directory", "A"], "not a regular file"),
            (["v", "large", "A"], "exceed 6 MiB"),
            (["host", "env", "A"], "no emptyDir volume"),
        ];
        for (selector, want) in table {
            let error = value(&dirs, selector, false).expect_err("refused");
            assert!(error.contains(want), "{error}");
        }
    }
}
