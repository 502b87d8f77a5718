//! The service proxy (kube-proxy in nftables mode): implements ClusterIPs and NodePorts with one table per IP family.
//!
//! Flow: Services and EndpointSlices → [`model`] (desired state) → [`ruleset`] (the difference as one transaction) →
//! [`nft::load`]. [`nft::is_intact`] detects changes by other processes, and the table is then reloaded. The proxy also
//! clears stale conntrack entries ([`connections`]) and serves health check node ports ([`health`]).
//!
//! The table stays in the kernel whatever happens to this process (I10). An earlier agent's table is replaced only
//! after complete lists from a server; rules from a checkpoint are written only if there is no table, or if a path
//! has failed.

mod settings;

pub mod model;

pub(crate) mod connections;
mod handshakes;
pub(crate) mod health;
mod host;
mod host_monitor;
mod ports_in_use;
pub mod ruleset;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use pintle_api::family::Family;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::SharedReflector;
use pintle_dataplane::isolation::Isolation;
use pintle_dataplane::reachability::Unreachable;
use tokio::sync::watch;

use crate::network::Alarm;
use crate::program::ProgramError;
use crate::readiness::Readiness;
use crate::{balancers, limits, nft};
use connections::Cleaner;
use health::Health;
use host_monitor::HostMonitor;
pub(crate) use host_monitor::HostViews;
use model::{HealthCheck, Model};
pub use pintle_dataplane::endpoints;
pub use settings::{Settings, follow as follow_nodes};

/// Keeps the kernel's table equal to the API's services. Runs until dropped.
pub async fn run(
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    settings: watch::Receiver<Settings>,
) {
    run_reporting(services, slices, settings, HostViews::none(), Readiness::default()).await;
}

/// As [`run`]; the node is NotReady while the rules cannot be loaded.
pub(crate) async fn run_reporting(
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    settings: watch::Receiver<Settings>,
    host: HostViews,
    readiness: Readiness,
) {
    tokio::join!(pintle_dataplane::settled(&services), pintle_dataplane::settled(&slices));
    let serve = |family: Family| {
        let (services, slices, settings) = (services.clone(), slices.clone(), settings.clone());
        let health = watch::Sender::new(Health::default());
        let server = health::publish(family, health.subscribe(), host.health.clone());
        let monitor = HostMonitor::new(host.clone());
        let (in_use, listed) = watch::channel(None);
        let node_name = settings.borrow().node_name.clone();
        let publisher = ports_in_use::publish(host.client.clone(), host.nodes.clone(), node_name, family, listed);
        let endpoints = watch::Sender::new(handshakes::Endpoints::default());
        let sweeper = handshakes::run(family, endpoints.clone());
        let proxy = Proxy {
            family,
            monitor,
            services,
            slices,
            settings,
            health,
            in_use,
            isolation: Isolation::new("service-proxy"),
            table: Table::Unknown,
            unreachable_at_start: host.unreachable.clone(),
            cleaner: Cleaner::default(),
            endpoints,
            hashed_affinities: 0,
        };
        futures::future::join4(proxy.run(readiness.clone()), server, publisher, sweeper)
    };
    let cidr = settings.borrow().cluster_cidr.clone();
    futures::future::join_all(families(&cidr).into_iter().map(serve)).await;
}

/// The families that get a table.
pub(crate) fn families(cluster_cidr: &str) -> Vec<Family> {
    let is_used = |family: &Family| *family == Family::primary(cluster_cidr) || family.part(cluster_cidr).is_some();
    Family::ALL.into_iter().filter(is_used).collect()
}

/// The state of the kernel's table, as far as this process knows.
enum Table {
    /// Missing or wrong. The next transaction replaces it.
    Unknown,
    /// Loaded by an earlier agent, and at least as new as its checkpoint.
    Adopted,
    Loaded(Box<Settings>, Model),
}

struct Proxy {
    family: Family,
    monitor: HostMonitor,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    settings: watch::Receiver<Settings>,
    health: watch::Sender<Health>,
    /// See [`ports_in_use`].
    in_use: watch::Sender<Option<String>>,
    isolation: Isolation,
    table: Table,
    /// Is never marked as seen, so it tells whether any endpoint has been unreachable.
    unreachable_at_start: watch::Receiver<Unreachable>,
    cleaner: Cleaner,
    endpoints: watch::Sender<handshakes::Endpoints>,
    /// See [`ruleset::hashed_affinities`].
    hashed_affinities: usize,
}

impl Proxy {
    async fn run(mut self, readiness: Readiness) {
        let component = balancers::proxy_component(self.family);
        let mut alarm = Alarm::new(&readiness, component);
        let (mut service_changes, mut slice_changes) = (self.services.changes(), self.slices.changes());
        let mut setting_changes = self.settings.clone();
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        if !self.confirmed() && self.is_intact().await {
            self.table = Table::Adopted;
        }
        let mut verify = clock::now() + limits::PROXY_VERIFY;
        loop {
            let is_confirmed = self.confirmed();
            if let Err(error) = self.load().await {
                tracing::warn!(error = %Chain(&error), "service rules not loaded, will load all of them again");
                alarm.raise(nft::problem(&format!("the {} rules of Services", self.family), &error));
                readiness.mark_started(component);
                self.table = Table::Unknown;
                self.health.send_modify(|health| health.proxy = false);
                clock::sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            alarm.clear();
            if is_confirmed {
                readiness.mark_started(component);
            }
            let mut unreachable = self.monitor.unreachable_changes();
            let changed = tokio::select! {
                // Requests fail until this change is loaded.
                Ok(()) = unreachable.changed() => continue,
                () = service_changes.changed() => true,
                () = slice_changes.changed() => true,
                true = async { setting_changes.changed().await.is_ok() } => true,
                () = clock::sleep_until(verify) => false,
            };
            if changed {
                clock::sleep(limits::PROXY_SETTLE).await;
            }
            if verify <= clock::now() {
                // A large table takes long to list. The check stays due if it is interrupted.
                tokio::select! {
                    biased;
                    Ok(()) = unreachable.changed() => (),
                    next = self.verify() => verify = next,
                }
            }
        }
    }

    /// Whether both caches hold complete lists from a server.
    fn confirmed(&self) -> bool {
        self.services.is_ready() && self.slices.is_ready()
    }

    /// Syncs the kernel's table with the desired state.
    async fn load(&mut self) -> Result<(), ProgramError> {
        let settings = self.settings.borrow_and_update().of(self.family);
        let (services, slices) = (self.services.list(), self.slices.list());
        let host = self.monitor.refresh(self.family, &settings.node_name, &services).await;
        let (checks, (wanted, conflicts)) = self.isolation.build(|filter| {
            let services = filter.admit(&services);
            let slices = filter.admit(&slices);
            let checks = model::health_checks(&services, &slices, &settings.node_name);
            (checks, model::build_on(host, &services, &slices, &settings))
        });
        // An adopted table would keep using a dead node, or keep avoiding one that has recovered.
        let has_path_failed = self.unreachable_at_start.has_changed().unwrap_or(false);
        if matches!(self.table, Table::Adopted) && !self.confirmed() && !has_path_failed {
            self.publish_health(checks);
            return Ok(());
        }
        self.in_use.send_replace(Some(ports_in_use::list(&conflicts)));
        self.monitor.report(&conflicts);
        let text = match &self.table {
            Table::Loaded(before, loaded) if before.write_alike(&settings) => {
                ruleset::difference(&settings, loaded, &wanted)
            }
            _ => ruleset::complete(&settings, &wanted),
        };
        if !text.is_empty() {
            nft::load(text).await?;
            self.warn_of_hashed_affinities(&wanted);
        }
        self.cleaner.redirect_handshakes(self.family, self.monitor.unreachable()).await;
        match &self.table {
            Table::Loaded(_, loaded) => self.cleaner.clean(self.family, loaded, &wanted).await,
            Table::Unknown | Table::Adopted => self.cleaner.clean(self.family, &Model::new(), &wanted).await,
        }
        self.endpoints.send_modify(|endpoints| endpoints.update(&wanted, self.monitor.unreachable()));
        self.table = Table::Loaded(Box::new(settings), wanted);
        self.publish_health(checks);
        Ok(())
    }

    fn warn_of_hashed_affinities(&mut self, model: &Model) {
        let ports = ruleset::hashed_affinities(model);
        if std::mem::replace(&mut self.hashed_affinities, ports) == 0 && ports > 0 {
            tracing::warn!(
                ports,
                limit = limits::PROXY_SETS,
                "session affinity needs more nftables sets than the limit; clients of some Service ports may move \
                 when endpoints change"
            );
        }
    }

    /// Reports the proxy as healthy, so that load balancers may send traffic.
    fn publish_health(&self, checks: BTreeMap<u16, HealthCheck>) {
        let now = Health { proxy: true, checks };
        self.health.send_if_modified(|health| {
            *health != now && {
                *health = now;
                true
            }
        });
    }

    /// Checks that the table is still as loaded. Returns the time of the next check.
    async fn verify(&mut self) -> Instant {
        let began = clock::now();
        if !self.is_intact().await {
            tracing::warn!("the table of service rules was changed by another process, loading it again");
            self.table = Table::Unknown;
        }
        let pause = began.elapsed() * limits::PROXY_VERIFY_SHARE;
        clock::now() + pause.clamp(limits::PROXY_VERIFY, limits::PROXY_VERIFY_MAX)
    }

    async fn is_intact(&self) -> bool {
        let expected = match &self.table {
            Table::Loaded(settings, model) => ruleset::shape(settings, model),
            Table::Unknown | Table::Adopted => ruleset::foundation(&self.settings.borrow().of(self.family)),
        };
        nft::is_intact(nft::Table(self.family, ruleset::TABLE), &expected).await
    }
}

/// Removes the tables, when a node is removed for good.
///
/// # Errors
/// [`ProgramError`] if nft fails.
pub async fn remove() -> Result<(), ProgramError> {
    nft::load(nft::families().iter().map(|family| nft::Table(*family, ruleset::TABLE).removed()).collect()).await
}

#[cfg(test)]
mod tests;
