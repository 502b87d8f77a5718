//! APIServices. The name must match group and version; a local one may have no TLS settings.

use serde_json::Value;

use super::{Errors, checks, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const GROUP_PRIORITY_MAX: i64 = 20_000;
const VERSION_PRIORITY_MAX: i64 = 1000;

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let path = spec();
    let (name, group) = (tree::text(object, "/metadata/name"), tree::text(object, "/spec/group"));
    let version = tree::text(object, "/spec/version");
    let wanted = format!("{version}.{group}");
    if !name.is_empty() && name != wanted {
        let why = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
        errors.push(FieldError::invalid(&Path::new("metadata").child("name"), name, why));
    }
    if !group.is_empty() {
        checks::invalid(errors, &path.child("group"), group, names::dns_subdomain(group));
    } else if version != "v1" {
        let why = "only v1 may have an empty group and it better be legacy kube";
        errors.push(FieldError::required(&path.child("group"), why));
    }
    checks::invalid(errors, &path.child("version"), version, names::dns1035_label(version));
    for (key, max) in [("groupPriorityMinimum", GROUP_PRIORITY_MAX), ("versionPriority", VERSION_PRIORITY_MAX)] {
        let priority = tree::int(object, &format!("/spec/{key}")).unwrap_or(0);
        if !(1..=max).contains(&priority) {
            let why = format!("must be positive and less than {max}");
            errors.push(FieldError::invalid(&path.child(key), priority, why));
        }
    }
    trust(&object["spec"], &path, errors);
}

fn trust(spec: &Value, path: &Path, errors: &mut Errors) {
    let bundle = tree::text(spec, "/caBundle");
    let is_insecure = tree::flag(spec, "/insecureSkipTLSVerify");
    let insecure = path.child("insecureSkipTLSVerify");
    let Some(service) = spec.get("service").filter(|service| service.is_object()) else {
        if !bundle.is_empty() {
            let size = format!("{} bytes", bundle.trim_end_matches('=').len() * 3 / 4);
            let why = "local APIServices may not have a caBundle";
            errors.push(FieldError::invalid(&path.child("caBundle"), size, why));
        }
        if is_insecure {
            errors.push(FieldError::invalid(&insecure, true, "local APIServices may not have insecureSkipTLSVerify"));
        }
        return;
    };
    let at = path.child("service");
    checks::required(errors, service, "namespace", &at);
    checks::required(errors, service, "name", &at);
    let port = tree::int(service, "/port").unwrap_or(0);
    if !(1..=65535).contains(&port) {
        let why = format!("port is not valid: {}", checks::range_text(1, 65535));
        errors.push(FieldError::invalid(&at.child("port"), port, why));
    }
    if is_insecure && !bundle.is_empty() {
        errors.push(FieldError::invalid(&insecure, true, "may not be true if caBundle is present"));
    }
}

pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status").child("conditions");
    for (index, condition) in tree::list(new, "/status/conditions").iter().enumerate() {
        let status = tree::text(condition, "/status");
        let known = ["True", "False", "Unknown"];
        if !known.contains(&status) {
            errors.push(FieldError::not_supported(&path.index(index).child("status"), status, &known));
        }
    }
}
