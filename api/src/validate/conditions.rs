//! The standard `Condition` of `meta/v1`.

use serde_json::Value;

use super::{Errors, checks};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

const REASON: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// The field `conditions` of a status.
pub(super) fn list(errors: &mut Errors, status: &Value, path: &Path) {
    let types = checks::list(status, "conditions").iter().map(|one| tree::text(one, "/type"));
    checks::unique(errors, types, |index| path.child("conditions").index(index));
    for (one, path) in checks::items(status, "conditions", path) {
        condition(errors, one, &path);
    }
}

fn condition(errors: &mut Errors, condition: &Value, path: &Path) {
    let [of, status, reason, message] = ["/type", "/status", "/reason", "/message"].map(|at| tree::text(condition, at));
    checks::invalid(errors, &path.child("type"), of, names::qualified_name(of));
    let statuses = ["False", "True", "Unknown"];
    if !statuses.contains(&status) {
        errors.push(FieldError::not_supported(&path.child("status"), status, &statuses));
    }
    if let Some(generation @ ..0) = tree::int(condition, "/observedGeneration") {
        let text = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(&path.child("observedGeneration"), generation, text));
    }
    checks::required(errors, condition, "lastTransitionTime", path);
    if checks::required(errors, condition, "reason", path).is_some() && !is_reason(reason) {
        errors.push(FieldError::invalid(&path.child("reason"), reason, REASON));
    }
    for (key, text, max) in [("reason", reason, REASON_BYTES_MAX), ("message", message, MESSAGE_BYTES_MAX)] {
        if text.len() > max {
            errors.push(FieldError::too_long(&path.child(key), max));
        }
    }
}

fn is_reason(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && !text.ends_with([',', ':'])
        && text.chars().all(|one| one.is_ascii_alphanumeric() || "_,:".contains(one))
}
