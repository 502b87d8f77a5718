//! The kinds of `storage.k8s.io`.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use serde_json::Value;

use super::{Errors, checks, spec, storage};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const PARAMETERS_MAX: usize = 512;
/// Of a class's parameters, and of an attachment's metadata.
const MAP_BYTES_MAX: usize = 256 * 1024;
const ERROR_BYTES_MAX: usize = 1024;
const NODE_ID_BYTES_MAX: usize = 256;
const UPDATE_PERIOD_SECONDS_MIN: i64 = 10;

pub(super) fn class(object: &Value, errors: &mut Errors) {
    let root = Path::default();
    provisioner(errors, object, "provisioner");
    if object["reclaimPolicy"] != "" {
        checks::choice(errors, object, "reclaimPolicy", &root, &["Delete", "Retain"], false);
    }
    checks::choice(errors, object, "volumeBindingMode", &root, &["Immediate", "WaitForFirstConsumer"], false);
    let mut terms = HashSet::new();
    for (term, path) in checks::items(object, "allowedTopologies", &root) {
        let labels = topology_term(errors, term, &path);
        if labels.is_empty() || !terms.insert(labels) {
            errors.push(FieldError::duplicate(&path.child("matchLabelExpressions"), ""));
        }
    }
}

/// Returns the values that the term allows, by label.
fn topology_term<'a>(errors: &mut Errors, term: &'a Value, path: &Path) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut labels = BTreeMap::new();
    for (expression, path) in checks::items(term, "matchLabelExpressions", path) {
        let (key, mut values) = (tree::text(expression, "/key"), BTreeSet::new());
        for (value, path) in checks::strings(expression, "values", &path).filter(|(value, _)| !values.insert(*value)) {
            errors.push(FieldError::duplicate(&path, value));
        }
        if values.is_empty() {
            errors.push(FieldError::required(&path.child("values"), ""));
        }
        checks::invalid(errors, &path.child("key"), key, names::qualified_name(key));
        if labels.insert(key, values).is_some() {
            errors.push(FieldError::duplicate(&path.child("key"), key));
        }
    }
    labels
}

/// The driver of a class, in the field `key`, and its parameters.
fn provisioner(errors: &mut Errors, class: &Value, key: &str) {
    checks::required_name(errors, class, key, &Path::default(), |name| names::qualified_name(&name.to_lowercase()));
    let path = Path::new("parameters");
    if tree::entries(class, "/parameters").count() > PARAMETERS_MAX {
        errors.push(FieldError::too_long(&path, PARAMETERS_MAX));
    }
    if class["parameters"].get("").is_some() {
        errors.push(FieldError::invalid(&path, "", "field can not be empty."));
    }
    map_size(errors, &class["parameters"], &path);
}

fn map_size(errors: &mut Errors, map: &Value, path: &Path) {
    let sizes = tree::entries(map, "").map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    if sizes.sum::<usize>() > MAP_BYTES_MAX {
        errors.push(FieldError::too_long(path, MAP_BYTES_MAX));
    }
}

pub(super) fn class_update(new: &Value, old: &Value, errors: &mut Errors) {
    if checks::entries_differ(new, old, "/parameters") {
        errors.push(FieldError::immutable(&Path::new("parameters"), new["parameters"].clone()));
    }
    for key in ["provisioner", "reclaimPolicy", "volumeBindingMode"] {
        checks::immutable(errors, new, old, &format!("/{key}"), &Path::new(key));
    }
}

pub(super) fn attributes_class(object: &Value, errors: &mut Errors) {
    provisioner(errors, object, "driverName");
    if tree::entries(object, "/parameters").next().is_none() {
        errors.push(FieldError::required(&Path::new("parameters"), "must contain at least one key/value pair"));
    }
}

pub(super) fn attributes_class_update(new: &Value, old: &Value, errors: &mut Errors) {
    for key in ["driverName", "parameters"].into_iter().filter(|key| new[key] != old[key]) {
        errors.push(FieldError::forbidden(&Path::new(key), format!("updates to {key} are forbidden.")));
    }
}

pub(super) fn attachment(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    checks::driver_name(errors, spec, "attacher", &path);
    checks::required_name(errors, spec, "nodeName", &path, names::dns_subdomain);
    let (source, path) = (&spec["source"], path.child("source"));
    let text = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (checks::get(source, "inlineVolumeSpec"), checks::get(source, "persistentVolumeName")) {
        (None, None) => errors.push(FieldError::required(&path, text)),
        (Some(_), Some(_)) => errors.push(FieldError::forbidden(&path, text)),
        (Some(volume), None) => storage::inline_volume(errors, volume, &path.child("inlineVolumeSpec")),
        (None, Some(_)) => checks::required_name(errors, source, "persistentVolumeName", &path, names::dns_subdomain),
    }
}

pub(super) fn attachment_status(new: &Value, _: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    map_size(errors, &status["attachmentMetadata"], &path.child("attachmentMetadata"));
    for key in ["attachError", "detachError"] {
        checks::max_bytes(errors, &status[key], "message", &path.child(key), ERROR_BYTES_MAX);
        checks::in_range(errors, &status[key], "errorCode", &path.child(key), 0, i32::MAX.into());
    }
}

pub(super) fn node(object: &Value, errors: &mut Errors) {
    let names = tree::list(object, "/spec/drivers").iter().map(|driver| tree::text(driver, "/name"));
    checks::unique(errors, names, |index| spec().child("drivers").index(index).child("name"));
    for (driver, path) in checks::items(&object["spec"], "drivers", &spec()) {
        checks::driver_name(errors, driver, "name", &path);
        checks::required(errors, driver, "nodeID", &path);
        checks::max_bytes(errors, driver, "nodeID", &path, NODE_ID_BYTES_MAX);
        checks::not_negative(errors, &driver["allocatable"], "count", &path.child("allocatable"));
        let keys = tree::list(driver, "/topologyKeys").iter().filter_map(Value::as_str);
        checks::unique(errors, keys.clone(), |_| path.clone());
        keys.for_each(|key| checks::invalid(errors, &path, key, names::qualified_name(key)));
    }
}

/// A registered driver keeps its node ID and topology.
pub(super) fn node_update(new: &Value, old: &Value, errors: &mut Errors) {
    let before: HashMap<&str, &Value> =
        tree::list(old, "/spec/drivers").iter().map(|driver| (tree::text(driver, "/name"), driver)).collect();
    for driver in tree::list(new, "/spec/drivers") {
        let Some(before) = before.get(tree::text(driver, "/name")) else { continue };
        if ["nodeID", "topologyKeys"].iter().any(|key| !tree::same(driver.get(key), before.get(key))) {
            errors.push(FieldError::immutable(&spec().child("drivers"), driver.clone()));
        }
    }
}

pub(super) fn driver(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    checks::choice(errors, spec, "fsGroupPolicy", &path, &["File", "None", "ReadWriteOnceWithFSType"], true);
    let mut audiences = HashSet::new();
    for (request, path) in checks::items(spec, "tokenRequests", &path) {
        let audience = tree::text(request, "/audience");
        if !audiences.insert(audience) {
            errors.push(FieldError::duplicate(&path.child("audience"), audience));
        }
        checks::token_lifetime(errors, request, &path);
    }
    for mode in tree::list(spec, "/volumeLifecycleModes").iter().filter_map(Value::as_str) {
        checks::one_of(errors, mode, &path.child("volumeLifecycleModes"), &["Persistent", "Ephemeral"]);
    }
    if let Some(seconds @ ..UPDATE_PERIOD_SECONDS_MIN) = tree::int(spec, "/nodeAllocatableUpdatePeriodSeconds") {
        let text = format!("must be greater than or equal to {UPDATE_PERIOD_SECONDS_MIN} seconds");
        errors.push(FieldError::invalid(&path.child("nodeAllocatableUpdatePeriodSeconds"), seconds, text));
    }
    if let Some(flag) = checks::get(spec, "serviceAccountTokenInSecrets").filter(|_| audiences.is_empty()) {
        let text = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        errors.push(FieldError::invalid(&path.child("serviceAccountTokenInSecrets"), flag.clone(), text));
    }
}

pub(super) fn driver_update(new: &Value, old: &Value, errors: &mut Errors) {
    // Upstream's spelling.
    checks::immutable(errors, new, old, "/spec/attachRequired", &spec().child("attachedRequired"));
    checks::immutable(errors, new, old, "/spec/volumeLifecycleModes", &spec().child("volumeLifecycleModes"));
}

pub(super) fn capacity(object: &Value, errors: &mut Errors) {
    checks::label_selector(errors, tree::at(object, "/nodeTopology"), &Path::new("nodeTopology"));
    checks::required_name(errors, object, "storageClassName", &Path::default(), names::dns_subdomain);
    if let Some(capacity) = tree::at(object, "/capacity") {
        checks::quantity(errors, capacity, &Path::new("capacity"));
    }
}

pub(super) fn capacity_update(new: &Value, old: &Value, errors: &mut Errors) {
    for key in ["nodeTopology", "storageClassName"].into_iter().filter(|key| new[key] != old[key]) {
        errors.push(FieldError::immutable(&Path::new(key), new[key].clone()));
    }
}
