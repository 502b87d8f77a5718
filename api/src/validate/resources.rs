//! Resource names, and the requests and limits of containers and pods.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::{Errors, checks};
use crate::amounts::{self, Amounts, Side};
use crate::names;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::tree;

const HUGE_PAGES: &str = "hugepages-";
/// The objects that a quota counts without the prefix `count/`.
const COUNTS: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

/// Validates the name of a resource, which is at the given path.
pub(super) type NameCheck = fn(&mut Errors, &str, &Path);

fn is_for_containers(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || name.starts_with(HUGE_PAGES)
}

/// Whether a quota can limit this resource under a name without a domain.
pub(super) fn is_for_quotas(name: &str) -> bool {
    match name.split_once('.') {
        Some(("requests", rest)) => rest == "storage" || is_for_containers(rest),
        Some(("limits", rest)) => is_for_containers(rest) && !rest.starts_with(HUGE_PAGES),
        _ => is_for_containers(name) || COUNTS.contains(&name),
    }
}

pub(super) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether the name is that of a vendor's resource. It must still be valid with the prefix that quotas add.
pub(super) fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && names::qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether a request of the resource may be below its limit.
pub(super) fn may_be_overcommitted(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

pub(super) fn name(errors: &mut Errors, name: &str, path: &Path) {
    checks::invalid(errors, path, name, names::qualified_name(name));
    if !name.contains('/') && !is_for_quotas(name) && name != "storage" {
        errors.push(FieldError::invalid(path, name, "must be a standard resource type or fully qualified"));
    }
}

pub(super) fn container_name(errors: &mut Errors, resource: &str, path: &Path) {
    name(errors, resource, path);
    if !resource.contains('/') && !is_for_containers(resource) {
        errors.push(FieldError::invalid(path, resource, "must be a standard resource for containers"));
    } else if !is_native(resource) && !is_extended(resource) {
        errors.push(FieldError::invalid(path, resource, "doesn't follow extended resource name standard"));
    }
}

fn pod_name(errors: &mut Errors, resource: &str, path: &Path) {
    name(errors, resource, path);
    if !amounts::is_pod_level(resource) {
        errors.push(FieldError::not_supported(path, resource, &["cpu", HUGE_PAGES, "memory"]));
    }
}

/// A quantity of `resource`: not negative, and whole where the resource cannot be divided.
pub(super) fn amount(errors: &mut Errors, resource: &str, value: &Value, path: &Path) -> Option<Quantity> {
    let quantity = checks::quantity(errors, value, path)?;
    if quantity.is_fractional() && (COUNTS.contains(&resource) || is_extended(resource)) {
        errors.push(FieldError::invalid(path, quantity.to_string(), "must be an integer"));
    }
    Some(quantity)
}

/// `resources` of a container. `claims` are the names in the pod's `resourceClaims`.
pub(super) fn of_container(errors: &mut Errors, resources: &Value, claims: &HashSet<&str>, path: &Path) {
    requirements(errors, resources, container_name, path);
    // A claim is used either as a whole, or by single requests.
    let (mut whole, mut partly, mut requests) = (HashSet::new(), HashSet::new(), HashSet::new());
    for (claim, path) in checks::items(resources, "claims", path) {
        let Some(name) = tree::some_text(claim, "/name") else {
            errors.push(FieldError::required(&path, ""));
            continue;
        };
        checks::name(errors, claim, "request", &path, names::dns_label);
        let is_new = match tree::some_text(claim, "/request") {
            None => whole.insert(name) && !partly.contains(name),
            Some(request) => {
                partly.insert(name);
                requests.insert((name, request)) && !whole.contains(name)
            }
        };
        if !is_new {
            errors.push(FieldError::duplicate(&path, name));
        }
        if !claims.contains(name) {
            let detail = "must be one of the names in pod.spec.resourceClaims".to_owned();
            errors.push(FieldError { detail, ..FieldError::not_found(&path, name) });
        }
    }
}

/// The overhead of a pod or a RuntimeClass, at `pointer`. Upstream reports it as limits.
pub(super) fn overhead(errors: &mut Errors, holder: &Value, pointer: &str, path: &Path) {
    if let Some(overhead) = tree::at(holder, pointer) {
        requirements(errors, &json!({"limits": overhead}), container_name, path);
    }
}

/// `spec.resources`, which must cover the containers' resources.
pub(super) fn of_pod(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(resources) = checks::get(spec, "resources") else { return };
    let path = path.child("resources");
    checks::forbid(errors, resources, &["claims"], &path, "claims may not be set for Resources at pod-level");
    requirements(errors, resources, pod_name, &path);
    for (side, key) in [(Side::Requests, "requests"), (Side::Limits, "limits")] {
        let of_containers = amounts::of_containers(spec, side);
        for (resource, own) in Amounts::at(&resources[key], "").iter() {
            // Containers share the pod's CPU and memory limits, but cannot overcommit huge pages.
            let adds_up = side == Side::Requests || !may_be_overcommitted(resource);
            if let Some(sum) = of_containers.get(resource).filter(|sum| adds_up && *sum > own) {
                let text = format!("must be greater than or equal to aggregate container {key} of {sum}");
                errors.push(FieldError::invalid(&path.child(key).key(resource), own.to_string(), text));
            }
        }
    }
    let of_pod = Amounts::at(resources, "/limits");
    for (container, path) in checks::items(spec, "containers", &path) {
        for (resource, limit) in Amounts::at(container, "/resources/limits").iter() {
            if let Some(most) = of_pod.get(resource).filter(|most| limit > *most) {
                let text = format!("must be less than or equal to pod limits of {most}");
                errors.push(FieldError::invalid(&path.key(resource).child("limits"), limit.to_string(), text));
            }
        }
    }
}

/// Known names, valid amounts, and requests within limits.
fn requirements(errors: &mut Errors, holder: &Value, check_name: NameCheck, path: &Path) {
    let (mut has_cpu_or_memory, mut has_huge_pages) = (false, false);
    for key in ["limits", "requests"] {
        for (resource, value) in tree::entries(&holder[key], "") {
            let at = path.child(key).key(resource);
            check_name(errors, resource, &at);
            has_cpu_or_memory |= matches!(resource, "cpu" | "memory");
            has_huge_pages |= resource.starts_with(HUGE_PAGES);
            let Some(quantity) = amount(errors, resource, value, &at) else { continue };
            if resource.strip_prefix(HUGE_PAGES).is_some_and(|size| !is_whole_pages(quantity, size)) {
                let text = format!("{quantity} is not positive integer multiple of {resource}");
                errors.push(FieldError::invalid(&at, quantity.to_string(), text));
            }
            if key == "requests" {
                within_limit(errors, resource, quantity, &holder["limits"][resource], path);
            }
        }
    }
    if has_huge_pages && !has_cpu_or_memory {
        errors.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
}

fn is_whole_pages(amount: Quantity, page_size: &str) -> bool {
    let size = Quantity::from_value(&Value::from(page_size)).ok().filter(|size| !size.is_fractional());
    size.is_some_and(|size| size.units() > 0 && amount.units() % size.units() == 0)
}

fn within_limit(errors: &mut Errors, resource: &str, request: Quantity, limit: &Value, path: &Path) {
    let is_exact = !may_be_overcommitted(resource);
    let text = match Quantity::from_value(limit) {
        Ok(limit) if is_exact && request != limit => format!("must be equal to {resource} limit of {limit}"),
        Ok(limit) if request > limit => format!("must be less than or equal to {resource} limit of {limit}"),
        Err(_) if is_exact => {
            let text = "Limit must be set for non overcommitable resources";
            return errors.push(FieldError::required(&path.child("limits"), text));
        }
        _ => return,
    };
    errors.push(FieldError::invalid(&path.child("requests"), request.to_string(), text));
}
