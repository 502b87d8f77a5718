//! Starts the tasks of an agent that has joined, in dependency order.
//!
//! Flow: checkpoint → seeded reflectors → watches, which correct them → pod CIDR → network → pods. Node registration
//! runs alongside, and nothing waits for it.
//!
//! Invariant: with a checkpoint, no step waits for a server (I10).

pub(crate) mod beside_kubelet;
mod credentials;
mod dataplane;
pub(crate) mod history;
mod networking;
mod rebalance;
mod resolvers;
mod servers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use pintle_base::task::Group;
use pintle_client::reflector::{Reflected, Selection};
use pintle_client::{Connection, Recorder, SharedReflector};
use serde::Serialize;
use tokio::sync::{oneshot, watch};

use self::credentials::Credentials;
use self::networking::Network;
use crate::checkpoint::{Checkpoint, Restored, Secrets, kind};
use crate::csi::Drivers;
use crate::devices::Devices;
use crate::fencing::Fencing;
use crate::join::Identity;
use crate::machine::heartbeat::Heartbeat;
use crate::machine::lease::Pace;
use crate::machine::{self, Machine, lease};
use crate::network::ipam::Ipam;
use crate::options::{NodeOptions, RuntimeChoice};
use crate::plugins::{KubeletPaths, registry};
use crate::pod_spec::resources::Amounts;
use crate::pods::config::{DnsSettings, HostResolver, NodeFacts};
use crate::pods::references::{Kind, Saved};
use crate::pods::{Context, Dispatch, NodeSetup, Statuses};
use crate::policies::Guard;
use crate::pressure::{self, NodePressure};
use crate::readiness::Readiness;
use crate::retained_logs::RetainedLogs;
use crate::runtime::{CriRuntime, Runtime, SimulatedRuntime};
use crate::streams::port::Port;
use crate::streams::session::Sessions;
use crate::{blocking, cgroups, csi, devices, manifests, pod_resources, psi, streams, volumes};

/// The runtime in use.
#[derive(Clone)]
pub struct Chosen {
    pub runtime: Arc<dyn Runtime>,
    /// The same runtime, if it is simulated, because that one must be given its pod CIDR.
    pub simulated: Option<Arc<SimulatedRuntime>>,
}

impl Chosen {
    pub fn of(choice: &RuntimeChoice) -> Self {
        match choice {
            RuntimeChoice::Cri { socket } => Self { runtime: Arc::new(CriRuntime::new(socket)), simulated: None },
            RuntimeChoice::Simulated => Self::simulated(Arc::default()),
        }
    }

    pub fn simulated(runtime: Arc<SimulatedRuntime>) -> Self {
        Self { runtime: Arc::clone(&runtime) as Arc<dyn Runtime>, simulated: Some(runtime) }
    }
}

/// The agent's caches of cluster objects.
struct Views {
    pods: SharedReflector<Pod>,
    static_pods: manifests::StaticPods,
    /// `pods`, with the static pods in place of their mirror pods.
    all_pods: SharedReflector<Pod>,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    nodes: SharedReflector<Node>,
    /// Empty on a node that enforces no NetworkPolicies.
    policies: SharedReflector<NetworkPolicy>,
    /// Ingresses and IngressClasses; `None` on a node that serves no Ingresses.
    ingresses: Option<(SharedReflector<Ingress>, SharedReflector<IngressClass>)>,
}

/// An agent that has joined, before its tasks run.
pub struct Agent {
    options: Arc<NodeOptions>,
    identity: Identity,
    connection: Connection,
    /// Counts the restores of the cluster that the connection has followed.
    restores: watch::Receiver<u64>,
    client: kube::Client,
    machine: Machine,
    chosen: Chosen,
    checkpoint: Checkpoint,
    /// How often the node's Lease is renewed; sessions set it.
    pace: watch::Sender<Pace>,
    /// Whether the last renewal of the Lease succeeded.
    has_quorum: watch::Sender<bool>,
    /// The node's pressure conditions.
    pressed: watch::Sender<NodePressure>,
    readiness: Readiness,
    recorder: Recorder,
    /// The host's current resolver configuration.
    host_resolver: watch::Sender<HostResolver>,
    drivers: Arc<Drivers>,
    devices: Arc<Devices>,
    group: Group,
}

impl Agent {
    /// Blocks, because it reads the machine and the data directory.
    pub fn new(
        options: Arc<NodeOptions>,
        identity: Identity,
        connection: Connection,
        restores: watch::Receiver<u64>,
        chosen: Chosen,
        group: &Group,
    ) -> Self {
        let client = connection.kube_client();
        let (mut machine, readiness) = (Machine::read(&options.data_dir), Readiness::default());
        if chosen.runtime.is_real() {
            machine.huge_pages = cgroups::huge_pages();
            cgroups::check_controllers(options.pod_pids_limit, &readiness);
        }
        let checkpoint = Checkpoint::open(&options);
        let pace = Pace { renew: options.lease_renew, duration: options.lease_duration };
        let (pace, group) = (watch::Sender::new(pace), group.clone());
        let pressed = watch::Sender::default();
        let drivers = Arc::new(Drivers::new(options.data_dir.clone(), &options.node_name));
        let devices = Devices::new(&options.data_dir, group.clone());
        let recorder = Recorder::start(client.clone(), "kubelet", &options.node_name, &group);
        Self {
            options,
            identity,
            connection,
            restores,
            client,
            machine,
            chosen,
            checkpoint,
            pace,
            has_quorum: watch::Sender::default(),
            pressed,
            readiness,
            recorder,
            host_resolver: watch::Sender::default(),
            drivers,
            devices,
            group,
        }
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.chosen.runtime)
    }

    /// Starts everything; returns when the agent stops.
    pub async fn run(self) {
        let checkpoint = self.checkpoint.clone();
        let mut restored = blocking::run(move || checkpoint.restore()).await;
        let static_pods = manifests::StaticPods::new(&self.options.data_dir);
        static_pods.restore_pods().await;
        let views = self.views(&mut restored, static_pods);
        let mut network = self.prepare_network();
        let context = self.start_credentials(&views);
        self.start_node(&views.nodes, &views.pods);
        let follow = servers::follow(views.slices.clone(), Arc::clone(&self.options), self.connection.clone());
        self.group.spawn_until_stopped("servers", follow);
        self.start_rebalancing(&views);
        self.start_network(&views, &mut network).await;
        self.start_plugins(&views.nodes).await;
        context.send_replace(Some(self.start_pods(&views, restored.config_maps, restored.secrets, &network).await));
        self.options.upgrade.publish(&self.options.node_name, &self.client, &views.nodes, &self.readiness);
        self.follow_range(&views.nodes, network).await;
    }

    fn start_rebalancing(&self, views: &Views) {
        let options = Arc::clone(&self.options);
        let rebalance = rebalance::run(views.slices.clone(), options, self.connection.clone(), self.pace.subscribe());
        self.group.spawn_until_stopped("rebalance", rebalance);
    }

    /// Starts credential renewal. Returns the sender through which it receives the pods' context later.
    fn start_credentials(&self, views: &Views) -> watch::Sender<Option<Arc<Context>>> {
        let (sender, context) = watch::channel(None);
        let credentials = Credentials {
            options: Arc::clone(&self.options),
            connection: self.connection.clone(),
            client: self.client.clone(),
            nodes: views.nodes.clone(),
            pods: views.pods.clone(),
            context,
            group: self.group.clone(),
        };
        self.group.spawn_until_stopped("certificate", credentials.run(self.identity.clone()));
        sender
    }

    /// Starts the tasks that maintain the Node, its status and its Lease.
    fn start_node(&self, nodes: &SharedReflector<Node>, pods: &SharedReflector<Pod>) {
        let (name, is_late) = (self.options.node_name.clone(), Arc::default());
        let failover = servers::leave_without_quorum(self.connection.clone(), Arc::clone(&is_late));
        self.group.spawn_until_stopped("server-failover", failover);
        if self.runtime().is_real() {
            let fencing = Fencing {
                connection: self.connection.clone(),
                options: Arc::clone(&self.options),
                client: self.client.clone(),
                nodes: nodes.clone(),
                pods: pods.clone(),
                is_late: Arc::clone(&is_late),
            };
            self.group.spawn_until_stopped("fencing", fencing.run(self.group.clone()));
        }
        let renewal = lease::run(
            self.client.clone(),
            name,
            self.pace.subscribe(),
            nodes.clone(),
            is_late,
            self.has_quorum.clone(),
        );
        self.group.spawn_until_stopped("lease", renewal);
        let heartbeat = Heartbeat {
            options: Arc::clone(&self.options),
            machine: self.machine.clone(),
            client: self.client.clone(),
            runtime: self.runtime(),
            nodes: nodes.clone(),
            readiness: self.readiness.clone(),
            pressed: self.pressed.subscribe(),
            drivers: Arc::clone(&self.drivers),
            devices: self.devices.counts(),
            plugins: Arc::clone(&self.devices),
            restores: self.restores.clone(),
        };
        self.group.spawn_until_stopped("heartbeat", heartbeat.run());
    }

    /// Starts the caches. They are seeded from the checkpoint, and are checkpointed from their first confirmed list on.
    fn views(&self, restored: &mut Restored, static_pods: manifests::StaticPods) -> Views {
        let (options, own) = (&self.options, self.options.node_name.clone());
        // Watch all nodes only if routes need them: 500 simulated agents must not watch 500 nodes each.
        let all = self.runtime().is_real() && options.network.routes;
        let node = if all { Selection::all() } else { Selection::fields(format!("metadata.name={own}")) };
        let here = Selection::fields(format!("spec.nodeName={own}"));
        let nodes = self.seeded_view(kind::NODES, node, restored.nodes.take());
        self.checkpoint.track_nodes(&nodes, own, &self.group);
        let pods = self.view(kind::PODS, here, restored.pods.take());
        let all_pods = if options.static_pods.is_some() {
            manifests::view::start(&static_pods, &pods, &self.group)
        } else {
            pods.clone()
        };
        let policies = match self.enforces_policies() {
            true => {
                let view = self.seeded_view(kind::POLICIES, Selection::all(), restored.policies.take());
                self.checkpoint.track_list(kind::POLICIES, &view, crate::policies::effective, &self.group);
                view
            }
            false => SharedReflector::detached(),
        };
        let ingresses = options.network.ingress_port.map(|_| {
            let ingresses = self.view(kind::INGRESSES, Selection::all(), restored.ingresses.take());
            (ingresses, self.view(kind::INGRESS_CLASSES, Selection::all(), restored.ingress_classes.take()))
        });
        if self.runtime().is_real() || options.network.dns || options.network.proxy {
            let services = self.view(kind::SERVICES, Selection::all(), restored.services.take());
            let slices = self.view(kind::SLICES, Selection::all(), restored.slices.take());
            return Views { pods, static_pods, all_pods, services, slices, nodes, policies, ingresses };
        }
        // Nothing on this node uses them, so mark them as synced and empty.
        let (services, slices) = (SharedReflector::detached(), SharedReflector::detached());
        services.replace(Vec::new());
        slices.replace(Vec::new());
        Views { pods, static_pods, all_pods, services, slices, nodes, policies, ingresses }
    }

    fn view<K: Reflected + Serialize>(
        &self,
        kind: &'static str,
        selection: Selection,
        seed: Option<Vec<K>>,
    ) -> SharedReflector<K> {
        let view = self.seeded_view(kind, selection, seed);
        self.checkpoint.track(kind, &view, |_| true, &self.group);
        view
    }

    fn seeded_view<K: Reflected>(&self, kind: &str, selection: Selection, seed: Option<Vec<K>>) -> SharedReflector<K> {
        let view = SharedReflector::detached();
        if let Some(objects) = seed {
            tracing::info!(kind, count = objects.len(), "cache restored from the checkpoint");
            view.seed(objects);
        }
        view.follow(self.client.clone(), selection, &self.group);
        view
    }

    /// Starts CSI and device plugin support. Plugins run in pods, and are discovered when they register.
    async fn start_plugins(&self, nodes: &SharedReflector<Node>) {
        if !self.runtime().is_real() {
            return;
        }
        let data_dir = self.options.data_dir.clone();
        if let Err(error) = blocking::run(move || volumes::local::retire_partial(&data_dir)).await {
            tracing::warn!(%error, "incomplete clones of local volumes stay until the agent restarts");
        }
        // A task of its own, so that a stop during the mount still undoes it.
        let (attempted, attempt) = oneshot::channel();
        self.group.spawn("mounts", share_data_dir(self.options.data_dir.clone(), attempted, self.group.clone()));
        let _ = attempt.await;

        self.group.spawn_until_stopped("device-plugins", devices::serve(Arc::clone(&self.devices)));
        let publisher = csi::object::run(Arc::clone(&self.drivers), self.client.clone(), nodes.clone());
        self.group.spawn_until_stopped("csi-node", publisher);
        let limit_checks = csi::volume_limits::run(Arc::clone(&self.drivers), self.client.clone(), self.group.clone());
        self.group.spawn_until_stopped("csi-volume-limits", limit_checks);
    }

    async fn start_pods(
        &self,
        views: &Views,
        config_maps: Vec<Saved>,
        secrets: Secrets,
        network: &Network,
    ) -> Arc<Context> {
        let (options, pods) = (&self.options, &views.all_pods);
        let statuses = Statuses::start(self.client.clone(), &self.group);
        let recorder = self.recorder.clone();
        self.group.spawn_until_stopped("failure-events", pintle_client::failures::record_events(recorder.clone()));
        let guard = self.start_policies(views);
        let (services, setup) = (views.services.clone(), self.node_setup(views.nodes.clone(), guard));
        let client = self.client.clone();
        let runtime = self.runtime();
        let readiness = self.readiness.clone();
        let pids_limit = options.pod_pids_limit;
        let huge_pages = self.machine.huge_pages.clone();
        let mut context = blocking::run(move || {
            let mut context = Context::new(client, statuses, recorder, services, runtime, setup);
            context.cgroups.configure(pids_limit, huge_pages.into_keys(), readiness);
            context.cgroups.persist_removals(&context.data_dir);
            context
        })
        .await;

        context.node_logins = crate::pods::node_logins::NodeLogins::new(&self.options);
        context.host_dns.current = Some(self.host_resolver.subscribe());
        context.host_dns.forwarder = self.dns_forwarder();
        if self.runtime().is_real() && options.network.own {
            context.ipam = Some(Ipam::new(&options.data_dir, self.has_quorum.subscribe()));
        }
        context.fencing = options.fencing.clone();
        context.static_pods = views.static_pods.clone();
        context.pod_networks = crate::network::networks(&options.network.cluster_cidr);
        context.references.restore(Kind::ConfigMap, config_maps);
        context.references.restore(Kind::Secret, secrets.secrets);
        context.tokens.restore(secrets.tokens);
        if let Ok(version) = self.chosen.runtime.version().await {
            *context.runtime_name.write() = version.split("://").next().unwrap_or_default().to_owned();
        }
        let context = Arc::new(context);
        self.checkpoint.track_references(Arc::clone(&context), pods.clone(), &self.group);
        let sessions = Sessions::new(
            Arc::clone(&context),
            pods.clone(),
            self.connection.clone(),
            self.group.clone(),
            self.pace.clone(),
        );
        self.group.spawn_until_stopped("session", sessions.run());
        let dataplane = network.dataplane.clone();
        let drain = async move { dataplane.shut_down().await };
        let shutdown = options.shutdown.clone().run_and_drain(Arc::clone(&context), pods.clone(), drain);
        self.group.spawn_until_stopped("shutdown", shutdown);
        self.start_static_pods(views, &context);
        if let Some(port) = options.kubelet_port {
            let address = SocketAddr::new(options.node_ip, port);
            let (client, pods, context) = (self.client.clone(), pods.clone(), Arc::clone(&context));
            let port = Arc::new(Port { client, pods, context, known: Default::default() });
            self.group.spawn_until_stopped("kubelet-port", port.run(address));
        }
        if self.chosen.runtime.is_real() {
            let devices = Arc::new(devices::Registered(Arc::clone(&self.devices)));
            let handlers: Vec<Arc<dyn registry::PluginHandler>> =
                vec![Arc::clone(&self.drivers) as _, devices, Arc::clone(&context.dra) as _];
            self.group.spawn_until_stopped("plugins", registry::run(KubeletPaths::new(&options.data_dir), handlers));
            self.group.spawn_until_stopped("pod-resources", pod_resources::serve(Arc::clone(&context), pods.clone()));
            self.group.spawn_until_stopped("log-rotation", streams::rotate::run(self.runtime()));
            let pressure = pressure::run(Arc::clone(&context), pods.clone(), options.pressure.clone());
            self.group.spawn_until_stopped("pressure", pressure);
            let (own, cgroup_root) = (options.node_name.clone(), options.cgroup_root.clone());
            let stalls = psi::run(self.client.clone(), own, cgroup_root, views.nodes.clone(), pods.clone());
            self.group.spawn_until_stopped("stalls", stalls);
        }
        self.connect_ingress(Arc::clone(&context), network);
        let keeping = retain_logs(Arc::clone(options), Arc::clone(&context), pods.clone());
        let (services, dispatch) =
            (views.services.clone(), Dispatch::new(Arc::clone(&context), views.pods.clone(), self.group.clone()));
        let bound = views.pods.clone();
        let static_pods = views.static_pods.clone();
        self.group.spawn_until_stopped("pods", async move {
            // A pod started before the Services are known would lack its Service environment variables for ever.
            pintle_dataplane::settled(&services).await;
            // A saved static pod may have lost its manifest. But a directory that hangs must not block the other pods.
            bound.known().await;
            if pintle_base::clock::timeout(crate::limits::STATIC_POD_INTERVAL, static_pods.synced()).await.is_err() {
                tracing::warn!("static pod manifests are not read yet, starting other pods; check their directory");
            }
            keeping.await;
            dispatch.run().await;
        });
        context
    }

    /// Also on a node without manifests, which may still have mirror pods to delete.
    fn start_static_pods(&self, views: &Views, context: &Arc<Context>) {
        let manager = manifests::Manager {
            directory: self.options.static_pods.clone(),
            node_name: self.options.node_name.clone(),
            store: views.static_pods.clone(),
            bound: views.pods.clone(),
            nodes: views.nodes.clone(),
            client: self.client.clone(),
            recorder: self.recorder.clone(),
            shutdown: self.options.shutdown.clone(),
        };
        self.group.spawn_until_stopped("static-pods", manager.run());
        if self.options.static_pods.is_some() {
            let statuses = crate::pods::mirror_status::run(Arc::clone(context), views.pods.clone());
            self.group.spawn_until_stopped("mirror-statuses", statuses);
        }
    }

    fn node_setup(&self, nodes: SharedReflector<Node>, guard: Guard) -> NodeSetup {
        let options = &self.options;
        let capacity = self.machine.capacity(options.max_pods, &options.capacity);
        let allocatable = machine::allocatable(&capacity, &options.reserved, &options.pressure.thresholds);
        let amounts = |list: &BTreeMap<String, String>| {
            Amounts::of(list.iter().map(|(name, amount)| (name.as_str(), amount.as_str())))
        };
        let memory = amounts(&capacity).units("memory").unwrap_or(0);
        let reserved = amounts(&options.reserved).units("memory").filter(|bytes| *bytes > 0);
        let allocatable = amounts(&allocatable);
        let facts = NodeFacts {
            cgroup_root: options.cgroup_root.clone(),
            memory,
            memory_bound: reserved.map(|reserved| memory.saturating_sub(reserved).max(0)),
            log_dir: options.log_dir.clone(),
            log_links: options.log_links.clone(),
            dns: DnsSettings {
                cluster_ip: if options.network.dns { options.dns_address().to_string() } else { String::new() },
                domain: options.cluster_domain.clone(),
                host: self.host_resolver.borrow().clone(),
            },
            seccomp_default: options.seccomp_default,
            sysctls: options.sysctls.clone(),
        };
        NodeSetup {
            name: options.node_name.clone(),
            data_dir: options.data_dir.clone(),
            host_ips: options.node_ips().map(|ip| ip.to_string()).collect(),
            facts,
            allocatable,
            nodes,
            drivers: Arc::clone(&self.drivers),
            devices: Arc::clone(&self.devices),
            guard,
            pressed: self.pressed.clone(),
        }
    }
}

/// Makes the data directory a shared mount until `group` stops.
async fn share_data_dir(data_dir: PathBuf, attempted: oneshot::Sender<()>, group: Group) {
    let path = data_dir.clone();
    let has_mounted = blocking::run(move || volumes::share(&path)).await.unwrap_or_else(|error| {
        tracing::warn!(%error, data_dir = %data_dir.display(), "storage drivers cannot mount volumes for pods");
        false
    });
    let _ = attempted.send(());
    if !has_mounted {
        return;
    }

    group.stopping().await;
    let path = data_dir.clone();
    if let Err(error) = blocking::run(move || volumes::unshare(&path)).await {
        tracing::warn!(%error, data_dir = %data_dir.display(), "the data directory stays a mount");
    }
}

/// Starts log retention once the pods that the logs belong to are known.
async fn retain_logs(options: Arc<NodeOptions>, context: Arc<Context>, pods: SharedReflector<Pod>) {
    if options.log_spool_bytes == 0 {
        return;
    }
    pods.known().await;
    match RetainedLogs::start(&options.log_dir, &options.data_dir, options.log_spool_bytes, pods).await {
        Ok(logs) => drop(context.retained_logs.set(logs)),
        Err(error) => tracing::error!(%error, "container logs are not retained until the agent restarts"),
    }
}

#[cfg(test)]
mod tests;
