//! Finds the NetworkPolicies that keep the proxy from a pod. The proxy itself sees only a timeout. Pure.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy};
use pintle_api::ingress::class_options::POLICY_MODE;
use pintle_client::LabelQuery;
use pintle_rules::ingress_status::{Problem, reason};
use pintle_rules::pod_view::PodView;
use pintle_rules::policies::{self, Direction, Party, Ports};
use pintle_rules::proxy_policies::Identity;

use crate::limits;

/// The policies of a namespace, and the proxies that they judge.
pub(super) struct Policies {
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub identities: Vec<Identity>,
    /// The nodes that serve Ingresses, with the addresses of their proxies.
    pub nodes: Vec<(String, Vec<IpAddr>)>,
    pub is_enforced_locally: bool,
}

impl Policies {
    /// Returns a problem if some node's proxy may not connect to `pod` of `service` at `target`.
    pub fn problem(&self, service: &str, pod: &PodView, target: SocketAddr) -> Option<Problem> {
        let spec = pod.spec.as_ref().filter(|spec| spec.host_network != Some(true))?;
        let isolating: Vec<_> = self.policies.iter().filter(|policy| isolates(policy, pod)).collect();
        if isolating.is_empty() {
            return None;
        }

        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let mut blocked: Vec<_> = self.nodes.iter().collect();
        let rules = isolating.iter().flat_map(|policy| policies::rules(policy, Direction::Ingress));
        for rule in rules.filter(|rule| has_port(&rule.ports, pod, target.port())) {
            // A rule without peers admits everybody.
            for party in rule.parties? {
                match party {
                    Party::Pods(peer) if self.identities.iter().any(|one| one.is_selected(&peer, namespace)) => {
                        return None;
                    }
                    Party::Pods(_) => (),
                    Party::Addresses(block) => {
                        let Some((cidr, except)) = parse(&block) else { continue };
                        let admits = |address: &IpAddr| {
                            address.is_ipv4() == target.is_ipv4()
                                && cidr.contains(address)
                                && !except.iter().any(|hole| hole.contains(address))
                        };
                        blocked.retain(|(_, addresses)| !addresses.iter().any(admits));
                    }
                }
            }
        }
        if blocked.is_empty() {
            return None;
        }

        let mut names: Vec<&str> = isolating.iter().filter_map(|policy| policy.metadata.name.as_deref()).collect();
        names.sort_unstable();
        names.truncate(limits::INGRESS_EVENT_ITEMS);
        let proxy =
            if blocked.len() == self.nodes.len() { "the Ingress proxy" } else { "the Ingress proxy of some nodes" };
        let message = format!(
            "NetworkPolicy {} does not admit {proxy} to port {} of the pods of Service {service}",
            names.join(", "),
            target.port()
        );
        if self.is_enforced_locally {
            return Some(Problem::failing(reason::BLOCKED, message));
        }
        Some(Problem {
            reason: reason::BLOCKED.to_owned(),
            message: format!(
                "{message}; requests through a pod's own node still pass, until the IngressClass pintle has {POLICY_MODE}=Enforce"
            ),
            failing: blocked.iter().any(|(node, _)| Some(node) != spec.node_name.as_ref()),
        })
    }
}

fn isolates(policy: &NetworkPolicy, pod: &PodView) -> bool {
    let selector = policy.spec.as_ref().and_then(|spec| spec.pod_selector.as_ref());
    let selects = || LabelQuery::compile(selector).is_ok_and(|query| query.matches(pod.metadata.labels.as_ref()));
    policies::isolates(policy, Direction::Ingress) && (selector.is_none() || selects())
}

fn has_port(ports: &Ports, pod: &PodView, port: u16) -> bool {
    match ports {
        Ports::Every => true,
        Ports::Numbers(ranges) => ranges.iter().any(|one| one.protocol == "TCP" && (one.from..=one.to).contains(&port)),
        Ports::Named(names) => {
            names.iter().any(|one| one.protocol == "TCP" && pod.named_port(&one.name, "TCP") == Some(i32::from(port)))
        }
    }
}

fn parse(block: &IPBlock) -> Option<(IpNet, Vec<IpNet>)> {
    let except: Option<Vec<IpNet>> = block.except.iter().flatten().map(|cidr| cidr.parse().ok()).collect();
    Some((block.cidr.parse().ok()?, except?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Whether requests to a pod on the first of `nodes` fail; `None` if there is not even a warning.
    fn fails(rules: Value, nodes: u8, is_enforced_locally: bool) -> Option<bool> {
        let policy = json!({ "metadata": { "name": "p" }, "spec": { "podSelector": {}, "ingress": rules } });
        let pod = json!({ "metadata": { "namespace": "a" }, "spec": { "nodeName": "n1", "containers": [] } });
        let policies = Policies {
            policies: vec![Arc::new(serde_json::from_value(policy).expect("policy"))],
            identities: Identity::all(&[], &|_| None),
            nodes: (1..=nodes).map(|n| (format!("n{n}"), vec![IpAddr::from([192, 0, 2, n])])).collect(),
            is_enforced_locally,
        };
        let target = SocketAddr::from(([10, 244, 0, 5], 8080));
        Some(policies.problem("web", &serde_json::from_value(pod).expect("pod"), target)?.failing)
    }

    #[test]
    fn policy_must_admit_the_proxies_of_all_nodes_at_the_port() {
        let from = |peer: Value| fails(json!([{ "from": [peer] }]), 2, true);
        assert_eq!(from(json!({ "namespaceSelector": {} })), None);
        assert_eq!(from(json!({ "ipBlock": { "cidr": "192.0.2.0/24" } })), None);
        assert_eq!(from(json!({ "ipBlock": { "cidr": "192.0.2.0/24", "except": ["192.0.2.2/32"] } })), Some(true));
        assert_eq!(from(json!({ "podSelector": {} })), Some(true));
        assert_eq!(fails(json!([{ "ports": [{ "port": 8080 }] }]), 2, true), None);
        assert_eq!(fails(json!([{ "ports": [{ "port": 80 }] }]), 2, true), Some(true));
    }

    #[test]
    fn upgraded_single_node_under_deny_all_gets_a_warning() {
        assert_eq!(fails(json!([]), 1, false), Some(false));
        assert_eq!(fails(json!([]), 2, false), Some(true));
        assert_eq!(fails(json!([]), 1, true), Some(true));
    }
}
