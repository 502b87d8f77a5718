//! The EndpointSlices of a NetworkPolicy: one list of addresses for each group of pods that it names. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use pintle_api::family::Family;
use pintle_client::LabelQuery;
use pintle_client::object::controller_reference;
use pintle_rules::pod_view::PodView;
use pintle_rules::policies::{self, Direction, PEER, Party, Peer};
use pintle_rules::proxy_policies::{ADDRESS_TYPE, ENDPOINT, Identity};

pub use crate::compat::pods::network_policies::*;
use crate::endpoints::select::Port;
use crate::endpointslice::plan::{self as slices, Groups, MANAGED_BY, Parent, Plan};
use crate::limits;

/// The `managed-by` label of these slices.
pub const MANAGER: &str = "network-policy-controller.pintle.io";

pub(super) type Labels = BTreeMap<String, String>;

/// A peer of a policy, with its selectors compiled.
#[derive(Debug)]
pub struct Named {
    id: String,
    peer: Peer,
    pods: LabelQuery,
    /// `None` for the policy's own namespace.
    namespaces: Option<LabelQuery>,
}

impl Named {
    pub fn looks_at_namespaces(&self) -> bool {
        self.namespaces.is_some()
    }

    /// True if this peer of a policy in namespace `own` selects `pod`, whose namespace has the labels `around`.
    pub(crate) fn matches(&self, own: &str, pod: &PodView, around: Option<&Labels>) -> bool {
        let here = match &self.namespaces {
            Some(namespaces) => namespaces.matches(around),
            None => pod.metadata.namespace.as_deref() == Some(own),
        };
        here && self.pods.matches(pod.metadata.labels.as_ref())
    }

    /// The value of the label [`PEER`].
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// The addresses of those of `pods` that this peer of a policy in namespace `own` selects.
    pub(crate) fn resolve<'p>(
        &self,
        own: &str,
        pods: impl Iterator<Item = &'p PodView>,
        around: &BTreeMap<&str, Option<Labels>>,
    ) -> Groups {
        let labels = |pod: &PodView| around.get(pod.metadata.namespace.as_deref()?)?.as_ref();
        groups(&self.peer, pods.filter(|pod| self.matches(own, pod, labels(pod))))
    }
}

/// The pods that `policy` names. A selector that the API would not have taken selects nothing.
pub fn named(policy: &NetworkPolicy) -> Vec<Named> {
    let named = policies::peers(policy).into_iter().map(|(id, peer)| Named {
        id,
        pods: compile(&peer.pods),
        namespaces: peer.namespaces.as_ref().map(compile),
        peer,
    });
    named.collect()
}

/// The digests of the policy's ingress peers that select the Ingress proxy.
pub(super) fn proxy_peers(policy: &NetworkPolicy, identities: &[Identity]) -> Vec<String> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    let parties =
        policies::rules(policy, Direction::Ingress).into_iter().flat_map(|rule| rule.parties.unwrap_or_default());
    let selecting = parties.filter_map(|party| match party {
        Party::Pods(peer) if identities.iter().any(|one| one.is_selected(&peer, namespace)) => Some(peer.id()),
        _ => None,
    });
    selecting.collect()
}

/// Adds the Ingress proxy to the addresses of a peer.
pub(super) fn add_proxy(groups: &mut Groups) {
    groups.insert((ADDRESS_TYPE, Vec::new()), vec![endpoint(ENDPOINT)]);
}

fn compile(selector: &LabelSelector) -> LabelQuery {
    LabelQuery::compile(Some(selector)).unwrap_or_else(|_| LabelQuery::nothing())
}

/// True if the change of a pod may change whose policies name it, or at which address.
pub(crate) fn affects_peers(old: &PodView, new: &PodView) -> bool {
    old.metadata.labels != new.metadata.labels || addresses(old) != addresses(new)
}

/// The source addresses of the pod's packets. A `hostNetwork` pod has none, because it cannot be told apart from its
/// node.
fn addresses(pod: &PodView) -> Vec<&str> {
    let on_host = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
    if on_host || pod.is_finished() {
        return Vec::new();
    }
    pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten()).map(|ip| ip.ip.as_str()).collect()
}

/// Plans the writes that leave `policy` with the slices for `found`, the addresses by peer, and with no others.
pub(crate) fn writes(policy: &NetworkPolicy, found: Vec<(&str, Groups)>, old: &[EndpointSlice]) -> Plan {
    let ids: BTreeSet<&str> = found.iter().map(|(id, _)| *id).collect();
    let mut whole = Plan::default();
    for (id, groups) in found {
        let have: Vec<EndpointSlice> = old.iter().filter(|slice| peer_of(slice) == Some(id)).cloned().collect();
        let Plan { create, update, delete } = slices::plan(&parent(policy, id), groups, &have);
        whole.create.extend(create);
        whole.update.extend(update);
        whole.delete.extend(delete);
    }
    let unnamed = old.iter().filter(|slice| peer_of(slice).is_none_or(|peer| !ids.contains(peer)));
    let unnamed = unnamed.filter(|slice| slice.metadata.deletion_timestamp.is_none());
    whole.delete.extend(unnamed.filter_map(|slice| slice.metadata.name.clone()));
    whole
}

fn peer_of(slice: &EndpointSlice) -> Option<&str> {
    slice.metadata.labels.as_ref()?.get(PEER).map(String::as_str)
}

fn parent(policy: &NetworkPolicy, peer: &str) -> Parent {
    let labels = [(MANAGED_BY, MANAGER), (PEER, peer)];
    Parent {
        name: policy.metadata.name.clone().unwrap_or_default(),
        namespace: policy.metadata.namespace.clone(),
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        annotations: None,
        owner: controller_reference(policy),
        room: limits::SLICE_ENDPOINTS,
        always: Vec::new(),
    }
}

/// The addresses of `pods`, by the numbers that they give the ports that the policy calls by name.
fn groups<'p>(peer: &Peer, pods: impl Iterator<Item = &'p PodView>) -> Groups {
    let mut groups = Groups::new();
    for pod in pods {
        let ports = ports(peer, pod);
        if ports.is_empty() != peer.ports.is_empty() {
            continue; // it has none of them
        }
        for address in addresses(pod) {
            let family = Family::of_text(address).name();
            groups.entry((family, ports.clone())).or_default().push(endpoint(address));
        }
    }
    groups
}

fn ports(peer: &Peer, pod: &PodView) -> Vec<Port> {
    let found = peer.ports.iter().filter_map(|port| {
        Some(Port {
            name: port.name.clone(),
            protocol: port.protocol.clone(),
            port: pod.named_port(&port.name, &port.protocol)?,
            app_protocol: None,
        })
    });
    let mut ports: Vec<Port> = found.collect();
    // A slice names each port once.
    ports.dedup_by(|a, b| a.name == b.name);
    ports
}

/// Has no `targetRef`: the policy's author can read the slice, and may have selected the pods of any namespace.
fn endpoint(address: &str) -> Endpoint {
    Endpoint {
        addresses: vec![address.to_owned()],
        conditions: Some(EndpointConditions { ready: Some(true), serving: Some(true), terminating: Some(false) }),
        ..Endpoint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn policy(ingress: Value) -> NetworkPolicy {
        let meta = json!({ "name": "p", "namespace": "a", "uid": "u" });
        serde_json::from_value(json!({ "metadata": meta, "spec": { "ingress": ingress } })).expect("policy")
    }

    fn pod(namespace: &str, name: &str, ip: &str) -> PodView {
        serde_json::from_value(
            json!({ "metadata": { "name": name, "namespace": namespace, "uid": name, "labels": { "app": name } },
            "spec": { "containers": [{ "name": "c", "ports": [{ "name": "web", "containerPort": 8080 }] }] },
            "status": { "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }] } }),
        )
        .expect("pod")
    }

    fn planned(policy: &NetworkPolicy, pods: &[PodView], old: &[EndpointSlice]) -> Plan {
        let around = ["a", "b"].map(|name| (name, Some(Labels::from([("team".to_owned(), name.to_owned())])))).into();
        let pods: Vec<_> = pods.iter().map(PodView::to_partial_pod).collect();
        plan(policy, &named(policy), pods.iter(), &around, old)
    }

    fn addresses_of(slices: &[EndpointSlice]) -> Vec<&str> {
        slices
            .iter()
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .flat_map(|one| &one.addresses)
            .map(|a| a.as_str())
            .collect()
    }

    #[test]
    fn peers_are_selected_by_pod_and_namespace_labels() {
        let pods = [pod("a", "x", "10.0.0.1"), pod("a", "y", "10.0.0.2"), pod("b", "x", "10.0.0.3")];
        let x = json!({ "matchLabels": { "app": "x" } });
        let b = json!({ "matchLabels": { "team": "b" } });
        let found = |peer: Value| {
            let plan = planned(&policy(json!([{ "from": [peer] }])), &pods, &[]);
            addresses_of(&plan.create).join(" ")
        };
        assert_eq!(found(json!({ "podSelector": x })), "10.0.0.1");
        assert_eq!(found(json!({ "podSelector": {} })), "10.0.0.1 10.0.0.2");
        assert_eq!(found(json!({ "namespaceSelector": b })), "10.0.0.3");
        assert_eq!(found(json!({ "namespaceSelector": {}, "podSelector": x })), "10.0.0.1 10.0.0.3");
        assert_eq!(found(json!({ "ipBlock": { "cidr": "10.0.0.0/8" } })), "");
    }

    #[test]
    fn slices_do_not_name_the_pods_of_other_namespaces() {
        let all = policy(json!([{ "from": [{ "namespaceSelector": {} }] }]));
        let slices = json!(planned(&all, &[pod("b", "secret-project", "10.0.0.3")], &[]).create).to_string();
        assert!(slices.contains("10.0.0.3") && !slices.contains("secret-project"), "{slices}");
    }

    #[test]
    fn finished_and_host_network_pods_are_not_peers() {
        let mut done = pod("a", "x", "10.0.0.1");
        done.status.as_mut().expect("status").phase = Some("Failed".to_owned());
        let mut on_host = pod("a", "y", "192.0.2.1");
        on_host.spec.as_mut().expect("spec").host_network = Some(true);
        let everybody = policy(json!([{ "from": [{ "podSelector": {} }] }]));
        assert_eq!(planned(&everybody, &[done.clone(), on_host], &[]), Plan::default());
        assert!(affects_peers(&pod("a", "x", "10.0.0.1"), &done));
    }

    #[test]
    fn slices_follow_their_policy() {
        let pods = [pod("a", "x", "10.0.0.1")];
        let one = policy(json!([{ "from": [{ "podSelector": {} }] }]));
        let mut have = planned(&one, &pods, &[]).create;
        assert_eq!(have.len(), 1);
        have[0].metadata.name = Some("p-1".to_owned());
        assert_eq!(planned(&one, &pods, &have), Plan::default());
        // The changed policy gets new slices.
        let other = policy(json!([{ "from": [{ "podSelector": { "matchLabels": { "app": "x" } } }] }]));
        let plan = planned(&other, &pods, &have);
        assert_eq!((plan.create.len(), plan.delete.as_slice()), (1, &["p-1".to_owned()][..]));
        assert_eq!(planned(&policy(json!([])), &pods, &have).delete, ["p-1"]);
    }

    #[test]
    fn named_ports_are_resolved_to_numbers() {
        let spec = json!({ "policyTypes": ["Egress"],
            "egress": [{ "to": [{ "podSelector": {} }], "ports": [{ "port": "web" }, { "port": 53, "protocol": "UDP" }] }] });
        let mut egress = policy(json!([]));
        egress.spec = serde_json::from_value(spec).expect("spec");
        let mut bare = pod("a", "y", "10.0.0.2");
        bare.spec.as_mut().expect("spec").containers = Default::default();
        let plan = planned(&egress, &[pod("a", "x", "10.0.0.1"), bare], &[]);
        let ports =
            |slice: &EndpointSlice| slice.ports.iter().flatten().filter_map(|port| port.port).collect::<Vec<_>>();
        let mut found: Vec<_> =
            plan.create.iter().map(|slice| (ports(slice), addresses_of(std::slice::from_ref(slice)))).collect();
        found.sort();
        assert_eq!(found, [(vec![], vec!["10.0.0.1", "10.0.0.2"]), (vec![8080], vec!["10.0.0.1"])]);
    }
}
