//! Assigns addresses to Services of type LoadBalancer: either the nodes' addresses, where the service proxies serve
//! them, or one each from a [`pool`], which the nodes announce.
//!
//! [`plan`] makes the choice.
//!
//! Invariants: addresses that another controller assigned stay. A port leads to only one Service, the oldest.

pub mod plan;
pub mod pool;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::family::Family;
use pintle_client::addresses::families;
use pintle_client::balancers::is_announced;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector};
use serde_json::json;

use self::plan::NodeAddresses;
use self::pool::Pool;
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api};

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Where addresses come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Every Service gets the addresses of all nodes.
    Workers,
    /// Every Service has one of its own.
    Pool(Pool),
}

pub struct LoadBalancers {
    source: Source,
    /// Addresses assigned from the pool in this term, which the cache may not show yet.
    given: Mutex<BTreeMap<Key, Vec<IpAddr>>>,
    services: SharedReflector<Service>,
    slices: SharedReflector<EndpointSlice>,
    nodes: SharedReflector<Node>,
    recorder: Recorder,
}

impl LoadBalancers {
    pub fn new(context: &Context, source: Source) -> Self {
        let reflectors = &context.reflectors;
        let (services, slices, nodes) = (reflectors.of(), reflectors.of(), reflectors.of());
        let recorder = context.recorder("service-controller");
        Self { source, given: Mutex::default(), services, slices, nodes, recorder }
    }

    /// The addresses that `service` has, or gets, from the pool; for a family without one the reason.
    fn choose(&self, key: &Key, service: &Service, pool: &Pool) -> Vec<Result<IpAddr, String>> {
        let others = self.services.list();
        let mut given = self.given.lock();
        let taken = plan::taken(others.iter().map(Arc::as_ref), key, &given);
        let chosen = plan::from_pool(service, given.get(key).map_or(&[], Vec::as_slice), pool, &taken);
        given.insert(key.clone(), chosen.iter().flatten().copied().collect());
        chosen
    }

    /// Writes the addresses of a Service, and whether the nodes announce them.
    async fn write(
        &self,
        key: &Key,
        service: &Service,
        addresses: &[String],
        announced: bool,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let ingress = plan::entries(service, addresses, !announced);
        let conditions = plan::conditions(service, announced, time_now());
        let change = json!({"metadata": {"uid": service.metadata.uid, "resourceVersion": service.metadata.resource_version},
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}});
        let stored: Api<Service> = Api::namespaced(lead.client.clone(), &key.namespace);
        let patched = stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(change)).await;
        patched.map_err(api(format!("write the addresses of {key}")))?;
        if plan::ingress(service).is_empty() && !addresses.is_empty() {
            self.recorder.normal(reference(service), "EnsuredLoadBalancer", "Ensured load balancer");
        }
        Ok(())
    }

    fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let mut slices = self.slices.in_namespace(&service.namespace);
        slices.retain(|slice| service_of(slice).as_ref() == Some(service));
        slices
    }

    fn field(&self) -> NodeAddresses {
        let api = self.slices_of(&Key::new("default", "kubernetes"));
        let servers = api.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let servers: BTreeSet<String> = servers.flat_map(|endpoint| endpoint.addresses.iter().cloned()).collect();
        NodeAddresses::of(self.nodes.list().iter().map(Arc::as_ref), &servers)
    }
}

fn service_of(slice: &EndpointSlice) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some(Key::new(slice.metadata.namespace.clone().unwrap_or_default(), name))
}

impl Controller for LoadBalancers {
    const NAME: &'static str = "service-lb-controller";

    fn watch(&self, intake: &Intake) {
        let ours = |services: &SharedReflector<Service>| {
            let services = services.list().into_iter().filter(|service| plan::is_ours(service));
            services.map(|service| Key::of(&service.metadata)).collect::<Vec<_>>()
        };
        // Enqueue the other Services too: a port that this one used may be free now.
        let services = self.services.clone();
        intake.mapped(&self.services, move |service| {
            let mut keys = if plan::is_ours(service) { ours(&services) } else { Vec::new() };
            keys.push(Key::of(&service.metadata));
            keys
        });
        let services = self.services.clone();
        intake.mapped(&self.slices, move |slice| {
            let service = service_of(slice).and_then(|key| services.get(&key)).filter(|service| plan::is_ours(service));
            service.map(|service| Key::of(&service.metadata))
        });
        let (intake, services) = (intake.clone(), self.services.clone());
        self.nodes.on_event(move |event| {
            // Nodes change with each heartbeat.
            let is_news = match event {
                pintle_client::ObjectEvent::Updated { old, new } => {
                    let none = BTreeSet::new();
                    NodeAddresses::of([&**old], &none).workers != NodeAddresses::of([&**new], &none).workers
                }
                _ => true,
            };
            if is_news {
                ours(&services).into_iter().for_each(|key| intake.add(key));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.services.keys()
    }

    fn begin(&self) {
        self.given.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let service = self.services.get(key);
        let Some(service) = service.as_ref().filter(|service| plan::is_ours(service)) else {
            self.given.lock().remove(key);
            if let Some(service) = service.filter(|service| plan::is_left_over(service, &self.field())) {
                self.write(key, &service, &[], false, lead).await?;
            }
            return Ok(Outcome::Done);
        };
        let warn = |text: String| self.recorder.warning(reference(&**service), "SyncLoadBalancerFailed", text);
        if let Source::Pool(pool) = &self.source {
            if plan::is_anothers(service, &self.field()) {
                return Ok(Outcome::Done);
            }
            let chosen = self.choose(key, service, pool);
            let wanted: Vec<String> = chosen.iter().flatten().map(ToString::to_string).collect();
            let lacks = wanted.len() < chosen.len();
            chosen.into_iter().filter_map(Result::err).for_each(warn);
            if plan::has(service) != wanted || is_announced(service) == wanted.is_empty() {
                self.write(key, service, &wanted, !wanted.is_empty(), lead).await?;
            }
            return Ok(if lacks { Outcome::After(limits::BALANCER_RETRY) } else { Outcome::Done });
        }
        let is_local = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
        let slices = if is_local { self.slices_of(key) } else { Vec::new() };
        let serving = plan::serving(slices.iter().map(Arc::as_ref));
        let field = self.field();
        if plan::is_anothers(service, &field) {
            return Ok(Outcome::Done);
        }
        let mut wanted = field.addresses(is_local.then_some(&serving));
        wanted.retain(|address| families(service).contains(&Family::of_text(address)));
        let others = self.services.list();
        if let Some((other, port)) = plan::rival(service, others.iter().map(Arc::as_ref)) {
            warn(format!("port {port} of the workers is taken by Service {other}"));
            wanted.clear();
        } else if wanted.is_empty() && !is_local {
            warn("there is no worker whose address can be used: none is ready, or all are servers, too".to_owned());
        }
        if plan::ingress(service) != plan::entries(service, &wanted, true) || is_announced(service) {
            self.write(key, service, &wanted, false, lead).await?;
        }
        Ok(Outcome::Done)
    }
}
