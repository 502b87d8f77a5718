//! StorageVersionMigrations: the resource to migrate, and that the outcome is final.

use serde_json::Value;

use super::{Errors, checks, conditions, spec};
use crate::status::{FieldError, Path};
use crate::{names, tree};

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let (resource, path) = (&object["spec"]["resource"], spec().child("resource"));
    checks::required_name(errors, resource, "resource", &path, names::dns1035_label);
    if let Some(group) = tree::some_text(resource, "/group") {
        checks::invalid(errors, &path.child("group"), group, names::dns_subdomain(group));
    }
}

pub(super) fn status(new: &Value, old: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let version = tree::text(new, "/status/resourceVersion");
    let mut bad_version = |why: &str| errors.push(FieldError::invalid(&path.child("resourceVersion"), version, why));
    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        bad_version("resource version is not well formed");
    }
    if tree::some_text(old, "/status/resourceVersion").is_some_and(|before| before != version) {
        bad_version("field is immutable");
    }
    conditions::list(errors, &new["status"], &path);
    let is = |migration, outcome: &str| {
        tree::list(migration, "/status/conditions").iter().any(|one| one["type"] == outcome && one["status"] == "True")
    };
    for (is_wrong, why) in [
        (
            is(new, "Succeeded") && is(new, "Failed"),
            "Both success and failed conditions cannot be true at the same time",
        ),
        (is(old, "Succeeded") && !is(new, "Succeeded"), "Success condition cannot be set to false once it is true"),
        (is(old, "Failed") && !is(new, "Failed"), "Failed condition cannot be set to false once it is true"),
    ] {
        if is_wrong {
            errors.push(FieldError::invalid(&path.child("conditions"), new["status"]["conditions"].clone(), why));
        }
    }
}
