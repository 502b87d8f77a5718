//! Validates a version's deprecation warning, printer columns, subresources and selectable fields.

use std::collections::HashSet;

use pintle_api::status::FieldError;
use pintle_api::tree;
use serde_json::Value;

use crate::fieldpath;
use crate::lazy_path::{Errors, LazyPath};
use crate::limits::SELECTABLE_FIELDS_MAX;

pub(super) fn deprecation(version: &Value, at: &LazyPath<'_>, errors: &mut Errors) {
    let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) else { return };
    if !tree::flag(version, "/deprecated") {
        return errors.invalid(at, warning, "can only be set for deprecated versions");
    }
    if warning.len() > 256 {
        errors.invalid(at, warning, "must be <= 256 characters long");
    }
    if warning.is_empty() {
        errors.invalid(at, warning, "must not be an empty string");
    }
    let printable = |c: char| !c.is_control() && (c == ' ' || !c.is_whitespace());
    if let Some((index, _)) = warning.char_indices().find(|(_, c)| !printable(*c)) {
        let text =
            format!("must only contain printable UTF-8 characters; non-printable character found at index {index}");
        errors.invalid(at, warning, text);
    }
}

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];

pub(super) fn columns(columns: Option<&Value>, at: &LazyPath<'_>, errors: &mut Errors) {
    for (index, column) in columns.and_then(Value::as_array).into_iter().flatten().enumerate() {
        let at = at.index(index);
        let text = |key: &str| column.get(key).and_then(Value::as_str).unwrap_or_default();
        if text("name").is_empty() {
            errors.required(&at.child("name"), "");
        }
        let types = || format!("must be one of {}", COLUMN_TYPES.join(","));
        match text("type") {
            "" => errors.required(&at.child("type"), types()),
            ty if !COLUMN_TYPES.contains(&ty) => errors.invalid(&at.child("type"), ty, types()),
            _ => {}
        }
        let format = text("format");
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
            errors.invalid(&at.child("format"), format, format!("must be one of {}", COLUMN_FORMATS.join(",")));
        }
        path(text("jsonPath"), &[], "", &at.child("JSONPath"), errors);
    }
}

/// A simple path, which must begin with one of `under` if there are any.
fn path(path: &str, under: &[&str], where_to: &str, at: &LazyPath<'_>, errors: &mut Errors) {
    if path.is_empty() {
        errors.required(at, "");
    } else if !path.starts_with('.') {
        errors.invalid(at, path, "must be a simple json path starting with .");
    } else if !under.is_empty() && !under.iter().any(|prefix| path.starts_with(prefix)) {
        errors.invalid(at, path, format!("should be a json path under {where_to}"));
    }
}

pub(super) fn subresources(subresources: Option<&Value>, at: &LazyPath<'_>, errors: &mut Errors) {
    let Some(scale) = subresources.and_then(|found| tree::at(found, "/scale")) else { return };
    let at = at.child("scale");
    let text = |key: &str| scale.get(key).and_then(Value::as_str).unwrap_or_default();
    path(text("specReplicasPath"), &[".spec."], ".spec", &at.child("specReplicasPath"), errors);
    path(text("statusReplicasPath"), &[".status."], ".status", &at.child("statusReplicasPath"), errors);
    if !text("labelSelectorPath").is_empty() {
        let at = at.child("labelSelectorPath");
        path(text("labelSelectorPath"), &[".spec.", ".status."], "either .spec or .status", &at, errors);
    }
}

/// Validates the selectable fields of `schema`. `many` allows more than the limit.
pub(super) fn fields(fields: &[Value], schema: &Value, many: bool, at: &LazyPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (index, field) in fields.iter().enumerate() {
        let (path, at) = (tree::text(field, "/jsonPath"), at.index(index));
        let at = at.child("jsonPath");
        if path.is_empty() {
            errors.required(&at, "");
            continue;
        }
        let found = match fieldpath::find(schema, path, false) {
            Ok(found) => found,
            Err(error) => {
                errors.invalid(&at, path, format!("is an invalid path: {error}"));
                continue;
            }
        };
        if found.names.first().is_some_and(|name| name == "metadata") {
            errors.invalid(&at, path, "must not point to fields in metadata");
        }
        if !matches!(tree::text(found.schema, "/type"), "string" | "boolean" | "integer") {
            let text = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            errors.invalid(&at, path, text);
        }
        if !seen.insert(found.path) {
            errors.push(FieldError::duplicate(&at.path(), path));
        }
    }
    if seen.len() > SELECTABLE_FIELDS_MAX && !many {
        errors.push(FieldError::too_many(&at.path(), seen.len(), SELECTABLE_FIELDS_MAX));
    }
}
