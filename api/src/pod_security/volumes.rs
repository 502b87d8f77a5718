//! Checks of volumes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Violation;
use super::container::{plural, quoted, violation};
use crate::tree;

/// The volume types that the restricted level allows.
const HARMLESS: &[&str] = &[
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
const OTHERS: &[&str] = &[
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "gitRepo",
    "nfs",
    "iscsi",
    "glusterfs",
    "rbd",
    "flexVolume",
    "cinder",
    "cephfs",
    "flocker",
    "fc",
    "azureFile",
    "vsphereVolume",
    "quobyte",
    "azureDisk",
    "photonPersistentDisk",
    "portworxVolume",
    "scaleIO",
    "storageos",
];

fn volumes(pod: &Value, is_bad: impl Fn(&Value) -> bool) -> Vec<&str> {
    let bad = tree::list(pod, "/spec/volumes").iter().filter(|volume| is_bad(volume));
    bad.map(|volume| tree::text(volume, "/name")).collect()
}

/// `volume "a"`, `volumes "a", "b"`
fn named(volumes: &[&str]) -> String {
    format!("{} {}", plural("volume", "volumes", volumes.len()), quoted(volumes))
}

fn has(volume: &Value, source: &str) -> bool {
    volume.get(source).is_some_and(|source| !source.is_null())
}

pub(super) fn host_paths(pod: &Value) -> Option<Violation> {
    let volumes = volumes(pod, |volume| has(volume, "hostPath"));
    if volumes.is_empty() { None } else { violation("hostPath volumes", named(&volumes)) }
}

pub(super) fn volume_types(pod: &Value) -> Option<Violation> {
    let is_bad = |volume: &Value| !HARMLESS.iter().any(|source| has(volume, source));
    let names = volumes(pod, is_bad);
    if names.is_empty() {
        return None;
    }
    let bad = tree::list(pod, "/spec/volumes").iter().filter(|volume| is_bad(volume));
    let type_of = |volume: &Value| OTHERS.iter().copied().find(|source| has(volume, source)).unwrap_or("unknown");
    let types: BTreeSet<&str> = bad.map(type_of).collect();
    let uses = plural("uses", "use", names.len());
    let noun = plural("restricted volume type", "restricted volume types", types.len());
    violation("restricted volume types", format!("{} {uses} {noun} {}", named(&names), quoted(types)))
}
