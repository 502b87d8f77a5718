//! The form of a schema's rules (`x-kubernetes-validations`).

use pintle_api::status::FieldError;

use super::props::Props;
use crate::fieldpath;
use crate::lazy_path::{Errors, LazyPath};

const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Checks everything about a rule that needs no compiler.
pub(super) fn check_form(schema: Props<'_>, rule: Props<'_>, at: &LazyPath<'_>, errors: &mut Errors) {
    let (text, message) = (rule.text("rule").trim(), rule.text("message"));
    let has_lines = |text: &str| text.contains(['\n', '\r']);
    if text.is_empty() {
        errors.required(&at.child("rule"), "rule is not specified");
    } else if !message.is_empty() && message.trim().is_empty() {
        errors.invalid(&at.child("message"), message, "must be non-empty if specified");
    } else if has_lines(message.trim()) {
        errors.invalid(&at.child("message"), message, "must not contain line breaks");
    } else if has_lines(text) && message.trim().is_empty() {
        errors.required(&at.child("message"), "message must be specified if rule contains line breaks");
    }
    let expression = rule.text("messageExpression");
    if !expression.is_empty() && expression.trim().is_empty() {
        errors.required(&at.child("messageExpression"), "messageExpression must be non-empty if specified");
    }
    if let Some(reason) =
        rule.get("reason").and_then(serde_json::Value::as_str).filter(|reason| !REASONS.contains(reason))
    {
        errors.push(FieldError::not_supported(&at.child("reason").path(), reason, &REASONS));
    }
    let (path, at) = (rule.text("fieldPath"), at.child("fieldPath"));
    if path.is_empty() {
        return;
    }
    if path.trim().is_empty() {
        errors.invalid(&at, path, "must be non-empty if specified");
    }
    if has_lines(path) {
        errors.invalid(&at, path, "must not contain line breaks");
    }
    if fieldpath::find(schema.0, path, true).is_err() {
        errors.invalid(&at, path, "must be a valid path");
    }
}
