//! Gives a recreated Service its old addresses and ports, as far as they are free. Pure.

use serde_json::{Value, json};

use super::plan::{Old, PREFERRED_ADDRESSES, items, remove};

/// The condition of a Service whose addresses are from `load-balancer-pool`.
const FROM_POOL: &str = "pintle.io/Announced";

/// The addresses in the status of a Service.
pub(super) fn balancer_addresses(service: &Value) -> Vec<String> {
    let entries = items(&service["status"]["loadBalancer"]["ingress"]);
    entries.iter().filter_map(|entry| Some(entry["ip"].as_str()?.to_owned())).collect()
}

/// The addresses that `old` had from the pool, if it is a Service.
pub(super) fn pool_addresses(old: &Old) -> Vec<String> {
    let is_from_pool = items(&old.object["status"]["conditions"]).iter().any(|it| it["type"] == FROM_POOL);
    if old.is("v1", "services") && is_from_pool { balancer_addresses(&old.object) } else { Vec::new() }
}

/// Whether `old` is a load balancer that had no address from the pool.
pub(super) fn lacks_pool_address(old: &Old) -> bool {
    old.is("v1", "services") && old.object["spec"]["type"] == "LoadBalancer" && pool_addresses(old).is_empty()
}

/// Asks for the old addresses. The controller chooses as soon as the Service exists, so a status would come too late.
pub(super) fn prefer_pool_addresses(old: &Old, body: &mut Value) {
    let addresses = pool_addresses(old);
    if !addresses.is_empty() {
        body["metadata"]["annotations"][PREFERRED_ADDRESSES] = json!(addresses.join(","));
    }
}

/// Clears the cluster IPs and node ports that `refusal` names, because others have taken them. Returns their fields.
pub(super) fn release_refused(service: &mut Value, refusal: &str) -> Vec<String> {
    let mut released = Vec::new();
    let has_address = service["spec"]["clusterIP"].as_str().is_some_and(|address| address != "None");
    if has_address && refusal.contains("spec.clusterIP") {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
        released.push("spec.clusterIP".to_owned());
    }

    let mut ports = vec![("spec.healthCheckNodePort".to_owned(), "/spec".to_owned(), "healthCheckNodePort")];
    for index in 0..items(&service["spec"]["ports"]).len() {
        ports.push((format!("spec.ports[{index}].nodePort"), format!("/spec/ports/{index}"), "nodePort"));
    }
    for (field, parent, key) in ports {
        if refusal.contains(&field) && service.pointer(&format!("{parent}/{key}")).is_some() {
            remove(service, &parent, &[key]);
            released.push(field);
        }
    }
    released
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_taken_is_released() {
        let spec = |second: Value| json!({"spec": {"clusterIP": "10.96.0.9", "ports": [{"nodePort": 30080}, second]}});
        let mut service = spec(json!({"nodePort": 30081}));
        let refusal = "spec.ports[1].nodePort: Invalid value: 30081: provided port is already allocated";

        assert_eq!(release_refused(&mut service, refusal), ["spec.ports[1].nodePort"]);
        assert_eq!(service, spec(json!({})));
        assert!(release_refused(&mut service, refusal).is_empty(), "or the restore would try forever");
        assert_eq!(release_refused(&mut service, "spec.clusterIPs: Invalid value"), ["spec.clusterIP"]);
    }
}
