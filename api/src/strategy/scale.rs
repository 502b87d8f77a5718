//! The `scale` view of kinds with replicas.

use serde_json::{Value, json};

use crate::kinds::Kind;
use crate::meta::{Meta, MetaMut};
use crate::selector::Labels;
use crate::tree;

/// `spec.replicas`, which defaulting has set.
pub fn replicas(object: &Value) -> i64 {
    tree::int(object, "/spec/replicas").unwrap_or_default()
}

/// The `autoscaling/v1` Scale of an object.
pub fn scale_of(kind: &Kind, object: &Value) -> Value {
    let meta = Meta::of(object);
    let custom = kind.rules().and_then(|rules| rules.scale());
    let selector = match (custom, kind.kind()) {
        (Some(pointers), _) => tree::text(object, &pointers.selector).to_owned(),
        (None, "ReplicationController") => Labels::from_map(tree::map(object, "/spec/selector")).to_string(),
        (None, _) => Labels::from_selector(tree::at(object, "/spec/selector"))
            .map(|labels| labels.to_string())
            .unwrap_or_default(),
    };
    let (wanted, current) = match custom {
        Some(pointers) => (tree::int(object, &pointers.wanted), tree::int(object, &pointers.current)),
        None => (Some(replicas(object)), tree::int(object, "/status/replicas")),
    };
    let mut metadata = json!({"name": meta.name(), "namespace": meta.namespace()});
    for key in ["uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = tree::at(object, &format!("/metadata/{key}")) {
            tree::set(&mut metadata, key, value.clone());
        }
    }
    let mut status = json!({"replicas": current.unwrap_or_default()});
    if !selector.is_empty() {
        tree::set(&mut status, "selector", selector);
    }
    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": {"replicas": wanted.unwrap_or_default()},
        "status": status,
    })
}

/// Puts the replicas of `scale` into `object`, and the resourceVersion if the scale names one.
pub fn set_scale(kind: &Kind, object: &mut Value, scale: &Value) {
    let pointer = kind.rules().and_then(|rules| rules.scale()).map_or("/spec/replicas", |pointers| &pointers.wanted);
    let (parents, field) = pointer.rsplit_once('/').unwrap_or_default();
    let parent = parents.split('/').skip(1).try_fold(&mut *object, |at, name| tree::object(at, name));
    if let Some(parent) = parent {
        tree::set(parent, field, replicas(scale));
    }
    if let Ok(version) = Meta::of(scale).resource_version().parse() {
        MetaMut::of(object).set_resource_version(version);
    }
}
