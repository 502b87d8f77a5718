//! Connects the agent to its [`dataplane`](crate::dataplane): cluster DNS, the Ingress proxy and the address holder.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::FutureExt;
use k8s_openapi::api::core::v1::Node;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector};
use pintle_dataplane::limits::PROXY_SETTLE;
use pintle_dataplane::reachability::Unreachable;
use tokio::sync::watch;

use super::networking::Network;
use super::{Agent, Views, resolvers};
use crate::balancers::{self, Assignment};
use crate::dataplane::watches::{for_each, update};
use crate::dataplane::{
    Caches, Config, DnsConfig, Inputs, Report, SecretData, SecretRequest, Sources, Supervision, Topology,
};
use crate::options::SHARED_DNS_PORT;
use crate::pods::Context;
use crate::proxy;

impl Agent {
    pub(super) async fn start_dataplane(&self, views: &Views, network: &Network) {
        let config = self.dataplane_config();
        let inputs = &network.dataplane.inputs;
        self.start_resolvers(&config, network).await;

        let name = self.options.node_name.clone();
        inputs.send_modify(|inputs| inputs.topology = topology(&views.nodes, &name));
        self.group.spawn_until_stopped("topology", follow_topology(views.nodes.clone(), name, inputs.clone()));
        let target = inputs.clone();
        let forward = move |now: Unreachable| update(&target, |inputs| inputs.unreachable = now);
        // The first inputs replace the list of a running process, so they cannot wait for the task.
        forward(network.unreachable.borrow().clone());
        self.group.spawn_until_stopped("unreachable", for_each(network.unreachable.subscribe(), forward));
        if config.holds_addresses {
            self.start_balancers(views, inputs.clone());
            self.start_conflict_reports(views, network.dataplane.report.subscribe());
        }

        let context = network.context.subscribe();
        let sources = Sources {
            caches: Caches {
                services: views.services.clone(),
                slices: views.slices.clone(),
                ingresses: views.ingresses.clone(),
            },
            inputs: inputs.clone(),
            secrets: Arc::new(move |request: SecretRequest| read_secret(context.clone(), request).boxed()),
        };
        network.dataplane.start(config, sources, self.supervision(), &self.group).await;
    }

    /// Gives Ingresses their Secrets from the cache that pods use, which is checkpointed, and publishes their status.
    pub(super) fn connect_ingress(&self, context: Arc<Context>, network: &Network) {
        network.context.send_replace(Some(Arc::clone(&context)));
        if self.dataplane_config().ingress.is_empty() {
            // No proxy will report, and the checkpoint may have the keys of an earlier one.
            context.references.retain_secrets(BTreeSet::new());
        }

        let apply = move |report: Option<Report>| {
            let report = report.unwrap_or_default();
            if let Some(secrets) = report.secrets {
                context.references.retain_secrets(secrets);
            }
            update(&context.ingress_report, |status| *status = report.ingress_status);
        };
        self.group.spawn_until_stopped("ingress-report", for_each(network.dataplane.report.subscribe(), apply));
    }

    /// The address of the DNS forwarder, if this node runs one.
    pub(super) fn dns_forwarder(&self) -> Option<IpAddr> {
        if self.runtime().is_real() && self.options.network.dns { self.options.dns_forwarder() } else { None }
    }

    fn dataplane_config(&self) -> Config {
        let options = &self.options;
        let network = &options.network;
        let has_proxy = self.runtime().is_real() && network.proxy;
        let dns = network.dns.then(|| DnsConfig {
            ipv4: options.cluster_dns,
            address: SocketAddr::new(options.dns_address(), network.dns_port),
            forwarder: self.dns_forwarder().map(|address| SocketAddr::new(address, network.dns_port)),
            shared: SocketAddr::new(options.node_ip, SHARED_DNS_PORT),
            has_second_port: has_proxy && network.dns_port != SHARED_DNS_PORT,
            domain: options.cluster_domain.clone(),
            stubs: network.stub_domains.clone().into_iter().collect(),
        });
        let ingress = match network.ingress_port {
            // Clients reach this port through the Service proxy.
            Some(port) if network.proxy => options.node_ips().map(|ip| SocketAddr::new(ip, port)).collect(),
            _ => Vec::new(),
        };
        Config {
            node_name: options.node_name.clone(),
            data_dir: options.data_dir.clone(),
            log_dir: options.log_dir.clone(),
            cluster_cidr: network.cluster_cidr.clone(),
            dns,
            ingress,
            // Load balancers need all nodes, which are watched only if routes are enabled.
            holds_addresses: has_proxy && network.routes,
        }
    }

    /// `None` if the dataplane runs in this process.
    fn supervision(&self) -> Option<Supervision> {
        Some(Supervision {
            arguments: self.options.dataplane_arguments.clone()?,
            run_dir: self.options.run_dir.clone()?,
            readiness: self.readiness.clone(),
            recorder: self.recorder.clone(),
            node: resolvers::node_reference(&self.options),
        })
    }

    async fn start_resolvers(&self, config: &Config, network: &Network) {
        let options = Arc::clone(&self.options);
        let host = self.host_resolver.clone();
        // `resolvers::follow` reports an error.
        let initial = resolvers::reread(Arc::clone(&options)).await.unwrap_or_default();
        host.send_replace(initial.host);
        network.dataplane.inputs.send_modify(|inputs| inputs.upstreams = initial.upstreams);

        if let Some(dns) = &config.dns {
            let dataplane = network.dataplane.clone();
            let follow = resolvers::follow(options, dataplane, dns.has_second_port, host, self.recorder.clone());
            self.group.spawn_until_stopped("resolvers", follow);
        } else if self.runtime().is_real() {
            self.group.spawn_until_stopped("resolvers", resolvers::follow_for_pods(options, host));
        }
    }

    fn start_conflict_reports(&self, views: &Views, reports: watch::Receiver<Option<Report>>) {
        let occupied =
            move || reports.borrow().as_ref().map(|report| report.occupied_addresses.clone()).unwrap_or_default();
        let task = balancers::report_conflicts(views.services.clone(), occupied, self.recorder.clone());
        self.group.spawn_until_stopped("address-conflicts", task);
    }

    fn start_balancers(&self, views: &Views, inputs: watch::Sender<Inputs>) {
        let views = balancers::Views {
            services: views.services.clone(),
            slices: views.slices.clone(),
            nodes: views.nodes.clone(),
        };
        let name = self.options.node_name.clone();
        let addresses = self.options.node_ips().collect();
        let (assignment, assignments) = watch::channel(None);
        let stage = self.options.shutdown.stage.subscribe();
        let assign = balancers::assign(views, name, addresses, self.readiness.clone(), stage, assignment);
        self.group.spawn_until_stopped("balancers", assign);

        let forward = move |now: Option<Assignment>| update(&inputs, |inputs| inputs.assignment = now);
        self.group.spawn_until_stopped("assignment", for_each(assignments, forward));
    }
}

async fn read_secret(mut context: watch::Receiver<Option<Arc<Context>>>, request: SecretRequest) -> SecretData {
    let context = context.wait_for(Option::is_some).await.ok().and_then(|context| (*context).clone());
    // The agent is stopping. An error would make the dataplane drop a certificate.
    let Some(context) = context else { return std::future::pending().await };
    let found = context.references.ingress_secret(&(request.namespace, request.name), request.age).await;
    found.map_err(|error| Chain(&error).to_string())?
}

async fn follow_topology(nodes: SharedReflector<Node>, name: String, inputs: watch::Sender<Inputs>) {
    let mut changes = nodes.changes();
    loop {
        update(&inputs, |inputs| inputs.topology = topology(&nodes, &name));
        clock::sleep(PROXY_SETTLE).await;
        changes.changed().await;
    }
}

fn topology(nodes: &SharedReflector<Node>, name: &str) -> Topology {
    let is_confirmed = nodes.is_ready();
    let mut settings = proxy::Settings { node_name: name.to_owned(), ..proxy::Settings::default() };
    settings.read_nodes(nodes);
    let node_names = nodes.list().iter().map(|node| (Key::of(&node.metadata).name, internal_addresses(node))).collect();
    let labels = nodes.get(&Key::cluster(name)).map(|node| node.metadata.labels.clone().unwrap_or_default());
    Topology { is_confirmed, labels, zone: settings.zone, node_addresses: settings.nodes, node_names }
}

fn internal_addresses(node: &Node) -> Vec<IpAddr> {
    let all = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    all.filter(|address| address.type_ == "InternalIP").filter_map(|address| address.address.parse().ok()).collect()
}
