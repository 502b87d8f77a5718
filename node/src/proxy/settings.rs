//! What the proxy's rules depend on beside services and endpoints: this node's place in the network, and whose addresses
//! no Service may take.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use pintle_api::family::Family;
use pintle_client::{Key, SharedReflector};
use tokio::sync::watch;

use crate::checkpoint;

const ZONE: &str = "topology.kubernetes.io/zone";

/// Ranges may be of both families, with a comma between. Rules are made from the settings [`of`](Self::of) one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub family: Family,
    pub node_name: String,
    /// The name server's address, served by the agent itself.
    pub dns_address: String,
    /// All pods' addresses; traffic among them keeps its source.
    pub cluster_cidr: String,
    /// This node's pods.
    pub pod_cidr: String,
    /// Where Services have their ClusterIPs.
    pub service_cidr: String,
    pub node_ip: Option<IpAddr>,
    /// With dual stack, the second address of this node.
    pub node_ipv6: Option<IpAddr>,
    /// Addresses at which this agent was told to find the API.
    pub servers: BTreeSet<IpAddr>,
    /// Addresses of all nodes, as far as they are known here.
    pub nodes: BTreeSet<IpAddr>,
    /// This node's zone; empty if it has none.
    pub zone: String,
}

impl Settings {
    /// What is about one family.
    pub fn of(&self, family: Family) -> Self {
        let [cluster_cidr, pod_cidr, service_cidr] = [&self.cluster_cidr, &self.pod_cidr, &self.service_cidr]
            .map(|both| family.part(both).unwrap_or_default().to_owned());
        Self {
            family,
            cluster_cidr,
            pod_cidr,
            service_cidr,
            node_ip: family.choose(self.node_ip, self.node_ipv6),
            ..self.clone()
        }
    }

    /// True if rules made for a model with these settings are the same as with the `other` ones.
    pub fn write_alike(&self, other: &Self) -> bool {
        self.cluster_cidr == other.cluster_cidr && self.pod_cidr == other.pod_cidr
    }
}

/// Keeps [`Settings::nodes`] and [`Settings::zone`] as the Node objects say. Runs until dropped.
pub async fn follow(nodes: SharedReflector<Node>, settings: watch::Sender<Settings>) {
    checkpoint::settled(&nodes).await;
    let mut changes = nodes.changes();
    loop {
        let own = Key::cluster(&settings.borrow().node_name);
        let zone = nodes.get(&own).and_then(|node| node.metadata.labels.as_ref()?.get(ZONE).cloned());
        let (zone, addresses) =
            (zone.unwrap_or_default(), nodes.list().iter().flat_map(|node| addresses(node)).collect());
        // Nodes tell of themselves all the time, and mostly nothing that matters here.
        settings.send_if_modified(|settings| {
            let changed = settings.zone != zone || settings.nodes != addresses;
            (settings.zone, settings.nodes) = (zone, addresses);
            changed
        });
        changes.changed().await;
    }
}

fn addresses(node: &Node) -> Vec<IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|address| address.type_.ends_with("IP")).filter_map(|address| address.address.parse().ok()).collect()
}
