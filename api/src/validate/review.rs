//! SubjectAccessReviews of all three kinds.

use serde_json::Value;

use super::{Errors, checks};
use crate::status::{FieldError, Path};
use crate::tree;

/// The errors in the metadata and the selectors of an access review.
pub fn access_review(review: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let is_local = review["kind"] == "LocalSubjectAccessReview";
    let is_allowed = |key| key == "managedFields" || (is_local && key == "namespace");
    if tree::entries(review, "/metadata").any(|(key, value)| !is_allowed(key) && !value.is_null()) {
        let text = if is_local { "must be empty except for namespace" } else { "must be empty" };
        errors.push(FieldError::invalid(&Path::new("metadata"), review["metadata"].clone(), text));
    }
    for key in ["fieldSelector", "labelSelector"] {
        let Some(selector) = checks::get(&review["spec"]["resourceAttributes"], key) else { continue };
        let path = Path::new("spec.resourceAttributes").child(key);
        match (tree::some_text(selector, "/rawSelector"), tree::list(selector, "/requirements").is_empty()) {
            (Some(raw), false) => {
                let text = "may not specified at the same time as requirements";
                errors.push(FieldError::invalid(&path.child("rawSelector"), raw, text));
            }
            (None, true) => {
                let text = format!("when {path} is specified, requirements or rawSelector is required");
                errors.push(FieldError::required(&path.child("requirements"), text));
            }
            _ => {}
        }
        for (requirement, path) in checks::items(selector, "requirements", &path) {
            // An unknown operator may be that of a newer server. Authorizers ignore the requirement.
            checks::selector_operator(&mut errors, requirement, &path);
            match key {
                "labelSelector" => checks::label_requirement(&mut errors, requirement, &path),
                _ => drop(checks::required(&mut errors, requirement, "key", &path)),
            }
        }
    }
    errors.found
}
