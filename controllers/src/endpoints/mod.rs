//! The Endpoints controller: lists the pods behind each Service that has a selector. Users manage the Endpoints of
//! other Services. Both kinds are deleted with their Service.

mod members;
pub mod plan;
pub mod select;
mod trigger_time;

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use parking_lot::Mutex;
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector};

pub(crate) use members::Membership;

pub use crate::compat::pods::endpoints::Members;
pub(crate) use trigger_time::TriggerTimes;

use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists, is_conflict,
    is_terminating, message,
};

pub struct EndpointsOf {
    services: SharedReflector<Service>,
    members: Membership,
    endpoints: SharedReflector<Endpoints>,
    /// The cached Endpoints whose Service this server saw being deleted. Followers track them too, for a leader change.
    abandoned: Arc<Mutex<HashSet<Key>>>,
    trigger_times: TriggerTimes,
    recorder: Recorder,
}

impl EndpointsOf {
    pub(crate) fn with(context: &Context, members: Membership) -> Self {
        Self {
            services: context.reflectors.of(),
            members,
            endpoints: context.reflectors.of(),
            abandoned: Arc::default(),
            trigger_times: TriggerTimes::default(),
            recorder: context.recorder(MANAGER),
        }
    }

    fn track_abandoned(&self) {
        let (abandoned, endpoints) = (Arc::clone(&self.abandoned), self.endpoints.clone());
        self.services.on_event(move |event| {
            let key = Key::of(&event.object().metadata);
            let mut abandoned = abandoned.lock();
            if event.is_deleted() && endpoints.get(&key).is_some() {
                abandoned.insert(key);
            } else {
                abandoned.remove(&key);
            }
        });

        let abandoned = Arc::clone(&self.abandoned);
        self.endpoints.on_event(move |event| {
            if event.is_deleted() {
                abandoned.lock().remove(&Key::of(&event.object().metadata));
            }
        });
    }

    /// Records upstream's Event for a write of `wanted` that failed.
    fn record_failure(&self, wanted: &Endpoints, error: &kube::Error) {
        let (reason, action) = match wanted.metadata.uid {
            Some(_) => ("FailedToUpdateEndpoint", "update endpoint"),
            None => ("FailedToCreateEndpoint", "create endpoint for service"),
        };
        let text = format!("Failed to {action} {}: {}", Key::of(&wanted.metadata), message(error));
        self.recorder.warning(reference(wanted), reason, text);
    }
}

impl Controller for EndpointsOf {
    const NAME: &'static str = "endpoints";

    fn watch(&self, intake: &Intake) {
        self.track_abandoned();
        intake.every(&self.services);
        self.members.watch(intake, &self.services);
        intake.every(&self.endpoints);
    }

    fn all(&self) -> Vec<Key> {
        let mut keys = self.services.keys();
        keys.extend(self.endpoints.keys().into_iter().filter(|key| self.services.get(key).is_none()));
        keys
    }

    fn begin(&self) {
        self.trigger_times.clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let stored: Api<Endpoints> = Api::namespaced(lead.client.clone(), &key.namespace);
        let old = self.endpoints.get(key);
        let Some(service) = self.services.get(key) else {
            self.trigger_times.forget(key);
            // Users may create Endpoints before their Service, so its absence alone is no reason to delete them.
            let is_abandoned = self.abandoned.lock().contains(key);
            if let Some(old) = old.filter(|old| is_abandoned || is_ours(old)) {
                let services: Api<Service> = Api::namespaced(lead.client.clone(), &key.namespace);
                if services.get_opt(&key.name).await.map_err(api("read the Service"))?.is_none() {
                    delete_same(&stored, &old.metadata, DeleteParams::default())
                        .await
                        .map_err(api("delete endpoints"))?;
                }
            }
            return Ok(Outcome::Done);
        };
        let selects = service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|map| !map.is_empty());
        let external = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        if !selects || external {
            return Ok(Outcome::Done);
        }
        let pods = self.members.pods_of(&service);
        let backends = select::backends_of(&service, pods.iter().map(Arc::as_ref));
        let trigger_time = self.trigger_times.observe(&service, &pods, old.is_none());
        let Some(mut wanted) = plan::plan(&service, &backends, old.as_deref()) else { return Ok(Outcome::Done) };
        trigger_time.annotate(&mut wanted.metadata);
        let written = match old {
            Some(_) => stored.replace(&key.name, &PostParams::default(), &wanted).await,
            None => stored.create(&PostParams::default(), &wanted).await,
        };
        match written {
            // The cache is behind. Its next event triggers another reconcile.
            Err(error) if is_already_exists(&error) => Ok(Outcome::After(std::time::Duration::from_millis(100))),
            Err(error) if is_terminating(&error) => Ok(Outcome::Done), // everything in the namespace is being deleted
            Err(error) => {
                if !is_conflict(&error) {
                    self.record_failure(&wanted, &error);
                }
                Err(api("write endpoints")(error))
            }
            Ok(_) => Ok(Outcome::Done),
        }
    }
}

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";

fn is_ours(endpoints: &Endpoints) -> bool {
    let labels = endpoints.metadata.labels.as_ref();
    labels.and_then(|labels| labels.get(MANAGED_BY)).is_some_and(|manager| manager == MANAGER)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, not_found, ok};

    #[tokio::test]
    async fn endpoints_are_deleted_only_if_the_api_lacks_the_service() {
        let context = fake_api::context();
        let controller = EndpointsOf::with(&context, Membership::new(&context));
        let endpoints = json!({"metadata": {"namespace": "ns", "name": "web", "labels": {MANAGED_BY: MANAGER}}});
        controller.endpoints.apply(serde_json::from_value(endpoints).expect("Endpoints"));

        for (service, deletions) in [(ok(), 0), (not_found("web"), 1)] {
            let api = FakeApi::new(move |_, _| service.clone());
            controller.reconcile(&Key::new("ns", "web"), &api.lead).await.expect("reconciled");
            assert_eq!(api.take_writes().len(), deletions);
        }
    }

    #[tokio::test]
    async fn user_created_endpoints_are_deleted_with_their_service() {
        let context = fake_api::context();
        let controller = EndpointsOf::with(&context, Membership::new(&context));
        controller.watch(&Intake::default());
        let api = FakeApi::new(|_, _| not_found("web"));
        let deletions = async || {
            for key in controller.all() {
                controller.reconcile(&key, &api.lead).await.expect("reconciled");
            }
            api.take_writes().len()
        };
        let object = |uid: &str| json!({"metadata": {"namespace": "ns", "name": "web", "uid": uid}});

        controller.endpoints.apply(serde_json::from_value(object("first")).expect("Endpoints"));
        assert_eq!(deletions().await, 0);

        let service: Service = serde_json::from_value(object("service")).expect("a Service");
        controller.services.apply(service.clone());
        controller.services.remove(service);
        assert_eq!(deletions().await, 1);

        controller.endpoints.apply(serde_json::from_value(object("second")).expect("Endpoints"));
        assert_eq!(deletions().await, 0);
    }
}
