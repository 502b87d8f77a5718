//! Warnings about volumes: removed plugins, overlapping file paths, and fractional sizes.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde_json::Value;

use super::{Warnings, Write, deprecated_annotations, node, pod};
use crate::status::Path;
use crate::tree;

/// Removed volume plugins, with upstream's warnings.
static REMOVED: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

static ANNOTATIONS: &[(&str, &str)] = &[
    ("volume.beta.kubernetes.io/storage-class", r#"deprecated since v1.8; use "storageClassName" attribute instead"#),
    ("volume.beta.kubernetes.io/mount-options", r#"deprecated since v1.31; use "mountOptions" attribute instead"#),
];

/// Longest path that a kernel takes, in bytes.
const PATH_MAX: usize = 4096;
/// Most parent directories checked for one path. Real paths have a few, and each costs a comparison of the whole path.
const DIRECTORIES_MAX: usize = 64;

fn removed(source: &Value, path: &Path, warnings: &mut Warnings) {
    for (plugin, text) in REMOVED {
        if tree::at(source, &format!("/{plugin}")).is_some() {
            // Upstream spells this field like its Go name.
            warnings.at(&path.child(&plugin.replace("storageos", "storageOS")), text);
        }
    }
}

/// The volumes of a pod.
pub(super) fn of_pod(spec: &Value, path: &Path, warnings: &mut Warnings) {
    for (index, volume) in tree::list(spec, "/volumes").iter().enumerate() {
        let path = path.index(index);
        removed(volume, &path, warnings);
        let claim = path.child("ephemeral").child("volumeClaimTemplate").child("spec");
        claim_spec(tree::at(volume, "/ephemeral/volumeClaimTemplate/spec"), &claim, warnings);
        overlaps(volume, warnings);
    }
}

pub(super) fn persistent(write: &Write<'_>, warnings: &mut Warnings) {
    let path = Path::new("spec");
    deprecated_annotations(write.new, &Path::default(), ANNOTATIONS, warnings);
    if tree::text(write.new, "/spec/persistentVolumeReclaimPolicy") == "Recycle" {
        let text = "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic provisioning.";
        warnings.at(&path.child("persistentVolumeReclaimPolicy"), text);
    }
    let terms = path.child("nodeAffinity").child("required").child("nodeSelectorTerms");
    for (index, term) in tree::list(write.new, "/spec/nodeAffinity/required/nodeSelectorTerms").iter().enumerate() {
        node::term(term, false, &terms.index(index), warnings);
    }
    removed(tree::at(write.new, "/spec").unwrap_or(&Value::Null), &path, warnings);
}

pub(super) fn claim(write: &Write<'_>, warnings: &mut Warnings) {
    deprecated_annotations(write.new, &Path::default(), &ANNOTATIONS[..1], warnings);
    claim_spec(tree::at(write.new, "/spec"), &Path::new("spec"), warnings);
}

pub(super) fn claim_spec(spec: Option<&Value>, path: &Path, warnings: &mut Warnings) {
    for amounts in ["requests", "limits"] {
        let found = spec.and_then(|spec| tree::at(spec, &format!("/resources/{amounts}")));
        pod::whole_bytes(found, &path.child("resources").child(amounts), warnings);
    }
}

/// Files of one volume by path, each with the source that brings it.
#[derive(Default)]
struct Files(BTreeMap<String, String>);

impl Files {
    /// Adds a file and returns its conflict, if any: the same path, a file where it needs a directory, or a directory
    /// at its path.
    fn add(&mut self, path: &str, source: &str) -> Option<String> {
        let path = path.trim_end_matches('/');
        // No file can have a longer path.
        if path.is_empty() || path.len() > PATH_MAX {
            return None;
        }
        let directories = path.match_indices('/').take(DIRECTORIES_MAX).map(|(end, _)| &path[..end]);
        let above = directories.into_iter().find(|above| self.0.contains_key(*above));
        let inside = format!("{path}/");
        let below = || {
            let next = self.0.range::<str, _>((Bound::Included(inside.as_str()), Bound::Unbounded)).next();
            next.map(|(below, _)| below.as_str()).filter(|below| below.starts_with(&inside))
        };
        let other = self.0.get_key_value(path).map(|(same, _)| same.as_str()).or(above).or_else(below);
        let show = |path: &str, source: &str| match source {
            "" => format!("{path:?}"),
            source => format!("{path:?} ({source})"),
        };
        let clash = other.map(|other| {
            let of_other = self.0.get(other).map_or("", String::as_str);
            format!("{} with {}", show(path, source), show(other, of_other))
        });
        self.0.entry(path.to_owned()).or_insert_with(|| source.to_owned());
        clash
    }
}

/// Warns about overlapping file paths: the container sees only one of the files, or does not start.
fn overlaps(volume: &Value, warnings: &mut Warnings) {
    let name = tree::text(volume, "/name");
    for (kind, named, title) in
        [("configMap", "name", "ConfigMap"), ("secret", "secretName", "Secret"), ("downwardAPI", "", "DownwardAPI")]
    {
        let Some(source) = tree::at(volume, &format!("/{kind}")) else { continue };
        let title = if named.is_empty() {
            title.to_owned()
        } else {
            format!("{title} {:?}", tree::text(source, &format!("/{named}")))
        };
        let mut files = Files::default();
        for item in tree::list(source, "/items") {
            if let Some(clash) = files.add(tree::text(item, "/path"), "") {
                warnings.warn(format!("volume {name:?} ({title}): overlapping paths: {clash}"));
            }
        }
    }
    let mut files = Files::default();
    for source in tree::list(volume, "/projected/sources") {
        if source.as_object().is_none_or(|source| source.values().all(Value::is_null)) {
            warnings.warn(format!("volume {name:?} (Projected) has no sources provided"));
        }
        for (path, title) in projected(source) {
            if let Some(clash) = files.add(path, &title) {
                warnings.warn(format!("volume {name:?} (Projected): overlapping paths: {clash}"));
            }
        }
    }
}

/// The files that one source of a projected volume brings.
fn projected(source: &Value) -> Vec<(&str, String)> {
    let items = |pointer: &str, title: String| -> Vec<(&str, String)> {
        tree::list(source, pointer).iter().map(|item| (tree::text(item, "/path"), title.clone())).collect()
    };
    let quoted = |title: &str, pointer: &str| format!("{title} {:?}", tree::text(source, pointer));
    let mut files = items("/configMap/items", quoted("ConfigMap", "/configMap/name"));
    files.extend(items("/secret/items", quoted("Secret", "/secret/name")));
    files.extend(items("/downwardAPI/items", "DownwardAPI".into()));
    let bundle = match tree::some_text(source, "/clusterTrustBundle/name") {
        Some(name) => format!("ClusterTrustBundle {name:?}"),
        None => quoted("ClusterTrustBundle", "/clusterTrustBundle/signerName"),
    };
    let single = [
        ("/serviceAccountToken/path", "ServiceAccountToken".to_owned()),
        ("/clusterTrustBundle/path", bundle),
        ("/podCertificate/certificateChainPath", "PodCertificate chain".to_owned()),
        ("/podCertificate/keyPath", "PodCertificate key".to_owned()),
        ("/podCertificate/credentialBundlePath", "PodCertificate credential bundle".to_owned()),
    ];
    files.extend(single.into_iter().filter_map(|(at, title)| Some((tree::some_text(source, at)?, title))));
    files
}
