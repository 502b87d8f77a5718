//! Keeps pods that are [not ready only because of their node](Withdrawal) usable where a Service has no others. Pure.
//!
//! They are published as terminating and serving. Every proxy uses such endpoints only if none is ready, and the API
//! server calls no webhook at them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{EndpointHints, ForNode};
use pintle_rules::pod_view::PodView;
use pintle_rules::withdrawal::Withdrawal;

use super::plan::Groups;
use crate::endpoints::select::{Backend, is_headless};

/// Changes the conditions of the `backends` whose pods are withdrawn. The eviction of a pod ends that.
pub(super) fn keep_withdrawn(service: &Service, pods: &[Arc<PodView>], backends: &mut [Backend]) {
    let withdrawn: HashMap<&str, Withdrawal> =
        pods.iter().filter_map(|pod| Some((pod.metadata.name.as_deref()?, Withdrawal::of(pod)?))).collect();
    let is_served = backends.iter().any(|backend| backend.serving);
    // Beside a ready pod, only the clients that still reach a silent node use its pods.
    let is_for_own_node = is_local(service) && is_tcp(service) && backends.iter().any(|backend| backend.ready);

    for backend in backends {
        let name = backend.target.name.as_deref().unwrap_or_default();
        let is_kept = match withdrawn.get(name) {
            Some(Withdrawal::NodeSilent) => !is_served || is_for_own_node,
            // With a local traffic policy, it is the last one for the clients that still reach its node.
            Some(Withdrawal::NodeShutdown) => true,
            None => false,
        };
        if !is_kept || backend.ready || backend.terminating {
            continue;
        }

        backend.serving = true;
        if is_headless(service) && !is_served {
            // DNS has records only for ready endpoints.
            backend.ready = true;
        } else {
            backend.terminating = true;
        }
    }
}

/// With a local traffic policy, gives the pods of silent nodes that [`keep_withdrawn`] has left out a hint for their own
/// node, whose proxy then uses them. Call it after all other hints are set, which only ready endpoints get.
///
/// They cannot be published as serving, because the UDP flows of other nodes would then stay with a dead node.
pub(super) fn hint_own_node(service: &Service, pods: &[Arc<PodView>], groups: &mut Groups) {
    if !is_local(service) {
        return;
    }
    let silent: HashSet<&str> = pods
        .iter()
        .filter(|pod| Withdrawal::of(pod) == Some(Withdrawal::NodeSilent) && pod.metadata.deletion_timestamp.is_none())
        .filter_map(|pod| pod.metadata.name.as_deref())
        .collect();

    for endpoint in groups.values_mut().flatten() {
        let pod = endpoint.target_ref.as_ref().and_then(|target| target.name.as_deref()).unwrap_or_default();
        let is_unused = endpoint
            .conditions
            .as_ref()
            .is_some_and(|state| state.ready == Some(false) && state.serving == Some(false));
        if is_unused && silent.contains(pod) {
            let for_nodes = endpoint.node_name.clone().map(|name| vec![ForNode { name }]);
            endpoint.hints = Some(EndpointHints { for_nodes, for_zones: None });
        }
    }
}

fn is_local(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.external_traffic_policy.as_deref() == Some("Local"))
}

/// See [`hint_own_node`] for the other protocols.
fn is_tcp(service: &Service) -> bool {
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.all(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::endpoints::select::backends_of;
    use crate::endpoints::select::testing::{pod, service};

    fn unready(name: &str, ip: &str, reason: &str) -> PodView {
        let mut pod = json!(pod(name, ip, false).to_partial_pod());
        pod["status"]["conditions"][0]["reason"] = json!(reason);
        serde_json::from_value(pod).expect("pod")
    }

    fn states(service: &Service, pods: Vec<PodView>) -> Vec<&'static str> {
        let mut backends = backends_of(service, &pods);
        let pods: Vec<Arc<PodView>> = pods.into_iter().map(Arc::new).collect();
        keep_withdrawn(service, &pods, &mut backends);

        let state = |backend: &Backend| match backend {
            Backend { ready: true, .. } => "ready",
            Backend { serving: true, terminating: true, .. } => "last resort",
            _ => "unused",
        };
        backends.iter().map(state).collect()
    }

    #[test]
    fn silent_nodes_do_not_empty_a_service() {
        let pods = vec![
            unready("a", "10.0.0.1", "NodeNotReady"),
            unready("b", "10.0.0.2", "NodeShutdown"),
            unready("c", "10.0.0.3", "ContainersNotReady"),
        ];
        let mut service = service(json!([{"port": 80}]));
        assert_eq!(states(&service, pods.clone()), ["last resort", "last resort", "unused"]);

        service.spec.as_mut().expect("spec").cluster_ip = Some("None".to_owned());
        assert_eq!(states(&service, pods), ["ready", "ready", "unused"]);
    }

    #[test]
    fn withdrawn_pod_is_unused_beside_a_ready_one() {
        let pods = vec![unready("a", "10.0.0.1", "NodeNotReady"), pod("b", "10.0.0.2", true)];
        assert_eq!(states(&service(json!([{"port": 80}])), pods), ["unused", "ready"]);
    }

    #[test]
    fn silent_node_keeps_its_pod_for_its_own_tcp_clients() {
        for (protocol, expected) in [("TCP", "last resort"), ("UDP", "unused")] {
            let mut service = service(json!([{"port": 80, "protocol": protocol}]));
            service.spec.as_mut().expect("spec").external_traffic_policy = Some("Local".to_owned());
            let pods = vec![unready("a", "10.0.0.1", "NodeNotReady"), pod("b", "10.0.0.2", true)];
            assert_eq!(states(&service, pods), [expected, "ready"]);
        }
    }

    #[test]
    fn udp_pod_of_a_silent_node_gets_a_hint_for_that_node() {
        for (policy, reason, expected) in [
            ("Local", "NodeNotReady", json!({"forNodes": [{"name": "w1"}]})),
            ("Local", "ContainersNotReady", json!(null)),
            ("Cluster", "NodeNotReady", json!(null)),
        ] {
            let mut service = service(json!([{"port": 53, "protocol": "UDP"}]));
            service.spec.as_mut().expect("spec").external_traffic_policy = Some(policy.to_owned());
            let mut pod = unready("a", "10.0.0.1", reason);
            pod.spec.get_or_insert_default().node_name = Some("w1".to_owned());

            let mut groups = super::super::plan::groups(&backends_of(&service, [&pod]));
            hint_own_node(&service, &[Arc::new(pod)], &mut groups);
            let endpoint = groups.values().flatten().next().expect("an endpoint");
            assert_eq!(json!(endpoint.hints), expected, "{policy} {reason}");
        }
    }

    #[test]
    fn evicted_pod_is_no_last_resort() {
        let mut evicted = unready("a", "10.0.0.1", "NodeNotReady");
        evicted.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("time");
        assert_eq!(states(&service(json!([{"port": 80}])), vec![evicted]), ["unused"]);
    }
}
