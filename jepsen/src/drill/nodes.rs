//! The cluster's nodes, and the machines that faults hit.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::api::{Api, Failure, items, text};

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// The one taint that the drill's application tolerates.
pub(super) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Nodes that run the drill's pods, unless faults hit more.
const HOSTS: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub name: String,
    pub hostname: String,
    pub addresses: Vec<IpAddr>,
    pub architecture: String,
    pub boot_id: String,
    pub is_ready: bool,
    pub is_schedulable: bool,
}

/// A server, a node, or both.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    /// The position in `--servers`. Other machines have the numbers after them.
    pub member: usize,
    pub endpoint: String,
    pub host: String,
    pub node: Option<String>,
    /// Whether faults of machines hit it.
    pub is_target: bool,
}

impl Node {
    pub async fn list(api: &Api) -> Result<Vec<Self>, Failure> {
        let list = api.get("/api/v1/nodes").await?;
        Ok(items(&list["items"]).iter().map(Self::parse).collect())
    }

    pub async fn get(api: &Api, name: &str) -> Result<Self, String> {
        let node = api.get(&format!("/api/v1/nodes/{name}")).await;
        node.map(|node| Self::parse(&node)).map_err(|failure| format!("read the node {name}: {failure}"))
    }

    /// When the node's Lease was last renewed. `None` if it has none, or the user may not read it.
    pub async fn heartbeat(api: &Api, name: &str) -> Result<Option<String>, String> {
        match api.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}")).await {
            Ok(lease) => Ok(Some(text(&lease["spec"]["renewTime"]))),
            Err(Failure::Rejected { code: 403 | 404, .. }) => Ok(None),
            Err(failure) => Err(format!("read the Lease of {name}: {failure}")),
        }
    }

    fn parse(node: &Value) -> Self {
        let (status, info) = (&node["status"], &node["status"]["nodeInfo"]);
        let repels = |taint: &Value| taint["key"] != CONTROL_PLANE && taint["effect"] != "PreferNoSchedule";
        let addresses = items(&status["addresses"]).iter();
        Self {
            name: text(&node["metadata"]["name"]),
            hostname: text(&node["metadata"]["labels"][HOSTNAME]),
            addresses: addresses.filter_map(|address| address["address"].as_str()?.parse().ok()).collect(),
            architecture: text(&info["architecture"]),
            boot_id: text(&info["bootID"]),
            is_ready: is_ready(node),
            is_schedulable: info["operatingSystem"] != "windows" && !items(&node["spec"]["taints"]).iter().any(repels),
        }
    }
}

/// Whether a node or a pod has the condition Ready.
pub(super) fn is_ready(object: &Value) -> bool {
    items(&object["status"]["conditions"]).iter().any(|one| one["type"] == "Ready" && one["status"] == "True")
}

/// The servers' machines, and then the other nodes in `named`. Resolves the servers' names.
pub(super) fn machines(servers: &[String], named: &[String], nodes: &[Node]) -> Result<Vec<Machine>> {
    let mut machines = Vec::new();
    for (member, endpoint) in servers.iter().enumerate() {
        let addresses: Vec<IpAddr> = endpoint.to_socket_addrs().into_iter().flatten().map(|at| at.ip()).collect();
        let node = nodes.iter().find(|node| node.addresses.iter().any(|address| addresses.contains(address)));
        let host = node.map_or(&addresses, |node| &node.addresses).first();
        machines.push(Machine {
            member,
            endpoint: endpoint.clone(),
            host: host.with_context(|| format!("the server {endpoint} has no address"))?.to_string(),
            node: node.map(|node| node.name.clone()),
            is_target: named.is_empty() || node.is_some_and(|node| named.contains(&node.name)),
        });
    }

    for name in named {
        let node = nodes.iter().find(|node| node.name == *name);
        let node = node.with_context(|| format!("--machines names {name}, which is not a node of the cluster"))?;
        ensure!(node.is_ready, "--machines names {name}, which is not ready");
        if machines.iter().all(|machine| machine.node.as_ref() != Some(name)) {
            let host = node.addresses.first().with_context(|| format!("the node {name} has no IP address"))?;
            machines.push(Machine {
                member: machines.len(),
                endpoint: SocketAddr::new(*host, 22).to_string(),
                host: host.to_string(),
                node: Some(name.clone()),
                is_target: true,
            });
        }
    }
    Ok(machines)
}

/// The nodes that run the drill's pods: those of `machines`, and some more.
pub(super) fn hosts(nodes: &[Node], machines: &[Machine]) -> Vec<Node> {
    let usable = nodes.iter().filter(|node| node.is_ready && node.is_schedulable && !node.addresses.is_empty());
    let mut hosts: Vec<Node> = usable.cloned().collect();
    hosts.sort_by_key(|node| machines.iter().all(|machine| machine.node.as_ref() != Some(&node.name)));
    hosts.truncate(HOSTS.max(machines.len()));
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_matched_to_nodes_by_address() {
        let nodes = [2_u8, 9].map(|number| Node {
            name: format!("n{number}"),
            addresses: vec![IpAddr::from([10, 0, 0, number])],
            is_ready: true,
            ..Node::default()
        });
        let servers = ["10.0.0.1:6443", "10.0.0.2:6443"].map(str::to_owned);

        let found = machines(&servers, &["n9", "n2"].map(str::to_owned), &nodes).expect("machines");
        let found: Vec<_> = found.iter().map(|one| (one.member, one.node.as_deref(), one.is_target)).collect();
        assert_eq!(found, [(0, None, false), (1, Some("n2"), true), (2, Some("n9"), true)]);
        assert!(machines(&servers, &["n3".to_owned()], &nodes).is_err());
    }
}
