//! Nodes and RuntimeClasses.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, affinity, checks, ip, resources, spec};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    // Upstream reports taints as part of the metadata.
    affinity::taints(errors, spec, &Path::new("metadata"));
    for (range, path) in checks::strings(spec, "podCIDRs", &path) {
        ip::cidr(errors, range, &path);
    }
    if !ip::is_one_per_family(tree::list(spec, "/podCIDRs").iter().filter_map(Value::as_str)) {
        let text = "may specify no more than one CIDR for each IP family";
        errors.push(FieldError::invalid(&path.child("podCIDRs"), spec["podCIDRs"].clone(), text));
    }
    reported(errors, &object["status"]);
}

/// What a node reports about itself, when it registers and later.
fn reported(errors: &mut Errors, status: &Value) {
    let path = Path::new("status");
    for list in ["capacity", "allocatable"] {
        for (resource, value) in tree::entries(&status[list], "") {
            resources::amount(errors, resource, value, &path.child(list).child(resource));
        }
    }
    let mut previous = "";
    for (feature, path) in checks::strings(status, "declaredFeatures", &path) {
        let is_segment = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphabetic()) && part.bytes().all(|b| b.is_ascii_alphanumeric())
        };
        if feature.len() > names::SUBDOMAIN_MAX
            || !feature.starts_with(|c: char| c.is_ascii_uppercase())
            || !feature.split('/').all(is_segment)
        {
            errors.push(FieldError::invalid(
                &path,
                feature,
                "must be a feature name such as MyFeature or MyFeature/mySubFeature",
            ));
        } else if feature <= previous {
            errors.push(FieldError::invalid(&path, feature, "list must be sorted alphabetically, without duplicates"));
        }
        previous = feature;
    }
}

pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    reported(errors, &new["status"]);
    let mut seen = HashSet::new();
    for (address, path) in checks::items(&new["status"], "addresses", &Path::new("status")) {
        if !seen.insert((tree::text(address, "/type"), tree::text(address, "/address"))) {
            errors.push(FieldError::duplicate(&path, address.clone()));
        }
    }
}

/// Only taints and schedulability of a node's spec change; pod CIDRs and provider ID can be set once.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = spec();
    let ranges = |object| tree::list(object, "/spec/podCIDRs").to_vec();
    let (now, before) = (ranges(new), ranges(old));
    if !before.is_empty() && now != before {
        let text = "node updates may not change podCIDR except from \"\" to valid";
        errors.push(FieldError::forbidden(&path.child("podCIDRs"), text));
    }
    let provider = |object| tree::text(object, "/spec/providerID");
    if !provider(old).is_empty() && provider(new) != provider(old) {
        let text = "node updates may not change providerID except from \"\" to valid";
        errors.push(FieldError::forbidden(&path.child("providerID"), text));
    }
    if new["spec"]["externalID"] != old["spec"]["externalID"] {
        errors.push(FieldError::forbidden(&path.child("externalID"), "may not be updated"));
    }
}

pub(super) fn runtime_class(object: &Value, errors: &mut Errors) {
    checks::required_name(errors, object, "handler", &Path::default(), names::dns_label);
    resources::overhead(errors, object, "/overhead/podFixed", &Path::new("overhead"));
    let (scheduling, path) = (&object["scheduling"], Path::new("scheduling"));
    checks::labels(errors, scheduling, "/nodeSelector", &path.child("nodeSelector"));
    affinity::tolerations(errors, scheduling, &path);
    let mut seen = HashSet::new();
    for (toleration, path) in checks::items(scheduling, "tolerations", &path) {
        if let operator @ ("Lt" | "Gt") = tree::text(toleration, "/operator") {
            errors.push(FieldError::not_supported(&path.child("operator"), operator, &["Equal", "Exists"]));
        }
        if !seen.insert(["/key", "/operator", "/value", "/effect"].map(|field| tree::text(toleration, field))) {
            errors.push(FieldError::duplicate(&path, toleration.clone()));
        }
    }
}

pub(super) fn runtime_class_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/handler", &Path::new("handler"));
}
