//! Computes which addresses and ports a Service needs, from its spec.
//!
//! [`complete`] fills them in. `pintle_api::strategy` has already restored the values that an update omits, and dropped
//! those that a new type does not need.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use pintle_api::family::Family;
use pintle_api::status::{FieldError, Path};
use serde_json::{Value, json};

use super::families::{self, NONE};
use super::keys;
use super::ranges::{Network, Ranges};
use crate::storage::lister::{items, text};

/// The allocations of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Holdings {
    pub addresses: BTreeSet<String>,
    pub ports: BTreeSet<u16>,
}

impl Holdings {
    pub fn of(service: &Value) -> Self {
        let single = text(service, "/spec/clusterIP");
        let all = items(service, "/spec/clusterIPs").filter_map(Value::as_str).chain([single]);
        let numbers = items(service, "/spec/ports").filter_map(|port| port_field(port, "nodePort"));
        let health = service.get("spec").and_then(|spec| port_field(spec, "healthCheckNodePort"));
        Self {
            addresses: all.filter(|ip| !ip.is_empty() && *ip != NONE).map(str::to_owned).collect(),
            ports: numbers.chain(health).collect(),
        }
    }

    /// Returns the keys of the allocations that `other` lacks.
    pub fn missing_from(&self, other: &Self) -> Vec<Bytes> {
        let addresses = self.addresses.difference(&other.addresses).map(|ip| keys::address(ip));
        let ports = self.ports.difference(&other.ports).map(|port| keys::node_port(*port));
        addresses.chain(ports).collect()
    }
}

/// The inputs for picking addresses and ports. If the taken sets are empty, picks are blind and the transaction detects
/// conflicts.
pub(super) struct Picker<'a> {
    pub ranges: &'a Ranges,
    /// Networks of further ServiceCIDRs, for when the configured one is full.
    pub more: &'a [Network],
    pub taken_addresses: &'a BTreeSet<String>,
    pub taken_ports: &'a BTreeSet<String>,
    /// The Service's existing allocations.
    pub before: &'a Holdings,
}

impl<'a> Picker<'a> {
    fn networks(&self, family: Family) -> impl Iterator<Item = &'a Network> {
        self.ranges.networks.iter().chain(self.more).filter(move |network| network.family() == family)
    }
}

type Errors = Vec<FieldError>;

/// Completes `service` and returns what it then holds.
pub(super) fn complete(service: &mut Value, old: Option<&Value>, picker: &Picker<'_>) -> Result<Holdings, Errors> {
    let Some(spec) = service.get_mut("spec") else { return Ok(Holdings::default()) };
    if needs_address(spec) {
        complete_addresses(spec, old.and_then(|old| old.get("spec")), picker)?;
    }
    if may_have_node_ports(spec) {
        complete_node_ports(spec, picker)?;
    }
    Ok(Holdings::of(service))
}

fn kind_of(spec: &Value) -> &str {
    match text(spec, "/type") {
        "" => "ClusterIP",
        kind => kind,
    }
}

fn needs_address(spec: &Value) -> bool {
    matches!(kind_of(spec), "ClusterIP" | "NodePort" | "LoadBalancer")
}

fn may_have_node_ports(spec: &Value) -> bool {
    matches!(kind_of(spec), "NodePort" | "LoadBalancer")
}

/// Returns false for a LoadBalancer with `allocateLoadBalancerNodePorts: false`, which gets only the node ports that it
/// requests.
fn needs_node_ports(spec: &Value) -> bool {
    kind_of(spec) == "NodePort" || spec.get("allocateLoadBalancerNodePorts").and_then(Value::as_bool) != Some(false)
}

fn needs_health_port(spec: &Value) -> bool {
    kind_of(spec) == "LoadBalancer" && text(spec, "/externalTrafficPolicy") == "Local"
}

fn port_field(object: &Value, field: &str) -> Option<u16> {
    object.get(field).and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0)
}

/// Such a number is not replaced by an allocated port, but left for validation to reject.
fn is_out_of_range(object: &Value, field: &str) -> bool {
    object[field].as_i64().is_some_and(|port| u16::try_from(port).is_err())
}

fn complete_addresses(spec: &mut Value, old: Option<&Value>, picker: &Picker<'_>) -> Result<(), Errors> {
    let configured: Vec<Family> = picker.ranges.networks.iter().map(Network::family).collect();
    let stack = families::settle(spec, old, &configured)?;
    let address = |(n, family): (usize, &Family)| match stack.addresses.get(n) {
        Some(wanted) => checked_address(*wanted, picker),
        None => pick_address(*family, picker),
    };
    let addresses: Vec<String> = match stack.is_headless {
        true => vec![NONE.to_owned()],
        false => stack.families.iter().enumerate().map(address).collect::<Result<_, _>>()?,
    };
    spec["clusterIP"] = json!(addresses.first());
    spec["clusterIPs"] = json!(addresses);
    spec["ipFamilies"] = stack.families.iter().map(|family| family.name()).collect();
    spec["ipFamilyPolicy"] = stack.policy.into();
    Ok(())
}

fn address_error(ip: &str, why: &str) -> Errors {
    vec![FieldError::invalid(&Path::new("spec.clusterIPs"), json!([ip]), format!("failed to allocate IP {ip}: {why}"))]
}

fn pick_address(family: Family, picker: &Picker<'_>) -> Result<String, Errors> {
    let picked = picker.networks(family).find_map(|network| network.pick(picker.taken_addresses));
    picked.map(|ip| ip.to_string()).ok_or_else(|| {
        let why = "failed to allocate IP: range is full";
        vec![FieldError::internal(&Path::new("spec.clusterIPs"), why)]
    })
}

fn checked_address(ip: IpAddr, picker: &Picker<'_>) -> Result<String, Errors> {
    // An IPv6 address has many spellings; the allocation key uses the canonical one.
    let wanted = &ip.to_string();
    if picker.before.addresses.contains(wanted) {
        return Ok(wanted.to_owned());
    }
    if !picker.networks(Family::of(ip)).any(|network| network.holds(ip)) {
        let range = picker.networks(Family::of(ip)).map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let why = format!("the provided IP ({wanted}) is not in the valid range. The range of valid IPs is {range}");
        return Err(address_error(wanted, &why));
    }
    if picker.taken_addresses.contains(wanted) {
        return Err(address_error(wanted, "provided IP is already allocated"));
    }
    Ok(wanted.to_owned())
}

fn complete_node_ports(spec: &mut Value, picker: &Picker<'_>) -> Result<(), Errors> {
    let mut errors = Vec::new();
    let mut taken = picker.taken_ports.clone();
    let explicit = items(spec, "/ports").filter_map(|port| port_field(port, "nodePort"));
    taken.extend(explicit.map(|port| port.to_string()));
    let needed = needs_node_ports(spec);
    // One number serves all protocols of one port of the Service.
    let requested =
        items(spec, "/ports").filter_map(|port| Some((port.get("port")?.as_i64()?, port_field(port, "nodePort")?)));
    let mut by_port: BTreeMap<i64, u16> = requested.collect();
    for (n, port) in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
        if !port.is_object() {
            continue;
        }
        let at = Path::new("spec.ports").index(n).child("nodePort");
        let number = port.get("port").and_then(Value::as_i64).unwrap_or(0);
        let chosen = match (port_field(port, "nodePort"), by_port.get(&number)) {
            (Some(wanted), _) => check_port(wanted, &at, picker).map(|()| wanted),
            (None, _) if !needed || is_out_of_range(port, "nodePort") => continue,
            (None, Some(shared)) => Ok(*shared),
            (None, None) => pick_port(&mut taken, &at, picker),
        };
        match chosen {
            Ok(chosen) => {
                by_port.entry(number).or_insert(chosen);
                port["nodePort"] = chosen.into();
            }
            Err(error) => errors.push(error),
        }
    }
    if needs_health_port(spec) && errors.is_empty() && !is_out_of_range(spec, "healthCheckNodePort") {
        let at = Path::new("spec.healthCheckNodePort");
        match port_field(spec, "healthCheckNodePort") {
            Some(wanted) => errors.extend(check_port(wanted, &at, picker).err()),
            None => match pick_port(&mut taken, &at, picker) {
                Ok(port) => spec["healthCheckNodePort"] = port.into(),
                Err(error) => errors.push(error),
            },
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn pick_port(taken: &mut BTreeSet<String>, at: &Path, picker: &Picker<'_>) -> Result<u16, FieldError> {
    let port = picker.ranges.pick_port(taken);
    let port = port.ok_or_else(|| FieldError::internal(at, "failed to allocate a nodePort: range is full"))?;
    taken.insert(port.to_string());
    Ok(port)
}

fn check_port(wanted: u16, at: &Path, picker: &Picker<'_>) -> Result<(), FieldError> {
    if picker.before.ports.contains(&wanted) {
        return Ok(());
    }
    if !picker.ranges.holds_port(wanted) {
        let range = picker.ranges.ports_text();
        let why = format!("provided port is not in the valid range. The range of valid ports is {range}");
        return Err(FieldError::invalid(at, wanted, why));
    }
    if picker.taken_ports.contains(&wanted.to_string()) {
        return Err(FieldError::invalid(at, wanted, "provided port is already allocated"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(spec: Value) -> Result<Value, String> {
        let ranges = Ranges::new("10.96.0.0/16", 30000..=32767).expect("ranges");
        let (none, before) = (BTreeSet::new(), Holdings::default());
        let more = [Network::parse("10.7.0.0/24").expect("network")];
        let picker =
            Picker { ranges: &ranges, more: &more, taken_addresses: &none, taken_ports: &none, before: &before };
        let mut service = json!({"metadata": {}, "spec": spec});
        match complete(&mut service, None, &picker) {
            Ok(_) => Ok(service),
            Err(errors) => Err(pintle_api::status::aggregate(&errors)),
        }
    }

    #[test]
    fn new_service_gets_cluster_ip_and_family() {
        let service = run(json!({"type": "ClusterIP"})).expect("complete");
        let ip = text(&service, "/spec/clusterIP");
        assert!(ip.starts_with("10.96."));
        assert_eq!(service["spec"]["clusterIPs"], json!([ip]));
        assert_eq!(
            (&service["spec"]["ipFamilies"], &service["spec"]["ipFamilyPolicy"]),
            (&json!(["IPv4"]), &json!("SingleStack"))
        );
        let headless = run(json!({"clusterIP": "None"})).expect("complete");
        assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
        let named = run(json!({"type": "ExternalName", "externalName": "a.b"})).expect("complete");
        assert!(named["spec"].get("clusterIPs").is_none());
    }

    #[test]
    fn invalid_allocation_requests_are_rejected_with_upstream_messages() {
        let table = [
            (
                json!({"clusterIP": "1.2.3.4"}),
                r#"spec.clusterIPs: Invalid value: ["1.2.3.4"]: failed to allocate IP 1.2.3.4: the provided IP (1.2.3.4) is not in the valid range. The range of valid IPs is 10.96.0.0/16, 10.7.0.0/24"#,
            ),
            (
                json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 80}]}),
                "spec.ports[0].nodePort: Invalid value: 80: provided port is not in the valid range. The range of valid ports is 30000-32767",
            ),
            (
                json!({"ipFamilies": ["IPv6"]}),
                r#"spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster"#,
            ),
        ];
        for (spec, want) in table {
            assert_eq!(run(spec).expect_err("refused"), want);
        }
    }

    #[test]
    fn tcp_and_udp_of_one_port_share_node_port() {
        let ports =
            json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}, {"port": 80, "protocol": "TCP"}]);
        let service = run(json!({"type": "NodePort", "ports": ports})).expect("complete");
        let port = |n: usize| service["spec"]["ports"][n]["nodePort"].clone();
        assert_eq!(port(0), port(1));
        assert_ne!(port(0), port(2));
        let asked = json!([{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP", "nodePort": 30053}]);
        let service = run(json!({"type": "NodePort", "ports": asked})).expect("complete");
        assert_eq!(service["spec"]["ports"][0]["nodePort"], 30053);
    }

    #[test]
    fn load_balancer_without_node_port_allocation_gets_explicit_ports() {
        let ports = json!([{"port": 80, "protocol": "TCP"}, {"port": 443, "protocol": "TCP", "nodePort": 30443}]);
        let spec =
            |ports: Value| json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports});
        let service = run(spec(ports)).expect("complete");
        assert!(service["spec"]["ports"][0].get("nodePort").is_none());
        assert_eq!(service["spec"]["ports"][1]["nodePort"], 30443);
        assert!(run(spec(json!([{"port": 80, "nodePort": 80}]))).is_err(), "out of range");
    }

    #[test]
    fn arbitrary_spec_does_not_panic() {
        for spec in [
            json!({"ports": [1, null, {"port": "x"}], "type": "NodePort"}),
            json!({"clusterIPs": [1, {}], "clusterIP": 7, "ipFamilies": "x"}),
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": -1}),
            json!({"clusterIPs": ["10.96.0.1", "10.96.0.2"]}),
        ] {
            let _ = run(spec);
        }
    }
}
