//! IPAddress objects, which show the owner of a cluster IP, and the networks of additional ServiceCIDRs.

use bytes::Bytes;
use pintle_api::family::Family;
use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::Status;
use pintle_base::rng;
use serde_json::{Value, json};

use super::ranges::Network;
use crate::registry::{encode_stored, now};
use crate::storage::keys;
use crate::storage::lister::{IP_ADDRESSES, Lister, SERVICE_RANGES, is_terminating, items};
use crate::types::Extra;

pub(crate) const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
/// Upstream's `managed-by` value for the Service IP allocator.
pub(crate) const US: &str = "ipallocator.k8s.io";

/// Builds the IPAddress for a Service's address.
pub(crate) fn object(ip: &str, namespace: &str, service: &str) -> Value {
    let family = Family::of_text(ip).name();
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": { "name": ip, "labels": { FAMILY: family, MANAGED_BY: US } },
        "spec": { "parentRef": { "group": "", "resource": "services", "namespace": namespace, "name": service } },
    })
}

/// Builds and encodes a new IPAddress for the store.
pub(super) fn stored(ip: &str, namespace: &str, service: &str) -> Result<Bytes, Status> {
    let mut object = object(ip, namespace, service);
    MetaMut::of(&mut object).set_uid(&rng::uuid()).set_creation_timestamp(now());
    encode_stored(&object, "")
}

/// Returns the store key prefix of IPAddress objects.
pub(super) fn prefix() -> String {
    IP_ADDRESSES.kind().map(|kind| keys::store_key(kind, "", "")).unwrap_or_default()
}

pub(super) fn key(ip: &str) -> Bytes {
    format!("{}{ip}", prefix()).into()
}

/// Returns the networks of ready, non-terminating ServiceCIDRs other than the `configured` ones, each with a guard that
/// its object is unchanged.
pub(super) fn further(lister: &dyn Lister, configured: &[Network]) -> Vec<(Network, Extra)> {
    let Some(kind) = SERVICE_RANGES.kind() else { return Vec::new() };
    let mut all = lister.list(SERVICE_RANGES, None);
    all.retain(|range| !is_terminating(range) && is_ready(range));
    all.sort_by(|one, other| Meta::of(one).name().cmp(Meta::of(other).name()));
    let guarded = |range: &std::sync::Arc<Value>| {
        let meta = Meta::of(range);
        let key = Bytes::from(keys::store_key(kind, "", meta.name()));
        let guard = Extra::Unchanged { key, revision: meta.resource_version().parse().unwrap_or(0) };
        let networks = items(range, "/spec/cidrs").filter_map(|cidr| Network::parse(cidr.as_str()?));
        let networks = networks.filter(|network| !configured.contains(network));
        networks.map(|network| (network, guard.clone())).collect::<Vec<_>>()
    };
    all.iter().flat_map(guarded).collect()
}

/// A ServiceCIDR is ready unless a condition says otherwise.
fn is_ready(range: &Value) -> bool {
    items(range, "/status/conditions").all(|condition| condition["type"] != "Ready" || condition["status"] == "True")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::lister::tests::FakeLister;

    #[test]
    fn additional_networks_exclude_terminating_service_cidrs() {
        let range = |name: &str, cidrs: Value, deleted: Value, ready: &str| {
            let metadata = json!({"name": name, "resourceVersion": "7", "deletionTimestamp": deleted});
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            json!({"metadata": metadata, "spec": {"cidrs": cidrs}, "status": status})
        };
        let lister = FakeLister::default()
            .with(SERVICE_RANGES, range("b", json!(["10.2.0.0/24", "fd00::/64"]), Value::Null, "True"))
            .with(SERVICE_RANGES, range("a", json!(["10.1.0.0/24"]), Value::Null, "True"))
            .with(SERVICE_RANGES, range("goes", json!(["10.3.0.0/24"]), json!("2026-01-01T00:00:00Z"), "True"))
            .with(SERVICE_RANGES, range("waits", json!(["10.4.0.0/24"]), Value::Null, "False"));
        let configured = Network::parse("10.96.0.0/16").expect("network");
        let lister = lister.with(SERVICE_RANGES, range("kubernetes", json!(["10.96.0.0/16"]), Value::Null, "True"));
        let found = further(&lister, &[configured]);
        let names: Vec<String> = found.iter().map(|(network, _)| network.to_string()).collect();
        assert_eq!(names, ["10.1.0.0/24", "10.2.0.0/24", "fd00::/64"]);
        assert!(matches!(&found[0].1, Extra::Unchanged { key, revision: 7 } if key.ends_with(b"servicecidrs/a")));
    }

    #[test]
    fn ip_address_is_stored_under_its_name() {
        assert_eq!(&key("10.96.0.1")[..], b"/registry/ipaddresses/10.96.0.1");
        let stored: Value = serde_json::from_slice(&stored("10.96.0.1", "a", "s").expect("text")).expect("json");
        assert_eq!(
            (&stored["spec"]["parentRef"]["name"], &stored["apiVersion"]),
            (&json!("s"), &json!("networking.k8s.io/v1"))
        );
        assert!(stored["metadata"]["uid"].is_string() && stored["metadata"]["creationTimestamp"].is_string());
    }
}
