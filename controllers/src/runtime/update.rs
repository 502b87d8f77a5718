//! Writes the difference between two states of an object as a merge patch.
//!
//! A typed object lacks the fields that are newer than its struct, so replacing the stored object with it would remove
//! them. A list that changes is still sent whole.

use std::fmt::Debug;

use kube::api::{Patch, PatchParams};
use kube::{Api, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Changes the stored object from `old` to `new`. Conflicts unless it still has the resourceVersion of `old`.
pub(crate) async fn update<K>(api: &Api<K>, old: &K, new: &K) -> Result<K, kube::Error>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    update_with(api, &PatchParams::default(), old, new).await
}

/// Like [`update`], with options such as a dry run.
pub(crate) async fn update_with<K>(api: &Api<K>, params: &PatchParams, old: &K, new: &K) -> Result<K, kube::Error>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    api.patch(name(old), params, &patch(old, new)?).await
}

/// Like [`update`], through the `status` subresource.
pub(crate) async fn update_status<K>(api: &Api<K>, old: &K, new: &K) -> Result<K, kube::Error>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    update_subresource(api, name(old), "status", old, new).await
}

/// Like [`update`], through a subresource. `name` is the object's segment of the URL path.
pub(crate) async fn update_subresource<K>(
    api: &Api<K>,
    name: &str,
    subresource: &str,
    old: &K,
    new: &K,
) -> Result<K, kube::Error>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    api.patch_subresource(subresource, name, &PatchParams::default(), &patch(old, new)?).await
}

fn name<K: Resource>(object: &K) -> &str {
    object.meta().name.as_deref().unwrap_or_default()
}

fn patch<K: Resource + Serialize>(old: &K, new: &K) -> Result<Patch<Value>, kube::Error> {
    let patch = serde_json::to_vec(old).and_then(|before| {
        let after = serde_json::to_vec(new)?;
        conditional_difference(&before, &after, old.meta().resource_version.as_deref())
    });
    patch.map(Patch::Merge).map_err(kube::Error::SerdeError)
}

fn conditional_difference(old: &[u8], new: &[u8], version: Option<&str>) -> serde_json::Result<Value> {
    let mut patch = Value::Object(difference(serde_json::from_slice(old)?, serde_json::from_slice(new)?));
    if let Some(version) = version {
        patch["metadata"]["resourceVersion"] = version.into();
    }
    Ok(patch)
}

fn difference(mut old: Map<String, Value>, new: Map<String, Value>) -> Map<String, Value> {
    let mut patch = Map::new();
    for (name, after) in new {
        let change = match (old.swap_remove(&name), after) {
            (Some(before), after) if before == after => continue,
            (Some(Value::Object(before)), Value::Object(after)) => Value::Object(difference(before, after)),
            (_, after) => after,
        };
        patch.insert(name, change);
    }

    for (removed, _) in old {
        patch.insert(removed, Value::Null);
    }
    patch
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use serde_json::json;

    use super::*;

    /// Applies `change` to the typed form of `stored`, and returns what the server would store.
    fn updated(stored: &Value, change: impl FnOnce(&mut ReplicaSet)) -> Value {
        let old: ReplicaSet = serde_json::from_value(stored.clone()).expect("a ReplicaSet");
        let mut new = old.clone();
        change(&mut new);
        let Ok(Patch::Merge(patch)) = patch(&old, &new) else { panic!("no merge patch") };
        assert_eq!(patch["metadata"]["resourceVersion"], "7");
        pintle_api::patch::merge(stored.clone(), &patch).expect("a valid patch")
    }

    fn stored() -> Value {
        let template = json!({"spec": {"containers": [{"name": "c", "newer": 1}], "newer": 2}});
        let metadata = json!({"name": "a", "resourceVersion": "7", "annotations": {"a": "1", "b": "2"}});
        json!({"metadata": metadata, "spec": {"replicas": 1, "minReadySeconds": 5, "selector": {}, "template": template}})
    }

    #[test]
    fn fields_that_the_struct_lacks_stay() {
        let mut expected = stored();
        expected["spec"]["replicas"] = json!(0);
        assert_eq!(updated(&stored(), |set| set.spec.get_or_insert_default().replicas = Some(0)), expected);
    }

    #[test]
    fn cleared_fields_and_map_entries_are_removed() {
        let result = updated(&stored(), |set| {
            set.spec.get_or_insert_default().min_ready_seconds = None;
            set.metadata.annotations =
                Some([("b".to_owned(), "2".to_owned()), ("c".to_owned(), "3".to_owned())].into());
        });
        assert_eq!(result["spec"].get("minReadySeconds"), None);
        assert_eq!(result["metadata"]["annotations"], json!({"b": "2", "c": "3"}));
    }

    #[test]
    fn no_change_still_has_the_precondition() {
        assert_eq!(updated(&stored(), |_| ()), stored());
    }
}
