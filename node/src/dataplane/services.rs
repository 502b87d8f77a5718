//! Runs cluster DNS, the Ingress proxy, the address holder and the health check node ports, in a dataplane process or in
//! the agent's own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::Key;
use pintle_dataplane::reachability::Unreachable;
use pintle_dataplane::sockets::{Phase, SocketErrors, Sockets};
use pintle_dataplane::{dns, ingress};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;

use super::limits;
use super::mirror::Caches;
use super::state::{Config, DnsConfig, Inputs, Report};
use super::watches::{for_each, until, update};
use super::wire::{SecretData, SecretRequest};
use crate::balancers::{self, Conditions};
use crate::network;
use crate::proxy::health::{self, Health};

pub(crate) type SecretReader = Arc<dyn Fn(SecretRequest) -> BoxFuture<'static, SecretData> + Send + Sync>;

/// All that the dataplane serves from.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) caches: Caches,
    pub(crate) inputs: watch::Sender<Inputs>,
    pub(crate) secrets: SecretReader,
}

pub(super) struct Services {
    pub(super) config: Config,
    pub(super) sources: Sources,
    pub(super) sockets: Sockets,
    pub(super) report: watch::Sender<Report>,
    /// What decides whether this node can hold addresses.
    pub(super) conditions: watch::Sender<Conditions>,
    /// Whether the agent has been absent for longer than a restart takes.
    pub(super) is_stale: watch::Sender<bool>,
    held: watch::Sender<balancers::Report>,
    /// Cancelled when no predecessor serves any more, or this process is to replace it.
    activation: CancellationToken,
    dns: Option<dns::Handle>,
    ingress: Option<watch::Receiver<ingress::Startup>>,
    ingress_errors: SocketErrors,
}

impl Services {
    /// Starts the tasks, which end with `group`. They take no address before [`Self::serve`].
    pub(super) fn start(config: Config, sources: Sources, sockets: Sockets, group: &Group) -> Arc<Self> {
        let mut services = Self {
            config,
            sources,
            sockets,
            report: watch::Sender::default(),
            conditions: watch::Sender::new(Conditions { has_agent: true, ..Conditions::default() }),
            is_stale: watch::Sender::new(false),
            held: watch::Sender::default(),
            activation: CancellationToken::new(),
            dns: None,
            ingress: None,
            ingress_errors: SocketErrors::default(),
        };
        services.dns = services.config.dns.as_ref().map(|config| services.start_dns(config, group));
        services.ingress = services.start_ingress(group);

        let services = Arc::new(services);
        group.spawn_until_stopped("dns-inputs", Arc::clone(&services).configure_dns());
        for family in Family::ALL {
            group.spawn_until_stopped("health-checks", Arc::clone(&services).serve_health_checks(family));
        }
        if services.config.holds_addresses {
            group.spawn_until_stopped("addresses", Arc::clone(&services).hold_addresses());
        }
        services
    }

    /// Resolves once this process would serve as well as its predecessor.
    pub(super) async fn ready(&self) {
        if let Some(dns) = &self.dns {
            dns.complete().await;
        }
        if let Some(startup) = &self.ingress {
            until(startup.clone(), |startup| startup.has_routes && startup.has_secrets).await;
        }
        self.refresh_report();
    }

    pub(super) async fn serve(&self) {
        self.activation.cancel();
        if let Some(dns) = &self.dns {
            // External names need no server, so the wait is bounded.
            let _ = clock::timeout(limits::FIRST_NAMES, dns.complete()).await;
        }
        self.refresh_report();
        self.sockets.advance(Phase::Serving);
    }

    /// Passes the addresses to other nodes, and then drains.
    pub(super) async fn leave(&self) {
        if self.sockets.phase() == Phase::Serving {
            self.conditions.send_modify(|conditions| conditions.is_leaving = true);
            // The last node that can serve an address keeps it.
            let released = until(self.held.subscribe(), |report| report.held.is_empty());
            let _ = clock::timeout(crate::limits::ADDRESS_HANDOVER, released).await;
        }
        self.drain(limits::DRAIN_AT_EXIT).await;
    }

    /// Stops accepting clients, and waits for those that are connected.
    pub(super) async fn drain(&self, limit: Duration) {
        self.sockets.advance(Phase::Draining);
        if clock::timeout(limit, self.sockets.drained()).await.is_err() {
            tracing::warn!(?limit, "connections are still open after the drain timeout, closing them");
        }
    }

    fn start_dns(&self, config: &DnsConfig, group: &Group) -> dns::Handle {
        let Caches { services, slices, .. } = self.sources.caches.clone();
        let inputs = self.sources.inputs.subscribe();
        let settings = dns::Settings {
            address: config.ipv4,
            port: config.address.port(),
            domain: config.domain.clone(),
            upstreams: inputs.borrow().upstreams.clone(),
            stubs: config.stubs.clone(),
        };
        let sockets = self.sockets.clone();
        let server = dns::Handle::start(&settings, config.address.ip(), services, slices.clone(), sockets, group);

        let pods = network::networks(&self.config.cluster_cidr);
        let is_in_cluster = move |client: IpAddr| {
            pods.iter().any(|pods| pods.contains(&client)) || inputs.borrow().topology.node_addresses.contains(&client)
        };
        server.share(slices, config.shared, is_in_cluster, group);

        if let Some(second) = config.second_port(config.address) {
            server.add_second_port(second, group);
        }
        if let Some(address) = config.forwarder {
            let forwarder = server.start_forwarder(address, group);
            if let Some(second) = config.second_port(address) {
                forwarder.add_second_port(second, group);
            }
        }
        server
    }

    async fn configure_dns(self: Arc<Self>) {
        let Some(dns) = &self.dns else { return };
        let configure = |inputs: Inputs| {
            dns.set_upstreams(&inputs.upstreams);
            dns.set_nodes(inputs.topology.node_names);
            dns.set_unreachable(inputs.unreachable);
        };
        for_each(self.sources.inputs.subscribe(), configure).await;
    }

    fn start_ingress(&self, group: &Group) -> Option<watch::Receiver<ingress::Startup>> {
        if self.config.ingress.is_empty() {
            return None;
        }
        let Caches { services, slices, ingresses } = self.sources.caches.clone();
        let (ingresses, classes) = ingresses?;

        let config = self.config.clone();
        let settings = self.derive(group, move |inputs| ingress::Settings {
            log_dir: Some(config.log_dir.clone()),
            cluster_cidr: config.cluster_cidr.clone(),
            node_addresses: inputs.topology.node_addresses,
            node_labels: inputs.topology.labels,
        });
        let unreachable = self.derive::<Unreachable>(group, |inputs| inputs.unreachable);
        let node_name = self.config.node_name.clone();
        let location = self.derive(group, move |inputs| (node_name.clone(), inputs.topology.zone));

        let (status, statuses) = watch::channel(None);
        let report = self.report.clone();
        let publish = move |status| report.send_modify(|report| report.ingress_status = status);
        group.spawn_until_stopped("ingress-status", for_each(statuses, publish));

        let views = ingress::Views::new(ingresses, classes, services, slices)
            .following(settings, unreachable)
            .listening_on(self.sockets.clone())
            .publishing_status(status)
            .reporting_to(self.ingress_errors.clone());
        let startup = views.startup();
        let secrets = IngressSecrets { reader: Arc::clone(&self.sources.secrets), report: self.report.clone() };
        ingress::start(
            views,
            Box::new(secrets),
            WatchStream::new(location).boxed(),
            self.config.ingress.clone(),
            group,
        );
        Some(startup)
    }

    /// Returns a channel with one part of the inputs, which changes only with that part.
    fn derive<T: Clone + PartialEq + Send + Sync + 'static>(
        &self,
        group: &Group,
        part: impl Fn(Inputs) -> T + Send + 'static,
    ) -> watch::Receiver<T> {
        let inputs = self.sources.inputs.subscribe();
        let (sender, receiver) = watch::channel(part(inputs.borrow().clone()));
        let forward = move |inputs: Inputs| update(&sender, |value| *value = part(inputs));
        group.spawn_until_stopped("dataplane-inputs", for_each(inputs, forward));
        receiver
    }

    /// Runs until a successor serves, which adopts the addresses.
    async fn hold_addresses(self: Arc<Self>) {
        self.activation.cancelled().await;
        let (assignment, assignments) = watch::channel(None);

        let follow_ingress = async {
            let Some(startup) = &self.ingress else { return };
            let apply = |startup: ingress::Startup| {
                update(&self.conditions, |conditions| {
                    conditions.ingress_listens = startup.listeners >= self.config.ingress.len();
                    conditions.ingress_lacks_secrets = !startup.has_secrets;
                });
            };
            for_each(startup.clone(), apply).await;
        };
        let follow_assignment = async {
            // With an assignment, the holder would give up the addresses of a proxy that is about to listen.
            if self.ingress.is_some() {
                let listens = until(self.conditions.subscribe(), |conditions| conditions.ingress_listens);
                let _ = clock::timeout(limits::FIRST_ROUTES, listens).await;
            }
            let forward = |inputs: Inputs| update(&assignment, |value| *value = inputs.assignment);
            for_each(self.sources.inputs.subscribe(), forward).await;
        };
        let replaced = async {
            self.sockets.reached(Phase::Draining).await;
            // The next holder passes the packets of open connections back to a leaving node while it hears from it.
            until(self.conditions.subscribe(), |conditions| !conditions.is_leaving).await;
        };

        let hold = balancers::hold(assignments, self.conditions.subscribe(), self.held.clone());
        tokio::select! {
            _ = futures::future::join3(follow_ingress, follow_assignment, hold) => (),
            () = replaced => (),
        }
    }

    /// Begins in standby, so that the ports are open well before the predecessor closes its own.
    async fn serve_health_checks(self: Arc<Self>, family: Family) {
        let (sender, receiver) = watch::channel(Health::default());
        tokio::join!(self.follow_health(family, sender), health::serve(family, receiver, &self.sockets));
    }

    async fn follow_health(&self, family: Family, sender: watch::Sender<Health>) {
        let mut inputs = self.sources.inputs.subscribe();
        let mut is_stale = self.is_stale.subscribe();
        loop {
            let mut current = inputs.borrow_and_update().health.get(family.name()).cloned().unwrap_or_default();
            // Load balancers should leave a node whose rules nobody updates.
            current.proxy &= !*is_stale.borrow_and_update();
            update(&sender, |health| *health = current);

            // `self` has the senders.
            tokio::select! {
                _ = inputs.changed() => (),
                _ = is_stale.changed() => (),
            }
        }
    }

    pub(super) async fn keep_report_current(&self) {
        loop {
            clock::sleep(limits::TICK).await;
            self.refresh_report();
        }
    }

    pub(super) fn refresh_report(&self) {
        update(&self.report, |report| {
            report.ingress_errors = self.ingress_errors.current();
            report.occupied_addresses.clone_from(&self.held.borrow().occupied);
            if let Some(dns) = &self.dns {
                report.dns_errors = dns.socket_errors().current();
                report.resolver_problems = dns.resolver_problems();
            }
        });
    }
}

struct IngressSecrets {
    reader: SecretReader,
    report: watch::Sender<Report>,
}

impl ingress::Secrets for IngressSecrets {
    fn read<'a>(&'a self, key: &'a Key, age: Duration) -> BoxFuture<'a, SecretData> {
        (self.reader)(SecretRequest { namespace: key.namespace.clone(), name: key.name.clone(), age })
    }

    fn keep(&self, keys: BTreeSet<Key>) {
        let names = keys.into_iter().map(|key| (key.namespace, key.name)).collect();
        update(&self.report, |report| report.secrets = Some(names));
    }
}
