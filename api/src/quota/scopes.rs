//! Quota scopes, which select the objects that a quota applies to.

use serde_json::Value;

use super::{PODS, PVCS, Resource, pods};
use crate::strategy::qos_class;
use crate::tree;

/// Whether `object` matches every scope of `quota`. Only pods and PVCs match any.
pub(super) fn all_match(quota: &Value, resource: Resource<'_>, object: &Value) -> bool {
    let simple = tree::list(quota, "/spec/scopes").iter().filter_map(Value::as_str);
    let selected = tree::list(quota, "/spec/scopeSelector/matchExpressions");
    let none: &[Value] = &[];
    simple.map(|scope| (scope, "Exists", none)).chain(selected.iter().map(expression)).all(
        |(scope, operator, values)| match resource {
            PODS => has_pod(scope, operator, values, object),
            PVCS if scope == "VolumeAttributesClass" => has_claim(operator, values, object),
            _ => false,
        },
    )
}

fn expression(expression: &Value) -> (&str, &str, &[Value]) {
    let text = |field| tree::text(expression, field);
    (text("/scopeName"), text("/operator"), tree::list(expression, "/values"))
}

fn has_pod(scope: &str, operator: &str, values: &[Value], pod: &Value) -> bool {
    match scope {
        "Terminating" => pods::is_terminating(pod),
        "NotTerminating" => !pods::is_terminating(pod),
        "BestEffort" => qos_class(pod) == "BestEffort",
        "NotBestEffort" => qos_class(pod) != "BestEffort",
        "PriorityClass" => selects(operator, values, tree::some_text(pod, "/spec/priorityClassName")),
        "CrossNamespacePodAffinity" => looks_into_other_namespaces(pod),
        _ => false,
    }
}

/// Whether the scope expression matches `value`, which may be absent.
fn selects(operator: &str, values: &[Value], value: Option<&str>) -> bool {
    let listed = value.is_some_and(|value| values.iter().any(|one| one == value));
    match operator {
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "In" => listed,
        "NotIn" => !listed,
        _ => false,
    }
}

/// A PVC may be moving from one VolumeAttributesClass to another; it matches the scope of each.
fn has_claim(operator: &str, values: &[Value], claim: &Value) -> bool {
    const CLASSES: [&str; 3] = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    let classes: Vec<&str> = CLASSES.iter().filter_map(|field| tree::some_text(claim, field)).collect();
    if classes.is_empty() {
        return selects(operator, values, None);
    }
    classes.into_iter().any(|class| selects(operator, values, Some(class)))
}

fn looks_into_other_namespaces(pod: &Value) -> bool {
    let looks =
        |term: &Value| !tree::list(term, "/namespaces").is_empty() || tree::at(term, "/namespaceSelector").is_some();
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let terms = |list: &str| tree::list(pod, &format!("/spec/affinity/{kind}/{list}"));
        let preferred = terms("preferredDuringSchedulingIgnoredDuringExecution").iter();
        terms("requiredDuringSchedulingIgnoredDuringExecution").iter().any(looks)
            || preferred.filter_map(|term| tree::at(term, "/podAffinityTerm")).any(looks)
    })
}
