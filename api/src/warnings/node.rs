//! Warnings about deprecated node labels in node selectors, and about obsolete Node fields.

use serde_json::Value;

use super::{Warnings, Write, network};
use crate::names;
use crate::status::Path;
use crate::tree;

static LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#),
    ("beta.kubernetes.io/os", r#"deprecated since v1.14; use "kubernetes.io/os" instead"#),
    (
        "failure-domain.beta.kubernetes.io/region",
        r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#,
    ),
    ("failure-domain.beta.kubernetes.io/zone", r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#),
    ("beta.kubernetes.io/instance-type", r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    ("scheduler.alpha.kubernetes.io/preferAvoidPods", "deprecated since v1.22; use Taints and Tolerations instead"),
    ("node-role.kubernetes.io/master", r#"use "node-role.kubernetes.io/control-plane" instead"#),
];

/// The deprecation message of a label, if it has one.
pub(super) fn deprecated_label(label: &str) -> Option<&'static str> {
    LABELS.iter().find(|(known, _)| *known == label).map(|(_, text)| *text)
}

/// A term of a node selector. Values are checked where validation lets odd ones pass.
pub(super) fn term(term: &Value, check_values: bool, path: &Path, warnings: &mut Warnings) {
    for (index, expression) in tree::list(term, "/matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index);
        let key = tree::text(expression, "/key");
        if let Some(text) = deprecated_label(key) {
            warnings.at(&path.child("key"), format!("{key} is {text}"));
        }
        for (index, value) in tree::list(expression, "/values").iter().filter_map(Value::as_str).enumerate() {
            for text in names::label_value(value).iter().filter(|_| check_values) {
                warnings.at(&path.child("values").index(index), format!("{value} is invalid, {text}"));
            }
        }
    }
}

pub(super) fn node(write: &Write<'_>, warnings: &mut Warnings) {
    if tree::at(write.new, "/spec/configSource").is_some() {
        warnings.warn("spec.configSource: the feature is removed");
    }
    if tree::some_text(write.new, "/spec/externalID").is_some() {
        warnings.warn("spec.externalID: this field is deprecated, and is unused by Kubernetes");
    }
    network::ranges(write.new, "/spec/podCIDRs", &Path::new("spec.podCIDRs"), warnings);
}

pub(super) fn runtime_class(write: &Write<'_>, warnings: &mut Warnings) {
    for (label, _) in tree::entries(write.new, "/scheduling/nodeSelector") {
        if let Some(text) = deprecated_label(label) {
            warnings.warn(format!("scheduling.nodeSelector: {text}"));
        }
    }
}

pub(super) fn storage_class(write: &Write<'_>, warnings: &mut Warnings) {
    for (index, topology) in tree::list(write.new, "/allowedTopologies").iter().enumerate() {
        let path = Path::new("allowedTopologies").index(index).child("matchLabelExpressions");
        for (index, expression) in tree::list(topology, "/matchLabelExpressions").iter().enumerate() {
            if let Some(text) = deprecated_label(tree::text(expression, "/key")) {
                warnings.at(&path.index(index).child("key"), text);
            }
        }
    }
}

pub(super) fn storage_capacity(write: &Write<'_>, warnings: &mut Warnings) {
    let path = Path::new("nodeTopology");
    term(tree::at(write.new, "/nodeTopology").unwrap_or(&Value::Null), false, &path, warnings);
    for (label, _) in tree::entries(write.new, "/nodeTopology/matchLabels") {
        if let Some(text) = deprecated_label(label) {
            warnings.at(&path.child("matchLabels").child(label), text);
        }
    }
}
