//! Computes the owner references and `managedFields` of a recreated object. Pure.
//!
//! Neither can be sent with the create: the owners may not exist yet, and a create gives all fields to its writer. Until
//! they are restored, the object has the field manager [`MANAGER`], by which a later run knows that work is left.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::plan::{Old, items, text};

pub(super) const MANAGER: &str = "pintle-restore";

/// The UID that each old object, and each owner outside the namespace, has now.
pub(super) type Uids = HashMap<String, String>;

pub(super) fn is_unfinished(live: &Value) -> bool {
    items(&live["metadata"]["managedFields"]).iter().any(|entry| entry["manager"] == MANAGER)
}

/// Adds the old owners, with their current UIDs, to those in `present`. Missing owners are left out, because they would
/// get the object garbage collected.
pub(super) fn owners(old: &Old, present: &[Value], uids: &Uids) -> Vec<Value> {
    let is_controller = |owner: &Value| owner["controller"] == true;

    let mut owners = present.to_vec();
    for owner in old.owners() {
        let Some(uid) = uids.get(text(&owner["uid"])) else { continue };
        let is_present = owners.iter().any(|other| other["uid"] == *uid);
        let is_second_controller = is_controller(owner) && owners.iter().any(is_controller);
        if !is_present && !is_second_controller {
            let mut owner = owner.clone();
            owner["uid"] = json!(uid);
            owners.push(owner);
        }
    }
    owners
}

/// The references to the Jobs that a CronJob was running, with their current UIDs. Missing Jobs are left out.
pub(super) fn active_jobs(old: &Old, uids: &Uids) -> Vec<Value> {
    let current = |job: &Value| {
        let uid = uids.get(text(&job["uid"]))?;
        Some(
            json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": job["namespace"], "name": job["name"], "uid": uid}),
        )
    };
    old.active_jobs().iter().filter_map(current).collect()
}

/// The old field managers, and those that have written the object since it was recreated.
pub(super) fn managed_fields(old: &Old, live: &Value, uids: &Uids) -> Vec<Value> {
    let mut entries = items(&old.object["metadata"]["managedFields"]).to_vec();
    // A status with its own subresource is not restored.
    entries.retain(|entry| entry["subresource"] != "status" && entry["manager"] != MANAGER);
    for entry in &mut entries {
        rename_owners(entry, uids);
    }

    for entry in items(&live["metadata"]["managedFields"]).iter().filter(|entry| entry["manager"] != MANAGER) {
        let is_same =
            |other: &Value| ["manager", "operation", "subresource"].iter().all(|key| other[key] == entry[key]);
        match entries.iter().position(is_same) {
            // An apply states all fields of its manager.
            Some(at) if entry["operation"] == "Apply" => entries[at] = entry.clone(),
            Some(_) => (),
            None => entries.push(entry.clone()),
        }
    }

    // One empty entry clears the list.
    if entries.is_empty() { vec![json!({})] } else { entries }
}

/// The fields of an owner reference are keyed by the owner's UID.
fn rename_owners(entry: &mut Value, uids: &Uids) {
    let owners = entry.pointer_mut("/fieldsV1/f:metadata/f:ownerReferences").and_then(Value::as_object_mut);
    let Some(owners) = owners else { return };

    for (key, fields) in std::mem::take(owners) {
        let old_uid = key.strip_prefix(r#"k:{"uid":""#).and_then(|rest| rest.strip_suffix(r#""}"#));
        let renamed = old_uid.and_then(|uid| uids.get(uid)).map(|uid| format!(r#"k:{{"uid":"{uid}"}}"#));
        owners.insert(renamed.unwrap_or(key), fields);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn old(metadata: Value) -> Old {
        Old { resource: "secrets".to_owned(), object: json!({"metadata": metadata}) }
    }

    fn uids() -> Uids {
        Uids::from([("old".to_owned(), "new".to_owned())])
    }

    #[test]
    fn owners_get_current_uids_and_do_not_displace_another_controller() {
        let old = old(json!({"ownerReferences": [{"uid": "old", "controller": true}, {"uid": "gone"}]}));
        let restored = [json!({"uid": "new", "controller": true})];
        let adopted = [json!({"uid": "other", "controller": true})];

        assert_eq!(owners(&old, &[], &uids()), restored);
        assert_eq!(owners(&old, &restored, &uids()), restored);
        assert_eq!(owners(&old, &adopted, &uids()), adopted);
    }

    #[test]
    fn old_managers_replace_the_restore_and_later_ones_stay() {
        let owning = |uid: &str| json!({"f:metadata": {"f:ownerReferences": {format!(r#"k:{{"uid":"{uid}"}}"#): {}}}});
        let helm = |uid| json!({"manager": "helm", "operation": "Apply", "fieldsV1": owning(uid)});
        let status = json!({"manager": "operator", "operation": "Update", "subresource": "status"});
        let edit = json!({"manager": "kubectl-edit", "operation": "Update"});
        let live = json!({"metadata": {"managedFields": [{"manager": MANAGER}, edit]}});

        assert!(is_unfinished(&live));
        let old = old(json!({"managedFields": [helm("old"), status]}));
        assert_eq!(managed_fields(&old, &live, &uids()), [helm("new"), edit]);
    }

    #[test]
    fn object_without_managers_gets_none() {
        let live = json!({"metadata": {"managedFields": [{"manager": MANAGER}]}});
        assert_eq!(managed_fields(&old(json!({})), &live, &uids()), [json!({})]);
    }
}
