//! LimitRanges and ResourceQuotas.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, resources, spec};
use crate::amounts::Amounts;
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

/// The lists of a limit that must be in order: the lower one, the higher one, and the one that the error names.
const ORDER: [(&str, &str, &str); 6] = [
    ("min", "max", "min"),
    ("min", "defaultRequest", "defaultRequest"),
    ("defaultRequest", "max", "defaultRequest"),
    ("defaultRequest", "default", "defaultRequest"),
    ("min", "default", "default"),
    ("default", "max", "default"),
];
const RATIO: &str = "maxLimitRequestRatio";
/// The scopes that only test for existence. The first two exclude each other, and so do the next two.
const FLAG_SCOPES: [&str; 5] =
    ["BestEffort", "NotBestEffort", "Terminating", "NotTerminating", "CrossNamespacePodAffinity"];

pub(super) fn limit_range(object: &Value, errors: &mut Errors) {
    let types = tree::list(object, "/spec/limits").iter().map(|limit| tree::text(limit, "/type"));
    checks::unique(errors, types, |index| spec().child("limits").index(index).child("type"));
    for (limit, path) in checks::items(&object["spec"], "limits", &spec()) {
        let kind = tree::text(limit, "/type");
        checks::invalid(errors, &path.child("type"), kind, names::qualified_name(kind));
        match kind {
            "Pod" => checks::forbid(
                errors,
                limit,
                &["default", "defaultRequest"],
                &path,
                "may not be specified when `type` is 'Pod'",
            ),
            "PersistentVolumeClaim" if limit["min"]["storage"].is_null() && limit["max"]["storage"].is_null() => {
                let text = "either minimum or maximum storage value is required, but neither was provided";
                errors.push(FieldError::required(&path.child("limits"), text));
            }
            "Container" | "PersistentVolumeClaim" => {}
            _ if kind.contains('/') => {}
            _ => errors.push(FieldError::invalid(
                &path.child("type"),
                kind,
                "must be a standard limit type or fully qualified",
            )),
        }
        let check_name = if matches!(kind, "Pod" | "Container") { resources::container_name } else { resources::name };
        for list in ["max", "min", "default", "defaultRequest", RATIO] {
            for (resource, _) in tree::entries(&limit[list], "") {
                check_name(errors, resource, &path.child(list).key(resource));
            }
        }
        consistent_limits(errors, limit, &path);
    }
}

fn consistent_limits(errors: &mut Errors, limit: &Value, path: &Path) {
    let of = |list: &str| Amounts::at(&limit[list], "");
    let mut reject = |list: &str, resource: &str, value: Quantity, text: String| {
        errors.push(FieldError::invalid(&path.child(list).key(resource), value.to_string(), text));
    };
    for (lower, higher, reported) in ORDER {
        let ceilings = of(higher);
        for (resource, low) in of(lower).iter() {
            let Some(high) = ceilings.get(resource) else { continue };
            let [lower_name, higher_name] = [lower, higher].map(|list| list.replace("Request", " request"));
            if low > high {
                reject(
                    reported,
                    resource,
                    low,
                    format!("{lower_name} value {low} is greater than {higher_name} value {high}"),
                );
            } else if (lower, higher) == ("defaultRequest", "default")
                && low != high
                && !resources::may_be_overcommitted(resource)
            {
                reject(
                    reported,
                    resource,
                    low,
                    format!("default value {high} must equal to defaultRequest value {low} in {resource}"),
                );
            }
        }
    }
    let (min, max) = (of("min"), of("max"));
    for (resource, ratio) in of(RATIO).iter() {
        let widest = max.get(resource).zip(min.get(resource)).map(|(max, min)| max.as_f64() / min.as_f64());
        if ratio < Quantity::from_units(1) {
            reject(RATIO, resource, ratio, format!("ratio {ratio} is less than 1"));
        } else if let Some(widest) = widest.filter(|widest| ratio.as_f64() > *widest * (1.0 + 4.0 * f64::EPSILON)) {
            reject(RATIO, resource, ratio, format!("ratio {ratio} is greater than max/min = {widest:.6}"));
        }
    }
}

pub(super) fn resource_quota(object: &Value, errors: &mut Errors) {
    let (spec, path) = (&object["spec"], spec());
    amounts(errors, spec, "hard", &path);
    let at = path.child("scopes");
    scopes(errors, spec, tree::list(spec, "/scopes").iter().filter_map(Value::as_str).collect(), &at, &at);
    let (expressions, at) =
        (tree::list(spec, "/scopeSelector/matchExpressions"), path.child("scopeSelector.matchExpressions"));
    scopes(
        errors,
        spec,
        expressions.iter().map(|one| tree::text(one, "/scopeName")).collect(),
        &at,
        &at.child("scopeName"),
    );
    for expression in expressions {
        let (operator, values) = (tree::text(expression, "/operator"), tree::list(expression, "/values"));
        if FLAG_SCOPES.contains(&tree::text(expression, "/scopeName")) && operator != "Exists" {
            let text = format!("must be 'Exists' when scope is any of {}", FLAG_SCOPES.join(", "));
            errors.push(FieldError::invalid(&at.child("operator"), operator, text));
        }
        errors.push(match (operator, values.is_empty()) {
            ("In" | "NotIn", false) | ("Exists" | "DoesNotExist", true) => continue,
            ("In" | "NotIn", true) => {
                let text = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                FieldError::required(&at.child("values"), text)
            }
            ("Exists" | "DoesNotExist", false) => {
                let text = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                FieldError::invalid(&at.child("values"), values.to_vec(), text)
            }
            _ => FieldError::invalid(&at.child("operator"), operator, "not a valid selector operator"),
        });
    }
}

fn amounts(errors: &mut Errors, holder: &Value, list: &str, path: &Path) {
    for (resource, value) in tree::entries(&holder[list], "") {
        let path = path.child(list).key(resource);
        checks::invalid(errors, &path, resource, names::qualified_name(resource));
        if !resource.contains('/') && !resources::is_for_quotas(resource) {
            errors.push(FieldError::invalid(&path, resource, "must be a standard resource for quota"));
        }
        resources::amount(errors, resource, value, &path);
    }
}

/// Scopes must be known, apply to the quota's resources, and not exclude each other.
fn scopes(errors: &mut Errors, spec: &Value, mut scopes: Vec<&str>, list: &Path, name: &Path) {
    scopes.sort_unstable();
    scopes.dedup();
    for scope in &scopes {
        let applies: fn(&str) -> bool = match *scope {
            "BestEffort" => |resource| resource == "pods",
            "VolumeAttributesClass" => |resource| matches!(resource, "persistentvolumeclaims" | "requests.storage"),
            _ if *scope == "PriorityClass" || FLAG_SCOPES.contains(scope) => {
                |resource| resource == "pods" || matches!(resource.rsplit('.').next(), Some("cpu" | "memory"))
            }
            _ => {
                errors.push(FieldError::invalid(name, *scope, "unsupported scope"));
                continue;
            }
        };
        if tree::entries(spec, "/hard").any(|(resource, _)| resources::is_for_quotas(resource) && !applies(resource)) {
            errors.push(FieldError::invalid(list, *scope, "unsupported scope applied to resource"));
        }
    }
    for pair in FLAG_SCOPES.as_chunks::<2>().0.iter().filter(|pair| pair.iter().all(|scope| scopes.contains(scope))) {
        errors.push(FieldError::invalid(list, pair.to_vec(), "conflicting scopes"));
    }
}

pub(super) fn resource_quota_update(new: &Value, old: &Value, errors: &mut Errors) {
    let scopes = |quota| tree::list(quota, "/spec/scopes").iter().filter_map(Value::as_str).collect::<HashSet<_>>();
    if scopes(new) != scopes(old) {
        errors.push(FieldError::immutable(&spec().child("scopes"), new["spec"]["scopes"].clone()));
    }
}

pub(super) fn resource_quota_status(new: &Value, _: &Value, errors: &mut Errors) {
    for list in ["hard", "used"] {
        amounts(errors, &new["status"], list, &Path::new("status"));
    }
}
