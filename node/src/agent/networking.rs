//! Starts the agent's network tasks: pod network, routes, firewall, path probes, dataplane, service proxy, host ports and
//! NetworkPolicies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use pintle_api::family::Family;
use pintle_base::task::supervise;
use pintle_client::SharedReflector;
use pintle_dataplane::reachability::Unreachable;
use tokio::sync::watch;

use super::{Agent, Views, resolvers};
use crate::dataplane::Dataplane;
use crate::network::{COMPONENT as POD_NETWORK, HostPorts, firewall, kernel, leftovers};
use crate::paths::Paths;
use crate::pods::Context;
use crate::policies::{self, Guard};
use crate::readiness::NO_POD_CIDR;
use crate::{balancers, network, proxy};

/// State that the network tasks share.
pub(super) struct Network {
    /// The Node's pod CIDR; empty until it has one.
    cidr: String,
    settings: watch::Sender<proxy::ruleset::Settings>,
    /// The endpoints that path probes do not reach.
    pub(super) unreachable: watch::Sender<Unreachable>,
    pub(super) dataplane: Dataplane,
    /// `None` until the pods' tasks start.
    pub(super) context: watch::Sender<Option<Arc<Context>>>,
}

impl Agent {
    /// Keeps the node from becoming Ready until [`Self::start_network`] has set up the pod network.
    pub(super) fn prepare_network(&self) -> Network {
        self.readiness.fail(POD_NETWORK, NO_POD_CIDR);
        Network {
            cidr: String::new(),
            settings: watch::Sender::new(self.proxy_settings()),
            unreachable: watch::Sender::default(),
            dataplane: Dataplane::default(),
            context: watch::Sender::default(),
        }
    }

    /// Waits for the Node's pod CIDR, sets up the pod network and starts the tasks that depend on it.
    pub(super) async fn start_network(&self, views: &Views, network: &mut Network) {
        network.cidr = network::pod_cidr(&views.nodes, &self.options.node_name, "").await;
        self.take_range(&network.cidr, network).await;
        self.start_machine_tasks().await;
        self.start_routes(views);
        // The proxy must also learn of a path that has recovered before it starts.
        let unreachable = network.unreachable.subscribe();
        self.start_path_probes(views, network).await;
        // The dataplane starts before the proxy, and must know that the Service rules are still to come.
        for family in proxy::families(&self.options.network.cluster_cidr) {
            self.readiness.mark_starting(balancers::proxy_component(family));
        }
        self.start_dataplane(views, network).await;
        self.start_proxy(views, network, unreachable);
    }

    fn proxy_settings(&self) -> proxy::ruleset::Settings {
        proxy::ruleset::Settings {
            node_name: self.options.node_name.clone(),
            dns_address: self.options.dns_address().to_string(),
            cluster_cidr: self.options.network.cluster_cidr.clone(),
            pod_cidr: String::new(),
            service_cidr: self.options.network.service_cidr.clone(),
            node_ip: Some(self.options.node_ip),
            node_ipv6: self.options.node_ipv6,
            servers: self.options.servers.iter().filter_map(|server| address_of(server)).collect(),
            ..proxy::ruleset::Settings::default()
        }
    }

    /// Configures the pod network for `cidr`.
    async fn take_range(&self, cidr: &str, network: &Network) {
        let is_dual = |ranges| Family::ALL.iter().all(|family| family.part(ranges).is_some());
        let cidr = match (is_dual(cidr), is_dual(&self.options.network.cluster_cidr)) {
            (true, false) => {
                tracing::warn!(cidr, "pods get no IPv6 addresses: give this agent the cluster-cidr of the servers");
                Family::V4.part(cidr).unwrap_or_default()
            }
            (false, true) => {
                tracing::warn!(
                    cidr,
                    "pods get no IPv6 addresses: this Node was made without dual stack; drain and delete it"
                );
                cidr
            }
            _ => cidr,
        };
        match &self.chosen.simulated {
            Some(simulated) => simulated.set_pod_cidr(cidr),
            None => network::bring_up_reporting(&self.options, cidr, &self.readiness).await,
        }
        self.readiness.clear(POD_NETWORK);
        network.settings.send_modify(|settings| cidr.clone_into(&mut settings.pod_cidr));
    }

    /// Applies later changes of the node's pod CIDR and MTU. Runs until the agent stops.
    pub(super) async fn follow_range(&self, nodes: &SharedReflector<Node>, mut network: Network) {
        loop {
            let configured = network.settings.borrow().pod_cidr.clone();
            let follow_mtu = network::mtu::follow(&self.options, &configured, |change| self.report_mtu(change));
            let cidr = tokio::select! {
                cidr = network::pod_cidr(nodes, &self.options.node_name, &network.cidr) => cidr,
                never = follow_mtu, if self.runtime().is_real() && self.options.network.own => match never {},
            };
            tracing::warn!(before = network.cidr, now = cidr, "the node's pod CIDR changed");
            self.take_range(&cidr, &network).await;
            network.cidr = cidr;
        }
    }

    fn report_mtu(&self, change: &network::mtu::Change) {
        let node = resolvers::node_reference(&self.options);
        if change.has_failed() {
            self.recorder.warning(node, "MTUChanged", change.to_string());
        } else {
            self.recorder.normal(node, "MTUChanged", change.to_string());
        }
    }

    /// Starts the tasks that keep the host configured for pod traffic. Called before any pod is started or stopped.
    async fn start_machine_tasks(&self) {
        if !self.runtime().is_real() {
            return;
        }
        let options = || Arc::clone(&self.options);
        self.group.spawn_until_stopped("sysctls", kernel::run(options(), self.readiness.clone()));
        if self.options.network.dns {
            self.group.spawn_until_stopped("dns-addresses", network::maintain_dns_addresses(options()));
        }
        if !self.options.network.own {
            self.group.spawn_until_stopped("network-handover", network::hand_over(options()));
            return;
        }
        self.readiness.mark_starting(firewall::COMPONENT);
        self.group.spawn_until_stopped("firewall", firewall::run(options(), self.readiness.clone()));
        let stale = leftovers::sweep(&self.options.data_dir).await;
        self.group.spawn_until_stopped("cni-addresses", stale.release(self.runtime()));
    }

    fn start_routes(&self, views: &Views) {
        let options = &self.options;
        if self.runtime().is_real() && options.network.routes && options.network.own {
            let options = Arc::clone(options);
            let nodes = views.nodes.clone();
            let readiness = self.readiness.clone();
            readiness.mark_starting(network::ROUTES_COMPONENT);
            let routes = supervise("agent", "routes", move || {
                network::maintain_routes(Arc::clone(&options), nodes.clone(), readiness.clone())
            });
            self.group.spawn_until_stopped("routes", routes);
        }
    }

    async fn start_path_probes(&self, views: &Views, network: &Network) {
        // The other nodes are watched only if routes are enabled.
        if self.runtime().is_real() && self.options.network.routes {
            let paths = Paths {
                options: Arc::clone(&self.options),
                client: self.client.clone(),
                nodes: views.nodes.clone(),
                slices: views.slices.clone(),
                has_quorum: self.has_quorum.subscribe(),
                unreachable: network.unreachable.clone(),
            };
            paths.start(&self.group).await;
        }
    }

    fn start_proxy(&self, views: &Views, network: &Network, unreachable: watch::Receiver<Unreachable>) {
        if self.runtime().is_real() && self.options.network.proxy {
            let follow = proxy::follow_nodes(views.nodes.clone(), network.settings.clone());
            self.group.spawn_until_stopped("proxy-nodes", follow);
            let settings = network.settings.subscribe();
            let host = proxy::HostViews {
                unreachable,
                nodes: views.nodes.clone(),
                ingresses: views.ingresses.clone(),
                recorder: self.recorder.clone(),
                client: Some(self.client.clone()),
                pods: views.pods.clone(),
                ingress_errors: network.dataplane.ingress_errors.clone(),
                dns_errors: network.dataplane.dns_errors.clone(),
                health: network.dataplane.health_sender(&self.group),
            };
            let services = views.services.clone();
            let slices = views.slices.clone();
            let readiness = self.readiness.clone();
            let proxy = supervise("agent", "proxy", move || {
                proxy::run_reporting(
                    services.clone(),
                    slices.clone(),
                    settings.clone(),
                    host.clone(),
                    readiness.clone(),
                )
            });
            self.group.spawn_until_stopped("proxy", proxy);
        }
    }

    pub(super) fn enforces_policies(&self) -> bool {
        self.runtime().is_real() && self.options.network.policies && self.options.network.own
    }

    /// Starts the tasks whose rules a container waits for before it starts: NetworkPolicies and host ports.
    pub(super) fn start_policies(&self, views: &Views) -> Guard {
        let host_ports = self.start_host_ports(views);
        if !self.enforces_policies() {
            return Guard::none().with_host_ports(host_ports);
        }
        let guard = Guard::reporting(self.readiness.clone()).with_host_ports(host_ports);
        let proxy_views = policies::ProxyViews {
            node_name: self.options.node_name.clone(),
            nodes: views.nodes.clone(),
            classes: views.ingresses.as_ref().map_or_else(SharedReflector::detached, |(_, classes)| classes.clone()),
        };
        let views = policies::Views {
            policies: views.policies.clone(),
            slices: views.slices.clone(),
            pods: views.all_pods.clone(),
        };
        let task = policies::run_with(views, proxy_views, guard.clone(), Some(self.runtime()));
        self.group.spawn_until_stopped("network-policies", task);
        guard
    }

    /// `None` if another network plugin serves the host ports, or if pods are simulated.
    fn start_host_ports(&self, views: &Views) -> Option<HostPorts> {
        if !self.runtime().is_real() || !self.options.network.own {
            return None;
        }
        let host_ports = HostPorts::new(views.all_pods.clone());
        let task = host_ports.clone().run(Arc::clone(&self.options), Some(self.runtime()), self.readiness.clone());
        self.group.spawn_until_stopped("host-ports", task);
        Some(host_ports)
    }
}

/// The address in `host:port`, if the host is not given by name.
fn address_of(server: &str) -> Option<IpAddr> {
    server.parse::<SocketAddr>().ok().map(|server| server.ip())
}
