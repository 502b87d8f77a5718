//! Provides pintle's pod network on a node that a kubelet runs: the CNI configuration, routes, masquerading, host ports
//! and NetworkPolicies. kube-proxy serves the Services.
//!
//! The kubelet owns the Ready condition, so problems are reported in `NetworkUnavailable`, as network plugins do.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_client::object::time_now;
use pintle_client::reflector::{Reflected, Selection};
use pintle_client::{Connection, SharedReflector};
use serde_json::json;
use tokio::sync::watch;

use super::servers;
use crate::network::{self, HostPorts, firewall, kernel};
use crate::options::NodeOptions;
use crate::paths::Paths;
use crate::policies::{self, Guard};
use crate::proxy;
use crate::readiness::Readiness;

/// Runs until dropped. The network stays in the kernel.
pub(crate) async fn run(mut options: NodeOptions, connection: Connection, group: &Group) {
    (options.network.dns, options.network.ingress_port) = (false, None);
    let (options, client, readiness) = (Arc::new(options), connection.kube_client(), Readiness::default());
    let options = || Arc::clone(&options);
    let name = options().node_name.clone();
    let nodes: SharedReflector<Node> = follow(&client, Selection::all(), group);
    let pods: SharedReflector<Pod> = follow(&client, Selection::fields(format!("spec.nodeName={name}")), group);
    let slices = follow(&client, Selection::all(), group);
    group.spawn_until_stopped("servers", servers::follow(slices.clone(), options(), connection));

    readiness.fail(network::COMPONENT, "waiting for the node's pod CIDR");
    group.spawn_until_stopped("network-condition", report(client.clone(), name.clone(), readiness.clone()));
    let mut cidr = network::pod_cidr(&nodes, &name, "").await;
    let settings = watch::Sender::new(proxy::Settings {
        cluster_cidr: options().network.cluster_cidr.clone(),
        pod_cidr: cidr.clone(),
        ..proxy::Settings::default()
    });
    // Without Services, the proxy's table only masquerades traffic that leaves the cluster.
    let masquerade =
        proxy::run_reporting(empty(), empty(), settings.subscribe(), proxy::HostViews::none(), readiness.clone());
    group.spawn_until_stopped("masquerade", masquerade);
    group.spawn_until_stopped("sysctls", kernel::run(options(), readiness.clone()));
    group.spawn_until_stopped("firewall", firewall::run(options(), readiness.clone()));
    group.spawn_until_stopped("routes", network::maintain_routes(options(), nodes.clone(), readiness.clone()));
    // kube-proxy cannot avoid a node, so the probes only report broken paths and choose the tunnel.
    let unreachable = watch::Sender::default();
    let paths = Paths {
        options: options(),
        client: client.clone(),
        nodes: nodes.clone(),
        slices: empty(),
        has_quorum: watch::channel(true).1,
        unreachable,
    };
    paths.start(group).await;
    group.spawn_until_stopped("host-ports", HostPorts::new(pods.clone()).run(options(), None, readiness.clone()));
    let views = policies::Views { policies: follow(&client, Selection::all(), group), slices, pods };
    group.spawn_until_stopped("network-policies", policies::run(views, Guard::reporting(readiness.clone())));
    let options = options();
    loop {
        network::bring_up_reporting(&options, &cidr, &readiness).await;
        tracing::info!(cidr, "the pod network is up");
        cidr = tokio::select! {
            cidr = network::pod_cidr(&nodes, &name, &cidr) => cidr,
            never = network::mtu::follow(&options, &cidr, |_| ()) => match never {},
        };
        settings.send_modify(|settings| settings.pod_cidr.clone_from(&cidr));
    }
}

fn follow<K: Reflected>(client: &kube::Client, selection: Selection, group: &Group) -> SharedReflector<K> {
    let view = SharedReflector::detached();
    view.follow(client.clone(), selection, group);
    view
}

fn empty<K: Reflected>() -> SharedReflector<K> {
    let view = SharedReflector::detached();
    view.replace(Vec::new());
    view
}

/// Keeps the Node's condition `NetworkUnavailable` current.
async fn report(client: kube::Client, node: String, readiness: Readiness) {
    let (nodes, mut changes) = (Api::<Node>::all(client), readiness.changes());
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    loop {
        changes.mark_unchanged();
        let problems = readiness.problems();
        let (status, reason, message) = match problems.is_empty() {
            true => ("False", "PodNetworkReady", "pintle node-network provides the pod network".to_owned()),
            false => ("True", "PodNetworkNotReady", problems.join(", ")),
        };
        let condition = json!({"type": "NetworkUnavailable", "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": time_now(), "lastTransitionTime": time_now()});
        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        if let Err(error) = nodes.patch_status(&node, &PatchParams::default(), &patch).await {
            tracing::warn!(error = %Chain(&error), "condition NetworkUnavailable not reported, will retry");
            clock::sleep(backoff.next_delay()).await;
            continue;
        }
        backoff.reset();
        if changes.changed().await.is_err() {
            return;
        }
    }
}
