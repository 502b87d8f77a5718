//! The status fields that are serialized even when they are zero, such as `replicas` of a StatefulSet.
//!
//! Generated clients, the official one for Python among them, reject an object that lacks a required one. Decoding a
//! request adds them; this module is for a status that the server builds or reads from the store.

use serde_json::Value;

use super::settle;
use crate::kinds::Kind;
use crate::tree;

fn zeros(kind: &Kind) -> impl Iterator<Item = (&'static str, Value)> {
    let status = kind.has_status().then(|| kind.schema()?.field("status")?.message()).flatten();
    let scalars = status.into_iter().flat_map(|status| status.flat()).filter(|field| field.message().is_none());
    scalars.filter_map(|field| Some((field.json, settle::zero(field)?)))
}

/// Whether the status of `kind` has fields that are never omitted.
pub fn has_mandatory_status(kind: &Kind) -> bool {
    zeros(kind).next().is_some()
}

/// Adds the mandatory status fields that `object` lacks, as zeros. Returns whether it added any.
pub fn complete_status(kind: &Kind, object: &mut Value) -> bool {
    let mut changed = false;
    for (name, zero) in zeros(kind) {
        if let Some(status) = tree::object(object, "status").filter(|status| status.get(name).is_none()) {
            tree::set(status, name, zero);
            changed = true;
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::codec::{from_storage, to_storage};
    use crate::kinds::{self, KINDS};
    use crate::strategy::prepare_for_create;

    #[test]
    fn a_new_object_of_any_kind_has_its_required_status_fields() {
        let mut checked = 0;
        for kind in KINDS.iter().filter(|kind| kind.is_stored() && kind.has_status()) {
            let mut object = json!({"metadata": {"name": "a"}});
            prepare_for_create(kind, &mut object);
            let served = from_storage(kind, to_storage(kind, object));
            let status = kind.schema().and_then(|message| message.field("status")?.message()).expect("a status");
            for field in status.flat().filter(|field| field.required && field.message().is_none()) {
                let value = &served["status"][field.json];
                assert!(*value == 0 || *value == false, "{kind}: status.{} is {value}", field.json);
                checked += 1;
            }
        }
        assert!(checked >= 11, "{checked}");
    }

    #[test]
    fn existing_counts_are_kept() {
        let kind = kinds::by_gvk("apps", "v1", "StatefulSet").expect("served");
        let mut object = json!({"status": {"replicas": 3}});
        assert!(complete_status(kind, &mut object));
        assert_eq!(object, json!({"status": {"replicas": 3, "availableReplicas": 0}}));
        assert!(!complete_status(kind, &mut object));
        assert!(!has_mandatory_status(kinds::by_gvk("", "v1", "Pod").expect("served")));
    }
}
