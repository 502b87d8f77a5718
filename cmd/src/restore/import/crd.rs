//! kube-apiserver stores CRDs as `v1beta1`, which it no longer serves. Pure.

use serde_json::{Map, Value, json};

/// Fields of the spec that hold for all versions, and their names in a version.
const FOR_ALL_VERSIONS: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a CRD of `v1beta1` to `v1`, and leaves any other object as it is.
pub(super) fn to_v1(object: &mut Value) {
    if object["apiVersion"] != "apiextensions.k8s.io/v1beta1" {
        return;
    }
    object["apiVersion"] = json!("apiextensions.k8s.io/v1");
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if let Some(name) = spec.shift_remove("version") {
        spec.entry("versions").or_insert_with(|| json!([{"name": name, "served": true, "storage": true}]));
    }
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.shift_remove("preserveUnknownFields");
    }
    let common: Vec<(&str, Value)> =
        FOR_ALL_VERSIONS.iter().filter_map(|(old, new)| Some((*new, spec.shift_remove(*old)?))).collect();
    for version in objects_in(spec, "versions") {
        for (name, value) in &common {
            version.entry(*name).or_insert_with(|| value.clone());
        }
        for column in objects_in(version, "additionalPrinterColumns") {
            if let Some(path) = column.shift_remove("JSONPath") {
                column.insert("jsonPath".to_owned(), path);
            }
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let moved = [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")];
        let webhook: Map<String, Value> =
            moved.iter().filter_map(|(old, new)| Some(((*new).to_owned(), conversion.shift_remove(*old)?))).collect();
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), webhook.into());
        }
    }
}

fn objects_in<'a>(
    object: &'a mut Map<String, Value>,
    list: &str,
) -> impl Iterator<Item = &'a mut Map<String, Value>> + use<'a> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_fields_move_into_each_version() {
        let mut crd = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "spec": {
            "version": "v1", "versions": [{"name": "v1"}, {"name": "v2"}], "validation": {"openAPIV3Schema": {}},
            "additionalPrinterColumns": [{"JSONPath": ".x"}], "preserveUnknownFields": false,
            "conversion": {"strategy": "Webhook", "webhookClientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]},
        }});
        to_v1(&mut crd);
        let version = |name| json!({"name": name, "schema": {"openAPIV3Schema": {}}, "additionalPrinterColumns": [{"jsonPath": ".x"}]});
        let webhook = json!({"clientConfig": {"url": "u"}, "conversionReviewVersions": ["v1"]});
        let conversion = json!({"strategy": "Webhook", "webhook": webhook});
        assert_eq!(crd["spec"], json!({"versions": [version("v1"), version("v2")], "conversion": conversion}));
    }
}
