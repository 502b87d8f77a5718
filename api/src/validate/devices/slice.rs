//! ResourceSlices: the devices that a driver offers.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

use super::{attribute_name, binding_conditions, pool_name, set, taint};
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;
use crate::validate::{Errors, affinity, checks, resources, spec};

const DEVICES_MAX: usize = 128;
/// For a slice in which a device has taints, counters or list attributes.
const LARGE_DEVICES_MAX: usize = 64;
/// Attributes and capacities of one device together.
const PROPERTIES_MAX: usize = 32;
const ATTRIBUTE_VALUES_MAX: usize = 48;
const ATTRIBUTE_BYTES_MAX: usize = 64;
const TAINTS_MAX: usize = 16;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;
const VALID_VALUES_MAX: usize = 10;
const LIST_ATTRIBUTES: [&str; 4] = ["bools", "ints", "strings", "versions"];
const NODE_FIELDS: [&str; 3] = ["nodeName", "nodeSelector", "allNodes"];
const PER_DEVICE: &str = "perDeviceNodeSelection";

static SEMVER: LazyLock<Regex> = LazyLock::new(|| {
    let (number, word) = ("(0|[1-9][0-9]*)", "[0-9A-Za-z-]");
    let prerelease = format!("({number}|[0-9]*[A-Za-z-]{word}*)");
    let pattern = format!(r"^{number}(\.{number}){{2}}(-{prerelease}(\.{prerelease})*)?(\+{word}+(\.{word}+)*)?$");
    Regex::new(&pattern).expect("a fixed pattern compiles")
});

pub(in crate::validate) fn object(slice: &Value, errors: &mut Errors) {
    let (spec, path) = (&slice["spec"], spec());
    checks::driver_name(errors, spec, "driver", &path);
    let (pool, at) = (&spec["pool"], path.child("pool"));
    pool_name(errors, pool, "name", &at);
    checks::positive(errors, pool, "resourceSliceCount", &at);
    checks::not_negative(errors, pool, "generation", &at);
    nodes(errors, spec, &["nodeName", "nodeSelector", "allNodes", PER_DEVICE], &path);
    if let terms @ [_, _, ..] = tree::list(spec, "/nodeSelector/nodeSelectorTerms") {
        let text = "must have exactly one node selector term";
        errors.push(FieldError::invalid(&path.child("nodeSelector.nodeSelectorTerms"), terms.to_vec(), text));
    }
    if checks::get(spec, "sharedCounters").and(checks::get(spec, "devices")).is_some() {
        errors.push(FieldError::invalid(&path, "", "only one of `sharedCounters` or `devices` is allowed"));
    }
    let is_large = |device: &Value| {
        let has_list = |(_, attribute): (&str, &Value)| LIST_ATTRIBUTES.iter().any(|key| attribute.get(key).is_some());
        device.get("taints").or(device.get("consumesCounters")).is_some()
            || tree::entries(device, "/attributes").any(has_list)
    };
    let max = if tree::list(spec, "/devices").iter().any(is_large) { LARGE_DEVICES_MAX } else { DEVICES_MAX };
    for (one, path) in set(errors, spec, ("devices", "/name"), &path, max) {
        device(errors, one, spec[PER_DEVICE] == true, &path);
    }
    for (one, path) in set(errors, spec, ("sharedCounters", "/name"), &path, COUNTER_SETS_MAX) {
        counters(errors, one, "name", &path);
    }
}

pub(in crate::validate) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    for field in ["pool/name", "driver", "nodeName"] {
        checks::immutable(errors, new, old, &format!("/spec/{field}"), &spec().child(&field.replace('/', ".")));
    }
}

/// Exactly one of `fields` says on which nodes a slice or a device is available.
fn nodes(errors: &mut Errors, holder: &Value, fields: &[&str], path: &Path) {
    checks::name(errors, holder, "nodeName", path, names::dns_subdomain);
    if let Some(selector) = checks::get(holder, "nodeSelector") {
        affinity::node_selector(errors, selector, &path.child("nodeSelector"));
    }
    for key in fields.iter().filter(|key| holder[key] == false) {
        errors.push(FieldError::invalid(&path.child(key), false, "must be either unset or set to true"));
    }
    let is_set = |key: &&str| checks::get(holder, key).is_some_and(|value| *value != false && *value != "");
    let text = format!("exactly one of `{}` is required", fields.join("`, `"));
    match fields.iter().copied().filter(is_set).collect::<Vec<_>>()[..] {
        [] => errors.push(FieldError::required(path, text)),
        [_] => {}
        ref several => {
            errors.push(FieldError::invalid(path, several.to_vec(), format!("{text}, but multiple fields are set")))
        }
    }
}

fn device(errors: &mut Errors, device: &Value, selects_nodes: bool, path: &Path) {
    checks::required_name(errors, device, "name", path, names::dns_label);
    properties(errors, device, path);
    for (one, path) in checks::at_most(errors, device, "taints", path, TAINTS_MAX) {
        taint(errors, one, &path);
    }
    for (one, path) in set(errors, device, ("consumesCounters", "/counterSet"), path, CONSUMED_SETS_MAX) {
        counters(errors, one, "counterSet", &path);
    }
    if selects_nodes {
        nodes(errors, device, &NODE_FIELDS, path);
    } else if NODE_FIELDS.iter().any(|key| checks::get(device, key).is_some()) {
        let text = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
        errors.push(FieldError::invalid(path, Value::Null, text));
    }
    binding_conditions(errors, device, path);
    for (resource, mapping) in tree::entries(device, "/nodeAllocatableResourceMappings") {
        let path = path.child("nodeAllocatableResourceMappings").key(resource);
        if !resources::is_native(resource) {
            errors.push(FieldError::invalid(&path, resource, "must be a node allocatable resource name"));
        }
        if let Some(factor) = quantity(&mapping["allocationMultiplier"]).filter(|factor| *factor <= Quantity::ZERO) {
            errors.push(FieldError::invalid(
                &path.child("allocationMultiplier"),
                factor.to_string(),
                "must be positive",
            ));
        }
        if let Some(key) = checks::string(mapping, "capacityKey").filter(|key| device["capacity"][key].is_null()) {
            errors.push(FieldError::not_found(&path.child("capacityKey"), key));
        }
    }
}

/// A set of counters, whose name is in the field `key`.
fn counters(errors: &mut Errors, set: &Value, key: &str, path: &Path) {
    checks::required_name(errors, set, key, path, names::dns_label);
    let (counters, path) = (|| tree::entries(set, "/counters"), path.child("counters"));
    match counters().count() {
        0 => errors.push(FieldError::required(&path, "")),
        1..=COUNTERS_MAX => {
            counters().for_each(|(name, _)| checks::invalid(errors, &path, name, names::dns_label(name)))
        }
        count => errors.push(FieldError::too_many(&path, count, COUNTERS_MAX)),
    }
}

/// The attributes and capacities of a device.
fn properties(errors: &mut Errors, device: &Value, path: &Path) {
    let (attributes, capacities) = (|| tree::entries(device, "/attributes"), || tree::entries(device, "/capacity"));
    let lengths = |attribute| LIST_ATTRIBUTES.iter().map(|key| checks::list(attribute, key).len()).sum::<usize>();
    for (what, count, max) in [
        ("attributes and capacities", attributes().count() + capacities().count(), PROPERTIES_MAX),
        ("attribute values", attributes().map(|(_, attribute)| lengths(attribute).max(1)).sum(), ATTRIBUTE_VALUES_MAX),
    ] {
        if count > max {
            errors.push(FieldError::invalid(path, count, format!("the total number of {what} must not exceed {max}")));
        }
    }
    for (name, value) in attributes() {
        checks::invalid(errors, &path.child("attributes"), name, attribute_name(name));
        attribute(errors, value, &path.child("attributes").key(name));
    }
    for (name, capacity) in capacities() {
        checks::invalid(errors, &path.child("capacity"), name, attribute_name(name));
        let (Some(policy), path) =
            (checks::get(capacity, "requestPolicy"), path.child("capacity").key(name).child("requestPolicy"))
        else {
            continue;
        };
        match tree::flag(device, "/allowMultipleAllocations") {
            true => request_policy(errors, policy, quantity(&capacity["value"]).unwrap_or_default(), &path),
            false => errors.push(FieldError::forbidden(&path, "allowMultipleAllocations must be true")),
        }
    }
}

fn attribute(errors: &mut Errors, attribute: &Value, path: &Path) {
    if tree::entries(attribute, "").count() != 1 {
        errors.push(FieldError::invalid(path, attribute.clone(), "exactly one value must be specified"));
    }
    for (one, list) in [("string", "strings"), ("version", "versions")] {
        let single = checks::string(attribute, one).map(|text| (text, path.child(one)));
        for (text, path) in single.into_iter().chain(checks::strings(attribute, list, path)) {
            if text.len() > ATTRIBUTE_BYTES_MAX {
                errors.push(FieldError::too_long(&path, ATTRIBUTE_BYTES_MAX));
            } else if one == "version" && !SEMVER.is_match(text) {
                errors.push(FieldError::invalid(&path, text, "must be a string compatible with semver.org spec 2.0.0"));
            }
        }
    }
}

fn quantity(value: &Value) -> Option<Quantity> {
    Quantity::from_value(value).ok()
}

/// Which shares of a capacity may be requested.
fn request_policy(errors: &mut Errors, policy: &Value, capacity: Quantity, path: &Path) {
    let has_values = !tree::list(policy, "/validValues").is_empty();
    match (has_values, checks::get(policy, "validRange"), quantity(&policy["default"])) {
        (false, None, _) => {}
        (true, Some(_), _) => {
            let text = r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#;
            errors.push(FieldError::forbidden(path, text));
        }
        (_, _, None) => errors
            .push(FieldError::required(&path.child("default"), "required when validValues or validRange is defined")),
        (true, None, Some(default)) => valid_values(errors, policy, default, capacity, path),
        (false, Some(range), Some(default)) => valid_range(errors, range, default, capacity, &path.child("validRange")),
    }
}

fn valid_values(errors: &mut Errors, policy: &Value, default: Quantity, capacity: Quantity, path: &Path) {
    let mut previous = None;
    for (value, path) in checks::at_most(errors, policy, "validValues", path, VALID_VALUES_MAX) {
        let Some(value) = quantity(value) else { continue };
        if previous.replace(value).is_some_and(|previous: Quantity| previous.units() >= value.units()) {
            errors.push(FieldError::invalid(
                &path,
                value.to_string(),
                "values must be unique, and sorted in ascending order",
            ));
        }
        if value > capacity {
            errors.push(FieldError::invalid(
                &path,
                value.to_string(),
                format!("option is larger than capacity value: {capacity}"),
            ));
        }
    }
    if !tree::list(policy, "/validValues").iter().any(|value| quantity(value) == Some(default)) {
        let text = "default value is not valid according to the requestPolicy";
        errors.push(FieldError::invalid(&path.child("validValues"), default.to_string(), text));
    }
}

fn valid_range(errors: &mut Errors, range: &Value, default: Quantity, capacity: Quantity, path: &Path) {
    let [min, max, step] = ["min", "max", "step"].map(|key| quantity(&range[key]));
    let Some(min) = min else {
        return errors.push(FieldError::required(&path.child("min"), "required when validRange is defined"));
    };
    let mut at_most = |key: &str, (low_name, low): (&str, Quantity), (high_name, high): (&str, Quantity)| {
        if low > high {
            errors.push(FieldError::invalid(
                &path.child(key),
                low.to_string(),
                format!("{low_name} is larger than {high_name}: {high}"),
            ));
        }
    };
    at_most("min", ("min", min), ("capacity value", capacity));
    at_most("default", ("min", min), ("default", default));
    if let Some(max) = max {
        at_most("max", ("min", min), ("max", max));
        at_most("max", ("max", max), ("capacity value", capacity));
        at_most("default", ("default", default), ("max", max));
    }
    let Some(step) = step else { return };
    at_most("step", ("one step", min.plus(step)), ("capacity value", capacity));
    if min.is_negative() {
        return errors.push(FieldError::invalid(
            &path.child("min"),
            min.to_string(),
            "must be greater than or equal to 0",
        ));
    }
    if step <= Quantity::ZERO {
        return errors.push(FieldError::invalid(&path.child("step"), step.to_string(), "must be greater than zero"));
    }
    for value in [Some(default), max].into_iter().flatten() {
        if value.units().saturating_sub(min.units()).checked_rem(step.units()) != Some(0) {
            let text = format!("value is not a multiple of a given step ({step}) from ({min})");
            errors.push(FieldError::invalid(&path.child("step"), value.to_string(), text));
        }
    }
}
