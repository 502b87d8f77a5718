//! The Endpoints controller: lists the pods behind each Service that has a selector. Users manage the Endpoints of
//! other Services.

mod members;
pub mod plan;
pub mod select;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use pintle_client::{Key, SharedReflector};

pub use members::Members;

use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists, is_terminating,
};

pub struct EndpointsOf {
    services: SharedReflector<Service>,
    members: Members,
    endpoints: SharedReflector<Endpoints>,
}

impl EndpointsOf {
    pub fn new(context: &Context, members: Members) -> Self {
        Self { services: context.reflectors.of(), members, endpoints: context.reflectors.of() }
    }
}

impl Controller for EndpointsOf {
    const NAME: &'static str = "endpoints";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.services);
        self.members.watch(intake, &self.services);
        intake.every(&self.endpoints);
    }

    fn all(&self) -> Vec<Key> {
        self.services.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let stored: Api<Endpoints> = Api::namespaced(lead.client.clone(), &key.namespace);
        let old = self.endpoints.get(key);
        let Some(service) = self.services.get(key) else {
            // User-created Endpoints may have no Service either, so delete only those with this controller's
            // `managed-by` label.
            if let Some(old) = old.filter(|old| is_ours(old)) {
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
        let backends = select::backends(&service, pods.iter().map(Arc::as_ref));
        let Some(wanted) = plan::plan(&service, &backends, old.as_deref()) else { return Ok(Outcome::Done) };
        let written = match old {
            Some(_) => stored.replace(&key.name, &PostParams::default(), &wanted).await,
            None => stored.create(&PostParams::default(), &wanted).await,
        };
        match written {
            // The cache is behind. Its next event triggers another reconcile.
            Err(error) if is_already_exists(&error) => Ok(Outcome::After(std::time::Duration::from_millis(100))),
            Err(error) if is_terminating(&error) => Ok(Outcome::Done), // everything in the namespace is being deleted
            Err(error) => Err(api("write endpoints")(error)),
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
        let controller = EndpointsOf::new(&context, Members::new(&context));
        let endpoints = json!({"metadata": {"namespace": "ns", "name": "web", "labels": {MANAGED_BY: MANAGER}}});
        controller.endpoints.apply(serde_json::from_value(endpoints).expect("Endpoints"));

        for (service, deletions) in [(ok(), 0), (not_found("web"), 1)] {
            let api = FakeApi::new(move |_, _| service.clone());
            controller.reconcile(&Key::new("ns", "web"), &api.lead).await.expect("reconciled");
            assert_eq!(api.take_writes().len(), deletions);
        }
    }
}
