//! What the agent and its dataplane tell each other. No I/O.
//!
//! Invariant: the two may be of different releases, so fields are only added, and have defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::ObjectReference;
use pintle_dataplane::reachability::Unreachable;
use pintle_rules::ingress_status;
use serde::{Deserialize, Serialize};

use crate::balancers::Assignment;
use crate::options::SHARED_DNS_PORT;
use crate::proxy;
use crate::proxy::health::HealthByFamily;

/// What is fixed for the life of a process. An agent with another configuration starts a successor.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) node_name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) log_dir: PathBuf,
    pub(crate) cluster_cidr: String,
    pub(crate) dns: Option<DnsConfig>,
    /// Where the Ingress proxy listens; empty if the node serves no Ingresses.
    pub(crate) ingress: Vec<SocketAddr>,
    pub(crate) holds_addresses: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DnsConfig {
    /// The setting `cluster-dns`. In an IPv6-only cluster, `address` is derived from it.
    pub(crate) ipv4: Ipv4Addr,
    pub(crate) address: SocketAddr,
    /// The address at which all queries are forwarded.
    pub(crate) forwarder: Option<SocketAddr>,
    /// The address for the pods of kubelets.
    pub(crate) shared: SocketAddr,
    /// Whether to listen at [`SHARED_DNS_PORT`] too. The Service proxy redirects queries there while another program has
    /// the first port.
    pub(crate) has_second_port: bool,
    pub(crate) domain: String,
    pub(crate) stubs: Vec<(String, Vec<SocketAddr>)>,
}

impl Config {
    pub(super) fn is_empty(&self) -> bool {
        self.dns.is_none() && self.ingress.is_empty() && !self.holds_addresses
    }

    pub(super) fn listens_at(&self, address: SocketAddr) -> bool {
        self.ingress.contains(&address) || self.dns.as_ref().is_some_and(|dns| dns.listens_at(address))
    }
}

impl DnsConfig {
    pub(super) fn second_port(&self, first: SocketAddr) -> Option<SocketAddr> {
        self.has_second_port.then(|| SocketAddr::new(first.ip(), SHARED_DNS_PORT))
    }

    fn listens_at(&self, address: SocketAddr) -> bool {
        let matches = |first: SocketAddr| first == address || self.second_port(first) == Some(address);
        address == self.shared || matches(self.address) || self.forwarder.is_some_and(matches)
    }
}

/// What the agent knows besides its caches.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Inputs {
    /// The resolvers for names outside the cluster.
    pub(crate) upstreams: Vec<SocketAddr>,
    pub(crate) topology: Topology,
    pub(crate) unreachable: Unreachable,
    /// `None` until the agent knows.
    pub(crate) assignment: Option<Assignment>,
    /// What the health check node ports report.
    pub(crate) health: HealthByFamily,
}

/// What the Node objects say.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Topology {
    /// False if it comes from the agent's checkpoint.
    pub(crate) is_confirmed: bool,
    /// This node's zone; empty if it has none.
    pub(crate) zone: String,
    /// This node's labels; `None` while its Node is unknown.
    pub(crate) labels: Option<BTreeMap<String, String>>,
    pub(crate) node_addresses: BTreeSet<IpAddr>,
    /// The internal addresses of each node, for cluster DNS.
    pub(crate) node_names: BTreeMap<String, Vec<IpAddr>>,
}

impl Inputs {
    /// Whether a successor would keep all health check node ports and addresses of its predecessor.
    pub(super) fn is_complete(&self, config: &Config) -> bool {
        let has_health = self.health.len() >= proxy::families(&config.cluster_cidr).len();
        has_health && (self.assignment.is_some() || !config.holds_addresses)
    }

    /// Takes over `newer`, except where it comes from a restarted agent that knows less than its predecessor.
    pub(super) fn merge(&mut self, newer: Self) {
        let older = std::mem::replace(self, newer);
        if older.topology.is_confirmed && !self.topology.is_confirmed {
            self.topology = older.topology;
        }
        if self.assignment.is_none() {
            self.assignment = older.assignment;
        }
        for (family, health) in older.health {
            self.health.entry(family).or_insert(health);
        }
    }
}

/// What the dataplane tells the agent.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// Where the Ingress proxy cannot listen, and why.
    pub(crate) ingress_errors: BTreeMap<SocketAddr, String>,
    pub(crate) dns_errors: BTreeMap<SocketAddr, String>,
    /// Describes each upstream resolver that does not work.
    pub(crate) resolver_problems: Vec<String>,
    /// The namespace and name of each Secret in use; `None` until they are known.
    pub(crate) secrets: Option<BTreeSet<(String, String)>>,
    pub(crate) ingress_status: Option<ingress_status::Report>,
    /// The load balancer addresses that a machine outside the cluster has, each with its MAC address.
    pub(crate) occupied_addresses: BTreeMap<IpAddr, String>,
    pub(crate) panics: Panics,
}

/// What currently fails in a dataplane process because of a panic (I16).
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Panics {
    /// The objects that are left out, each with its component.
    pub(crate) objects: Vec<(String, ObjectReference)>,
    pub(crate) outages: Vec<String>,
}
