//! The labels and annotations of a sandbox, and how pintle recognizes its own sandboxes by them. No I/O.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::core::v1::Pod;
use pintle_proto::cri_v1::PodSandbox;

use crate::runtime::label;

/// Bytes of a pod's labels and of its annotations that are passed on. The runtime lists all sandboxes with both in one
/// message, which [`crate::limits::RUNTIME_MESSAGE`] bounds: without a budget a few pods could break that list for all.
const LABEL_BYTES: usize = 8 << 10;
const ANNOTATION_BYTES: usize = 32 << 10;

/// Marks the sandboxes that pintle creates.
const OWNER: &str = "pintle.io/sandbox";
/// A copy of the whole manifest, of no use to a runtime.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The part of a pod's metadata that its sandbox gets.
pub(super) struct Metadata {
    pub(super) labels: HashMap<String, String>,
    pub(super) annotations: HashMap<String, String>,
    /// The keys that did not fit.
    pub(super) omitted: Vec<String>,
}

impl Metadata {
    pub(super) fn of(pod: &Pod) -> Self {
        let mut omitted = Vec::new();
        let mut labels = within(pod.metadata.labels.as_ref(), LABEL_BYTES, &mut omitted);
        labels.insert(OWNER.to_owned(), "true".to_owned());
        let annotations = within(pod.metadata.annotations.as_ref(), ANNOTATION_BYTES, &mut omitted);
        Self { labels, annotations, omitted }
    }
}

/// The smallest entries that fit into `budget`.
fn within(
    entries: Option<&BTreeMap<String, String>>,
    budget: usize,
    omitted: &mut Vec<String>,
) -> HashMap<String, String> {
    let mut entries: Vec<_> = entries.into_iter().flatten().filter(|(key, _)| *key != LAST_APPLIED).collect();
    entries.sort_by_key(|(key, value)| key.len() + value.len());
    let (mut kept, mut used) = (HashMap::new(), 0);
    for (key, value) in entries {
        used += key.len() + value.len();
        if used <= budget {
            kept.insert(key.clone(), value.clone());
        } else {
            omitted.push(key.clone());
        }
    }
    kept
}

/// The creator of a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Creator {
    Pintle,
    /// It looks like those of earlier releases: a pod's uid, and no annotation. A kubelet always adds annotations.
    Unmarked,
    Other,
}

pub(crate) fn creator(sandbox: &PodSandbox) -> Creator {
    if sandbox.labels.contains_key(OWNER) {
        Creator::Pintle
    } else if sandbox.annotations.is_empty() && sandbox.labels.contains_key(label::POD_UID) {
        Creator::Unmarked
    } else {
        Creator::Other
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_largest_annotations_are_left_out() {
        let annotations = json!({ "a": "x".repeat(ANNOTATION_BYTES), "b": "small", LAST_APPLIED: "{}" });
        let pod = serde_json::from_value(json!({ "metadata": { "annotations": annotations } })).expect("pod");
        let metadata = Metadata::of(&pod);
        assert_eq!(metadata.annotations, HashMap::from([("b".to_owned(), "small".to_owned())]));
        assert_eq!(metadata.omitted, ["a"]);
    }
}
