//! Converts custom resources between versions.
//!
//! Without a conversion webhook only `apiVersion` changes ([`rename`]). With one, the server sends [`request`] and
//! passes the response to [`accept`]. A webhook may change anything but the object's identity; of the metadata it may
//! change only labels and annotations.

use pintle_api::limits::ANNOTATIONS_BYTES;
use pintle_api::status::{FieldError, Path, aggregate};
use pintle_api::tree;
use pintle_api::validate::client_config::REVIEW_VERSIONS;
use pintle_api::{kinds, names};
use serde_json::{Value, json};

/// Sets the object's `apiVersion`.
pub fn rename(object: &mut Value, api_version: &str) {
    tree::set(object, "apiVersion", api_version);
}

/// Whether the object already has that version. Only the other objects are sent to the webhook.
pub fn is_at(object: &Value, api_version: &str) -> bool {
    tree::text(object, "/apiVersion") == api_version
}

/// The `ConversionReview` that asks for `objects` in the version `desired`. `webhook` is
/// [`Definition::webhook`](crate::Definition::webhook).
///
/// # Errors
/// The webhook supports no `ConversionReview` version that this server can send.
pub fn request(webhook: &Value, objects: Vec<Value>, desired: &str, uid: &str) -> Result<Value, String> {
    let known = tree::list(webhook, "/conversionReviewVersions").iter().filter_map(Value::as_str);
    let version = known.into_iter().find(|version| REVIEW_VERSIONS.contains(version));
    let version = version.ok_or("no supported conversion review versions")?;
    Ok(json!({
        "kind": "ConversionReview",
        "apiVersion": format!("apiextensions.k8s.io/{version}"),
        "request": {"uid": uid, "desiredAPIVersion": desired, "objects": objects},
        "response": {"uid": "", "convertedObjects": null, "result": {"metadata": {}}},
    }))
}

/// Returns the objects that a webhook converted from `originals`, with their metadata restored. `request` is the result
/// of [`request`].
///
/// # Errors
/// The response is invalid. The message is upstream's; the API request that needed the objects fails with it.
pub fn accept(request: &Value, originals: &[Value], review: Value) -> Result<Vec<Value>, String> {
    let of = originals.first().map(kind_text).unwrap_or_default();
    let converted = converted(request, review).map_err(|why| format!("conversion webhook for {of} failed: {why}"))?;
    if converted.len() != originals.len() {
        let (found, want) = (converted.len(), originals.len());
        return Err(format!("conversion webhook for {of} returned {found} objects, expected {want}"));
    }
    let desired = tree::text(request, "/request/desiredAPIVersion");
    let mut done = Vec::with_capacity(converted.len());
    for (index, (mut object, original)) in converted.into_iter().zip(originals).enumerate() {
        check(&object, original, desired)
            .map_err(|why| format!("conversion webhook for {of} returned invalid object at index {index}: {why}"))?;
        restore_metadata(&mut object, original).map_err(|why| {
            format!("conversion webhook for {of} returned invalid metadata in object at index {index}: {why}")
        })?;
        done.push(object);
    }
    Ok(done)
}

/// `example.com/v1, Kind=Widget`
fn kind_text(object: &Value) -> String {
    format!("{}, Kind={}", tree::text(object, "/apiVersion"), tree::text(object, "/kind"))
}

fn converted(request: &Value, mut review: Value) -> Result<Vec<Value>, String> {
    let is_v1 = tree::text(request, "/apiVersion") == "apiextensions.k8s.io/v1";
    // v1beta1 never required the kind and uid to match.
    if is_v1
        && (tree::text(&review, "/apiVersion"), tree::text(&review, "/kind"))
            != ("apiextensions.k8s.io/v1", "ConversionReview")
    {
        let got = kind_text(&review);
        return Err(format!("expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got {got}"));
    }
    let response = review.get_mut("response").filter(|response| !response.is_null()).ok_or("no response provided")?;
    let (want, got) = (tree::text(request, "/request/uid"), tree::text(response, "/uid"));
    if is_v1 && want != got {
        return Err(format!("expected response.uid={want:?}, got {got:?}"));
    }
    match (tree::text(response, "/result/status"), tree::text(response, "/result/message")) {
        ("Success", _) => {}
        (status, "") => return Err(format!("response.result.status was '{status}', not 'Success'")),
        (_, message) => return Err(message.to_owned()),
    }
    match response.get_mut("convertedObjects").map(Value::take) {
        Some(Value::Array(objects)) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// Checks that the converted object has the desired version and the identity of the original.
fn check(object: &Value, original: &Value, desired: &str) -> Result<(), String> {
    let found = tree::text(object, "/apiVersion");
    if found != desired || kinds::split_api_version(found).is_none() {
        return Err(format!("invalid groupVersion (expected {desired}, received {found})"));
    }
    let (want, found) = (tree::text(original, "/kind"), tree::text(object, "/kind"));
    if want != found {
        return Err(format!("invalid kind (expected {want}, received {found})"));
    }
    for (pointer, what) in [("/metadata/name", "name"), ("/metadata/namespace", "namespace"), ("/metadata/uid", "UID")]
    {
        let (want, found) = (tree::text(original, pointer), tree::text(object, pointer));
        if want != found {
            return Err(format!("must have the same {what}: {want} != {found}"));
        }
    }
    Ok(())
}

/// Restores the original's metadata, except for labels and annotations.
fn restore_metadata(object: &mut Value, original: &Value) -> Result<(), String> {
    let new = object.get("metadata").cloned().ok_or("missing metadata in converted object")?;
    if !new.is_object() {
        return Err(format!("invalid metadata of type {} in converted object", type_of(&new)));
    }
    let mut metadata = original.get("metadata").cloned().unwrap_or_else(|| json!({}));
    for key in ["labels", "annotations"] {
        let Some(field) = new.get(key).filter(|field| !field.is_null()) else {
            tree::remove(&mut metadata, key);
            continue;
        };
        let Some(entries) = field.as_object() else {
            return Err(format!("invalid metadata.{key} of type {} in converted object", type_of(field)));
        };
        if let Some((name, value)) = entries.iter().find(|(_, value)| !value.is_string()) {
            let ty = type_of(value);
            return Err(format!("metadata.{key}[{name}] must be a string, but is {ty} in converted object"));
        }
        let is_changed = metadata.get(key) != Some(field);
        let errors = if is_changed { errors_of(key, entries) } else { Vec::new() };
        if !errors.is_empty() {
            return Err(aggregate(&errors));
        }
        tree::set(&mut metadata, key, field.clone());
    }
    tree::set(object, "metadata", metadata);
    Ok(())
}

fn errors_of(key: &str, entries: &tree::Object) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let path = Path::new("metadata").child(if key == "labels" { "labels" } else { "annotation" });
    let mut size = 0;
    for (name, value) in entries {
        let value = value.as_str().unwrap_or_default();
        size += name.len() + value.len();
        let (wrong_name, wrong_value) = match key {
            "labels" => (names::qualified_name(name), names::label_value(value)),
            _ => (names::qualified_name(&name.to_lowercase()), Vec::new()),
        };
        errors.extend(wrong_name.into_iter().map(|why| FieldError::invalid(&path, name.as_str(), why)));
        errors.extend(wrong_value.into_iter().map(|why| FieldError::invalid(&path, value, why)));
        if errors.len() > crate::limits::ERRORS_MAX {
            return errors;
        }
    }
    if key == "annotations" && size > ANNOTATIONS_BYTES {
        errors.push(FieldError::too_long(&path, ANNOTATIONS_BYTES));
    }
    errors
}

/// Go's name for the type of a decoded JSON value.
fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}
