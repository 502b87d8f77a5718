//! The Node annotation in which an agent lists the frontends that it leaves to its machine's programs. Other nodes
//! cannot see those sockets, and would send their own clients to the Service.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector};
use serde_json::json;
use tokio::sync::watch;

use super::host::Conflict;
use super::model::{Front, Protocol};
use crate::network::limits;

fn annotation(family: Family) -> &'static str {
    family.choose("pintle.io/ports-in-use", "pintle.io/ports-in-use-ipv6")
}

fn published(node: &Node, family: Family) -> &str {
    node.metadata.annotations.as_ref().and_then(|all| all.get(annotation(family))).map_or("", String::as_str)
}

fn entry(address: IpAddr, protocol: Protocol, port: u16) -> String {
    format!("{}/{}", SocketAddr::new(address, port), protocol.name())
}

pub(super) fn is_listed(node: &Node, address: IpAddr, protocol: Protocol, port: u16) -> bool {
    published(node, Family::of(address)).split_terminator(',').any(|one| one == entry(address, protocol, port))
}

/// Returns the annotation's value.
pub(super) fn list(conflicts: &[Conflict]) -> String {
    let mut entries = BTreeSet::new();
    for conflict in conflicts.iter().filter(|conflict| !conflict.is_served) {
        if let Some(Front::Address(address, protocol, port)) = conflict.front {
            entries.insert(entry(address, protocol, port));
        }
    }
    Vec::from_iter(entries.into_iter().take(limits::PORTS_IN_USE)).join(",")
}

/// Keeps the annotation of the Node `name` equal to `wanted`, once that is known. Runs until dropped.
pub(super) async fn publish(
    client: Option<kube::Client>,
    nodes: SharedReflector<Node>,
    name: String,
    family: Family,
    mut wanted: watch::Receiver<Option<String>>,
) {
    let Some(api) = client.map(Api::<Node>::all) else { return };
    // The proxy sends the list at each of its periodic checks, which also retries a failed write.
    while wanted.changed().await.is_ok() {
        let Some(list) = wanted.borrow_and_update().clone() else { continue };
        if nodes.get(&Key::cluster(&name)).is_none_or(|node| published(&node, family) == list) {
            continue;
        }

        let value = if list.is_empty() { None } else { Some(list) };
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { annotation(family): value } } }));
        if let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await {
            tracing::warn!(error = %Chain(&error), "ports in use not published, will retry");
        }
        clock::sleep(limits::HOST_POLL).await;
    }
}
