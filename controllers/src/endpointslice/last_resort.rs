//! Keeps pods that are [not ready only because of their node](Withdrawal) usable where a Service has no others. Pure.
//!
//! They are published as terminating and serving. Every proxy uses such endpoints only if none is ready, and the API
//! server calls no webhook at them.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Service};
use pintle_rules::withdrawal::Withdrawal;

use crate::endpoints::select::{Backend, is_headless};

/// Changes the conditions of the `backends` whose pods are withdrawn. The eviction of a pod ends that.
pub(super) fn keep_withdrawn(service: &Service, pods: &[Arc<Pod>], backends: &mut [Backend]) {
    let withdrawn: HashMap<&str, Withdrawal> =
        pods.iter().filter_map(|pod| Some((pod.metadata.name.as_deref()?, Withdrawal::of(pod)?))).collect();
    let is_served = backends.iter().any(|backend| backend.serving);
    // Beside a ready pod, only the clients that still reach a silent node use its pods.
    let is_for_own_node = is_local_tcp(service) && backends.iter().any(|backend| backend.ready);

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

/// UDP does not count, because its flows stay with an endpoint for as long as that is serving.
fn is_local_tcp(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        let is_tcp = spec.ports.iter().flatten().all(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP");
        is_tcp && spec.external_traffic_policy.as_deref() == Some("Local")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::endpoints::select::backends;
    use crate::endpoints::select::testing::{pod, service};

    fn unready(name: &str, ip: &str, reason: &str) -> Pod {
        let mut pod = json!(pod(name, ip, false));
        pod["status"]["conditions"][0]["reason"] = json!(reason);
        serde_json::from_value(pod).expect("pod")
    }

    fn states(service: &Service, pods: Vec<Pod>) -> Vec<&'static str> {
        let mut backends = backends(service, &pods);
        let pods: Vec<Arc<Pod>> = pods.into_iter().map(Arc::new).collect();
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
    fn evicted_pod_is_no_last_resort() {
        let mut evicted = unready("a", "10.0.0.1", "NodeNotReady");
        evicted.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("time");
        assert_eq!(states(&service(json!([{"port": 80}])), vec![evicted]), ["unused"]);
    }
}
