//! Chooses the endpoints of the Service `kube-dns`. Pure.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions};
use pintle_api::family::Family;
use pintle_api::node_agent;
use pintle_client::addresses;
use pintle_client::nodes::has_kubelet;

use crate::endpoints::select::Port;
use crate::endpointslice::plan::Groups;
use crate::limits;
use crate::node_lifecycle::plan::is_ready;

/// What a node means to cluster DNS.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    /// A kubelet, whose pods reach DNS through the Service's endpoints.
    Client,
    /// A ready agent that can answer them.
    Server { node: String, address: IpAddr, port: u16 },
}

impl Role {
    pub(super) fn of(node: &Node) -> Option<Self> {
        if has_kubelet(node) {
            return Some(Self::Client);
        }
        let port = node.metadata.annotations.as_ref()?.get(node_agent::DNS_PORT)?.parse().ok()?;
        let (name, address) = (node.metadata.name.clone()?, addresses::primary(node)?);
        is_ready(node).then_some(Self::Server { node: name, address, port })
    }
}

/// Returns agents as endpoints, if kubelets need them and no DNS server is installed.
pub(super) fn groups(service: &Service, mut roles: Vec<Role>) -> Groups {
    let mut groups = Groups::new();
    let Some(spec) = &service.spec else { return groups };
    if spec.selector.as_ref().is_some_and(|selector| !selector.is_empty()) || !roles.contains(&Role::Client) {
        return groups;
    }
    roles.retain(|role| *role != Role::Client);
    roles.sort();
    for role in roles.into_iter().take(limits::DNS_ENDPOINTS) {
        let Role::Server { node, address, port } = role else { continue };
        let ports = spec.ports.iter().flatten().filter(|one| one.port == 53).map(|one| Port {
            name: one.name.clone().unwrap_or_default(),
            protocol: one.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            port: port.into(),
            app_protocol: None,
        });
        groups.entry((Family::of(address).name(), ports.collect())).or_default().push(Endpoint {
            addresses: vec![address.to_string()],
            conditions: Some(EndpointConditions { ready: Some(true), serving: Some(true), terminating: Some(false) }),
            node_name: Some(node),
            ..Endpoint::default()
        });
    }
    groups
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn endpoints(selector: Value, roles: &[Role]) -> usize {
        let service =
            json!({"spec": {"selector": selector, "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]}});
        groups(&serde_json::from_value(service).expect("a Service"), roles.to_vec()).values().map(Vec::len).sum()
    }

    #[test]
    fn agents_are_endpoints_only_for_kubelets_and_until_a_dns_server_is_installed() {
        let agent =
            |last: u8| Role::Server { node: format!("w{last}"), address: [10, 0, 0, last].into(), port: 10_053 };
        let agents: Vec<Role> = (1..=100).map(agent).collect();
        assert_eq!(endpoints(Value::Null, &agents), 0);
        let mixed = [agents, vec![Role::Client]].concat();
        assert_eq!(endpoints(Value::Null, &mixed), limits::DNS_ENDPOINTS);
        assert_eq!(endpoints(json!({"k8s-app": "kube-dns"}), &mixed), 0);
    }
}
