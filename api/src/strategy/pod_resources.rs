//! The defaults of pod-level resources. They depend on all containers, so they are set after admission has added its own.

use serde_json::Value;

use crate::amounts::{self, Amounts, Side};
use crate::tree;

/// A pod's requests default to the sum of its containers', or else to its limits. Its limits default to the sum of its
/// containers' for huge pages, and for what it requests and every container limits.
pub(super) fn default(pod: &mut Value) {
    let Some(spec) = pod.get_mut("spec") else { return };
    let (own_requests, own_limits) = (Amounts::at(spec, "/resources/requests"), Amounts::at(spec, "/resources/limits"));
    if own_requests.is_empty() && own_limits.is_empty() {
        return;
    }
    let is_huge = |name: &str| name.starts_with("hugepages-");
    let summed_limits = amounts::of_containers(spec, Side::Limits);
    let mut limits = summed_limits.only(|name| is_huge(name) && own_requests.get(name).is_none());
    limits.extend(&own_limits);

    let mut requests = limits.only(amounts::is_pod_level);
    requests.extend(
        &amounts::of_containers(spec, Side::Requests).only(|name| amounts::is_pod_level(name) && !is_huge(name)),
    );
    requests.extend(&own_requests);

    let containers = || ["/containers", "/initContainers"].into_iter().flat_map(|list| tree::list(spec, list));
    let mut derived = summed_limits.only(|name| {
        amounts::is_pod_level(name)
            && requests.get(name).is_some()
            && limits.get(name).is_none()
            && containers().all(|container| !container["resources"]["limits"][name].is_null())
    });
    derived.raise(&requests.only(|name| derived.get(name).is_some()));
    limits.extend(&derived);

    let Some(resources) = spec.get_mut("resources") else { return };
    for (key, amounts) in [("limits", limits), ("requests", requests)] {
        if !amounts.is_empty() {
            tree::set(resources, key, amounts.to_value());
        }
    }
}

/// Keeps the pod-level resources if an update omits them, as a client does that predates the field.
pub(super) fn keep(new: &mut Value, old: &Value) {
    if let (Some(spec), Some(resources)) = (new.get_mut("spec"), tree::at(old, "/spec/resources")) {
        tree::set_default(spec, "resources", resources.clone());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn defaulted(resources: Value, containers: &[Value]) -> Value {
        let containers: Vec<Value> = containers.iter().map(|resources| json!({"resources": resources})).collect();
        let mut pod = json!({"spec": {"resources": resources, "containers": containers}});
        default(&mut pod);
        pod["spec"]["resources"].take()
    }

    #[test]
    fn a_limit_is_derived_only_if_every_container_has_one() {
        let limited = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}});
        let (small, large) = (json!({"requests": {"cpu": "1"}}), json!({"requests": {"cpu": "3"}}));
        assert_eq!(defaulted(small.clone(), &[limited.clone(), limited.clone()])["limits"], json!({"cpu": "2"}));
        assert_eq!(defaulted(large, std::slice::from_ref(&limited))["limits"], json!({"cpu": "3"}));
        assert_eq!(defaulted(small.clone(), &[limited.clone(), json!({})]), small);
        assert_eq!(defaulted(json!({}), &[limited]), json!({}));
    }
}
