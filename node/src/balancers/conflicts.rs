//! Gives a Service an Event while a machine outside the cluster has its address. Runs in the agent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ObjectReference, Service};
use pintle_base::clock;
use pintle_client::object::reference;
use pintle_client::{Recorder, SharedReflector};

use crate::limits;
use crate::network::Warnings;

/// `occupied` returns the current [`Report::occupied`](super::Report::occupied). Runs until dropped.
pub(crate) async fn report_conflicts(
    services: SharedReflector<Service>,
    occupied: impl Fn() -> BTreeMap<IpAddr, String>,
    recorder: Recorder,
) {
    let mut warnings = Warnings::new(recorder, "AddressConflict");
    let mut before: BTreeMap<IpAddr, String> = BTreeMap::new();
    loop {
        clock::sleep(limits::ROUTES_VERIFY).await;
        // A node that has just joined, or whose dataplane restarts, looks foreign for a moment.
        let now = occupied();
        before.retain(|address, _| now.contains_key(address));
        if !before.is_empty() {
            warnings.report(services.list().iter().flat_map(|service| problems(service, &before)));
        }
        before = now;
    }
}

fn problems(service: &Service, occupied: &BTreeMap<IpAddr, String>) -> Vec<(ObjectReference, String)> {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let mut problems = Vec::new();
    for address in ingress.into_iter().flatten().filter_map(|entry| entry.ip.as_deref()?.parse::<IpAddr>().ok()) {
        let Some(mac) = occupied.get(&address) else { continue };
        let message = format!(
            "the machine with MAC address {mac} has {address}; remove the address from that machine or from \
             load-balancer-pool. If it is a node of this cluster, it runs an earlier release or its heartbeats do not arrive"
        );
        problems.push((reference(service), message));
    }
    problems
}
