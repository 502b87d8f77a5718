//! Decodes an object without the fields that its struct rejects, such as times that an earlier release accepted.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use pintle_api::codec;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::decode;

/// Internal. A `K` without the fields that do not decode. With `Api<Lenient<K>>`, one such field fails neither a list
/// nor the response to a write. It cannot be serialized, because an update would remove those fields.
#[derive(Clone, Debug)]
pub struct Lenient<K>(pub K);

impl<'de, K: DeserializeOwned> Deserialize<'de> for Lenient<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let decoded = decode(json.get()).or_else(|error| {
            let pruned = prune(json.get(), &|part| decode::<K>(part).is_ok()).ok_or(error)?;
            decode(&pruned)
        });
        decoded.map(Self).map_err(D::Error::custom)
    }
}

impl<K: Resource> Resource for Lenient<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn api_version(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::api_version(dynamic)
    }

    fn plural(dynamic: &K::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

/// Removes the smallest parts of `json` that `decodes` rejects. Each part is tried in an otherwise empty object, so a
/// struct that has a required field is removed as a whole.
pub(crate) fn prune(json: &str, decodes: &dyn Fn(&str) -> bool) -> Option<String> {
    let mut object = codec::parse_untrusted(json.as_bytes()).ok()?;
    prune_value(&mut object, &|part| decodes(&part.to_string())).then(|| object.to_string())
}

/// Returns false if nothing of `value` can stay. `fits` tries another value in its place.
fn prune_value(value: &mut Value, fits: &dyn Fn(&Value) -> bool) -> bool {
    if fits(value) {
        return true;
    }
    match value {
        Value::Object(map) if fits(&json!({})) => {
            map.retain(|name, member| prune_value(member, &|part| fits(&json!({name: part}))));
        }
        Value::Array(list) if fits(&json!([])) => {
            list.retain_mut(|element| prune_value(element, &|part| fits(&json!([part]))));
        }
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::core::ObjectList;

    use super::*;

    #[test]
    fn a_list_loses_only_the_fields_that_do_not_decode() {
        let metadata = json!({"name": "a", "creationTimestamp": "never", "finalizers": ["x", {"y": 1}, "z"]});
        let list = json!({"items": [{"metadata": metadata, "data": {"k": "v", "l": []}}, {"metadata": {"name": "b"}}]});
        let list: ObjectList<Lenient<ConfigMap>> = decode(&list.to_string()).expect("a list");

        assert_eq!(json!(list.items[0].0.metadata), json!({"name": "a", "finalizers": ["x", "z"]}));
        assert_eq!(json!(list.items[0].0.data), json!({"k": "v"}));
        assert_eq!(list.items[1].meta().name.as_deref(), Some("b"));
    }
}
