//! The part of any object that the garbage collector reads.
//!
//! It parses no timestamps. The API stores some that `ObjectMeta` rejects, and one such object would fail the list of
//! its whole kind.

use std::borrow::Cow;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use kube::core::{ApiResource, DynamicResourceScope};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Metadata {
    /// Has only the [`Fields`]. Its `deletion_timestamp` says whether the object is terminating, but not since when.
    #[serde(deserialize_with = "read_fields")]
    pub metadata: ObjectMeta,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    namespace: Option<String>,
    name: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    owner_references: Option<Vec<OwnerReference>>,
    finalizers: Option<Vec<String>>,
    deletion_timestamp: Option<IgnoredAny>,
}

fn read_fields<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    let fields = Fields::deserialize(deserializer)?;
    Ok(ObjectMeta {
        namespace: fields.namespace,
        name: fields.name,
        uid: fields.uid,
        resource_version: fields.resource_version,
        owner_references: fields.owner_references,
        finalizers: fields.finalizers,
        deletion_timestamp: fields.deletion_timestamp.map(|_| Time(Timestamp::UNIX_EPOCH)),
        ..ObjectMeta::default()
    })
}

impl kube::Resource for Metadata {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn metadata_api() -> bool {
        true
    }

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn timestamps_out_of_range_decode() {
        let is_terminating = |deletion: Value| {
            let metadata = json!({"deletionTimestamp": deletion, "managedFields": [{"time": "9999-12-31T23:59:59Z"}]});
            let object: Metadata = serde_json::from_value(json!({"metadata": metadata})).expect("metadata");
            object.metadata.deletion_timestamp.is_some()
        };

        assert!(is_terminating(json!("9999-12-31T23:59:59Z")));
        assert!(!is_terminating(Value::Null));
    }
}
