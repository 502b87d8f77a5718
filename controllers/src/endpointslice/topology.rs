//! Topology aware routing: zone hints for Services with the annotation `service.kubernetes.io/topology-mode`. Pure.
//!
//! Each zone gets ready endpoints in proportion to its allocatable CPU, its own ones first.
//!
//! Invariant: either all ready endpoints of an address family have a hint, or none has.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};
use pintle_api::quantity::Quantity;

use super::plan::Groups;
use super::zone;
use crate::control_plane;

/// In order of precedence.
const ANNOTATIONS: [&str; 2] = ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
/// The most traffic that an endpoint may get, relative to an even spread.
const MAX_LOAD: f64 = 1.2;

const NO_NODE_INFO: &str = "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes";
const NO_ZONE: &str = "One or more endpoints do not have a zone specified";
const TOO_FEW: &str = "Insufficient number of endpoints";
const OVERLOADED: &str =
    "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold";

type ByZone = BTreeMap<String, f64>;

pub(super) fn is_enabled(service: &Service) -> bool {
    let Some(annotations) = &service.metadata.annotations else { return false };
    let mode = ANNOTATIONS.into_iter().find_map(|key| annotations.get(key));
    mode.is_some_and(|mode| matches!(mode.as_str(), "Auto" | "auto"))
}

/// The zone and the allocatable millicores of a node, if it counts.
pub(super) fn weight(node: &Node) -> Option<(&str, i64)> {
    let status = node.status.as_ref()?;
    let is_ready = status.conditions.iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True");
    if !is_ready || control_plane::is_dedicated(node) {
        return None;
    }

    let cpu = status.allocatable.as_ref().and_then(|all| all.get("cpu")?.0.parse::<Quantity>().ok());
    Some((zone(node).map_or("", String::as_str), cpu.map_or(0, |cpu| cpu.milli())))
}

/// Replaces the hints of the endpoints of `family`, whose zones are set.
///
/// # Errors
/// Upstream's message for why they get no hints.
pub(super) fn set_hints(groups: &mut Groups, family: &str, nodes: &[Arc<Node>]) -> Result<(), String> {
    let mut ready: Vec<&mut Endpoint> = Vec::new();
    for endpoint in groups.iter_mut().filter(|(key, _)| key.0 == family).flat_map(|(_, endpoints)| endpoints) {
        endpoint.hints = None;
        if endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(true) {
            ready.push(endpoint);
        }
    }

    let shares = cpu_shares(nodes).ok_or(NO_NODE_INFO)?;
    let targets = targets(shares, ready.len())?;
    let mut zones: Vec<String> = ready.iter().map(|endpoint| endpoint.zone.clone().unwrap_or_default()).collect();
    if zones.iter().any(String::is_empty) {
        return Err(NO_ZONE.to_owned());
    }

    rebalance(&mut zones, targets);
    for (endpoint, name) in ready.into_iter().zip(zones) {
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name }]), for_nodes: None });
    }
    Ok(())
}

/// Each zone's fraction of the CPU. `None` with fewer than two zones, or if a node lacks its zone or CPU.
fn cpu_shares(nodes: &[Arc<Node>]) -> Option<ByZone> {
    let mut by_zone = ByZone::new();
    for (zone, cpu) in nodes.iter().map(Arc::as_ref).filter_map(weight) {
        if zone.is_empty() || cpu <= 0 {
            return None;
        }
        *by_zone.entry(zone.to_owned()).or_default() += cpu as f64;
    }

    let total: f64 = by_zone.values().sum();
    by_zone.values_mut().for_each(|cpu| *cpu /= total);
    (by_zone.len() > 1).then_some(by_zone)
}

/// How many of `count` endpoints each zone should get.
fn targets(shares: ByZone, count: usize) -> Result<ByZone, String> {
    let total = count as f64;
    let minimum = |share: f64| (share * total * MAX_LOAD.recip()).ceil();
    if shares.values().copied().map(minimum).sum::<f64>() > total || count == 0 {
        let cause = if shares.len() > count { TOO_FEW } else { OVERLOADED };
        return Err(format!("{cause} ({count} endpoints, {} zones)", shares.len()));
    }
    Ok(shares.into_iter().map(|(zone, share)| (zone, minimum(share).max(share * total))).collect())
}

/// Reassigns endpoints, given as the zones that they serve, from the zone with the largest surplus to the one with the
/// largest deficit.
fn rebalance(zones: &mut [String], targets: ByZone) {
    let mut deficits: Vec<(String, f64)> = targets.into_iter().collect();
    for (name, deficit) in &mut deficits {
        *deficit -= zones.iter().filter(|zone| zone.as_str() == name.as_str()).count() as f64;
    }

    for _ in 0..zones.len() {
        deficits.sort_by(|a, b| a.1.total_cmp(&b.1));
        let [giver, .., receiver] = deficits.as_mut_slice() else { return };
        let (surplus, deficit) = (-giver.1, receiver.1);
        // A move must help one zone by a whole endpoint, and leave the other no further from its target.
        if surplus.max(deficit) < 1.0 || surplus.min(deficit) < 0.5 {
            return;
        }

        let Some(zone) = zones.iter_mut().find(|zone| **zone == giver.0) else { return };
        zone.clone_from(&receiver.0);
        giver.1 += 1.0;
        receiver.1 -= 1.0;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(zone: char) -> Arc<Node> {
        let status = json!({"allocatable": {"cpu": "2"}, "conditions": [{"type": "Ready", "status": "True"}]});
        let node = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}, "status": status});
        Arc::new(serde_json::from_value(node).expect("a Node"))
    }

    fn endpoint(zone: char) -> Endpoint {
        let hints = json!({"forZones": [{"name": zone}]});
        let endpoint = json!({"addresses": [], "conditions": {"ready": true}, "zone": zone, "hints": hints});
        serde_json::from_value(endpoint).expect("an endpoint")
    }

    /// Each letter is the zone of a node, of an endpoint, or in an endpoint's hint.
    #[track_caller]
    fn check(nodes: &str, endpoints: &str, want: &str) {
        let nodes: Vec<_> = nodes.chars().map(node).collect();
        let mut groups = Groups::new();
        groups.insert(("IPv4", Vec::new()), endpoints.chars().map(endpoint).collect());
        assert_eq!(set_hints(&mut groups, "IPv4", &nodes).is_err(), want.is_empty());

        let hints = groups.into_values().flatten().filter_map(|endpoint| endpoint.hints?.for_zones?.pop());
        assert_eq!(hints.map(|hint| hint.name).collect::<String>(), want);
    }

    #[test]
    fn zones_get_endpoints_in_proportion_to_their_cpu() {
        check("ab", "ab", "ab");
        check("ab", "aaaa", "bbaa");
        check("abbb", "aabb", "babb");
    }

    #[test]
    fn control_plane_node_counts_only_if_its_server_labelled_it() {
        let mut node = Arc::unwrap_or_clone(node('a'));
        node.metadata.labels.get_or_insert_default().insert(control_plane::LABEL.to_owned(), String::new());
        assert_eq!(weight(&node), None);
        node.metadata.annotations.get_or_insert_default().insert(control_plane::MARKER.to_owned(), String::new());
        assert_eq!(weight(&node), Some(("a", 2000)));
    }

    #[test]
    fn hints_are_removed_with_one_zone_or_too_few_endpoints() {
        check("aa", "aa", "");
        check("ab", "", "");
        check("ab", "a", "");
        check("ab", "aab", "");
    }
}
