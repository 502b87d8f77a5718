//! The quota usage of Services, PVCs and ResourceClaims.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::amounts::{Amounts, count, whole};
use crate::meta::Meta;
use crate::quantity::Quantity;
use crate::tree;

const PVCS: &str = "persistentvolumeclaims";
const STORAGE: &str = "requests.storage";
/// Separates a storage class from the limited resource in an entry's name.
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const DEVICES: &str = ".deviceclass.resource.k8s.io/devices";
/// Most devices that a request with allocation mode `All` may get. Upstream's number.
const ALL_DEVICES: usize = 32;

pub(super) fn service_limited_by(name: &str) -> bool {
    matches!(name, "services" | "services.nodeports" | "services.loadbalancers")
}

pub(super) fn service_usage(service: &Value) -> Amounts {
    let ports = tree::list(service, "/spec/ports");
    let kind = tree::text(service, "/spec/type");
    let node_ports = match kind {
        "NodePort" => ports.len(),
        // Without automatic allocation, only explicit node ports count.
        "LoadBalancer" if tree::at(service, "/spec/allocateLoadBalancerNodePorts") == Some(&Value::Bool(false)) => {
            ports.iter().filter(|port| tree::int(port, "/nodePort").unwrap_or(0) != 0).count()
        }
        "LoadBalancer" => ports.len(),
        _ => 0,
    };
    let mut usage = Amounts::default();
    usage.set("services", count(1));
    usage.set("services.nodeports", count(node_ports));
    usage.set("services.loadbalancers", count(usize::from(kind == "LoadBalancer")));
    usage
}

pub(super) fn claim_limited_by(name: &str) -> bool {
    let of_all = name.split_once(OF_CLASS).map_or(name, |(_, entry)| entry);
    matches!(of_all, PVCS | STORAGE)
}

/// The storage class of a PVC; empty if it names none.
pub fn storage_class(claim: &Value) -> &str {
    let old = Meta::of(claim).annotation(CLASS_ANNOTATION);
    old.unwrap_or_else(|| tree::text(claim, "/spec/storageClassName"))
}

pub(super) fn claim_usage(claim: &Value) -> Amounts {
    let storage = |pointer: &str| Amounts::at(claim, pointer).get("storage");
    // A volume that was expanded beyond its current request still uses the allocated size.
    let allocated = storage("/status/allocatedResources");
    let size =
        storage("/spec/resources/requests").map(|requested| allocated.map_or(requested, |has| has.max(requested)));
    let mut usage = Amounts::default();
    usage.set(PVCS, count(1));
    if let Some(size) = size {
        usage.set(STORAGE, whole(size));
    }
    let class = storage_class(claim);
    if !class.is_empty() {
        let of_class = |(name, amount): (&str, Quantity)| (format!("{class}{OF_CLASS}{name}"), amount);
        let of_class: Amounts = usage.iter().map(of_class).collect();
        usage.add(&of_class);
    }
    usage
}

pub(super) fn device_claim_limited_by(name: &str) -> bool {
    name.ends_with(DEVICES)
}

pub(super) fn device_claim_usage(claim: &Value) -> Amounts {
    let devices = |request: &Value| match tree::text(request, "/allocationMode") {
        // A request without a count gets one device.
        "ExactCount" => usize::try_from(tree::int(request, "/count").unwrap_or(1)).unwrap_or(1).max(1),
        "All" => ALL_DEVICES,
        _ => 0,
    };
    let entry = |request: &Value| format!("{}{DEVICES}", tree::text(request, "/deviceClassName"));
    let mut usage = Amounts::default();
    for request in tree::list(claim, "/spec/devices/requests") {
        // Among alternatives, the largest counts for each class.
        let mut most: BTreeMap<String, usize> = BTreeMap::new();
        let alternatives = tree::list(request, "/firstAvailable").iter();
        for one in alternatives.chain(tree::at(request, "/exactly")) {
            let largest = most.entry(entry(one)).or_default();
            *largest = devices(one).max(*largest);
        }
        usage.add(&most.into_iter().map(|(entry, devices)| (entry, count(devices))).collect());
    }
    usage
}
