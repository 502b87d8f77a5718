//! The Ingress controllers, which lead external clients to the agents that serve Ingresses. [`IngressService`] creates
//! one Service for all Ingresses, [`Addresses`] writes its address to each, `IngressStatus` their status and Events, and
//! [`IngressEndpoints`] makes the nodes the endpoints of this Service and of those of Gateways
//! ([`crate::gateways`]).
//!
//! Such a Service is served on the node where traffic arrives, so the agent sees the client's address and no packet
//! takes a second hop.
//!
//! Invariants: the Service is created once and then belongs to users, except for one annotation. Ingresses of other
//! classes only lose a status that pintle wrote.

mod merge;
mod plan;
mod policies;
mod policy_views;
mod problems;
mod reports;
mod status;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector, ingresses};
use serde_json::json;

pub(crate) use self::reports::ProxyReports;
pub(crate) use self::status::IngressStatus;
#[doc(hidden)]
pub use crate::compat::ingresses::*;
use crate::endpointslice::{Slices, UNCERTAIN, plan as slices};
use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_already_exists, is_not_found,
};

pub struct IngressService {
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    services: SharedReflector<Service>,
    secrets: SharedReflector<Secret>,
}

impl IngressService {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self {
            ingresses: reflectors.of(),
            classes: reflectors.of(),
            services: reflectors.of(),
            secrets: reflectors.of(),
        }
    }
}

impl Controller for IngressService {
    const NAME: &'static str = "ingress-entrance";
    const WORKERS: usize = 1;

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.ingresses, |_| [ingresses::service()]);
        intake.mapped(&self.classes, |_| [ingresses::service()]);
        intake.mapped(&self.services, |service| {
            let key = Key::of(&service.metadata);
            (key == ingresses::service()).then_some(key)
        });
        let by_secret = index_by(&self.ingresses, plan::secrets);
        intake.mapped(&self.secrets, move |secret| {
            (by_secret.count(&Key::of(&secret.metadata).to_string()) > 0).then(ingresses::service)
        });
    }

    fn all(&self) -> Vec<Key> {
        vec![ingresses::service()]
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let mut served = self.ingresses.list();
        served.retain(|ingress| ingresses::is_ours(ingress, &self.classes));
        let certificates = plan::certificates(served.iter().map(Arc::as_ref), |secret| self.secrets.get(secret));
        let stored: Api<Service> = Api::namespaced(lead.client.clone(), &key.namespace);
        let Some(service) = self.services.get(key) else {
            if served.is_empty() {
                return Ok(Outcome::Done); // clusters without Ingresses need no address for them
            }
            // Its creation event triggers another reconcile.
            return match stored.create(&PostParams::default(), &plan::service(&certificates)).await {
                Err(error) if !is_already_exists(&error) => Err(api("create the Service of Ingresses")(error)),
                _ => Ok(Outcome::Done),
            };
        };
        let annotation = service.metadata.annotations.as_ref().and_then(|all| all.get(ingresses::CERTIFICATES));
        if annotation != Some(&certificates) {
            let change = json!({ "metadata": { "annotations": { ingresses::CERTIFICATES: certificates } } });
            match stored.patch(&key.name, &PatchParams::default(), &Patch::Merge(change)).await {
                Err(error) if !is_not_found(&error) => {
                    return Err(api("publish the certificates' hash to the agents")(error));
                }
                _ => (),
            }
        }
        Ok(Outcome::Done)
    }
}

/// Indexes Ingresses by the keys of the objects that they name.
fn index_by<I>(all: &SharedReflector<Ingress>, keys: fn(&Ingress) -> I) -> Index<Ingress>
where
    I: IntoIterator<Item = Key> + 'static,
{
    Index::new(all, move |ingress| keys(ingress).into_iter().map(|key| key.to_string()))
}

/// Makes the selected nodes the endpoints of the Services that agents serve themselves.
pub struct IngressEndpoints {
    services: SharedReflector<Service>,
    nodes: SharedReflector<Node>,
    classes: SharedReflector<IngressClass>,
    slices: Slices,
}

impl IngressEndpoints {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self {
            services: reflectors.of(),
            nodes: reflectors.of(),
            classes: reflectors.of(),
            slices: Slices::new(context, plan::MANAGER),
        }
    }
}

impl Controller for IngressEndpoints {
    const NAME: &'static str = "ingress-doors";
    const WORKERS: usize = 1;

    fn watch(&self, intake: &Intake) {
        self.slices.watch(intake);
        intake.mapped(&self.services, |service| plan::is_served(service).then(|| Key::of(&service.metadata)));
        let services = self.services.clone();
        intake.mapped(&self.classes, move |_| served(&services));
        let (intake, services) = (intake.clone(), self.services.clone());
        self.nodes.on_event(move |event| {
            // Nodes change with each heartbeat.
            let is_news = match event {
                ObjectEvent::Updated { old, new } => {
                    plan::NodeEndpoint::of(old) != plan::NodeEndpoint::of(new)
                        || old.metadata.labels != new.metadata.labels
                }
                _ => true,
            };
            if is_news {
                served(&services).into_iter().for_each(|key| intake.add(key));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        served(&self.services)
    }

    fn begin(&self) {
        self.slices.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        // The garbage collector deletes the slices of a deleted Service, which is their owner.
        let service = self.services.get(key).filter(|service| plan::is_served(service));
        let Some(service) = service.filter(|service| service.metadata.deletion_timestamp.is_none()) else {
            return Ok(Outcome::Done);
        };
        let Some(old) = self.slices.of(key).await else { return Ok(Outcome::After(UNCERTAIN)) };
        let selector = ingresses::node_selector(&self.classes);
        let mut nodes = self.nodes.list();
        nodes.retain(|node| plan::is_selected(node, &selector));
        let groups = plan::groups(&service, nodes.iter().filter_map(|node| plan::NodeEndpoint::of(node)));
        self.slices.execute(key, slices::plan(&plan::parent(&service), groups, &old), lead).await
    }
}

fn served(services: &SharedReflector<Service>) -> Vec<Key> {
    let all = services.in_namespace("kube-system");
    all.iter().filter(|service| plan::is_served(service)).map(|service| Key::of(&service.metadata)).collect()
}

/// Publishes the address of each served Ingress, and records an Event for one that no controller serves.
pub struct Addresses {
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    services: SharedReflector<Service>,
    recorder: Recorder,
}

impl Addresses {
    pub fn new(context: &Context) -> Self {
        let all = &context.reflectors;
        Self {
            ingresses: all.of(),
            classes: all.of(),
            services: all.of(),
            recorder: context.recorder("ingress-controller"),
        }
    }

    /// Reports an Ingress that no controller will serve. One that has an address has found a controller.
    fn report_missing_class(&self, ingress: &Ingress) -> Outcome {
        let message = match ingresses::class_name(ingress) {
            _ if !plan::has(ingress).is_empty() => return Outcome::Done,
            Some(name) if self.classes.get(&Key::cluster(name)).is_some() => return Outcome::Done,
            Some(name) => format!(
                "IngressClass {name:.253} does not exist; for pintle to serve this Ingress, use the class pintle, or create \
                 the class with the controller {}",
                pintle_api::ingress::CONTROLLER
            ),
            None => "it has no class; for pintle to serve this Ingress, set spec.ingressClassName to pintle".to_owned(),
        };
        self.recorder.warning(reference(ingress), "IngressClassNotFound", message);
        Outcome::After(limits::EVENT_REFRESH)
    }
}

impl Controller for Addresses {
    const NAME: &'static str = "ingress-addresses";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.ingresses);
        let every = |ingresses: &SharedReflector<Ingress>| {
            let ingresses = ingresses.clone();
            move || ingresses.keys()
        };
        let all = every(&self.ingresses);
        intake.mapped(&self.classes, move |_| all());
        let all = every(&self.ingresses);
        intake.mapped(&self.services, move |service| {
            if Key::of(&service.metadata) == ingresses::service() { all() } else { Vec::new() }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.ingresses.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(ingress) = self.ingresses.get(key) else { return Ok(Outcome::Done) };
        if ingress.metadata.deletion_timestamp.is_some() {
            return Ok(Outcome::Done);
        }
        if !ingresses::is_ours(&ingress, &self.classes) {
            return Ok(self.report_missing_class(&ingress));
        }
        let is_served = ingresses::annotations(&ingress).restrictions.is_none();
        let service = self.services.get(&ingresses::service()).filter(|_| is_served);
        let wanted = service.map(|service| plan::addresses(&service)).unwrap_or_default();
        if plan::has(&ingress) == wanted {
            return Ok(Outcome::Done);
        }
        let change = json!({ "status": { "loadBalancer": { "ingress": wanted } } });
        let stored: Api<Ingress> = Api::namespaced(lead.client.clone(), &key.namespace);
        match stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(change)).await {
            Err(error) if !is_not_found(&error) => Err(api(format!("write the address of Ingress {key}"))(error)),
            _ => Ok(Outcome::Done),
        }
    }
}
