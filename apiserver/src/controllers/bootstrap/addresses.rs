//! Finds missing and orphaned IPAddress objects.
//!
//! [`crate::admission::service_allocator`] writes them together with their Service. Those that others created are left
//! alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::admission::service_allocator::addresses::{MANAGED_BY, US, object};
use crate::storage::lister::{items, name_of, namespace_of, text};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Findings {
    pub missing: Vec<Value>,
    pub unused: Vec<Arc<Value>>,
}

pub(super) fn compare(services: &[Arc<Value>], addresses: &[Arc<Value>]) -> Findings {
    let held = |service: &Arc<Value>| {
        let ips = items(service, "/spec/clusterIPs").filter_map(|ip| ip.as_str()?.parse::<IpAddr>().ok());
        ips.map(|ip| (ip.to_string(), (namespace_of(service).to_owned(), name_of(service).to_owned())))
            .collect::<Vec<_>>()
    };
    let mut held: BTreeMap<String, (String, String)> = services.iter().flat_map(held).collect();
    let mut unused = Vec::new();
    let mut seen = BTreeSet::new();
    for address in addresses {
        let (name, parent) = (name_of(address), |field: &str| text(address, &format!("/spec/parentRef/{field}")));
        let ours = address.pointer("/metadata/labels").is_some_and(|labels| labels.get(MANAGED_BY) == Some(&json!(US)));
        let right = held.get(name).is_some_and(|(namespace, service)| {
            parent("resource") == "services" && parent("namespace") == namespace && parent("name") == service
        });
        if ours && !right {
            unused.push(Arc::clone(address)); // and made again, if another Service has it now
        } else {
            seen.insert(name);
        }
    }
    held.retain(|ip, _| !seen.contains(ip.as_str()));
    let missing = held.iter().map(|(ip, (namespace, service))| object(ip, namespace, service)).collect();
    Findings { missing, unused }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_address_objects_match_service_cluster_ips() {
        let service = |name: &str, ips: Value| {
            Arc::new(json!({"metadata": {"namespace": "a", "name": name}, "spec": {"clusterIPs": ips}}))
        };
        let services = [
            service("web", json!(["10.96.0.7", "fd00::7"])),
            service("db", json!(["10.96.0.8"])),
            service("headless", json!(["None"])),
            service("new", json!(["10.96.0.9"])),
        ];
        let mut by_hand = object("192.0.2.1", "a", "gone");
        by_hand["metadata"]["labels"] = json!({});
        let addresses = [
            object("10.96.0.7", "a", "web"),
            object("10.96.0.8", "a", "db-before"),
            object("10.96.0.99", "a", "gone"),
            by_hand,
        ]
        .map(Arc::new);
        let found = compare(&services, &addresses);
        let names: Vec<&str> = found.missing.iter().map(name_of).collect();
        assert_eq!(names, ["10.96.0.8", "10.96.0.9", "fd00::7"]);
        let unused: Vec<&str> = found.unused.iter().map(|address| name_of(address)).collect();
        assert_eq!(unused, ["10.96.0.8", "10.96.0.99"]);
        assert_eq!(found.missing[2]["metadata"]["labels"]["ipaddress.kubernetes.io/ip-family"], "IPv6");
    }
}
