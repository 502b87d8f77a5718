//! Environment variables, where their values come from, and references to fields of the pod.

use std::collections::HashMap;

use serde_json::Value;

use super::{Errors, checks};
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

/// Fields of the pod that a variable may show.
static ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Fields of the pod that a file of a volume may show.
pub(super) static VOLUME_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

/// Other valid pod fields, which get a different error than unknown ones.
static POD_FIELDS: [&str; 3] = ["spec.restartPolicy", "spec.schedulerName", "status.phase"];

static CONTAINER_RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

static SOURCES: [&str; 5] = ["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"];

static BYTE_DIVISORS: [&str; 13] = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// `volumes` are those of the pod, by name.
pub(super) fn variables(errors: &mut Errors, container: &Value, path: &Path, volumes: &HashMap<&str, &Value>) {
    for (index, variable) in tree::list(container, "/env").iter().enumerate() {
        let path = path.child("env").index(index);
        if let Some(name) = checks::required(errors, variable, "name", &path) {
            checks::invalid(errors, &path.child("name"), name, names::env_name(name));
        }
        if let Some(source) = tree::at(variable, "/valueFrom") {
            value_from(errors, source, tree::text(variable, "/value"), &path.child("valueFrom"));
        }
        if let Some(name) = tree::some_text(variable, "/valueFrom/fileKeyRef/volumeName") {
            let path = path.child("valueFrom.fileKeyRef.volumeName");
            match volumes.get(name) {
                None => errors.push(FieldError::not_found(&path, name)),
                Some(volume) if volume["emptyDir"].is_object() => {}
                Some(_) => errors.push(FieldError::invalid(&path, name, "referenced volume must be of type emptyDir")),
            }
        }
    }
    for (index, source) in tree::list(container, "/envFrom").iter().enumerate() {
        env_from(errors, source, &path.child("envFrom"), index);
    }
}

fn value_from(errors: &mut Errors, source: &Value, value: &str, path: &Path) {
    let mut count = 0;
    for name in SOURCES {
        let Some(reference) = source.get(name).filter(|reference| !reference.is_null()) else { continue };
        count += 1;
        let path = path.child(name);
        match name {
            "fieldRef" => field_reference(errors, reference, &ENV_FIELDS, &path),
            "resourceFieldRef" => resource_reference(errors, reference, false, &path),
            "fileKeyRef" => {
                checks::required_name(errors, reference, "key", &path, names::env_name);
                checks::required_name(errors, reference, "volumeName", &path, names::dns_label);
                if let Some(file) = checks::required(errors, reference, "path", &path) {
                    checks::no_backsteps(errors, file, &path.child("path"));
                }
            }
            _ => key_reference(errors, reference, &path),
        }
    }
    if count == 0 {
        let text =
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`";
        errors.push(FieldError::invalid(path, "", text));
    } else if !value.is_empty() {
        errors.push(FieldError::invalid(path, "", "may not be specified when `value` is not empty"));
    } else if count > 1 {
        errors.push(FieldError::invalid(path, "", "may not have more than one field specified at a time"));
    }
}

fn env_from(errors: &mut Errors, source: &Value, list: &Path, index: usize) {
    let path = list.index(index);
    if let Some(prefix) = tree::some_text(source, "/prefix") {
        checks::invalid(errors, &path.child("prefix"), prefix, names::env_name(prefix));
    }
    let mut count = 0;
    for name in ["configMapRef", "secretRef"] {
        let Some(reference) = source.get(name).filter(|reference| !reference.is_null()) else { continue };
        count += 1;
        checks::required_name(errors, reference, "name", &path.child(name), |name| {
            names::Rule::Subdomain.check(name, true)
        });
    }
    match count {
        0 => errors.push(FieldError::invalid(list, "", "must specify one of: `configMapRef` or `secretRef`")),
        1 => {}
        _ => errors.push(FieldError::invalid(list, "", "may not have more than one field specified at a time")),
    }
}

fn key_reference(errors: &mut Errors, reference: &Value, path: &Path) {
    checks::required_name(errors, reference, "name", path, names::dns_subdomain);
    if let Some(key) = checks::required(errors, reference, "key", path) {
        checks::invalid(errors, &path.child("key"), key, names::config_key(key));
    }
}

/// A `fieldRef` to one of `allowed`, or to one label or annotation (`metadata.labels['x']`).
pub(super) fn field_reference(errors: &mut Errors, reference: &Value, allowed: &[&str], path: &Path) {
    let Some(version) = checks::required(errors, reference, "apiVersion", path) else { return };
    let Some(field) = checks::required(errors, reference, "fieldPath", path) else { return };
    let is_known = ENV_FIELDS.contains(&field) || VOLUME_FIELDS.contains(&field) || POD_FIELDS.contains(&field);
    let problem = match subscript(field) {
        _ if version != "v1" => format!("unsupported pod version: {version}"),
        Some(("metadata.annotations", key)) => {
            return checks::invalid(errors, path, key, names::qualified_name(&key.to_lowercase()));
        }
        Some(("metadata.labels", key)) => return checks::invalid(errors, path, key, names::qualified_name(key)),
        Some(_) => format!("field label does not support subscript: {field}"),
        None if is_known => return checks::one_of(errors, field, &path.child("fieldPath"), allowed),
        None => format!("field label not supported: {field}"),
    };
    errors.push(FieldError::invalid(&path.child("fieldPath"), field, format!("error converting fieldPath: {problem}")));
}

/// `metadata.labels['x']` as map and key.
fn subscript(field: &str) -> Option<(&str, &str)> {
    let (map, rest) = field.strip_suffix("']")?.split_once("['")?;
    Some((map, rest))
}

/// A `resourceFieldRef`; files must name the container.
pub(super) fn resource_reference(errors: &mut Errors, reference: &Value, in_volume: bool, path: &Path) {
    if in_volume {
        checks::required(errors, reference, "containerName", path);
    }
    let Some(resource) = checks::required(errors, reference, "resource", path) else { return };
    let huge_pages = ["limits.hugepages-", "requests.hugepages-"].iter().any(|prefix| resource.starts_with(prefix));
    if !CONTAINER_RESOURCES.contains(&resource) && !huge_pages {
        errors.push(FieldError::not_supported(&path.child("resource"), resource, &CONTAINER_RESOURCES));
    }
    let divisor = Quantity::from_value(&reference["divisor"]).ok().filter(|divisor| !divisor.is_zero());
    let Some(divisor) = divisor.map(|divisor| divisor.to_string()) else { return };
    let text = match resource.split_once('.').map_or("", |(_, name)| name) {
        "cpu" if matches!(divisor.as_str(), "1m" | "1") => return,
        "cpu" => "only divisor's values 1m and 1 are supported with the cpu resource".to_owned(),
        _ if BYTE_DIVISORS.contains(&divisor.as_str()) => return,
        name => format!("only divisor's values {} are supported with the {name} resource", BYTE_DIVISORS.join(", ")),
    };
    errors.push(FieldError::invalid(&path.child("divisor"), resource, text));
}
