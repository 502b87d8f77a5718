//! The pods of one kind of owner: routes their events, adopts and releases them, and creates and deletes them.
//!
//! Flow: events of owners and pods → [`OwnedPods::watch`] → reconcile → [`claim`](OwnedPods::claim) → the owner's plan
//! → [`create`](OwnedPods::create) and [`delete`](OwnedPods::delete).
//!
//! Invariant: every creation and deletion is recorded as an expectation, and [`trust_cache`](OwnedPods::trust_cache) is
//! false until the cache shows it. So a slow cache never causes too many or too few pods.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::{Api, Resource};
use pintle_client::object::{controller_of, reference};
use pintle_client::reflector::Reflected;
use pintle_client::{Index, Key, LabelQuery, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::selector::InvalidOperator;

use super::error::{ReconcileError, api, is_not_found, is_refused, is_terminating, message};
use super::ownership::{Claim, claim, settle_recording};
use super::{Context, Expectations, Intake, Lead, pods};
use crate::limits;

/// An object that controls pods.
pub trait PodOwner: Reflected + Resource<Scope = NamespaceResourceScope> {
    /// The finalizers by which owners of this kind hold their pods until they have processed their termination.
    const FINALIZERS: &'static [&'static str] = &[];

    fn min_ready_seconds(&self) -> i32;

    /// # Errors
    /// [`InvalidOperator`] if the stored selector is not valid.
    fn selector(&self) -> Result<LabelQuery, InvalidOperator>;
}

/// A failure to create or delete pods.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The reason, for Events and conditions.
    pub reason: &'static str,
    pub message: String,
    error: ReconcileError,
}

impl Failure {
    fn new(reason: &'static str, what: String, error: kube::Error) -> Self {
        Self { reason, message: message(&error), error: api(what)(error) }
    }

    pub fn into_error(self) -> ReconcileError {
        self.error
    }
}

/// The owners of kind `O` and their pods.
pub(crate) struct OwnedPods<O> {
    pub owners: SharedReflector<O>,
    pub all: SharedReflector<PodView>,
    pub by_owner: Index<PodView>,
    pub recorder: Recorder,
    expectations: Arc<Expectations>,
    intake: OnceLock<Intake>,
}

impl<O: PodOwner> OwnedPods<O> {
    /// For the controller named `component`.
    pub fn new(context: &Context, component: &str) -> Self {
        Self::of(context.reflectors.of(), context.reflectors.of(), context.recorder(component))
    }

    /// With caches that the caller fills.
    #[cfg(test)]
    pub fn detached() -> Self {
        Self::of(SharedReflector::detached(), SharedReflector::detached(), Recorder::discarding())
    }

    fn of(owners: SharedReflector<O>, all: SharedReflector<PodView>, recorder: Recorder) -> Self {
        Self {
            owners,
            by_owner: Index::by_controller(&all),
            all,
            recorder,
            expectations: Arc::default(),
            intake: OnceLock::new(),
        }
    }

    /// Registers handlers that enqueue each owner that changes, or whose pods do.
    pub fn watch(&self, intake: &Intake) {
        self.intake.get_or_init(|| intake.clone());
        intake.every(&self.owners);
        let expectations = Arc::clone(&self.expectations);
        self.owners.on_event(move |event| {
            if event.is_deleted() {
                expectations.forget(&Key::of(event.object().meta()));
            }
        });
        let (owners, index) = (self.owners.clone(), self.by_owner.clone());
        let (expectations, intake) = (Arc::clone(&self.expectations), intake.clone());
        self.all.on_event(move |event| on_pod(&owners, &index, &expectations, &intake, event));
    }

    /// Requeues `key` after `delay`, even if this reconcile fails and has a longer backoff.
    pub fn requeue_after(&self, key: &Key, delay: Duration) {
        if let Some(intake) = self.intake.get() {
            intake.add_after(key.clone(), delay);
        }
    }

    /// Requeues `key` when the next of its pods becomes available. The queue keeps one timer per key, so each reconcile
    /// must call this, before it counts available pods.
    pub fn requeue_when_available(&self, key: &Key, owner: &O, own: &[Arc<PodView>]) {
        if let Some(delay) = pods::until_next_available(own, owner.min_ready_seconds(), pods::now()) {
            self.requeue_after(key, delay);
        }
    }

    /// Clears the expectations of an earlier term.
    pub fn begin(&self) {
        self.expectations.clear();
    }

    /// Forgets what is expected for an owner that is gone.
    pub fn forget(&self, key: &Key) {
        self.expectations.forget(key);
    }

    /// True if the expectations for `key` are satisfied. Otherwise the awaited events requeue the owner.
    pub async fn trust_cache(&self, key: &Key, lead: &Lead) -> bool {
        if self.expectations.is_uncertain(key) {
            self.all.catch_up(lead.client.clone()).await;
            self.expectations.caught_up(key);
        }
        self.expectations.satisfied(key)
    }

    /// The pods `owner` controls, after adoptions and releases. A pod that is no `member` is treated as one that is not
    /// selected.
    ///
    /// # Errors
    /// [`ReconcileError`] if the selector is not valid, or an adoption or release fails.
    pub async fn claim(
        &self,
        owner: &O,
        member: impl Fn(&PodView) -> bool + Send,
        lead: &Lead,
    ) -> Result<Vec<Arc<PodView>>, ReconcileError> {
        let mut claim = self.classify(owner)?;
        claim.adopt.retain(|pod| member(pod));
        let (owned, strangers): (Vec<_>, Vec<_>) = claim.owned.into_iter().partition(|pod| member(pod));
        claim.owned = owned;
        if owner.meta().deletion_timestamp.is_none() {
            claim.release.extend(strangers);
        }
        settle_recording(owner, claim, O::FINALIZERS, &self.recorder, lead).await
    }

    /// As [`claim`](Self::claim), but finished and terminating pods keep the owner that they have, or stay without one.
    pub async fn claim_active(&self, owner: &O, lead: &Lead) -> Result<Vec<Arc<PodView>>, ReconcileError> {
        let mut claim = self.classify(owner)?;
        claim.adopt.retain(|pod| pod.is_active());
        claim.release.retain(|pod| pod.is_active());
        settle_recording(owner, claim, O::FINALIZERS, &self.recorder, lead).await
    }

    fn classify(&self, owner: &O) -> Result<Claim<PodView>, ReconcileError> {
        let selector = owner.selector().map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let meta = owner.meta();
        let uid = meta.uid.as_deref().unwrap_or_default();
        let candidates = self.by_owner.owned_and_orphaned(uid, meta.namespace.as_deref().unwrap_or_default());
        Ok(claim(meta, &selector, candidates))
    }

    /// Creates pods in slow-start batches, which double as long as none fails: an exhausted quota costs one rejection,
    /// not hundreds.
    pub async fn create(
        &self,
        key: &Key,
        owner: &O,
        mut pods: impl Iterator<Item = Pod> + Send,
        lead: &Lead,
    ) -> Result<(), Failure> {
        let mut batch = limits::SLOW_START;
        loop {
            let now: Vec<Pod> = pods.by_ref().take(batch).collect();
            if now.is_empty() {
                return Ok(());
            }
            let results = join_all(now.iter().map(|pod| self.create_one(key, owner, pod, lead))).await;
            results.into_iter().collect::<Result<(), Failure>>()?;
            batch = batch.saturating_mul(2);
        }
    }

    async fn create_one(&self, key: &Key, owner: &O, pod: &Pod, lead: &Lead) -> Result<(), Failure> {
        match self.send_create(key, pod, lead).await {
            Ok(created) => {
                let name = created.metadata.name.unwrap_or_default();
                self.recorder.normal(reference(owner), "SuccessfulCreate", format!("Created pod: {name}"));
                Ok(())
            }
            // Everything in the namespace is being deleted, this owner too.
            Err(error) if is_terminating(&error) => Ok(()),
            Err(error) => {
                let failure = Failure::new("FailedCreate", "create a pod".to_owned(), error);
                self.recorder.warning(reference(owner), "FailedCreate", format!("Error creating: {}", failure.message));
                Err(failure)
            }
        }
    }

    pub async fn delete(&self, key: &Key, owner: &O, pods: &[Arc<PodView>], lead: &Lead) -> Result<(), Failure> {
        // All of them are expected before the first is sent: none may be chosen again meanwhile.
        pods.iter().for_each(|pod| self.expect_deletion(key, pod));
        let results = join_all(pods.iter().map(|pod| self.delete_one(key, owner, pod, lead))).await;
        results.into_iter().collect()
    }

    async fn delete_one(&self, key: &Key, owner: &O, pod: &PodView, lead: &Lead) -> Result<(), Failure> {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        match self.send_delete(key, pod, lead).await {
            Ok(()) => {
                self.recorder.normal(reference(owner), "SuccessfulDelete", format!("Deleted pod: {name}"));
                Ok(())
            }
            Err(error) if is_not_found(&error) => Ok(()),
            Err(error) => {
                let failure = Failure::new("FailedDelete", format!("delete pod {name}"), error);
                self.recorder.warning(reference(owner), "FailedDelete", format!("Error deleting: {}", failure.message));
                Err(failure)
            }
        }
    }

    /// Creates one pod, and expects it in the cache.
    pub async fn send_create(&self, key: &Key, pod: &Pod, lead: &Lead) -> Result<PodView, kube::Error> {
        self.expectations.creating(key);
        let created = create(&key.namespace, pod, lead).await;
        match &created {
            Ok(created) => self.expectations.created(key, created.metadata.uid.as_deref().unwrap_or_default()),
            Err(error) => self.expectations.not_created(key, is_refused(error)),
        }
        created
    }

    /// Records the expectation that `pod` is deleted. Call it before sending the request.
    pub fn expect_deletion(&self, key: &Key, pod: &PodView) {
        self.expectations.deleting(key, pod.metadata.uid.as_deref().unwrap_or_default());
    }

    /// The deletion of `pod` was not sent after all.
    pub fn forget_deletion(&self, key: &Key, pod: &PodView) {
        self.expectations.not_deleted(key, pod.metadata.uid.as_deref().unwrap_or_default());
    }

    /// Deletes one pod whose deletion [is expected](Self::expect_deletion).
    pub async fn send_delete(&self, key: &Key, pod: &PodView, lead: &Lead) -> Result<(), kube::Error> {
        let (name, uid) = (pod.metadata.name.as_deref().unwrap_or_default(), pod.metadata.uid.clone());
        let same = Preconditions { uid: uid.clone(), resource_version: None };
        let how = DeleteParams { preconditions: Some(same), ..DeleteParams::default() };
        let deleted = pods_of(key, lead).delete(name, &how).await;

        // If somebody else deleted the pod after the plan was made, its event has passed, and this request causes none.
        let cached = self.all.get(&Key::of(&pod.metadata));
        let is_observed = cached.is_some_and(|cached| cached.metadata.deletion_timestamp.is_some());
        if deleted.is_err() || is_observed {
            self.expectations.not_deleted(key, &uid.unwrap_or_default());
        }
        deleted.map(drop)
    }
}

/// Decodes only a view of the response.
async fn create(namespace: &str, pod: &Pod, lead: &Lead) -> Result<PodView, kube::Error> {
    let body = serde_json::to_vec(pod).map_err(kube::Error::SerdeError)?;
    let pods = kube::core::Request::new(Pod::url_path(&(), Some(namespace)));
    let request = pods.create(&PostParams::default(), body).map_err(kube::Error::BuildRequest)?;
    lead.client.request(request).await
}

fn pods_of(key: &Key, lead: &Lead) -> Api<PodView> {
    Api::namespaced(lead.client.clone(), &key.namespace)
}

/// The owner named by the pod's controller reference, if it is one of ours and still the same object.
pub(crate) fn owner_of<O: PodOwner>(owners: &SharedReflector<O>, pod: &PodView) -> Option<Arc<O>> {
    let reference = controller_of(&pod.metadata)?;
    // The uid decides. An old pod may name its owner in an API version that is no longer served.
    if reference.kind != O::kind(&()) {
        return None;
    }
    let key = Key::new(pod.metadata.namespace.as_deref().unwrap_or_default(), &reference.name);
    owners.get(&key).filter(|owner| owner.meta().uid.as_deref() == Some(&reference.uid))
}

/// Enqueues the owners that a pod event concerns.
///
/// The batching delay grows with an owner's pods, but the event that satisfies its expectations enqueues it at once.
fn on_pod<O: PodOwner>(
    owners: &SharedReflector<O>,
    pods: &Index<PodView>,
    expectations: &Expectations,
    intake: &Intake,
    event: &ObjectEvent<PodView>,
) {
    let pod = event.object();
    let gone = event.is_deleted() || pod.metadata.deletion_timestamp.is_some();
    let owner = owner_of(owners, pod);
    if let Some(owner) = &owner {
        let key = Key::of(owner.meta());
        let complete = expectations.observe(&key, pod.metadata.uid.as_deref().unwrap_or_default(), gone);
        let size = pods.count(owner.meta().uid.as_deref().unwrap_or_default());
        intake.add_after(key, if complete { Duration::ZERO } else { pause(size) });
    }
    match event {
        ObjectEvent::Updated { old, .. } if controller_of(&old.metadata) != controller_of(&pod.metadata) => {
            if let Some(before) = owner_of(owners, old) {
                intake.add(Key::of(before.meta()));
            }
        }
        ObjectEvent::Deleted(_) => return,
        ObjectEvent::Added(_) | ObjectEvent::Updated { .. } => (),
    }
    if owner.is_none() && controller_of(&pod.metadata).is_none() && !gone {
        offer(owners, intake, &pod.metadata);
    }
}

/// Adds every owner that selects the object of `meta` by its labels.
pub(crate) fn offer<O: PodOwner>(owners: &SharedReflector<O>, intake: &Intake, meta: &ObjectMeta) {
    if meta.labels.as_ref().is_none_or(std::collections::BTreeMap::is_empty) {
        return;
    }
    for owner in owners.in_namespace(meta.namespace.as_deref().unwrap_or_default()) {
        if owner.selector().is_ok_and(|selector| selector.matches(meta.labels.as_ref())) {
            intake.add(Key::of(owner.meta()));
        }
    }
}

/// The batching delay for pod changes of an owner with `size` pods.
pub(crate) fn pause(size: usize) -> Duration {
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    limits::REPLICAS_PAUSE.saturating_mul(size).min(limits::REPLICAS_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_many_pods_are_batched() {
        let micros = [1, 100, 1000, 100_000].map(|size| pause(size).as_micros());
        assert_eq!(micros, [20, 2000, 20_000, 200_000]);
    }
}
