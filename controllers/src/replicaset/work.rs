//! Executes a ReplicaSet's plan: creates and deletes pods, and writes the status.

use std::sync::Arc;

use kube::Api;
use pintle_client::Key;
use pintle_client::object::{controller_reference, time_now};

use super::Replicas;
use super::kind::{Counts, Kind, Replicated, Trouble};
use super::plan::Step;
use crate::runtime::{Failure, Lead, ReconcileError, api, is_not_found, pods, update_status};

impl<T: Kind> Replicas<T> {
    pub(super) async fn execute(&self, key: &Key, owner: &T::Object, step: Step, lead: &Lead) -> Result<(), Failure> {
        match (step, owner.template()) {
            (Step::Create(count), Some(template)) => {
                let pod = pods::from_template(template, controller_reference(owner));
                self.pods.create(key, owner, std::iter::repeat_n(pod, count), lead).await
            }
            (Step::Delete(pods), _) => self.pods.delete(key, owner, &pods, lead).await,
            (Step::Nothing | Step::Create(_), _) => Ok(()),
        }
    }

    /// Writes the status if it differs.
    pub(super) async fn publish(
        &self,
        key: &Key,
        owner: &Arc<T::Object>,
        counts: &Counts,
        failure: Option<&Failure>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let trouble = failure.map(|failure| Trouble { reason: failure.reason, message: &failure.message });
        let Some(changed) = owner.with_status(counts, trouble, &time_now()) else { return Ok(()) };
        let owners: Api<T::Object> = Api::namespaced(lead.client.clone(), &key.namespace);
        match update_status(&owners, owner, &changed).await {
            Ok(_) => Ok(()),
            Err(error) if is_not_found(&error) => Ok(()),
            Err(error) => Err(api("write the status")(error)),
        }
    }
}
