//! The ResourceClaim controllers (DRA): they create and clean up claims, which the scheduler allocates in between.
//!
//! [`Templates`] creates the claims of pods that name a ResourceClaimTemplate. [`Reservations`] keeps `reservedFor`
//! accurate and deallocates unused claims.
//!
//! Invariants: each entry of a pod gets one claim, across leader changes and lost responses. A consumer is removed from
//! a claim only when its pod is known to be done, or the API confirms that it is gone.

pub mod plan;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodResourceClaimStatus;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use pintle_base::error::Chain;
use pintle_client::object::reference;
use pintle_client::{Index, Key, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use serde_json::json;

use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists, is_not_found,
    is_terminating, remove_finalizer,
};

/// Names that are tried for one claim. A second one is needed only if somebody else has taken the first.
const NAMES: u8 = 4;

/// Recheck period for a consumer that is not in the cache, which may never deliver its deletion.
const UNKNOWN_AGAIN: Duration = Duration::from_secs(30);

/// Makes claims from templates, and records them in their pod's status.
pub struct Templates {
    pods: SharedReflector<PodView>,
    /// The pods by the keys of their templates.
    waiting: Index<PodView>,
    claims: SharedReflector<ResourceClaim>,
    /// The claims by the uid of their pod.
    owned: Index<ResourceClaim>,
    templates: SharedReflector<ResourceClaimTemplate>,
    recorder: Recorder,
}

impl Templates {
    pub fn new(context: &Context) -> Self {
        let reflectors = &context.reflectors;
        Self::over(reflectors.of(), reflectors.of(), reflectors.of(), context.recorder("resource_claim"))
    }

    fn over(
        pods: SharedReflector<PodView>,
        claims: SharedReflector<ResourceClaim>,
        templates: SharedReflector<ResourceClaimTemplate>,
        recorder: Recorder,
    ) -> Self {
        let waiting = Index::new(&pods, |pod: &PodView| {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            plan::templated_entries(pod)
                .map(|(_, template)| Key::new(namespace, template).to_string())
                .collect::<Vec<_>>()
        });
        let owned = Index::new(&claims, |claim: &ResourceClaim| plan::owner_of(claim).map(|pod| pod.uid.clone()));
        Self { pods, waiting, claims, owned, templates, recorder }
    }

    /// Returns the name of the claim for an entry of `pod`, creating the claim if needed. Returns `None` if no claim is
    /// needed or the namespace is terminating.
    async fn provide(
        &self,
        pod: &PodView,
        entry: &str,
        template: &str,
        lead: &Lead,
    ) -> Result<Option<String>, ReconcileError> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let stored: Api<ResourceClaim> = Api::namespaced(lead.client.clone(), namespace);
        let read = async |name: &str| match self.claims.get(&Key::new(namespace, name)) {
            Some(known) => Ok(Some(known)),
            None => {
                let found = stored.get_opt(name).await;
                found.map(|claim| claim.map(Arc::new)).map_err(api(format!("read claim {name}")))
            }
        };
        if let Some(made) = plan::claim_statuses(pod).iter().find(|made| made.name == entry) {
            let Some(name) = &made.resource_claim_name else { return Ok(None) };
            if read(name).await?.is_some_and(|claim| plan::is_generated_for(&claim, pod)) {
                return Ok(Some(name.clone()));
            }
        }
        // kube-controller-manager may have created the claim, under a random name, without recording it.
        for claim in self.owned.get(pod.metadata.uid.as_deref().unwrap_or_default()) {
            if claim.metadata.namespace == pod.metadata.namespace && plan::is_generated_for_entry(&claim, pod, entry) {
                return Ok(claim.metadata.name.clone());
            }
        }
        for name in (0..NAMES).map(|attempt| plan::claim_name(pod, entry, attempt)) {
            if self.claims.get(&Key::new(namespace, &name)).is_none() {
                let missing = || ReconcileError::Invalid(format!("resource claim template {template:?}: not found"));
                let template = self.templates.get(&Key::new(namespace, template)).ok_or_else(missing)?;
                match stored.create(&PostParams::default(), &plan::new_claim(&template, pod, entry, &name)).await {
                    Ok(_) => return Ok(Some(name)),
                    Err(error) if is_already_exists(&error) => (),
                    Err(error) if is_terminating(&error) => return Ok(None),
                    Err(error) => return Err(api(format!("create ResourceClaim {name}"))(error)),
                }
            }
            if read(&name).await?.is_some_and(|claim| plan::is_generated_for_entry(&claim, pod, entry)) {
                return Ok(Some(name));
            }
        }
        Err(ReconcileError::Invalid("all names for the claim are taken by other claims".to_owned()))
    }
}

impl Controller for Templates {
    const NAME: &'static str = "resourceclaim-template-controller";
    /// No event signals that a quota which rejected a claim has capacity again.
    const RETRY_LONGEST: Duration = crate::limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.pods, |pod| plan::templated_entries(pod).next().map(|_| Key::of(&pod.metadata)));
        // A claim that is deleted by hand is made again.
        intake.mapped(&self.claims, |claim| {
            plan::owner_of(claim).map(|pod| Key::new(claim.metadata.namespace.clone().unwrap_or_default(), &pod.name))
        });
        let waiting = self.waiting.clone();
        intake.mapped(&self.templates, move |template| {
            waiting.get(&Key::of(&template.metadata).to_string()).into_iter().map(|pod| Key::of(&pod.metadata))
        });
    }

    fn all(&self) -> Vec<Key> {
        let pods = self.pods.list();
        pods.iter()
            .filter(|pod| plan::templated_entries(pod).next().is_some())
            .map(|pod| Key::of(&pod.metadata))
            .collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(pod) = self.pods.get(key).filter(|pod| pod.is_active()) else { return Ok(Outcome::Done) };
        let mut made = plan::claim_statuses(&pod).to_vec();
        for (entry, template) in plan::templated_entries(&pod).collect::<Vec<_>>() {
            let provided = self.provide(&pod, entry, template, lead).await.inspect_err(|error| {
                let text = format!("PodResourceClaim {entry}: {}", Chain(error));
                self.recorder.warning(reference(&*pod), "FailedResourceClaimCreation", text);
            });
            let Some(name) = provided? else { continue };
            match made.iter_mut().find(|made| made.name == entry) {
                Some(made) => made.resource_claim_name = Some(name),
                None => made.push(PodResourceClaimStatus { name: entry.to_owned(), resource_claim_name: Some(name) }),
            }
        }
        if made == plan::claim_statuses(&pod) {
            return Ok(Outcome::Done);
        }
        made.sort_by(|a, b| a.name.cmp(&b.name));
        // No version is named: nobody else writes this list, and the scheduler writes the pod's conditions meanwhile.
        let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"resourceClaimStatuses": made}});
        let pods: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        match pods.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !is_not_found(&error) => Err(api(format!("record the claims of pod {key}"))(error)),
            _ => Ok(Outcome::Done),
        }
    }
}

/// Maintains the consumers of ResourceClaims, and deallocates and deletes the claims that have none left.
pub struct Reservations {
    pods: SharedReflector<PodView>,
    /// The pods by the keys of their claims.
    users: Index<PodView>,
    claims: SharedReflector<ResourceClaim>,
}

impl Reservations {
    pub fn new(context: &Context) -> Self {
        Self::over(context.reflectors.of(), context.reflectors.of())
    }

    fn over(pods: SharedReflector<PodView>, claims: SharedReflector<ResourceClaim>) -> Self {
        let users = Index::new(&pods, |pod: &PodView| plan::claim_keys(pod).into_iter().map(|key| key.to_string()));
        Self { pods, users, claims }
    }
}

impl Controller for Reservations {
    const NAME: &'static str = "resourceclaim-controller";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.claims);
        intake.mapped(&self.pods, plan::claim_keys);
    }

    fn all(&self) -> Vec<Key> {
        self.claims.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(mut claim) = self.claims.get(key) else { return Ok(Outcome::Done) };
        let pods: Api<PodView> = Api::namespaced(lead.client.clone(), &key.namespace);
        let (mut staying, mut outcome) = (Vec::new(), Outcome::Done);
        for consumer in plan::consumers(&claim) {
            let is_same = |pod: &PodView| pod.metadata.uid.as_ref() == Some(&consumer.uid);
            let stays = match self.pods.get(&Key::new(&key.namespace, &consumer.name)) {
                _ if !plan::is_pod(consumer) => true,
                Some(pod) if is_same(&pod) => !plan::will_not_run(&pod),
                _ => {
                    let pod = pods.get_opt(&consumer.name).await;
                    let pod = pod.map_err(api(format!("read a pod of claim {key}")))?;
                    let stays = pod.is_some_and(|pod| is_same(&pod) && !plan::will_not_run(&pod));
                    if stays {
                        outcome = Outcome::After(UNKNOWN_AGAIN);
                    }
                    stays
                }
            };
            staying.extend(stays.then(|| consumer.clone()));
        }
        let owner = plan::owner_of(&claim).and_then(|owner| self.pods.get(&Key::new(&key.namespace, &owner.name)));
        let plan = plan::plan_writes(
            &claim,
            staying,
            self.users.get(&key.to_string()).iter().map(Arc::as_ref),
            owner.as_deref(),
        );
        let stored: Api<ResourceClaim> = Api::namespaced(lead.client.clone(), &key.namespace);
        if let Some(status) = plan.status {
            let metadata = json!({"uid": claim.metadata.uid, "resourceVersion": claim.metadata.resource_version});
            let patch = Patch::Merge(json!({"metadata": metadata, "status": status}));
            claim = match stored.patch_status(&key.name, &PatchParams::default(), &patch).await {
                Ok(written) => Arc::new(written),
                Err(error) if is_not_found(&error) => return Ok(Outcome::Done),
                Err(error) => return Err(api(format!("change the consumers of claim {key}"))(error)),
            };
        }
        if plan.releases {
            remove_finalizer(stored.clone(), &*claim, plan::FINALIZER).await?;
        }
        if plan.deletes {
            delete_same(&stored, &claim.metadata, DeleteParams::default())
                .await
                .map_err(api(format!("delete claim {key}")))?;
        }
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests;
