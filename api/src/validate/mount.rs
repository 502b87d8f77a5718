//! The volume mounts and block devices of a container.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::{Errors, checks};
use crate::status::{FieldError, Path};
use crate::tree;

/// `volumes` are those of the pod, by name.
pub(super) fn all(errors: &mut Errors, container: &Value, path: &Path, volumes: &HashMap<&str, &Value>) {
    let of_devices = |key| -> HashSet<&str> {
        checks::list(container, "volumeDevices").iter().filter_map(|device| checks::string(device, key)).collect()
    };
    let (device_names, device_paths) = (of_devices("name"), of_devices("devicePath"));
    let mut mount_paths = HashSet::new();
    for (mount, at) in checks::items(container, "volumeMounts", path) {
        match checks::required(errors, mount, "name", &at) {
            Some(name) if !volumes.contains_key(name) => errors.push(FieldError::not_found(&at.child("name"), name)),
            Some(name) if device_names.contains(name) => {
                errors.push(FieldError::invalid(&at.child("name"), name, "must not already exist in volumeDevices"));
            }
            _ => {}
        }
        if let Some(point) = checks::required(errors, mount, "mountPath", &at) {
            if !mount_paths.insert(point) {
                errors.push(FieldError::invalid(&at.child("mountPath"), point, "must be unique"));
            }
            if device_paths.contains(point) {
                let text = "must not already exist as a path in volumeDevices";
                errors.push(FieldError::invalid(&at.child("mountPath"), point, text));
            }
        }
        if let (Some(_), Some(expression)) = (checks::string(mount, "subPath"), checks::string(mount, "subPathExpr")) {
            let text = "subPathExpr and subPath are mutually exclusive";
            errors.push(FieldError::invalid(&at.child("subPathExpr"), expression, text));
        }
        // Upstream reports these without the index of the mount.
        options(errors, container, mount, &path.child("volumeMounts"));
    }
    devices(errors, container, path, volumes);
}

fn options(errors: &mut Errors, container: &Value, mount: &Value, path: &Path) {
    for key in ["subPath", "subPathExpr"] {
        if let Some(sub_path) = checks::string(mount, key) {
            checks::local_path(errors, sub_path, &path.child(key));
        }
    }
    checks::choice(errors, mount, "mountPropagation", path, &["Bidirectional", "HostToContainer", "None"], true);
    let propagation = checks::string(mount, "mountPropagation").unwrap_or("None");
    if propagation == "Bidirectional" && !tree::flag(container, "/securityContext/privileged") {
        let text = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(&path.child("mountPropagation"), text));
    }
    checks::choice(errors, mount, "recursiveReadOnly", path, &["Disabled", "Enabled", "IfPossible"], true);
    if matches!(tree::text(mount, "/recursiveReadOnly"), "Enabled" | "IfPossible") {
        for (holds, condition) in [
            (tree::flag(mount, "/readOnly"), "readOnly is true"),
            (propagation == "None", "mountPropagation is None or not specified"),
        ] {
            if !holds {
                let text = format!("may only be specified when {condition}");
                errors.push(FieldError::forbidden(&path.child("recursiveReadOnly"), text));
            }
        }
    }
}

fn devices(errors: &mut Errors, container: &Value, path: &Path, volumes: &HashMap<&str, &Value>) {
    let (mut names, mut paths) = (HashSet::new(), HashSet::new());
    for (device, path) in checks::items(container, "volumeDevices", path) {
        if let Some(name) = checks::required(errors, device, "name", &path) {
            let path = path.child("name");
            match volumes.get(name) {
                _ if !names.insert(name) => errors.push(FieldError::invalid(&path, name, "must be unique")),
                None => errors.push(FieldError::not_found(&path, name)),
                Some(volume) if ["persistentVolumeClaim", "ephemeral"].iter().any(|key| volume[key].is_object()) => {}
                Some(_) => {
                    let text = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                    errors.push(FieldError::invalid(&path, name, text));
                }
            }
        }
        if let Some(file) = checks::required(errors, device, "devicePath", &path) {
            if !paths.insert(file) {
                errors.push(FieldError::invalid(&path.child("devicePath"), file, "must be unique"));
            }
            checks::no_backsteps(errors, file, &path.child("devicePath"));
        }
    }
}
