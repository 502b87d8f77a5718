//! Services: keeps `clusterIP` and `clusterIPs` in sync, preserves allocated values that an update omits, and drops
//! fields when the type changes.
//!
//! Allocated values (cluster IPs, node ports, the health check port) stay with a Service until it no longer needs them,
//! so `kubectl replace` with the original manifest changes none of them.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use crate::tree;

/// Syncs `clusterIP` and `clusterIPs`. On an update, also copies omitted allocated values from `old`, and drops fields
/// that the new type does not use.
pub(super) fn normalize(new: &mut Value, old: Option<&Value>) {
    if let Some(old) = old {
        keep_allocated(new, old);
    }
    cluster_ips(new, old);
    if let Some(old) = old {
        drop_unneeded(new, old);
    }
    // Older servers stored this default for ExternalName Services too, and manifests were exported with it.
    if kind(new) == "ExternalName" && matches!(tree::text(new, "/spec/internalTrafficPolicy"), "Cluster" | "Local") {
        tree::remove(&mut new["spec"], "internalTrafficPolicy");
    }
}

fn kind(service: &Value) -> &str {
    tree::text(service, "/spec/type")
}

fn needs_cluster_ip(service: &Value) -> bool {
    kind(service) != "ExternalName"
}

fn needs_node_ports(service: &Value) -> bool {
    matches!(kind(service), "NodePort" | "LoadBalancer")
}

/// Without automatic allocation, an update that omits a node port releases it.
fn allocates_node_ports(service: &Value) -> bool {
    let is_disabled = service["spec"]["allocateLoadBalancerNodePorts"] == false;
    kind(service) == "NodePort" || (kind(service) == "LoadBalancer" && !is_disabled)
}

fn needs_health_port(service: &Value) -> bool {
    kind(service) == "LoadBalancer" && tree::text(service, "/spec/externalTrafficPolicy") == "Local"
}

fn is_externally_accessible(service: &Value) -> bool {
    needs_node_ports(service) || kind(service) == "ClusterIP" && !tree::list(service, "/spec/externalIPs").is_empty()
}

fn keep_allocated(new: &mut Value, old: &Value) {
    if needs_cluster_ip(new) && needs_cluster_ip(old) {
        take_if_unset(new, old, &["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"]);
    }
    if allocates_node_ports(new) && allocates_node_ports(old) {
        keep_node_ports(new, old);
    }
    if needs_health_port(new) && needs_health_port(old) {
        take_if_unset(new, old, &["healthCheckNodePort"]);
    }
}

/// Takes fields of the spec from `old` where `new` has none, or an empty one.
fn take_if_unset(new: &mut Value, old: &Value, keys: &[&str]) {
    let Some(spec) = new.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    for key in keys {
        let unset = match spec.get(*key) {
            None | Some(Value::Null) => true,
            // An empty policy is not the same as none, and is rejected.
            Some(Value::String(text)) => text.is_empty() && *key != "ipFamilyPolicy",
            Some(Value::Array(items)) => items.is_empty(),
            Some(number) => number.as_i64() == Some(0),
        };
        if unset && let Some(value) = tree::at(old, &format!("/spec/{key}")) {
            tree::set(spec, key, value.clone());
        }
    }
}

fn node_port(port: &Value) -> Option<i64> {
    tree::int(port, "/nodePort").filter(|number| *number != 0)
}

fn node_ports(service: &Value) -> HashSet<i64> {
    tree::list(service, "/spec/ports").iter().filter_map(node_port).collect()
}

/// Preserves allocated node ports. Ports are matched by name, whatever else the update changes about them.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let taken = node_ports(new);
    let given: HashMap<&str, i64> = tree::list(old, "/spec/ports")
        .iter()
        .filter_map(|port| Some((tree::text(port, "/name"), node_port(port).filter(|number| !taken.contains(number))?)))
        .collect();
    for port in tree::list_mut(new, "/spec/ports").iter_mut().filter(|port| port.is_object()) {
        if node_port(port).is_none()
            && let Some(given) = given.get(tree::text(port, "/name"))
        {
            tree::set(port, "nodePort", *given);
        }
    }
}

/// Old clients know only `clusterIP`. Setting or changing it alone applies to `clusterIPs` too.
fn cluster_ips(new: &mut Value, old: Option<&Value>) {
    let single = tree::text(new, "/spec/clusterIP").to_owned();
    let many = tree::list(new, "/spec/clusterIPs");
    let has_many = !many.is_empty();
    let before = old.map(|old| tree::list(old, "/spec/clusterIPs").to_vec()).unwrap_or_default();
    let changed = old.map(|old| (single != tree::text(old, "/spec/clusterIP"), many != before));
    let Some(spec) = new.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    match changed {
        None if !single.is_empty() && !has_many => tree::set(spec, "clusterIPs", json!([single])),
        Some((true, false)) if single.is_empty() => drop(tree::remove(spec, "clusterIPs")),
        Some((true, false)) => tree::set(spec, "clusterIPs", json!([single])),
        // A client that knows only the old field sent it back as it was.
        Some((false, true)) if !has_many && !single.is_empty() => tree::set(spec, "clusterIPs", before),
        _ => {}
    }
}

/// Drops fields that the new type does not use, if they are unchanged. Values that the request itself sets are left to
/// validation.
fn drop_unneeded(new: &mut Value, old: &Value) {
    let same = |new: &Value, key: &str| {
        let pointer = format!("/spec/{key}");
        tree::same(tree::at(new, &pointer), tree::at(old, &pointer))
    };
    let mut gone: Vec<&str> = Vec::new();
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        if same(new, "clusterIP") && same(new, "clusterIPs") {
            gone.extend(["clusterIP", "clusterIPs"]);
        }
        gone.extend(["ipFamilies", "ipFamilyPolicy"].into_iter().filter(|key| same(new, key)));
    }
    if needs_health_port(old) && !needs_health_port(new) && same(new, "healthCheckNodePort") {
        gone.push("healthCheckNodePort");
    }
    if kind(old) == "LoadBalancer" && kind(new) != "LoadBalancer" {
        let only_balanced = ["allocateLoadBalancerNodePorts", "loadBalancerClass"];
        gone.extend(only_balanced.into_iter().filter(|key| same(new, key)));
    }
    if is_externally_accessible(old) && !is_externally_accessible(new) && same(new, "externalTrafficPolicy") {
        gone.push("externalTrafficPolicy");
    }
    if needs_node_ports(old) && !needs_node_ports(new) && node_ports(new).is_subset(&node_ports(old)) {
        for port in tree::list_mut(new, "/spec/ports") {
            tree::remove(port, "nodePort");
        }
    }
    if kind(new) != "LoadBalancer" && tree::at(new, "/status/loadBalancer").is_some() {
        new["status"]["loadBalancer"] = json!({});
    }
    if let Some(spec) = new.get_mut("spec") {
        for key in gone {
            tree::remove(spec, key);
        }
    }
}
