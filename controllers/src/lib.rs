//! The built-in controllers, like kube-controller-manager: they turn what users declare into what agents run.
//!
//! # Shape of a controller
//! Each has a folder with a pure `plan` (objects in, actions out; tested by scripts) and a [`runtime::Controller`]
//! whose `reconcile` reads the shared caches, calls `plan` and executes the result:
//! ```text
//! impl Controller for RootCa {
//!     const NAME: &'static str = "root-ca-publisher";
//!     /// Called once: registers event handlers that put keys into `intake`.
//!     fn watch(&self, intake: &Intake) {
//!         intake.every(&self.namespaces);                              // the key of each changed namespace
//!         intake.mapped(&self.config_maps, |map| vec![Key::cluster(map.namespace()?)]); // or a key computed from it
//!     }
//!     /// Returns every key to reconcile when a term begins.
//!     fn all(&self) -> Vec<Key> { self.namespaces.keys() }
//!     /// Clears the state of an earlier term (expectations, timers).
//!     fn begin(&self) {}
//!     async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
//!         let actions = plan::plan(self.namespaces.get(key).as_deref(), ...);
//!         // writes go through `lead.client`, which carries the term (I9)
//!         Ok(Outcome::Done)                                            // or Outcome::After(duration)
//!     }
//! }
//! ```
//! It is built from a [`runtime::Context`] (`context.reflectors.of::<PodView>()`, `context.recorder("name")`) and added in
//! [`start`] by one line. Work without keys, such as a periodic check, is added with [`runtime::Runtime::add_loop`].
//!
//! # Invariants
//! - Caches are shared by all controllers and the scheduler, and filled on every server; only the leader acts.
//! - A controller starts once its own caches know the predecessor's last write; each write carries the term's fence (I9).
//! - One key is reconciled by one worker at a time; a failure is retried with backoff; no error is lost silently.
//! - A panic fails one key. A key waits while an object that it depends on is quarantined by its reflector.

pub mod acme;
pub mod cluster_dns;
pub mod clusterroleaggregation;
mod compat;
#[doc(hidden)]
pub mod control_plane;
pub mod cronjob;
pub mod csr;
pub mod daemonset;
pub mod deployment;
mod device_taints;
pub mod disruption;
pub mod endpoints;
pub mod endpointslice;
pub mod endpointslicemirroring;
#[doc(hidden)]
pub mod fencing;
pub mod garbage_collector;
pub mod gateways;
mod history;
pub mod ingresses;
pub mod job;
mod keys;
mod legacy_token_cleaner;
pub mod limits;
pub mod load_balancer;
pub mod namespace;
pub mod network_policies;
pub mod node_ipam;
pub mod node_lifecycle;
mod node_ttl;
pub mod persistent_volumes;
mod pod_certificate_cleaner;
pub mod pod_gc;
pub mod podautoscaler;
mod replaceable;
pub mod replicaset;
pub mod replicationcontroller;
pub mod resource_claim;
pub mod resource_quota;
pub mod root_ca;
pub mod runtime;
mod selection;
pub mod service_account_token;
pub mod serviceaccount;
pub mod servicecidrs;
pub mod statefulset;
mod storage_migration;
pub mod token_cleaner;
mod trust_bundle;
pub mod ttl_after_finished;
pub mod volume_attachments;
pub mod volume_protection;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Namespace, Node, ResourceQuota, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::api::rbac::v1::ClusterRole;
use pintle_api::tokens::jwt;
use pintle_base::liveness::LivenessClock;
use pintle_base::task;
use pintle_client::{Clients, LeaderGate, LeaderLease, Reflectors};
use pintle_kinds as _;
use pintle_rules::pod_view::PodView;

pub use keys::KeyUpdates;
use runtime::{Context, Runtime, dependencies};
#[doc(hidden)]
pub use selection::Selection;

/// Settings of the controllers.
pub struct Options {
    /// Name of this server, as the published Lease shows it.
    pub server: String,
    /// The cluster CA. It is published to every namespace and signs node certificates.
    pub authority: csr::Authority,
    /// The keys that sign service account tokens.
    pub token_keys: jwt::Keys,
    /// The cluster's pod CIDR, which is split into one block per node.
    pub pod_network: node_ipam::plan::Range,
    /// A node without a heartbeat for this long counts as unreachable.
    pub node_grace: Duration,
    /// The address at which agents serve cluster DNS.
    pub cluster_dns: std::net::IpAddr,
    /// The source of addresses for Services of type LoadBalancer, if any.
    pub balancers: Option<load_balancer::Source>,
    /// The ACME server that issues certificates for Ingresses and Gateways, if any.
    pub acme: Option<acme::Authority>,
}

/// Starts all controllers in `group`; they act while `gate` is open.
///
/// `clients` reaches the API as the controllers' identity; `reflectors` are shared with the scheduler.
pub fn run(clients: Clients, reflectors: Reflectors, gate: LeaderGate, options: Options, group: &task::Group) {
    start(clients, reflectors, gate, options, LivenessClock::default(), group);
}

/// As [`run`], for a cluster whose keys may be rotated. `liveness` measures the silence of nodes.
pub fn start(
    clients: Clients,
    reflectors: Reflectors,
    gate: LeaderGate,
    options: Options,
    liveness: LivenessClock,
    group: &task::Group,
) -> KeyUpdates {
    start_selected(clients, reflectors, gate, options, liveness, &Selection::default(), None, Duration::ZERO, group)
}

/// Internal. As [`start`], for the controllers of `selection`. Nodes keep deleted local volumes for `volume_retention`.
#[doc(hidden)]
pub fn start_selected(
    clients: Clients,
    reflectors: Reflectors,
    gate: LeaderGate,
    options: Options,
    liveness: LivenessClock,
    selection: &Selection,
    fencing: fencing::Setting,
    volume_retention: Duration,
    group: &task::Group,
) -> KeyUpdates {
    let unscoped = Context::new(clients, reflectors.clone(), group.essential_child("controllers"));
    let recorder = unscoped.recorder("garbage-collector-controller");
    let lease = LeaderLease::new("kube-controller-manager", &options.server);
    let mut runtime = Runtime::new(unscoped, lease).only(selection.clone());
    runtime.build_pausable(replicaset::controller);
    runtime.build_pausable(replicationcontroller::controller);
    runtime.build_pausable(deployment::Deployments::new);
    runtime.build_pausable(job::Jobs::new);
    runtime.build(job::Orphans::new).keyed_by(reflectors.of::<PodView>()).waits_for(dependencies::any("Job"));
    runtime.build_pausable(cronjob::CronJobs::new).keyed_by(reflectors.of::<CronJob>());
    runtime.build(ttl_after_finished::EndedJobs::new).keyed_by(reflectors.of::<Job>());
    runtime.build_pausable(statefulset::StatefulSets::new);
    runtime.build_pausable(daemonset::DaemonSets::new);
    runtime.scope(|runtime, context| {
        let members = endpoints::Membership::new(context);
        runtime.build(|context| endpoints::EndpointsOf::with(context, members.clone()));
        runtime.build(|context| disruption::Disruptions::with(context, members.clone()));
        runtime.build(|context| endpointslice::EndpointSlices::with(context, members));
    });
    runtime.build(disruption::StaleTargets::new).keyed_by(reflectors.of::<PodView>());
    runtime.build_pausable(podautoscaler::Autoscalers::new).keyed_by(reflectors.of::<HorizontalPodAutoscaler>());
    runtime.build(endpointslicemirroring::Mirrors::new);
    runtime
        .build(network_policies::NetworkPolicies::new)
        .keyed_by(reflectors.of::<Namespace>())
        .waits_for(dependencies::policy_of_namespace);
    runtime.build(ingresses::IngressService::new).keyed_by(reflectors.of::<Service>());
    runtime.build(ingresses::Addresses::new);
    let backends = runtime.scope(|runtime, context| {
        let reports = ingresses::ProxyReports::new(context);
        let backends = reports.backends_of_gateways();
        runtime.build(|context| ingresses::IngressStatus::new(context, Arc::clone(&reports)));
        runtime.add_loop("ingress-reports", move |lead| Arc::clone(&reports).poll(lead));
        backends
    });
    runtime.build(ingresses::IngressEndpoints::new).keyed_by(reflectors.of::<Service>());
    runtime.scope(|runtime, context| {
        // ACME orders nothing until it knows which hosts belong to Gateways.
        let (name, gateways) = if options.acme.is_some() && !selection.needs("gateways") {
            ("gateway-watches", Arc::new(gateways::Gateways::read_only(context)))
        } else {
            ("gateways", Arc::new(gateways::Gateways::new(context).reporting(backends)))
        };
        runtime.scope(|runtime, context| {
            let orders = Arc::new(acme::Orders::new(context, options.acme, gateways.served()));
            runtime.add_watched_loop("acme", move |lead| Arc::clone(&orders).run(lead));
        });
        runtime.add_watched_loop(name, move |lead| Arc::clone(&gateways).run(lead));
    });
    if let Some(source) = options.balancers {
        runtime
            .build(|context| load_balancer::LoadBalancers::new(context, source))
            .keyed_by(reflectors.of::<Service>())
            .waits_for(dependencies::holder_of_address(&reflectors));
    }
    runtime
        .build(|context| node_ipam::NodeIpam::new(context, options.pod_network))
        .waits_for(dependencies::node_with_unknown_cidr(&reflectors));
    runtime.scope(|runtime, context| {
        node_lifecycle::NodeLifecycle::new(context, options.node_grace).with_clock(liveness.clone()).add_to(runtime);
    });
    runtime.build(|context| fencing::Fencing::new(context, fencing));
    runtime.build(node_ttl::NodeTtl::new).keyed_by(reflectors.of::<Node>());
    runtime.build_pausable(serviceaccount::ServiceAccounts::new);
    runtime.build(clusterroleaggregation::AggregatedRoles::new).keyed_by(reflectors.of::<ClusterRole>());
    runtime.build(servicecidrs::ServiceRanges::new).keyed_by(reflectors.of::<ServiceCIDR>());
    let certificate = options.authority.certificate.clone();
    let root_certificate = runtime.scope(|runtime, context| {
        let root_ca = root_ca::RootCa::new(context, certificate.clone());
        let published = root_ca.certificate.clone();
        runtime.add(root_ca);
        published
    });
    runtime.build(|context| trust_bundle::ServingBundle::new(context, root_certificate.clone()));
    runtime.build(pod_certificate_cleaner::PodCertificateCleaner::new);
    runtime.build(storage_migration::Migrations::new);
    let (token_keys, token_certificate) = runtime.scope(|runtime, context| {
        let tokens = service_account_token::ServiceAccountTokens::new(context, options.token_keys, certificate);
        let replaceable = (tokens.keys.clone(), tokens.certificate.clone());
        runtime.register(tokens).waits_for(dependencies::any("ServiceAccount"));
        replaceable
    });
    runtime.scope(|runtime, context| {
        let cleaner = legacy_token_cleaner::LegacyTokenCleaner::new(context);
        let secrets = cleaner.secrets.clone();
        // A list omits unreadable pods. Only the cache knows of them.
        let _pods = context.reflectors.of::<PodView>();
        runtime.register(cleaner).keyed_by(secrets).waits_for(dependencies::any("Pod"));
    });
    runtime.build(token_cleaner::TokenCleaner::new);
    let signer = runtime.scope(|runtime, context| {
        let requests = csr::CertificateRequests::new(context, options.authority).only(selection.clone());
        let signer = requests.authority.clone();
        runtime.add(requests);
        signer
    });
    runtime
        .build(|context| cluster_dns::ClusterDns::new(context, options.cluster_dns.to_string()))
        .keyed_by(reflectors.of::<Service>());
    runtime.build(namespace::Namespaces::new).keyed_by(reflectors.of::<Namespace>());
    runtime.build(namespace::restores::Restores::new);
    runtime.build(persistent_volumes::Claims::new).waits_for(dependencies::volume_of_claim(&reflectors));
    runtime.build(persistent_volumes::Volumes::new);
    runtime.build(persistent_volumes::local::Provisioner::new);
    runtime.build(|context| persistent_volumes::local::Remover::new(context).with_retention(volume_retention));
    runtime.build(persistent_volumes::deleted::Recoverer::new).keyed_by(reflectors.of::<Node>());
    runtime.build_pausable(persistent_volumes::ephemeral::EphemeralClaims::new).keyed_by(reflectors.of::<PodView>());
    runtime.build_pausable(resource_claim::Templates::new).keyed_by(reflectors.of::<PodView>());
    runtime.build(resource_claim::Reservations::new).waits_for(dependencies::user_of_claim);
    runtime.scope(|runtime, context| {
        let devices = Arc::new(device_taints::Caches::new(context));
        runtime.build(|context| device_taints::Evictions::new(context, Arc::clone(&devices)));
        runtime.add(device_taints::RuleStatus::new(devices));
    });
    runtime
        .build(|context| volume_attachments::Attachments::new(context).with_clock(liveness))
        .keyed_by(reflectors.of::<Node>());
    runtime.build(volume_protection::Claims::new).waits_for(dependencies::user_of_claim);
    runtime.build(volume_protection::UnusedClaims::new);
    runtime.build(volume_protection::Volumes::new);
    runtime.build(volume_protection::Classes::new);
    let departures = garbage_collector::Departures::default();
    runtime
        .build(|context| resource_quota::ResourceQuotas::new(context, departures.clone()))
        .keyed_by(reflectors.of::<ResourceQuota>());
    runtime.scope(|runtime, context| {
        // The collector has its own watches. Waiting for the largest cache keeps its lists out of a server's start.
        context.reflectors.of::<PodView>();
        if !selection.is_enabled(selection::GARBAGE_COLLECTOR) {
            // Quotas learn of deletions from the collector's watches.
            let departures = departures.clone();
            let recorder = recorder.clone();
            runtime.add_loop("deletion-watches", move |lead| {
                garbage_collector::observe(lead, departures.clone(), recorder.clone())
            });
        }
        runtime.add_watched_loop("garbage-collector", move |lead| {
            garbage_collector::collect(lead, departures.clone(), recorder.clone())
        });
    });
    runtime.scope(|runtime, context| {
        let pods = Arc::new(pod_gc::PodGc::new(context));
        runtime.add_watched_loop("pod-garbage-collector", move |lead| Arc::clone(&pods).run(lead));
    });
    runtime.start(gate);
    KeyUpdates { signer, token_keys, published: [root_certificate, token_certificate] }
}
