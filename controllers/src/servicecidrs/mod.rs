//! The ServiceCIDR controller: marks ServiceCIDRs as ready, and holds deleted ones while Services have addresses from
//! them.
//!
//! Flow: events of ServiceCIDRs, and of IPAddresses while one is terminating → finalizer and condition. The API server
//! allocates the addresses, in the write of the Service.
//!
//! Invariant: a range is removed only when each of its addresses is also in another range, and every server has known
//! for a while that it is terminating.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, add_finalizer, api, is_not_found, pods,
    remove_finalizer,
};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
/// The `managed-by` label of the IPAddresses of Services.
const ALLOCATOR: &str = "ipallocator.k8s.io";
const NEEDED: &str =
    "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";

pub struct ServiceRanges {
    ranges: SharedReflector<ServiceCIDR>,
    addresses: SharedReflector<IPAddress>,
}

impl ServiceRanges {
    pub fn new(context: &Context) -> Self {
        Self { ranges: context.reflectors.of(), addresses: context.reflectors.of() }
    }
}

fn networks(range: &ServiceCIDR) -> impl Iterator<Item = IpNet> {
    let texts = range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    texts.filter_map(|text| text.parse().ok())
}

/// True if a Service can have `address` from `network`: not the first, and not the last of IPv4.
fn gives(network: &IpNet, address: &IpAddr) -> bool {
    let last = address.is_ipv4() && *address == network.broadcast();
    network.contains(address) && *address != network.network() && !last
}

/// True if a Service has an address that is in no other range which stays.
fn is_needed(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>]) -> bool {
    let others: Vec<IpNet> = all
        .iter()
        .filter(|other| other.metadata.name != range.metadata.name && other.metadata.deletion_timestamp.is_none())
        .flat_map(|other| networks(other))
        .collect();
    if networks(range).all(|own| others.iter().any(|other| other.contains(&own))) {
        return false;
    }
    let held = addresses.iter().filter(|address| {
        address.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|by| by == ALLOCATOR)
    });
    let mut held = held.filter_map(|address| address.metadata.name.as_deref()?.parse::<IpAddr>().ok());
    held.any(|ip| networks(range).any(|own| gives(&own, &ip)) && !others.iter().any(|other| gives(other, &ip)))
}

/// The condition that `range` lacks.
fn condition(range: &ServiceCIDR, needed: bool) -> Option<Condition> {
    let (status, reason, message) =
        if needed { ("False", "Terminating", NEEDED) } else { ("True", "", "Kubernetes Service CIDR is ready") };
    let mut conditions = range.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_told =
        conditions.any(|conditions| (conditions.type_.as_str(), conditions.status.as_str()) == ("Ready", status));
    (!is_told).then(|| Condition {
        type_: "Ready".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: time_now(),
        observed_generation: None,
    })
}

async fn write_conditions(range: &ServiceCIDR, needed: bool, lead: &Lead) -> Result<(), ReconcileError> {
    let Some(condition) = condition(range, needed) else { return Ok(()) };
    let stored: Api<ServiceCIDR> = Api::all(lead.client.clone());
    let patch = json!({"metadata": {"uid": range.metadata.uid}, "status": {"conditions": [condition]}});
    let name = range.metadata.name.as_deref().unwrap_or_default();
    match stored.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
        Err(error) if !is_not_found(&error) => Err(api("write the status of a ServiceCIDR")(error)),
        _ => Ok(()),
    }
}

impl Controller for ServiceRanges {
    const NAME: &'static str = "service-cidr-controller";

    fn watch(&self, intake: &Intake) {
        // There are few, and each may be the one that lets another go.
        let (ranges, sink) = (self.ranges.clone(), intake.clone());
        self.ranges.on_event(move |_| ranges.keys().into_iter().for_each(|key| sink.add(key)));
        let (ranges, sink) = (self.ranges.clone(), intake.clone());
        self.addresses.on_event(move |_| {
            let going = ranges.list().into_iter().filter(|range| range.metadata.deletion_timestamp.is_some());
            going.for_each(|range| sink.add(Key::of(&range.metadata)));
        });
    }

    fn all(&self) -> Vec<Key> {
        self.ranges.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(range) = self.ranges.get(key) else { return Ok(Outcome::Done) };
        let held = range.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER);
        let Some(deleted) = &range.metadata.deletion_timestamp else {
            if !held {
                // The event of this write triggers another reconcile.
                return add_finalizer(Api::all(lead.client.clone()), &*range, FINALIZER).await.map(|()| Outcome::Done);
            }
            return write_conditions(&range, false, lead).await.map(|()| Outcome::Done);
        };
        if !held {
            return Ok(Outcome::Done);
        }
        if is_needed(&range, &self.ranges.list(), &self.addresses.list()) {
            return write_conditions(&range, true, lead).await.map(|()| Outcome::Done);
        }
        let left = limits::SERVICE_CIDR_GRACE.saturating_sub(pods::since(pods::now(), deleted.0));
        if !left.is_zero() {
            return Ok(Outcome::After(left));
        }
        remove_finalizer(Api::all(lead.client.clone()), &*range, FINALIZER).await.map(|()| Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use kube::client::Body;
    use parking_lot::Mutex;
    use pintle_client::Clients;
    use serde_json::Value;

    use super::*;

    fn range(name: &str, cidr: &str, metadata: Value) -> ServiceCIDR {
        let mut value = json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
        for (key, field) in metadata.as_object().into_iter().flatten() {
            value["metadata"][key] = field.clone();
        }
        serde_json::from_value(value).expect("range")
    }

    fn address(ip: &str, by: &str) -> IPAddress {
        let value = json!({"metadata": {"name": ip, "labels": {MANAGED_BY: by}},
            "spec": {"parentRef": {"resource": "services", "namespace": "a", "name": "s"}}});
        serde_json::from_value(value).expect("address")
    }

    #[test]
    fn terminating_cidrs_do_not_cover_each_other() {
        let going = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        let both = ["a", "b"].map(|name| Arc::new(range(name, "10.1.0.0/24", going.clone())));
        assert!(is_needed(&both[0], &both, &[Arc::new(address("10.1.0.7", ALLOCATOR))]));
        assert!(!is_needed(&both[0], &both, &[]));
    }

    #[test]
    fn cidr_is_needed_by_addresses_that_no_other_cidr_covers() {
        let check = |others: &[&str], ips: &[(&str, &str)], want: bool| {
            let own = range("own", "10.1.0.0/24", json!({}));
            let others = others.iter().enumerate().map(|(n, cidr)| range(&format!("o{n}"), cidr, json!({})));
            let all: Vec<_> = others.chain([own.clone()]).map(Arc::new).collect();
            let addresses: Vec<_> = ips.iter().map(|(ip, by)| Arc::new(address(ip, by))).collect();
            assert_eq!(is_needed(&own, &all, &addresses), want, "{all:?} {ips:?}");
        };
        check(&[], &[], false);
        check(&["10.2.0.0/24"], &[("10.1.0.7", ALLOCATOR)], true);
        check(&[], &[("10.1.0.7", "me")], false);
        check(&["10.0.0.0/8"], &[("10.1.0.7", ALLOCATOR)], false);
        check(&["10.1.0.0/24"], &[("10.1.0.7", ALLOCATOR)], false);
        check(&["10.1.0.0/28"], &[("10.1.0.7", ALLOCATOR)], false);
        check(&["10.1.0.0/28"], &[("10.1.0.15", ALLOCATOR)], true); // the last of the smaller range
        check(&["10.1.0.0/28"], &[("10.1.0.70", ALLOCATOR)], true);
    }

    #[tokio::test]
    async fn cidr_gets_finalizer_and_ready_condition_and_is_released_when_unused() {
        let log: Arc<Mutex<Vec<Value>>> = Arc::default();
        let seen = Arc::clone(&log);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let seen = Arc::clone(&seen);
            async move {
                let body = request.into_body().collect_bytes().await?;
                seen.lock().push(serde_json::from_slice(&body)?);
                Ok::<_, tower::BoxError>(http::Response::new(json!({"metadata": {}}).to_string()))
            }
        });
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        let ranges = ServiceRanges { ranges: SharedReflector::detached(), addresses: SharedReflector::detached() };
        let look = async |metadata: Value| {
            ranges.ranges.apply(range("more", "10.1.0.0/24", metadata));
            let outcome = ranges.reconcile(&Key::cluster("more"), &lead).await.expect("reconciled");
            (outcome, log.lock().pop().unwrap_or_default())
        };
        let (_, held) = look(json!({})).await;
        assert_eq!(held["metadata"]["finalizers"], json!([FINALIZER]));
        let (_, ready) = look(json!({"finalizers": ["x", FINALIZER]})).await;
        assert_eq!(ready["status"]["conditions"][0]["status"], "True");
        let going = |at: &str| json!({"finalizers": ["x", FINALIZER], "deletionTimestamp": at});
        ranges.addresses.apply(address("10.1.0.7", ALLOCATOR));
        let (_, needed) = look(going("2026-01-01T00:00:00Z")).await;
        assert_eq!(needed["status"]["conditions"][0]["reason"], "Terminating");
        ranges.addresses.remove(address("10.1.0.7", ALLOCATOR));
        // The grace period of a future deletion cannot end during the test.
        let (outcome, nothing) = look(going("2999-01-01T00:00:00Z")).await;
        assert!(matches!(outcome, Outcome::After(_)) && nothing.is_null(), "{outcome:?} {nothing}");
        let (_, free) = look(going("2026-01-01T00:00:00Z")).await;
        assert_eq!(free["metadata"]["finalizers"], json!(["x"]));
    }
}
