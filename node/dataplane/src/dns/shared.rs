//! Decides when this agent serves cluster DNS to the pods of kubelets: while the controller lists it as an endpoint of
//! the Service `kube-dns`, to which their kube-proxy sends the queries.

use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::node_agent::{DNS_MANAGER, SLICE_MANAGED_BY};
use pintle_base::clock;
use pintle_client::SharedReflector;

use crate::limits;

/// Whether the slice lists agents as the endpoints of `kube-dns`.
pub fn is_of_agents(slice: &EndpointSlice) -> bool {
    let manager = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SLICE_MANAGED_BY));
    slice.metadata.namespace.as_deref() == Some("kube-system") && manager.is_some_and(|name| name == DNS_MANAGER)
}

/// Runs `serve` for as long as `own` is listed, and again each time. Calls `close` whenever it is not. Runs until
/// dropped.
pub(super) async fn while_listed<F: Future>(
    slices: &SharedReflector<EndpointSlice>,
    own: IpAddr,
    serve: impl Fn() -> F,
    close: impl Fn(),
) {
    let own = own.to_string();
    slices.known().await;
    loop {
        tokio::select! {
            biased;
            () = until_listed(slices, &own, false) => close(),
            _ = serve() => return,
        }
        until_listed(slices, &own, true).await;
    }
}

async fn until_listed(slices: &SharedReflector<EndpointSlice>, own: &String, wanted: bool) {
    let mut changes = slices.changes();
    let lists = |slice: &EndpointSlice| slice.endpoints.iter().flatten().any(|one| one.addresses.contains(own));
    while slices.in_namespace("kube-system").iter().any(|slice| is_of_agents(slice) && lists(slice)) != wanted {
        changes.changed().await;
        clock::sleep(limits::PROXY_SETTLE).await;
    }
}
