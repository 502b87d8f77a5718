//! Internal. How NetworkPolicies see the Ingress and Gateway proxy, which runs in no pod (ADR 72). Pure.
//!
//! Selectors match it as a pod with one of its [`Identity`]s. Agents cannot read namespaces, so a controller evaluates
//! the selectors, and gives each peer that selects the proxy an EndpointSlice with the address [`ENDPOINT`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::IngressClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pintle_api::ingress::class_options::{POLICY_LABELS, POLICY_MODE, POLICY_NAMESPACE};
use pintle_api::ingress::{CONTROLLER, hosts};

use crate::policies::Peer;
use crate::selector::LabelQuery;

/// The TTL or hop limit of the proxy's packets. No packet that a node has forwarded can have it (RFC 5082).
pub const TTL: u8 = 255;
/// The bit in the mark of the proxy's sockets. It tells them from probes even on a machine whose default is [`TTL`].
pub const MARK: u32 = 0x20;

/// The address that stands for the proxy, in a slice of [`ADDRESS_TYPE`]. Older agents ignore that type.
pub const ENDPOINT: &str = "pintle-ingress.kube-system.svc";
pub const ADDRESS_TYPE: &str = "FQDN";

pub const DEFAULT_NAMESPACE: &str = "kube-system";
pub const DEFAULT_LABELS: &str = "app.kubernetes.io/name=pintle-ingress";

type Labels = BTreeMap<String, String>;

/// Whether policies apply to the proxy of a pod's own node. Clusters of older releases lack the annotation.
pub fn is_enforced_locally(classes: &[Arc<IngressClass>]) -> bool {
    let class = classes.iter().find(|class| class.metadata.name.as_deref() == Some(hosts::CLASS));
    class.and_then(|class| annotation(class, POLICY_MODE)) == Some("Enforce")
}

/// The addresses of a node's proxy, in both families: the node's own, and those of its pod bridge and its end of the
/// tunnel. The route decides which one a pod sees, so an `ipBlock` with any of them admits the proxy on all routes.
pub fn addresses(node: &Node) -> Vec<IpAddr> {
    let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let internal = listed.filter(|address| address.type_ == "InternalIP");
    let mut addresses: Vec<IpAddr> = internal.filter_map(|address| address.address.parse().ok()).collect();

    let cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()));
    for cidr in cidrs.filter_map(|cidr| cidr.parse::<IpNet>().ok()) {
        addresses.extend(cidr.hosts().find(|host| *host != cidr.network()));
        addresses.push(if cidr.addr().is_ipv4() { cidr.network() } else { cidr.broadcast() });
    }
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// A pod for which the proxy passes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    namespace: String,
    namespace_labels: Labels,
    labels: Labels,
}

impl Identity {
    /// The default identity, and those of `classes`. `namespace_labels` is `None` for a namespace that does not exist.
    pub fn all(classes: &[Arc<IngressClass>], namespace_labels: &dyn Fn(&str) -> Option<Labels>) -> Vec<Self> {
        let mut written = vec![(DEFAULT_NAMESPACE, DEFAULT_LABELS)];
        for class in classes {
            let namespace = annotation(class, POLICY_NAMESPACE).unwrap_or(DEFAULT_NAMESPACE);
            let labels = annotation(class, POLICY_LABELS).unwrap_or(DEFAULT_LABELS);
            let is_ours = class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER);
            if is_ours && !written.contains(&(namespace, labels)) {
                written.push((namespace, labels));
            }
        }

        let identities = written.into_iter().map(|(namespace, labels)| {
            let by_name = || Labels::from([("kubernetes.io/metadata.name".to_owned(), namespace.to_owned())]);
            let pairs = labels.split(',').filter_map(|pair| pair.trim().split_once('='));
            Self {
                namespace: namespace.to_owned(),
                namespace_labels: namespace_labels(namespace).unwrap_or_else(by_name),
                labels: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            }
        });
        identities.collect()
    }

    /// Whether `peer`, of a policy in `namespace`, selects it.
    pub fn is_selected(&self, peer: &Peer, namespace: &str) -> bool {
        let is_in_namespace = match &peer.namespaces {
            Some(selector) => matches(selector, &self.namespace_labels),
            None => self.namespace == namespace,
        };
        is_in_namespace && matches(&peer.pods, &self.labels)
    }
}

fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    LabelQuery::compile(Some(selector)).is_ok_and(|query| query.matches(Some(labels)))
}

fn annotation<'a>(class: &'a IngressClass, key: &str) -> Option<&'a str> {
    class.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn is_selected(controller: &str, namespaces: Value, pods: Value) -> bool {
        let annotations = json!({ POLICY_NAMESPACE: "ingress-nginx", POLICY_LABELS: "app=nginx, tier=edge" });
        let class = json!({ "metadata": { "annotations": annotations }, "spec": { "controller": controller } });
        let classes = [Arc::new(serde_json::from_value(class).expect("class"))];
        let peer = Peer {
            namespaces: serde_json::from_value(namespaces).expect("selector"),
            pods: serde_json::from_value(json!({ "matchLabels": pods })).expect("selector"),
            ports: Vec::new(),
        };
        Identity::all(&classes, &|_| None).iter().any(|identity| identity.is_selected(&peer, "shop"))
    }

    #[test]
    fn selectors_match_one_identity_as_a_whole() {
        let named = |name: &str| json!({ "matchLabels": { "kubernetes.io/metadata.name": name } });
        assert!(is_selected(CONTROLLER, json!({}), json!({})));
        assert!(is_selected(CONTROLLER, named("kube-system"), json!({ "app.kubernetes.io/name": "pintle-ingress" })));
        assert!(is_selected(CONTROLLER, named("ingress-nginx"), json!({ "tier": "edge" })));
        assert!(!is_selected(CONTROLLER, named("kube-system"), json!({ "tier": "edge" })));
        assert!(!is_selected(CONTROLLER, Value::Null, json!({})));
        assert!(!is_selected("k8s.io/ingress-nginx", named("ingress-nginx"), json!({})));
    }
}
