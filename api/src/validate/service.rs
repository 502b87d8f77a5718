//! Services. Addresses and node ports are allocated before validation sees the object.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::{Errors, checks, ip, spec};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

static TYPES: [&str; 4] = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
static EMPTY: Value = Value::Null;
const AFFINITY_SECONDS_MAX: i64 = 86_400;
/// The legacy annotation for `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let (spec, path) = (tree::at(object, "/spec").unwrap_or(&EMPTY), spec());
    let kind = tree::text(spec, "/type");
    let headless = tree::text(spec, "/clusterIP") == "None" || tree::text(spec, "/clusterIPs/0") == "None";
    if tree::list(spec, "/ports").is_empty() && !headless && kind != "ExternalName" {
        errors.push(FieldError::required(&path.child("ports"), ""));
    }
    if kind == "LoadBalancer" && headless {
        let text = "may not be set to 'None' for LoadBalancer services";
        errors.push(FieldError::invalid(&path.child("clusterIPs").index(0), "None", text));
    }
    if kind == "NodePort" && headless {
        let text = "may not be set to 'None' for NodePort services";
        errors.push(FieldError::invalid(&path.child("clusterIPs").index(0), "None", text));
    }
    if kind == "ExternalName" {
        external_name(errors, spec, &path);
    }
    checks::choice(errors, spec, "type", &path, &TYPES, false);
    ports(errors, spec, &path);
    checks::labels(errors, spec, "/selector", &path.child("selector"));
    affinity(errors, spec, &path);
    cluster_ips(errors, spec, &path);
    external_addresses(errors, spec, &path);
    source_ranges(errors, object, spec, &path);
    traffic_policies(errors, spec, &path);
    let annotation = |key| Meta::of(object).annotation(key);
    if let Some((mode, _)) =
        annotation(TOPOLOGY_MODE).zip(annotation(TOPOLOGY_HINTS)).filter(|(mode, hints)| mode != hints)
    {
        let text = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        errors.push(FieldError::invalid(&Path::new("metadata.annotations").key(TOPOLOGY_MODE), mode, text));
    }
}

fn external_name(errors: &mut Errors, spec: &Value, path: &Path) {
    let set = [
        ("clusterIPs", !tree::list(spec, "/clusterIPs").is_empty()),
        ("ipFamilies", !tree::list(spec, "/ipFamilies").is_empty()),
        ("ipFamilyPolicy", tree::at(spec, "/ipFamilyPolicy").is_some()),
    ];
    for (field, _) in set.into_iter().filter(|(_, set)| *set) {
        errors.push(FieldError::forbidden(&path.child(field), "may not be set for ExternalName services"));
    }
    let name = tree::text(spec, "/externalName");
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.is_empty() {
        errors.push(FieldError::required(&path.child("externalName"), ""));
    } else {
        checks::invalid(errors, &path.child("externalName"), name, names::dns_subdomain(name));
    }
}

fn ports(errors: &mut Errors, spec: &Value, path: &Path) {
    let ports = tree::list(spec, "/ports");
    let path = path.child("ports");
    let mut seen_names = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        one_port(errors, port, ports.len() > 1, &path.index(index), &mut seen_names);
    }
    node_ports(errors, spec, ports, &path);
    let mut seen = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let (protocol, number) = (tree::text(port, "/protocol"), tree::int(port, "/port").unwrap_or(0));
        if !seen.insert((protocol, number)) {
            let bad = json!({"Name": "", "Protocol": protocol, "AppProtocol": null, "Port": number, "TargetPort": 0, "NodePort": 0});
            errors.push(FieldError::duplicate(&path.index(index), bad));
        }
    }
}

fn one_port<'a>(errors: &mut Errors, port: &'a Value, name_required: bool, path: &Path, seen: &mut HashSet<&'a str>) {
    match tree::some_text(port, "/name") {
        None if name_required => errors.push(FieldError::required(&path.child("name"), "")),
        None => {}
        Some(name) => {
            checks::invalid(errors, &path.child("name"), name, names::dns_label(name));
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
        }
    }
    let number = tree::int(port, "/port").unwrap_or(0);
    checks::port(errors, number, &path.child("port"));
    checks::choice(errors, port, "protocol", path, &checks::PROTOCOLS, false);
    checks::port_or_name(errors, port.get("targetPort"), &path.child("targetPort"));
    checks::name(errors, port, "appProtocol", path, names::qualified_name);
}

fn node_ports(errors: &mut Errors, spec: &Value, ports: &[Value], path: &Path) {
    let kind = tree::text(spec, "/type");
    let mut seen = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let Some(number) = tree::int(port, "/nodePort").filter(|number| *number != 0) else { continue };
        let path = path.index(index).child("nodePort");
        if kind == "ClusterIP" {
            errors.push(FieldError::forbidden(&path, "may not be used when `type` is 'ClusterIP'"));
            continue;
        }
        checks::port(errors, number, &path);
        if !seen.insert((tree::text(port, "/protocol"), number)) {
            errors.push(FieldError::duplicate(&path, number));
        }
    }
}

fn affinity(errors: &mut Errors, spec: &Value, path: &Path) {
    checks::choice(errors, spec, "sessionAffinity", path, &["ClientIP", "None"], false);
    let config = tree::at(spec, "/sessionAffinityConfig");
    let config_path = path.child("sessionAffinityConfig");
    match (tree::text(spec, "/sessionAffinity"), config) {
        ("None", Some(_)) => {
            let text = "must not be set when session affinity is None";
            errors.push(FieldError::forbidden(&config_path, text));
        }
        ("ClientIP", config) => {
            let seconds = config.and_then(|config| tree::int(config, "/clientIP/timeoutSeconds"));
            let path = config_path.child("clientIP").child("timeoutSeconds");
            match seconds {
                None => errors.push(FieldError::required(&path, "when session affinity type is ClientIP")),
                Some(seconds) if !(1..=AFFINITY_SECONDS_MAX).contains(&seconds) => {
                    let text = format!("must be greater than 0 and less than {AFFINITY_SECONDS_MAX}");
                    errors.push(FieldError::invalid(&path, seconds, text));
                }
                Some(_) => {}
            }
        }
        _ => {}
    }
}

fn cluster_ips(errors: &mut Errors, spec: &Value, path: &Path) {
    let ips = tree::list(spec, "/clusterIPs");
    let first = ips.first().and_then(Value::as_str).unwrap_or_default();
    let single = tree::text(spec, "/clusterIP");
    if !ips.is_empty() && single != first {
        let text = "first value must match `clusterIP`";
        errors.push(FieldError::invalid(&path.child("clusterIPs"), ips.to_vec(), text));
    }
    for (index, ip) in ips.iter().filter_map(Value::as_str).enumerate() {
        let path = path.child("clusterIPs").index(index);
        match ip {
            "None" if index == 0 && ips.len() == 1 => {}
            "None" => errors.push(FieldError::invalid(&path, ip, "must be the only value if it is 'None'")),
            "" => errors.push(FieldError::invalid(&path, ip, "must be empty or a valid IP address")),
            ip => drop(ip::address(errors, ip, &path)),
        }
    }
    if ips.is_empty() && !matches!(single, "" | "None") {
        ip::address(errors, single, &path.child("clusterIP"));
    }
    let families = tree::list(spec, "/ipFamilies");
    for (index, family) in families.iter().filter_map(Value::as_str).enumerate() {
        if !matches!(family, "IPv4" | "IPv6") {
            let path = path.child("ipFamilies").index(index);
            errors.push(FieldError::not_supported(&path, family, &["IPv4", "IPv6"]));
        }
    }
    checks::unique(errors, families.iter().filter_map(Value::as_str), |index| path.child("ipFamilies").index(index));
    let policies = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    checks::choice(errors, spec, "ipFamilyPolicy", path, &policies, true);
}

fn external_addresses(errors: &mut Errors, spec: &Value, path: &Path) {
    for (index, ip) in tree::list(spec, "/externalIPs").iter().enumerate() {
        ip::not_special(errors, ip.as_str().unwrap_or_default(), &path.child("externalIPs").index(index));
    }
    if let Some(class) = checks::string(spec, "loadBalancerClass") {
        let path = path.child("loadBalancerClass");
        if tree::text(spec, "/type") != "LoadBalancer" {
            errors.push(FieldError::forbidden(&path, "may only be used when `type` is 'LoadBalancer'"));
        }
        checks::invalid(errors, &path, class, names::qualified_name(class));
    }
    if tree::at(spec, "/allocateLoadBalancerNodePorts").is_some() && tree::text(spec, "/type") != "LoadBalancer" {
        let path = path.child("allocateLoadBalancerNodePorts");
        errors.push(FieldError::forbidden(&path, "may only be used when `type` is 'LoadBalancer'"));
    }
}

/// Ranges may have spaces around them, as in the annotation that came before the field.
fn source_ranges(errors: &mut Errors, object: &Value, spec: &Value, path: &Path) {
    let ranges = tree::list(spec, "/loadBalancerSourceRanges");
    let noted =
        tree::at(object, "/metadata/annotations").and_then(|all| all.get(SOURCE_RANGES)).and_then(Value::as_str);
    let path = match (ranges.is_empty(), noted) {
        (false, _) => path.child("LoadBalancerSourceRanges"),
        (true, Some(_)) => Path::new("metadata").child("annotations").key(SOURCE_RANGES),
        (true, None) => return,
    };
    if tree::text(spec, "/type") != "LoadBalancer" {
        errors.push(FieldError::forbidden(&path, "may only be used when `type` is 'LoadBalancer'"));
    }
    for (index, range) in ranges.iter().enumerate() {
        ip::cidr(errors, range.as_str().unwrap_or_default().trim(), &path.index(index));
    }
    let noted = noted.map(str::trim).filter(|noted| ranges.is_empty() && !noted.is_empty());
    for range in noted.into_iter().flat_map(|noted| noted.split(',')) {
        ip::cidr(errors, range.trim(), &path);
    }
}

fn traffic_policies(errors: &mut Errors, spec: &Value, path: &Path) {
    let kind = tree::text(spec, "/type");
    let externally = matches!(kind, "NodePort" | "LoadBalancer")
        || (kind == "ClusterIP" && !tree::list(spec, "/externalIPs").is_empty());
    let external = tree::text(spec, "/externalTrafficPolicy");
    let external_path = path.child("externalTrafficPolicy");
    match (externally, external) {
        (false, "") => {}
        (false, other) => {
            let text = "may only be set for externally-accessible services";
            errors.push(FieldError::invalid(&external_path, other, text));
        }
        (true, "") => errors.push(FieldError::required(&external_path, "")),
        (true, "Cluster" | "Local") => {}
        (true, other) => errors.push(FieldError::not_supported(&external_path, other, &["Cluster", "Local"])),
    }
    checks::choice(errors, spec, "internalTrafficPolicy", path, &["Cluster", "Local"], true);
    let health_path = path.child("healthCheckNodePort");
    match (needs_health_check(spec), health_port(spec)) {
        (false, Some(port)) => {
            let text = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
            errors.push(FieldError::invalid(&health_path, port, text));
        }
        (true, Some(port)) => checks::port(errors, port, &health_path),
        (_, None) => {}
    }
    checks::choice(
        errors,
        spec,
        "trafficDistribution",
        path,
        &["PreferClose", "PreferSameNode", "PreferSameZone"],
        true,
    );
}

fn needs_health_check(spec: &Value) -> bool {
    tree::text(spec, "/type") == "LoadBalancer" && tree::text(spec, "/externalTrafficPolicy") == "Local"
}

fn health_port(spec: &Value) -> Option<i64> {
    tree::int(spec, "/healthCheckNodePort").filter(|port| *port != 0)
}

/// An allocated cluster IP is immutable as long as the Service needs one.
pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    let path = spec();
    let external = |object| tree::text(object, "/spec/type") == "ExternalName";
    let first =
        |object| tree::some_text(object, "/spec/clusterIPs/0").unwrap_or_else(|| tree::text(object, "/spec/clusterIP"));
    if !external(new) && !external(old) && !first(old).is_empty() && first(new) != first(old) {
        let bad = tree::list(new, "/spec/clusterIPs").to_vec();
        errors.push(FieldError::invalid(&path.child("clusterIPs").index(0), bad, "may not change once set"));
    }
    let second = |object| tree::some_text(object, "/spec/clusterIPs/1");
    if second(new).zip(second(old)).is_some_and(|(new, old)| new != old) {
        let bad = tree::list(new, "/spec/clusterIPs").to_vec();
        errors.push(FieldError::invalid(&path.child("clusterIPs").index(1), bad, "may not change once set"));
    }
    let checked = |object: &Value| tree::at(object, "/spec").filter(|spec| needs_health_check(spec)).map(health_port);
    if let (Some(before), Some(after)) = (checked(old), checked(new))
        && before != after
    {
        errors.push(FieldError::forbidden(&path.child("healthCheckNodePort"), "field is immutable"));
    }
    let class = |object| tree::at(object, "/spec/loadBalancerClass").cloned();
    let balanced = |object| tree::text(object, "/spec/type") == "LoadBalancer";
    if balanced(old) && balanced(new) && class(new) != class(old) {
        let bad = class(new).unwrap_or_default();
        errors.push(FieldError::invalid(&path.child("loadBalancerClass"), bad, "may not change once set"));
    }
}

pub(super) fn status(new: &Value, _old: &Value, errors: &mut Errors) {
    let path = Path::new("status").child("loadBalancer").child("ingress");
    let ingress = tree::list(new, "/status/loadBalancer/ingress");
    if !ingress.is_empty() && tree::text(new, "/spec/type") != "LoadBalancer" {
        errors.push(FieldError::forbidden(&path, "may only be used when `spec.type` is 'LoadBalancer'"));
        return;
    }
    for (index, ingress) in ingress.iter().enumerate() {
        let path = path.index(index);
        let (ip, mode) = (tree::some_text(ingress, "/ip"), checks::string(ingress, "ipMode"));
        ip::load_balancer(errors, ingress, &path);
        let mode_path = path.child("ipMode");
        match (ip, mode) {
            (Some(_), None) => errors.push(FieldError::required(&mode_path, "must be specified when `ip` is set")),
            (None, Some(_)) => {
                errors.push(FieldError::forbidden(&mode_path, "may not be specified when `ip` is not set"));
            }
            (Some(_), Some(_)) => checks::choice(errors, ingress, "ipMode", &path, &["Proxy", "VIP"], false),
            (None, None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn expect(errors: Errors, wanted: &str) {
        let errors: Vec<String> = errors.found.iter().map(ToString::to_string).collect();
        assert!(errors.len() == usize::from(!wanted.is_empty()) && errors.join("").contains(wanted), "{errors:?}");
    }

    #[test]
    fn a_balancers_addresses_say_how_they_are_served() {
        for (kind, ingress, wanted) in [
            ("LoadBalancer", json!([{"ip": "192.0.2.1", "ipMode": "VIP"}, {"hostname": "a.example"}]), ""),
            ("LoadBalancer", json!([{"ip": "192.0.2.1", "ipMode": "Proxy"}]), ""),
            ("LoadBalancer", json!([{"ip": "192.0.2.1"}]), "ingress[0].ipMode: Required value: must be specified"),
            ("LoadBalancer", json!([{"ip": "192.0.2.1", "ipMode": "X"}]), "Unsupported value: \"X\""),
            (
                "LoadBalancer",
                json!([{"ipMode": "VIP"}]),
                "ipMode: Forbidden: may not be specified when `ip` is not set",
            ),
            ("LoadBalancer", json!([{"hostname": "192.0.2.1"}]), "must be a DNS name, not an IP address"),
            (
                "ClusterIP",
                json!([{"ip": "10.96.0.10", "ipMode": "VIP"}]),
                "status.loadBalancer.ingress: Forbidden: may only",
            ),
            ("ClusterIP", json!([]), ""),
        ] {
            let mut errors = Errors::default();
            let service = json!({"spec": {"type": kind}, "status": {"loadBalancer": {"ingress": ingress}}});
            status(&service, &service, &mut errors);
            expect(errors, wanted);
        }
    }

    #[test]
    fn source_ranges_belong_to_load_balancers() {
        let field = "spec.LoadBalancerSourceRanges";
        let note = format!("metadata.annotations[{SOURCE_RANGES}]");
        for (kind, ranges, noted, wanted) in [
            ("LoadBalancer", json!([" 192.0.2.0/24 "]), json!(null), String::new()),
            ("LoadBalancer", json!(["192.0.2.0"]), json!(null), format!("{field}[0]: Invalid value: \"192.0.2.0\"")),
            ("NodePort", json!(["192.0.2.0/24"]), json!(null), format!("{field}: Forbidden: may only be used")),
            ("LoadBalancer", json!([]), json!("192.0.2.0/24, 198.51.100.0/24"), String::new()),
            ("LoadBalancer", json!([]), json!("192.0.2.0/24,x"), format!("{note}: Invalid value: \"x\"")),
            ("ClusterIP", json!([]), json!(""), format!("{note}: Forbidden: may only be used")),
        ] {
            let mut errors = Errors::default();
            let service = json!({"metadata": {"annotations": {SOURCE_RANGES: noted}},
                "spec": {"type": kind, "loadBalancerSourceRanges": ranges}});
            source_ranges(&mut errors, &service, &service["spec"], &spec());
            expect(errors, &wanted);
        }
    }

    #[test]
    fn a_health_check_port_stays_while_it_is_needed() {
        let service = |kind: &str, port: i64| json!({"spec": {"type": kind, "externalTrafficPolicy": "Local", "healthCheckNodePort": port}});
        for (old, new, wanted) in [
            (service("LoadBalancer", 32000), service("LoadBalancer", 32000), ""),
            (
                service("LoadBalancer", 32000),
                service("LoadBalancer", 32001),
                "healthCheckNodePort: Forbidden: field is immutable",
            ),
            (service("NodePort", 0), service("LoadBalancer", 32001), ""),
        ] {
            let mut errors = Errors::default();
            update(&new, &old, &mut errors);
            expect(errors, wanted);
        }
    }
}
