//! The parts of the server and agent configuration that local clusters and the administration API use too.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use pintle_raft as raft;
use serde::{Deserialize, Serialize};

/// The default of `cluster-cidr`.
pub const DEFAULT_CLUSTER_CIDR: &str = "10.244.0.0/16";
/// The default of `service-cidr`.
pub const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct MemberConfig {
    /// The server's name.
    pub name: String,
    /// Never reused for another member.
    pub id: u64,
    /// `host:port` of its Kubernetes API, as the others reach it. A witness has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api: String,
    /// `host:port` of its etcd API.
    pub client: String,
    /// `host:port` of its Raft listener.
    pub peer: String,
    /// A witness only votes and stores data: it runs no API server, scheduler or controllers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

impl MemberConfig {
    pub fn to_peer(&self) -> raft::Peer {
        let Self { name, id, api, client, peer, .. } = self.clone();
        raft::Peer { id, name, peer_addr: peer, client_addr: client, api_addr: api }
    }

    pub fn from_peer(peer: &raft::Peer) -> Self {
        let raft::Peer { id, name, peer_addr, client_addr, api_addr } = peer.clone();
        Self { name, id, witness: api_addr.is_empty(), api: api_addr, client: client_addr, peer: peer_addr }
    }

    /// Returns the member's non-empty addresses.
    pub fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.api, &self.client, &self.peer].into_iter().filter(|address| !address.is_empty())
    }

    pub fn ip(&self) -> Result<IpAddr> {
        let address = if self.witness { &self.peer } else { &self.api };
        Ok(address.parse::<SocketAddr>().with_context(|| format!("address {address:?} is not IP:port"))?.ip())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Runtime {
    /// Real containers run by containerd, each node in its own network namespace. Needs root.
    Cri,
    /// The same agent without containers: for scale tests, or when root is not available.
    Simulated,
}

/// Names of the nodes of an agent: its own, or `<name>-1` and so on for several.
pub fn node_names(name: &str, nodes: u16) -> Vec<String> {
    if nodes == 1 { vec![name.to_owned()] } else { (1..=nodes).map(|number| format!("{name}-{number}")).collect() }
}
