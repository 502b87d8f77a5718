//! The sources of storage that pod volumes and PersistentVolumes have in common.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::{Errors, checks};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

/// The required string fields of each source.
static REQUIRED: &[(&str, &[&str])] = &[
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("azureFile", &["secretName", "shareName"]),
    ("cinder", &["volumeID"]),
    ("configMap", &["name"]),
    ("flexVolume", &["driver"]),
    ("gcePersistentDisk", &["pdName"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("hostPath", &["path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("local", &["path"]),
    ("nfs", &["server", "path"]),
    ("persistentVolumeClaim", &["claimName"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("quobyte", &["registry", "volume"]),
    ("rbd", &["image"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("secret", &["secretName"]),
    ("storageos", &["volumeName"]),
    ("vsphereVolume", &["volumePath"]),
];

static HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
const ISCSI_INTERFACE_BYTES_MAX: usize = 64;
const QUOBYTE_TENANT_BYTES_MAX: usize = 64;

static ISCSI_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"^iqn\.[0-9]{4}-[0-9]{2}\.[[:alnum:].-]+:[^,;*&$|[:space:]]+$|^eui.[[:alnum:]]{16}$|^naa.[[:alnum:]]{32}$";
    Regex::new(pattern).expect("a fixed pattern compiles")
});

/// Returns the one source of `holder`, with its type and path. `order` lists the types as upstream checks them, which
/// decides which of two is reported.
pub(super) fn only<'a>(
    errors: &mut Errors,
    holder: &'a Value,
    order: &'static str,
    path: &Path,
) -> Option<(&'static str, &'a Value, Path)> {
    let mut sources = order.split(' ').filter_map(|kind| Some((kind, checks::get(holder, kind)?)));
    let Some((kind, source)) = sources.next() else {
        errors.push(FieldError::required(path, "must specify a volume type"));
        return None;
    };
    for (extra, _) in sources {
        // Upstream's spellings.
        let shown = match extra {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            extra => extra,
        };
        errors.push(FieldError::forbidden(&path.child(shown), "may not specify more than 1 volume type"));
    }
    Some((kind, source, path.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind })))
}

pub(super) fn common(errors: &mut Errors, kind: &str, source: &Value, path: &Path) {
    for key in REQUIRED.iter().filter(|(of, _)| *of == kind).flat_map(|(_, keys)| *keys) {
        checks::required(errors, source, key, path);
    }
    match kind {
        "hostPath" | "local" => {
            checks::no_backsteps(errors, tree::text(source, "/path"), &path.child("path"));
            checks::choice(errors, source, "type", path, &HOST_PATH_TYPES, true);
        }
        "nfs" => {
            if let Some(export) = tree::some_text(source, "/path").filter(|export| !export.starts_with('/')) {
                errors.push(FieldError::invalid(&path.child("path"), export, "must be an absolute path"));
            }
        }
        "csi" => checks::driver_name(errors, source, "driver", path),
        "awsElasticBlockStore" | "gcePersistentDisk" => checks::in_range(errors, source, "partition", path, 1, 255),
        "rbd" | "cephfs" if tree::list(source, "/monitors").is_empty() => {
            errors.push(FieldError::required(&path.child("monitors"), ""));
        }
        "cinder" | "storageos" => {
            for key in ["volumeName", "volumeNamespace"] {
                checks::name(errors, source, key, path, names::dns_label);
            }
            if let Some(secret) = checks::get(source, "secretRef") {
                checks::required(errors, secret, "name", &path.child("secretRef"));
            }
        }
        "iscsi" => iscsi(errors, source, path),
        "fc" => fibre_channel(errors, source, path),
        "flexVolume" => flex_options(errors, source, path),
        "flocker" => flocker(errors, source, path),
        "quobyte" => quobyte(errors, source, path),
        "azureDisk" => azure_disk(errors, source, path),
        _ => {}
    }
}

fn iscsi(errors: &mut Errors, source: &Value, path: &Path) {
    for (name, shown) in
        [(tree::some_text(source, "/iqn"), "iqn"), (checks::string(source, "initiatorName"), "initiatorname")]
    {
        if let Some(name) = name.filter(|name| !ISCSI_NAME.is_match(name)) {
            errors.push(FieldError::invalid(
                &path.child(shown),
                name,
                "must be valid format starting with iqn, eui, or naa",
            ));
        }
    }
    checks::in_range(errors, source, "lun", path, 0, 255);
    let uses_chap = tree::flag(source, "/chapAuthDiscovery") || tree::flag(source, "/chapAuthSession");
    if uses_chap && checks::get(source, "secretRef").is_none() {
        errors.push(FieldError::required(&path.child("secretRef"), ""));
    }
}

/// With an initiator name, the name of the volume and the portal become the name of an iSCSI interface.
pub(super) fn iscsi_interface(errors: &mut Errors, volume: &str, source: &Value, path: &Path) {
    let interface = format!("{volume}:{}", tree::text(source, "/targetPortal"));
    if checks::get(source, "initiatorName").is_some() && interface.len() > ISCSI_INTERFACE_BYTES_MAX {
        let text = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";
        errors.push(FieldError::invalid(path, interface, text));
    }
}

fn fibre_channel(errors: &mut Errors, source: &Value, path: &Path) {
    let (targets, at) = (tree::list(source, "/targetWWNs"), path.child("targetWWNs"));
    match (targets.is_empty(), tree::list(source, "/wwids").is_empty()) {
        (true, true) => errors.push(FieldError::required(&at, "must specify either targetWWNs or wwids, but not both")),
        (true, false) => {}
        (false, false) => {
            let text = "targetWWNs and wwids can not be specified simultaneously";
            errors.push(FieldError::invalid(&at, targets.to_vec(), text));
        }
        (false, true) if checks::get(source, "lun").is_none() => {
            errors.push(FieldError::required(&path.child("lun"), "lun is required if targetWWNs is specified"));
        }
        (false, true) => checks::in_range(errors, source, "lun", path, 0, 255),
    }
}

fn flex_options(errors: &mut Errors, source: &Value, path: &Path) {
    for (key, _) in tree::entries(source, "/options") {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let text = "kubernetes.io and k8s.io namespaces are reserved";
            errors.push(FieldError::invalid(&path.child("options").key(key), key, text));
        }
    }
}

fn flocker(errors: &mut Errors, source: &Value, path: &Path) {
    match (tree::some_text(source, "/datasetName"), tree::some_text(source, "/datasetUUID")) {
        (None, None) => errors.push(FieldError::required(path, "one of datasetName and datasetUUID is required")),
        (Some(_), Some(_)) => {
            let text = "datasetName and datasetUUID can not be specified simultaneously";
            errors.push(FieldError::invalid(path, "resource", text));
        }
        (Some(name), None) if name.contains('/') => {
            errors.push(FieldError::invalid(&path.child("datasetName"), name, "must not contain '/'"));
        }
        _ => {}
    }
}

fn quobyte(errors: &mut Errors, source: &Value, path: &Path) {
    if tree::text(source, "/tenant").len() > QUOBYTE_TENANT_BYTES_MAX {
        let text = "must be a UUID and may not exceed a length of 64 characters";
        errors.push(FieldError::required(&path.child("tenant"), text));
    }
    if let Some(registry) =
        tree::some_text(source, "/registry").filter(|all| !all.split(',').all(|one| one.contains(':')))
    {
        let text = "must be a host:port pair or multiple pairs separated by commas";
        errors.push(FieldError::invalid(&path.child("registry"), registry, text));
    }
}

fn azure_disk(errors: &mut Errors, source: &Value, path: &Path) {
    checks::choice(errors, source, "cachingMode", path, &["None", "ReadOnly", "ReadWrite"], true);
    checks::choice(errors, source, "kind", path, &["Dedicated", "Managed", "Shared"], true);
    let (prefix, form) = match tree::text(source, "/kind") {
        "Managed" => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => ("https://", "https://{account-name}.blob.windows.net/{container-name}/{disk-name}.vhd"),
    };
    if let Some(uri) = tree::some_text(source, "/diskURI").filter(|uri| !uri.starts_with(prefix)) {
        errors.push(FieldError::not_supported(&path.child("diskURI"), uri, &[form]));
    }
}
