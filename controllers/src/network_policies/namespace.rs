//! Plans the EndpointSlices of all NetworkPolicies of a namespace, within the namespace's limits. Pure.
//!
//! Agents find slices by namespace and peer, so only the oldest policy that names a peer has slices for it. Policies
//! only allow traffic, so a peer without slices fails closed.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use pintle_rules::pod_view::PodView;
use pintle_rules::proxy_policies::Identity;

use super::plan::{self, Labels, Named};
use crate::endpointslice::plan::{Groups, Plan};
use crate::limits;

/// A policy with its peers and its present slices.
pub(super) struct Stored<'a> {
    pub policy: &'a NetworkPolicy,
    pub named: Vec<Named>,
    pub slices: Vec<EndpointSlice>,
}

pub(super) struct Planned<'a> {
    pub policy: &'a NetworkPolicy,
    pub writes: Plan,
    /// The limit that keeps some of its peers from being published, worded for the user.
    pub problem: Option<String>,
}

/// What the policies of a namespace may cost.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    policy_peers: usize,
    peers: usize,
    addresses: usize,
    slices: usize,
}

pub(super) const LIMITS: Limits = Limits {
    policy_peers: limits::POLICY_PEERS,
    peers: limits::NAMESPACE_POLICY_PEERS,
    addresses: limits::NAMESPACE_POLICY_ADDRESSES,
    slices: limits::NAMESPACE_POLICY_SLICES,
};

/// Plans the policies of `namespace`, oldest first. `around` has the labels of all namespaces of `pods`.
pub(super) fn plan<'a>(
    namespace: &str,
    mut stored: Vec<Stored<'a>>,
    pods: &[&PodView],
    around: &BTreeMap<&str, Option<Labels>>,
    proxy: &[Identity],
    limits: Limits,
) -> Vec<Planned<'a>> {
    stored.sort_by_cached_key(|one| {
        (one.policy.metadata.creation_timestamp.as_ref().map(|time| time.0), one.policy.metadata.name.clone())
    });
    let local: Vec<&PodView> =
        pods.iter().copied().filter(|pod| pod.metadata.namespace.as_deref() == Some(namespace)).collect();
    let proxy_peers: BTreeSet<String> = stored.iter().flat_map(|one| plan::proxy_peers(one.policy, proxy)).collect();
    let (mut spent, mut planned) = (Spent::default(), Vec::new());
    for Stored { policy, named, slices } in stored {
        let (mut found, mut problem) = (Vec::new(), None);
        if named.len() > limits.policy_peers {
            let (count, limit) = (named.len(), limits.policy_peers);
            problem = Some(format!(
                "it has {count} distinct peers with selectors, and the limit is {limit}; they allow no traffic"
            ));
        } else {
            for peer in &named {
                let candidates = if peer.looks_at_namespaces() { pods } else { local.as_slice() };
                let resolve = || {
                    let mut groups = peer.resolve(namespace, candidates.iter().copied(), around);
                    if proxy_peers.contains(peer.id()) {
                        plan::add_proxy(&mut groups);
                    }
                    groups
                };
                match spent.add(peer.id(), resolve, limits) {
                    Ok(groups) => found.extend(groups.map(|groups| (peer.id(), groups))),
                    Err(message) => problem = Some(message),
                }
            }
        }
        planned.push(Planned { policy, writes: plan::writes(policy, found, &slices), problem });
    }
    planned
}

/// What the peers so far cost.
#[derive(Default)]
struct Spent {
    peers: BTreeSet<String>,
    addresses: usize,
    slices: usize,
    /// Set by the first peer that does not fit. Later ones are not resolved, which bounds the time of a plan.
    exceeded: Option<String>,
}

impl Spent {
    /// Returns the addresses to publish for a peer, or `None` if an older policy publishes them.
    fn add(&mut self, id: &str, resolve: impl FnOnce() -> Groups, limits: Limits) -> Result<Option<Groups>, String> {
        if self.peers.contains(id) {
            return Ok(None);
        }
        if let Some(message) = &self.exceeded {
            return Err(message.clone());
        }
        let groups = resolve();
        for endpoints in groups.values() {
            self.addresses += endpoints.len();
            self.slices += endpoints.len().div_ceil(limits::SLICE_ENDPOINTS);
        }
        let counts = [
            (self.peers.len() + 1, limits.peers, "distinct peers with selectors"),
            (self.addresses, limits.addresses, "pod addresses"),
            (self.slices, limits.slices, "EndpointSlices"),
        ];
        if let Some((_, limit, what)) = counts.into_iter().find(|(count, limit, _)| count > limit) {
            let message = format!(
                "the NetworkPolicies of this namespace exceed the limit of {limit} {what}; some peers of this policy \
                 allow no traffic"
            );
            self.exceeded = Some(message.clone());
            return Err(message);
        }
        self.peers.insert(id.to_owned());
        Ok(Some(groups))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A policy with one peer for each number. All peers select all pods.
    fn policy(name: &str, second: u8, peers: &[u8]) -> NetworkPolicy {
        let peer = |number: &u8| {
            let absent = json!({ "key": format!("k{number}"), "operator": "DoesNotExist" });
            json!({ "podSelector": { "matchExpressions": [absent] } })
        };
        let from: Vec<Value> = peers.iter().map(peer).collect();
        let created = format!("2026-01-01T00:00:0{second}Z");
        let meta = json!({ "name": name, "namespace": "a", "uid": name, "creationTimestamp": created });
        serde_json::from_value(json!({ "metadata": meta, "spec": { "ingress": [{ "from": from }] } })).expect("policy")
    }

    /// Plans for two pods. `slices` exist, and belong to the last policy.
    fn planned<'a>(policies: &'a [NetworkPolicy], slices: &[EndpointSlice], limits: Limits) -> Vec<Planned<'a>> {
        let pods: [PodView; 2] = ["10.0.0.1", "10.0.0.2"].map(|ip| {
            let pod = json!({ "metadata": { "namespace": "a" }, "status": { "podIPs": [{ "ip": ip }] } });
            serde_json::from_value(pod).expect("pod")
        });
        let stored = policies.iter().map(|policy| Stored { policy, named: plan::named(policy), slices: Vec::new() });
        let mut stored: Vec<Stored<'a>> = stored.collect();
        stored.last_mut().expect("a policy").slices = slices.to_vec();
        plan("a", stored, &pods.each_ref(), &BTreeMap::new(), &[], limits)
    }

    /// For each policy: its name, the number of slices to create, and whether it has a problem.
    fn summary<'a>(planned: &[Planned<'a>]) -> Vec<(&'a str, usize, bool)> {
        let name = |policy: &'a NetworkPolicy| policy.metadata.name.as_deref().unwrap_or_default();
        planned.iter().map(|one| (name(one.policy), one.writes.create.len(), one.problem.is_some())).collect()
    }

    #[test]
    fn identical_peers_are_published_once_by_the_oldest_policy() {
        let policies = [policy("new", 2, &[1, 2, 2]), policy("old", 1, &[1])];
        let tight = Limits { policy_peers: 2, peers: 2, addresses: 4, slices: 2 };
        assert_eq!(summary(&planned(&policies, &[], tight)), [("old", 1, false), ("new", 1, false)]);
        assert_eq!(summary(&planned(&policies[..1], &[], tight)), [("new", 2, false)]);
    }

    #[test]
    fn newest_policies_are_truncated_at_namespace_limit() {
        let policies = [policy("a", 1, &[1]), policy("b", 2, &[2, 3]), policy("c", 3, &[1]), policy("d", 4, &[4])];
        for (limits, want) in [
            (Limits { peers: 2, ..LIMITS }, "limit of 2 distinct peers"),
            (Limits { addresses: 5, ..LIMITS }, "limit of 5 pod addresses"),
            (Limits { slices: 2, ..LIMITS }, "limit of 2 EndpointSlices"),
        ] {
            let found = planned(&policies, &[], limits);
            assert_eq!(summary(&found), [("a", 1, false), ("b", 1, true), ("c", 0, false), ("d", 0, true)]);
            assert!(found[3].problem.as_ref().is_some_and(|problem| problem.contains(want)), "{want}");
        }
    }

    #[test]
    fn policy_with_too_many_peers_loses_its_slices_without_affecting_others() {
        let mut have = planned(&[policy("big", 1, &[1])], &[], LIMITS).remove(0).writes.create;
        have[0].metadata.name = Some("big-1".to_owned());
        let policies = [policy("small", 2, &[9]), policy("big", 1, &[1, 2, 3])];
        let found = planned(&policies, &have, Limits { policy_peers: 2, peers: 1, ..LIMITS });
        assert_eq!(summary(&found), [("big", 0, true), ("small", 1, false)]);
        assert_eq!(found[0].writes.delete, ["big-1"]);
        assert!(found[0].problem.as_ref().is_some_and(|problem| problem.contains("the limit is 2")));
    }
}
