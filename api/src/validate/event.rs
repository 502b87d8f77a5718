//! Events. Both API groups store the same object, and errors name its fields in the core group.

use serde_json::Value;

use super::{Errors, checks};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const NOTE_BYTES_MAX: usize = 1024;
/// Of the reporting instance, the action and the reason.
const WORD_BYTES_MAX: usize = 128;
/// The fields of `events.k8s.io` that only the core group may set, with their names there.
const DEPRECATED: [(&str, &str); 4] = [
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
    ("deprecatedSource", "source"),
];

pub(super) fn core(event: &Value, errors: &mut Errors) {
    common(errors, event, ["involvedObject", "reportingComponent", "message"]);
}

pub(super) fn object(event: &Value, errors: &mut Errors) {
    common(errors, event, ["regarding", "reportingController", "note"]);
    let Some(series) = checks::get(event, "series") else { return };
    if tree::int(series, "/count").unwrap_or(0) < 2 {
        errors.push(FieldError::invalid(&Path::new("series.count"), "", "should be at least 2"));
    }
    checks::required(errors, series, "lastObservedTime", &Path::new("series"));
}

/// The three names are those of the fields that differ between the groups.
fn common(errors: &mut Errors, event: &Value, [subject, controller, note]: [&str; 3]) {
    let (root, namespace) = (Path::default(), Meta::of(event).namespace());
    let (about, has_time) = (tree::text(&event[subject], "/namespace"), checks::get(event, "eventTime").is_some());
    let is_in_place = match about {
        "" => namespace == "default" || (has_time && namespace == "kube-system"),
        about => has_time || about == namespace,
    };
    if !is_in_place {
        errors.push(FieldError::invalid(
            &Path::new("involvedObject.namespace"),
            about,
            "does not match event.namespace",
        ));
    }
    if !has_time {
        return;
    }
    checks::required_name(errors, event, controller, &root, names::qualified_name);
    let mut limit = |shown: &str, text: &str, max: usize| {
        if text.len() > max {
            errors.push(FieldError::invalid(&Path::new(shown), "", format!("can have at most {max} characters")));
        }
    };
    limit("message", checks::string(event, note).unwrap_or_default(), NOTE_BYTES_MAX);
    let words = ["reportingInstance", "action", "reason"];
    for key in words {
        limit(key, checks::string(event, key).unwrap_or_default(), WORD_BYTES_MAX);
    }
    for key in words {
        checks::required(errors, event, key, &root);
    }
}

pub(super) fn create(event: &Value, errors: &mut Errors) {
    checks::required(errors, event, "eventTime", &Path::default());
    let kind = tree::text(event, "/type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.push(FieldError::invalid(&Path::new("type"), "", format!("has invalid value: {kind}")));
    }
    for (_, shown) in DEPRECATED.iter().filter(|(key, _)| !tree::same(event.get(key), None)) {
        errors.push(FieldError::invalid(&Path::new(*shown), "", "needs to be unset"));
    }
}

/// Only the series of an Event changes.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let same_name = ["reason", "type", "eventTime", "action", "related", "reportingController", "reportingInstance"];
    let renamed = [("regarding", "involvedObject"), ("note", "message")].into_iter().chain(DEPRECATED);
    for (key, shown) in renamed.chain(same_name.map(|key| (key, key))).filter(|(key, _)| new[key] != old[key]) {
        errors.push(FieldError::immutable(&Path::new(shown), new[key].clone()));
    }
}
