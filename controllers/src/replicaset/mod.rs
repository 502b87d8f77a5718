//! The ReplicaSet controller: maintains the desired number of pods. ReplicationControllers share the implementation.
//!
//! Flow: events of owners and pods → [`Replicas::reconcile`] → adopt and release → [`plan`] → create or delete pods →
//! status.
//!
//! Invariant: pods are counted only when the expectations are satisfied ([`OwnedPods`]).

mod kind;
mod plan;
mod work;

use std::marker::PhantomData;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSet;
use kube::Resource;
use pintle_client::object::controller_of;
use pintle_client::{Index, Key};
use pintle_rules::pod_view::PodView;

pub use kind::{Counts, Kind, ReplicaSets, Replicated, ReplicationControllers};

use crate::limits;
use crate::runtime::{Context, Controller, Failure, Intake, Lead, Outcome, OwnedPods, ReconcileError, pods};

/// The controller of replica sets.
pub fn controller(context: &Context) -> Replicas<ReplicaSets> {
    Replicas::new(context)
}

/// The controller of one kind of owner.
pub struct Replicas<T: Kind> {
    pods: OwnedPods<T::Object>,
    /// Replica sets by their deployment: deletions look at all pods of one deployment.
    siblings: Option<Index<ReplicaSet>>,
    kind: PhantomData<T>,
}

impl<T: Kind> Replicas<T> {
    pub(crate) fn new(context: &Context) -> Self {
        Self {
            pods: OwnedPods::new(context, T::NAME),
            siblings: T::HAS_SIBLINGS.then(|| Index::by_controller(&context.reflectors.of())),
            kind: PhantomData,
        }
    }

    /// The pods of `owner` and of its siblings under one Deployment. Scale-down prefers nodes that have many of them.
    /// As upstream, an owner without a controller has none.
    fn related(&self, owner: &T::Object) -> Vec<Arc<PodView>> {
        let siblings = self.siblings.as_ref().zip(controller_of(owner.meta()));
        match siblings {
            None => Vec::new(),
            Some((siblings, parent)) => {
                let sets = siblings.get(&parent.uid).into_iter();
                sets.flat_map(|set| self.pods.by_owner.get(set.metadata.uid.as_deref().unwrap_or_default())).collect()
            }
        }
    }
}

impl<T: Kind> Controller for Replicas<T> {
    const NAME: &'static str = T::NAME;

    fn watch(&self, intake: &Intake) {
        self.pods.watch(intake);
    }

    fn all(&self) -> Vec<Key> {
        self.pods.owners.keys()
    }

    fn begin(&self) {
        self.pods.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(owner) = self.pods.owners.get(key) else {
            self.pods.forget(key);
            return Ok(Outcome::Done);
        };
        let may_act = self.pods.trust_cache(key, lead).await;
        let own = self.pods.claim_active(&owner, lead).await?;
        self.pods.requeue_when_available(key, &owner, &own);
        let now = pods::now();
        let mut result = Ok(());
        if may_act && owner.meta().deletion_timestamp.is_none() {
            let related = self.related(&owner);
            let step = plan::scale(owner.wanted(), &own, &related, now);
            result = self.execute(key, &owner, step, lead).await;
        }
        let counts = plan::count(&*owner, &own, now);
        self.publish(key, &owner, &counts, result.as_ref().err(), lead).await?;
        result.map_err(Failure::into_error)?;

        // An expected event never comes if the watch was interrupted for the pod's whole life.
        Ok(if may_act { Outcome::Done } else { Outcome::After(limits::EXPECTATION) })
    }
}

#[cfg(test)]
mod tests;
