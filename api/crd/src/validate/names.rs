//! Validates the names of a CRD. They are DNS labels, except that kinds may have capitals.

use pintle_api::{names, tree};
use serde_json::Value;

use crate::lazy_path::{Errors, LazyPath};

/// Checks the names at `pointer`; those that are missing are fine here.
pub(super) fn check(crd: &Value, pointer: &str, at: &LazyPath<'_>, errors: &mut Errors) {
    let Some(found) = tree::at(crd, pointer) else { return };
    for key in ["plural", "singular", "kind", "listKind"] {
        let name = tree::text(found, &format!("/{key}"));
        let mixed = matches!(key, "kind" | "listKind");
        let wrong = names::dns1035_label(&if mixed { name.to_lowercase() } else { name.to_owned() });
        if !name.is_empty() && !wrong.is_empty() {
            let prefix = if mixed { "may have mixed case, but should otherwise match: " } else { "" };
            errors.invalid(&at.child(key), name, format!("{prefix}{}", wrong.join(",")));
        }
    }
    labels(found, "shortNames", at, errors);
    let kind = tree::text(found, "/kind");
    if !kind.is_empty() && kind == tree::text(found, "/listKind") {
        errors.invalid(&at.child("listKind"), kind, "kind and listKind may not be the same");
    }
    labels(found, "categories", at, errors);
}

fn labels(found: &Value, key: &str, at: &LazyPath<'_>, errors: &mut Errors) {
    let list = found.get(key).and_then(Value::as_array).into_iter().flatten();
    for (index, name) in list.enumerate() {
        let name = name.as_str().unwrap_or_default();
        let wrong = names::dns1035_label(name);
        if !wrong.is_empty() {
            errors.invalid(&at.child(key).index(index), name, wrong.join(","));
        }
    }
}
