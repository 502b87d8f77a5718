//! The EndpointSlice controller: maintains the slices that service proxies and cluster DNS read, for each Service with
//! a selector.
//!
//! [`crate::endpointslicemirroring`] makes the slices of user-created Endpoints, with the same [`plan`] and [`Slices`].

pub mod plan;
mod slices;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use pintle_client::{Key, ObjectEvent, SharedReflector};

pub use slices::{Slices, UNCERTAIN};

use crate::endpoints::{Members, select};
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

pub struct EndpointSlices {
    services: SharedReflector<Service>,
    nodes: SharedReflector<Node>,
    members: Members,
    slices: Slices,
}

impl EndpointSlices {
    pub fn new(context: &Context, members: Members) -> Self {
        let reflectors = &context.reflectors;
        let (services, nodes) = (reflectors.of(), reflectors.of());
        Self { services, nodes, members, slices: Slices::new(context, plan::MANAGER) }
    }
}

/// The zone that a node's label names.
pub fn zone(node: &Node) -> Option<&String> {
    node.metadata.labels.as_ref()?.get("topology.kubernetes.io/zone")
}

impl Controller for EndpointSlices {
    const NAME: &'static str = "endpointslice";

    fn watch(&self, intake: &Intake) {
        self.slices.watch(intake);
        intake.every(&self.services);
        self.members.watch(intake, &self.services);
        let (intake, services) = (intake.clone(), self.services.clone());
        self.nodes.on_event(move |event| {
            if let ObjectEvent::Updated { old, new } = event
                && zone(old) != zone(new)
            {
                services.keys().into_iter().for_each(|key| intake.add(key));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.services.keys()
    }

    fn begin(&self) {
        self.slices.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        // The garbage collector deletes the slices of a deleted Service, which is their owner.
        let Some(service) = self.services.get(key) else { return Ok(Outcome::Done) };
        let spec = service.spec.as_ref();
        let selects = spec.and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty());
        let external = spec.and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        if !selects || external || service.metadata.deletion_timestamp.is_some() {
            return Ok(Outcome::Done);
        }
        let Some(old) = self.slices.of(key).await else { return Ok(Outcome::After(UNCERTAIN)) };
        let pods = self.members.pods_of(&service);
        let backends = select::backends(&service, pods.iter().map(Arc::as_ref));
        let mut groups = plan::groups(&backends);
        plan::locate(&mut groups, &service, |node| zone(&*self.nodes.get(&Key::cluster(node))?).cloned());
        let plan = plan::plan(&plan::Parent::service(&service), groups, &old);
        self.slices.execute(key, plan, lead).await
    }
}
