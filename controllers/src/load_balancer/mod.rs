//! Assigns addresses to Services of type LoadBalancer: either the nodes' addresses, where the service proxies serve
//! them, or one each from a [`pool`], which the nodes announce.
//!
//! [`plan`] makes the choice.
//!
//! Invariants: addresses that another controller assigned stay. A port leads to only one Service, the oldest.

pub mod plan;
pub mod pool;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_client::balancers::{former_addresses, is_announced};
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, SharedReflector, ingresses};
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
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    recorder: Recorder,
}

impl LoadBalancers {
    pub fn new(context: &Context, source: Source) -> Self {
        let reflectors = &context.reflectors;
        let (services, slices, nodes) = (reflectors.of(), reflectors.of(), reflectors.of());
        let recorder = context.recorder("service-controller");
        Self {
            source,
            given: Mutex::default(),
            services,
            slices,
            nodes,
            ingresses: reflectors.of(),
            classes: reflectors.of(),
            recorder,
        }
    }

    /// The addresses that `service` has, or gets, from the pool; for a family without one the reason.
    fn choose(&self, key: &Key, service: &Service, pool: &Pool) -> Vec<Result<IpAddr, String>> {
        let others = self.services.list();
        let mut given = self.given.lock();
        let mut taken = plan::taken(others.iter().map(Arc::as_ref), key, &given);
        // The holder of a pool address closes its other ports, which on a machine's own address would cut off ssh.
        let nodes = self.nodes.list();
        let of_nodes = nodes.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
        let of_machines = of_nodes.map(|one| one.address.clone()).chain(self.servers());
        taken.extend(of_machines.filter_map(|address| address.parse::<IpAddr>().ok()));
        let own = given.get(key).map_or(&[][..], Vec::as_slice);
        let chosen = plan::from_pool_by_preference(service, own, pool, &taken, others.iter().map(Arc::as_ref));
        given.insert(key.clone(), chosen.iter().flatten().copied().collect());
        chosen
    }

    /// Writes the addresses of a Service, and whether the nodes announce them.
    async fn write(
        &self,
        key: &Key,
        service: &Service,
        ingress: &[LoadBalancerIngress],
        former: &[LoadBalancerIngress],
        announced: bool,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let mut conditions = plan::conditions(service, announced, time_now());
        plan::record(&mut conditions, if announced { &[] } else { ingress }, time_now());
        plan::record_held(&mut conditions, &plan::to_hold(service, ingress), time_now());
        plan::record_former(&mut conditions, former, time_now());
        let change = json!({"metadata": {"uid": service.metadata.uid, "resourceVersion": service.metadata.resource_version},
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}});
        let stored: Api<Service> = Api::namespaced(lead.client.clone(), &key.namespace);
        let patched = stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(change)).await;
        patched.map_err(api(format!("write the addresses of {key}")))?;
        if plan::ingress(service).is_empty() && !ingress.is_empty() {
            self.recorder.normal(reference(service), "EnsuredLoadBalancer", "Ensured load balancer");
        }
        Ok(())
    }

    fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let mut slices = self.slices.in_namespace(&service.namespace);
        slices.retain(|slice| service_of(slice).as_ref() == Some(service));
        slices
    }

    /// Records a problem of a Service. That of the Ingresses' Service goes to them too, because their owners look there.
    fn warn(&self, service: &Service, problem: &str) {
        self.recorder.warning(reference(service), "SyncLoadBalancerFailed", problem);
        if Key::of(&service.metadata) == ingresses::service() {
            for ingress in self.ingresses.list().iter().filter(|ingress| ingresses::is_ours(ingress, &self.classes)) {
                self.recorder.warning(reference(&**ingress), "SyncLoadBalancerFailed", problem);
            }
        }
    }

    /// The addresses of the API.
    fn servers(&self) -> BTreeSet<String> {
        let api = self.slices_of(&Key::new("default", "kubernetes"));
        let servers = api.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        servers.flat_map(|endpoint| endpoint.addresses.iter().cloned()).collect()
    }

    fn field(&self) -> NodeAddresses {
        NodeAddresses::of(self.nodes.list().iter().map(Arc::as_ref), &self.servers())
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
            if service_of(slice) == Some(Key::new("default", "kubernetes")) {
                return ours(&services);
            }
            let service = service_of(slice).and_then(|key| services.get(&key)).filter(|service| plan::is_ours(service));
            Vec::from_iter(service.map(|service| Key::of(&service.metadata)))
        });
        intake.mapped(&self.ingresses, |_| [ingresses::service()]);
        let (intake, services) = (intake.clone(), self.services.clone());
        self.nodes.on_event(move |event| {
            // Nodes change with each heartbeat.
            let is_news = match event {
                pintle_client::ObjectEvent::Updated { old, new } => {
                    let none = BTreeSet::new();
                    NodeAddresses::of([&**old], &none).workers != NodeAddresses::of([&**new], &none).workers
                        || old.metadata.labels != new.metadata.labels
                        || old.metadata.annotations != new.metadata.annotations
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
                self.write(key, &service, &[], &[], false, lead).await?;
            }
            return Ok(Outcome::Done);
        };
        if let Source::Pool(pool) = &self.source {
            if plan::is_anothers(service, &self.field()) {
                return Ok(Outcome::Done);
            }
            let chosen = self.choose(key, service, pool);
            let wanted: Vec<String> = chosen.iter().flatten().map(ToString::to_string).collect();
            let lacks = wanted.len() < chosen.len();
            chosen.into_iter().filter_map(Result::err).for_each(|problem| self.warn(service, &problem));
            if plan::has(service) != wanted || is_announced(service) == wanted.is_empty() {
                self.write(key, service, &plan::entries(service, &wanted, false), &[], !wanted.is_empty(), lead)
                    .await?;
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

        let nodes = self.nodes.list();
        let mut wanted = shared::assign(service, &nodes, &self.servers(), is_local.then_some(&serving));
        let rival = shared::rival(service, &self.services.list(), &nodes, &self.servers());
        let former = if rival.is_none() {
            let on = plan::still_serving(slices.iter().map(Arc::as_ref));
            shared::former(service, &nodes, &self.servers(), is_local.then_some(&on), &wanted.entries)
        } else {
            Vec::new()
        };
        if let Some((other, port)) = rival
            && !wanted.entries.is_empty()
        {
            wanted.entries.clear();
            wanted.problem = Some(format!(
                "port {port} of the nodes is taken by Service {other}; give one of them another port, or the servers a \
                 load-balancer-pool"
            ));
        }

        let is_recorded = plan::recorded(service) == plan::has(service)
            && plan::held(service) == plan::to_hold(service, &wanted.entries)
            && plan::former_message(&former_addresses(service)) == plan::former_message(&former);
        if plan::ingress(service) != wanted.entries || is_announced(service) || !is_recorded {
            self.write(key, service, &wanted.entries, &former, false, lead).await?;
        }
        let Some(problem) = wanted.problem else { return Ok(Outcome::Done) };
        self.warn(service, &problem);
        Ok(Outcome::After(limits::EVENT_REFRESH))
    }
}
