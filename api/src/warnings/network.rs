//! Addresses that are written in an unusual way, and fields of Services that their type ignores.

use std::net::{IpAddr, Ipv6Addr};

use serde_json::Value;

use super::{Warnings, Write};
use crate::kinds::Kind;
use crate::meta::Meta;
use crate::status::Path;
use crate::tree;

/// An address that validation accepted but other programs may read differently.
fn address(text: &str, path: &Path, warnings: &mut Warnings) {
    let Ok(IpAddr::V6(parsed)) = text.parse() else { return };
    match parsed.to_ipv4_mapped() {
        Some(plain) => {
            warnings.at(path, format!("non-standard IP address {text:?} is invalid: use \"{plain}\""));
        }
        None if parsed.to_string() != text => {
            let text = format!("IPv6 address {text:?} should be in RFC 5952 canonical format (\"{parsed}\")");
            warnings.at(path, text);
        }
        None => {}
    }
}

fn addresses<'a>(list: impl Iterator<Item = &'a str>, path: &Path, warnings: &mut Warnings) {
    for (index, text) in list.enumerate() {
        address(text, &path.index(index), warnings);
    }
}

fn texts<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a str> {
    tree::list(value, pointer).iter().map(|text| text.as_str().unwrap_or_default())
}

/// The first address of a range, and how many bits an address has.
fn network(address: IpAddr, length: u32) -> (IpAddr, u32) {
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32 - length.min(32)).unwrap_or(0);
            (IpAddr::V4((address.to_bits() & mask).into()), 32)
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - length.min(128)).unwrap_or(0);
            (IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & mask)), 128)
        }
    }
}

fn range(text: &str, path: &Path, warnings: &mut Warnings) {
    let Some((ip, length)) = text.split_once('/') else { return };
    let (Ok(ip), Ok(length)) = (ip.parse::<IpAddr>(), length.parse::<u32>()) else { return };
    let (first, bits) = network(ip, length);
    let canonical = format!("{ip}/{length}");
    if first != ip {
        let text = format!(
            "CIDR value {text:?} is ambiguous in this context (should be \"{first}/{length}\" or \"{ip}/{bits}\"?)"
        );
        warnings.at(path, text);
    } else if ip.is_ipv6() && canonical != text {
        let text = format!("IPv6 CIDR value {text:?} should be in RFC 5952 canonical format (\"{canonical}\")");
        warnings.at(path, text);
    }
}

pub(super) fn ranges(object: &Value, pointer: &str, path: &Path, warnings: &mut Warnings) {
    for (index, text) in texts(object, pointer).enumerate() {
        range(text, &path.index(index), warnings);
    }
}

/// Addresses that a pod's spec names.
pub(super) fn host_addresses(spec: &Value, path: &Path, warnings: &mut Warnings) {
    addresses(texts(spec, "/dnsConfig/nameservers"), &path.child("dnsConfig").child("nameservers"), warnings);
    for (index, alias) in tree::list(spec, "/hostAliases").iter().enumerate() {
        address(tree::text(alias, "/ip"), &path.child("hostAliases").index(index).child("ip"), warnings);
    }
}

pub(super) fn service(write: &Write<'_>, warnings: &mut Warnings) {
    let service = write.new;
    let spec = tree::at(service, "/spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    if Meta::of(service).annotation("service.kubernetes.io/topology-aware-hints").is_some() {
        warnings.warn(
            "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use service.kubernetes.io/topology-mode instead",
        );
    }
    let kind = tree::text(spec, "/type");
    let is_headless = kind == "ClusterIP" && tree::text(spec, "/clusterIP") == "None";
    let has_external = !tree::list(spec, "/externalIPs").is_empty();
    let balancer = tree::text(spec, "/loadBalancerIP");
    addresses(texts(spec, "/clusterIPs"), &path.child("clusterIPs"), warnings);
    if is_headless {
        let ignored = [
            (!balancer.is_empty(), "loadBalancerIP"),
            (has_external, "externalIPs"),
            (tree::text(spec, "/sessionAffinity") != "None", "SessionAffinity"),
        ];
        for (_, field) in ignored.iter().filter(|(is_set, _)| *is_set) {
            warnings.warn(format!("spec.{field} is ignored for headless services"));
        }
    }
    addresses(texts(spec, "/externalIPs"), &path.child("externalIPs"), warnings);
    if has_external && !is_headless && kind != "ExternalName" {
        warnings.warn("spec.externalIPs is deprecated and may no longer be implemented in some clusters");
    }
    address(balancer, &path.child("loadBalancerIP"), warnings);
    ranges(spec, "/loadBalancerSourceRanges", &path.child("loadBalancerSourceRanges"), warnings);
    if kind == "ExternalName" && has_external {
        warnings.warn(r#"spec.externalIPs is ignored when spec.type is "ExternalName""#);
    }
    if kind != "ExternalName" && tree::some_text(spec, "/externalName").is_some() {
        warnings.warn(r#"spec.externalName is ignored when spec.type is not "ExternalName""#);
    }
    if tree::text(spec, "/trafficDistribution") == "PreferClose" {
        warnings.warn(r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#);
    }
}

/// Whether a built-in controller manages the object. Such objects are valid and numerous, so they are skipped.
fn is_managed(object: &Value, label: &str, controllers: &[&str]) -> bool {
    Meta::of(object).label(label).is_some_and(|manager| controllers.contains(&manager))
}

pub(super) fn endpoints(write: &Write<'_>, warnings: &mut Warnings) {
    if is_managed(write.new, "endpoints.kubernetes.io/managed-by", &["endpoint-controller"]) {
        return;
    }
    for (index, subset) in tree::list(write.new, "/subsets").iter().enumerate() {
        for list in ["addresses", "notReadyAddresses"] {
            let path = Path::new("subsets").index(index).child(list);
            for (index, entry) in tree::list(subset, &format!("/{list}")).iter().enumerate() {
                address(tree::text(entry, "/ip"), &path.index(index).child("ip"), warnings);
            }
        }
    }
}

pub(super) fn endpoint_slice(write: &Write<'_>, warnings: &mut Warnings) {
    if write.old.is_none() && tree::text(write.new, "/addressType") == "FQDN" {
        warnings.warn("spec.addressType: FQDN endpoints are deprecated");
    }
    let controllers = ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];
    if is_managed(write.new, "endpointslice.kubernetes.io/managed-by", &controllers) {
        return;
    }
    for (index, endpoint) in tree::list(write.new, "/endpoints").iter().enumerate() {
        let path = Path::new("endpoints").index(index).child("addresses");
        addresses(texts(endpoint, "/addresses"), &path, warnings);
    }
}

pub(super) fn ingress(write: &Write<'_>, warnings: &mut Warnings) {
    let by_annotation = Meta::of(write.new).annotation("kubernetes.io/ingress.class").is_some();
    if write.old.is_none() && by_annotation && tree::at(write.new, "/spec/ingressClassName").is_none() {
        warnings.warn(
            r#"annotation "kubernetes.io/ingress.class" is deprecated, please use 'spec.ingressClassName' instead"#,
        );
    }
}

pub(super) fn policy(write: &Write<'_>, warnings: &mut Warnings) {
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for (index, rule) in tree::list(write.new, &format!("/spec/{direction}")).iter().enumerate() {
            let path = Path::new("spec").child(direction).index(index).child(peers);
            for (index, peer) in tree::list(rule, &format!("/{peers}")).iter().enumerate() {
                let path = path.index(index).child("ipBlock");
                range(tree::text(peer, "/ipBlock/cidr"), &path.child("cidr"), warnings);
                ranges(peer, "/ipBlock/except", &path.child("except"), warnings);
            }
        }
    }
}

/// Addresses that a status reports.
pub(super) fn status(kind: &Kind, object: &Value, warnings: &mut Warnings) {
    let lists: &[(&str, &str)] = match (kind.group(), kind.kind()) {
        ("", "Pod") => &[("podIPs", "ip"), ("hostIPs", "ip")],
        ("", "Service") | ("networking.k8s.io", "Ingress") => &[("loadBalancer.ingress", "")],
        _ => &[],
    };
    for (list, key) in lists {
        let path = Path::new("status").child(list);
        for (index, entry) in tree::list(object, &format!("/status/{}", list.replace('.', "/"))).iter().enumerate() {
            let path = path.index(index);
            let path = if key.is_empty() { path } else { path.child(key) };
            address(tree::text(entry, "/ip"), &path, warnings);
        }
    }
}
