//! Reads and writes the EndpointSlices of one manager, indexed by the name that they serve.
//!
//! Invariant: while a created slice is not in the cache yet (expectations), no slices are returned, so a slow cache
//! never causes a duplicate slice.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use pintle_client::object::controller_of;
use pintle_client::{Index, Key, ObjectEvent, Reflectors, SharedReflector};

use super::plan::{MANAGED_BY, Plan, SERVICE_NAME};
use crate::runtime::{
    Context, Expectations, Intake, Lead, Outcome, ReconcileError, api, is_conflict, is_not_found, is_refused,
    is_terminating,
};

/// Retry delay for a name whose last creation has an unknown outcome.
pub const UNCERTAIN: Duration = Duration::from_secs(1);

pub struct Slices {
    manager: &'static str,
    slices: SharedReflector<EndpointSlice>,
    by_name: Index<EndpointSlice>,
    expectations: Arc<Expectations>,
    reflectors: Reflectors,
}

impl Slices {
    /// The slices whose label names `manager`.
    pub fn new(context: &Context, manager: &'static str) -> Self {
        Self::over(context, context.reflectors.of(), manager)
    }

    pub(crate) fn over(context: &Context, slices: SharedReflector<EndpointSlice>, manager: &'static str) -> Self {
        Self {
            manager,
            by_name: Index::new(&slices, move |slice| served_by(slice, manager).map(|key| key.to_string())),
            slices,
            expectations: Arc::default(),
            reflectors: context.reflectors.clone(),
        }
    }

    /// Registers a handler that enqueues the name whose slice changes.
    pub fn watch(&self, intake: &Intake) {
        let (expectations, manager) = (Arc::clone(&self.expectations), self.manager);
        self.slices.on_event(move |event: &ObjectEvent<EndpointSlice>| {
            let slice = event.object();
            if let (Some(key), Some(uid)) = (served_by(slice, manager), slice.metadata.uid.as_deref()) {
                expectations.observe(&key, uid, event.is_deleted());
            }
        });
        intake.mapped(&self.slices, move |slice| served_by(slice, manager));
    }

    /// Forgets what was remembered in an earlier term.
    pub fn begin(&self) {
        self.expectations.clear();
    }

    /// The slices that serve `key`; `None` while that is not certain.
    pub async fn of(&self, key: &Key) -> Option<Vec<EndpointSlice>> {
        if self.expectations.is_uncertain(key) {
            self.reflectors.catch_up().await;
            self.expectations.caught_up(key);
        }
        let known = self.expectations.satisfied(key);
        known.then(|| self.by_name.get(&key.to_string()).iter().map(|slice| (**slice).clone()).collect())
    }

    /// Executes `plan` for `key`, and returns the first error. A failed write does not keep dead endpoints in the other
    /// slices that are updated.
    pub async fn execute(&self, key: &Key, plan: Plan, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let stored: Api<EndpointSlice> = Api::namespaced(lead.client.clone(), &key.namespace);
        let mut result = Ok(Outcome::Done);
        for slice in plan.create {
            self.expectations.creating(key);
            match stored.create(&PostParams::default(), &slice).await {
                Ok(made) => self.expectations.created(key, made.metadata.uid.as_deref().unwrap_or_default()),
                Err(error) => {
                    self.expectations.not_created(key, is_refused(&error));
                    if is_terminating(&error) {
                        return Ok(Outcome::Done); // everything in the namespace is being deleted
                    }
                    result = Err(api("create endpoint slice")(error));
                    break;
                }
            }
        }
        let mut is_stale = false;
        for slice in plan.update {
            let name = slice.metadata.name.clone().unwrap_or_default();
            match stored.replace(&name, &PostParams::default(), &slice).await {
                // The cache is behind. Its next event triggers another reconcile.
                Err(error) if is_conflict(&error) || is_not_found(&error) => is_stale = true,
                Err(error) => result = result.and(Err(api("update endpoint slice")(error))),
                Ok(_) => (),
            }
        }
        // The endpoints of a slice that is deleted may have moved to one that was not written.
        result?;
        if is_stale {
            return Ok(Outcome::Done);
        }

        let mut result = Ok(Outcome::Done);
        for name in plan.delete {
            match stored.delete(&name, &DeleteParams::default()).await {
                Err(error) if !is_not_found(&error) => result = result.and(Err(api("delete endpoint slice")(error))),
                _ => (),
            }
        }
        result
    }
}

/// The name that a slice of `manager` serves: of a Service, or of another owner.
fn served_by(slice: &EndpointSlice, manager: &str) -> Option<Key> {
    let labels = slice.metadata.labels.as_ref()?;
    (labels.get(MANAGED_BY).map(String::as_str) == Some(manager)).then_some(())?;
    let owner = || controller_of(&slice.metadata).map(|owner| &owner.name);
    Some(Key::new(slice.metadata.namespace.clone()?, labels.get(SERVICE_NAME).or_else(owner)?.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::fake_api::{self, FakeApi, failure};

    #[tokio::test]
    async fn failed_write_blocks_only_the_deletions_that_may_depend_on_it() {
        let api = FakeApi::new(|_, _| failure(403, "Forbidden"));
        let slices = Slices::new(&fake_api::context(), "test");
        let methods = async |plan: Plan| {
            assert!(slices.execute(&Key::new("ns", "web"), plan, &api.lead).await.is_err());
            api.take_writes().iter().filter_map(|write| write.split(' ').next()).collect::<Vec<_>>().join(" ")
        };
        let mut slice = EndpointSlice::default();
        slice.metadata.name = Some("a".to_owned());
        let delete = vec!["b".to_owned(), "c".to_owned()];

        let all = Plan { create: vec![slice.clone()], update: vec![slice; 2], delete: delete.clone() };
        assert_eq!(methods(all).await, "POST PUT PUT");
        assert_eq!(methods(Plan { delete, ..Plan::default() }).await, "DELETE DELETE");
    }

    #[tokio::test]
    async fn plan_from_stale_cache_deletes_nothing() {
        let api = FakeApi::new(|_, _| failure(409, "Conflict"));
        let slices = Slices::new(&fake_api::context(), "test");
        let mut slice = EndpointSlice::default();
        slice.metadata.name = Some("a".to_owned());

        let plan = Plan { create: Vec::new(), update: vec![slice], delete: vec!["b".to_owned()] };
        slices.execute(&Key::new("ns", "web"), plan, &api.lead).await.expect("the next event retries");
        assert_eq!(api.take_writes().len(), 1);
    }
}
