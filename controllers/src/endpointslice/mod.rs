//! The EndpointSlice controller: maintains the slices that service proxies and cluster DNS read, for each Service with
//! a selector.
//!
//! [`crate::endpointslicemirroring`] makes the slices of user-created Endpoints, with the same [`plan`] and [`Slices`].

mod last_resort;
pub mod plan;
mod slices;
mod topology;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use pintle_client::object::reference;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;

pub use slices::{Slices, UNCERTAIN};

use crate::endpoints::{Membership, TriggerTimes, select};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, message};

pub struct EndpointSlices {
    services: SharedReflector<Service>,
    nodes: SharedReflector<Node>,
    members: Membership,
    pods_by_node: Index<PodView>,
    /// The Services with topology aware routing, all under the empty string.
    topology_aware: Index<Service>,
    slices: Slices,
    trigger_times: TriggerTimes,
    recorder: Recorder,
}

impl EndpointSlices {
    pub(crate) fn with(context: &Context, members: Membership) -> Self {
        let reflectors = &context.reflectors;
        let (services, nodes) = (reflectors.of::<Service>(), reflectors.of());
        let topology_aware = Index::new(&services, |service: &Service| topology::is_enabled(service).then(String::new));
        Self {
            services,
            nodes,
            members,
            topology_aware,
            pods_by_node: Index::new(&reflectors.of::<PodView>(), |pod: &PodView| pod.spec.as_ref()?.node_name.clone()),
            slices: Slices::new(context, plan::MANAGER),
            trigger_times: TriggerTimes::default(),
            recorder: context.recorder("endpoint-slice-controller"),
        }
    }

    /// The backends of `service`. Nothing updates the readiness of a pod whose Node is gone, so it is left out unless
    /// the Service ignores readiness. A Node that does not decode still exists.
    fn backends(&self, service: &Service, pods: &[Arc<PodView>]) -> Vec<select::Backend> {
        let mut backends = select::backends_of(service, pods.iter().map(Arc::as_ref));
        if service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) != Some(true) {
            let unreadable = self.nodes.quarantined();
            backends.retain(|backend| {
                let key = Key::cluster(backend.node.as_deref().unwrap_or_default());
                self.nodes.get(&key).is_some() || unreadable.iter().any(|node| node.key == key)
            });
        }
        last_resort::keep_withdrawn(service, pods, &mut backends);
        backends
    }

    /// Sets the hints of topology aware routing, or records why there are none.
    fn set_topology_hints(&self, service: &Service, families: &[&str], groups: &mut plan::Groups) {
        let nodes = self.nodes.list();
        for family in families {
            if let Err(cause) = topology::set_hints(groups, family, &nodes) {
                let text = format!("{cause}, addressType: {family}");
                self.recorder.warning(reference(service), "TopologyAwareHintsDisabled", text);
            }
        }
    }

    /// Registers a handler that enqueues the topology aware Services when the CPU of a zone changes.
    fn watch_zone_weights(&self, intake: &Intake) {
        let (intake, services) = (intake.clone(), self.topology_aware.clone());
        self.nodes.on_event(move |event| {
            if let ObjectEvent::Updated { old, new } = event
                && topology::weight(old) == topology::weight(new)
            {
                return;
            }
            for service in services.get("") {
                intake.add_after(Key::of(&service.metadata), limits::ENDPOINTS_PAUSE_MAX);
            }
        });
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
        self.watch_zone_weights(intake);
        let (intake, members, pods) = (intake.clone(), self.members.clone(), self.pods_by_node.clone());
        self.nodes.on_event(move |event| {
            if let ObjectEvent::Updated { old, new } = event
                && zone(old) == zone(new)
            {
                return;
            }
            for pod in pods.get(event.object().metadata.name.as_deref().unwrap_or_default()) {
                members.services_of(&pod).into_iter().for_each(|key| intake.add(key));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.services.keys()
    }

    fn begin(&self) {
        self.slices.begin();
        self.trigger_times.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        // The garbage collector deletes the slices of a deleted Service, which is their owner.
        let Some(service) = self.services.get(key) else {
            self.trigger_times.forget(key);
            return Ok(Outcome::Done);
        };
        let spec = service.spec.as_ref();
        let selects = spec.and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty());
        let external = spec.and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        if !selects || external {
            return Ok(Outcome::Done);
        }
        let Some(old) = self.slices.of(key).await else { return Ok(Outcome::After(UNCERTAIN)) };
        let pods = self.members.pods_of(&service);
        let trigger_time = self.trigger_times.observe(&service, &pods, old.is_empty());
        let mut groups = plan::groups(&self.backends(&service, &pods));
        plan::locate(&mut groups, &service, |node| zone(&*self.nodes.get(&Key::cluster(node))?).cloned());
        let parent = plan::Parent::service(&service);
        if topology::is_enabled(&service) {
            self.set_topology_hints(&service, &parent.always, &mut groups);
        }
        last_resort::hint_own_node(&service, &pods, &mut groups);

        let mut plan = if service.metadata.deletion_timestamp.is_some() {
            plan::plan_terminating(&parent, groups, old)
        } else {
            plan::plan(&parent, groups, &old)
        };
        for slice in plan.create.iter_mut().chain(&mut plan.update) {
            trigger_time.annotate(&mut slice.metadata);
        }

        let result = self.slices.execute(key, plan, lead).await;
        if let Err(ReconcileError::Api { source, .. }) = &result {
            let text = format!("Error updating Endpoint Slices for Service {key}: {}", message(source));
            self.recorder.warning(reference(&*service), "FailedToUpdateEndpointSlices", text);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::endpoints::select::testing::{pod, service};
    use crate::runtime::fake_api::{context_with, undecodable_node};

    #[tokio::test]
    async fn pod_is_left_out_only_if_its_node_is_gone() {
        for (node, publish_not_ready, want) in [("w1", false, 1), ("other", false, 0), ("other", true, 1)] {
            let context = context_with::<Node>(&[json!({"type": "ADDED", "object": undecodable_node(node)})]).await;
            let controller = EndpointSlices::with(&context, Membership::new(&context));
            context.reflectors.of::<PodView>().apply(pod("a", "10.0.0.1", true));

            let mut service = service(json!([{"port": 80}]));
            service.spec.as_mut().expect("spec").publish_not_ready_addresses = Some(publish_not_ready);
            let pods = controller.members.pods_of(&service);
            assert_eq!(controller.backends(&service, &pods).len(), want, "{node} {publish_not_ready}");
        }
    }
}
