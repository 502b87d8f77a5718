//! The namespace controller: empties terminating namespaces, pods first, and then finalizes them.
//!
//! Flow: API discovery → [`content`] deletes the objects of each kind → [`conditions`] reports what remains → requeue
//! or finalize.
//!
//! Invariants: the namespace's finalizer is removed only after every listable kind was seen empty, with both the
//! discovery and the consistent lists made after the deletion began. An unreadable kind blocks finalization, but not
//! the deletion of the other kinds. Each pass begins with a read from the API that shows the same namespace terminating.

pub mod conditions;
mod content;
pub(crate) mod restores;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Kinds, Lead, Outcome, ReconcileError, api, is_conflict, is_not_found,
};
use conditions::Findings;

const FINALIZER: &str = "kubernetes";
/// Shortest requeue delay while objects are still terminating. Pods need their grace period.
const AGAIN: Duration = Duration::from_millis(500);
/// Longest requeue delay, however many objects remain.
const AGAIN_LONGEST: Duration = Duration::from_secs(2);

pub struct Namespaces {
    namespaces: SharedReflector<Namespace>,
    /// The cached discovery result, and its time.
    kinds: Mutex<Option<(Instant, Arc<Kinds>)>>,
}

impl Namespaces {
    pub fn new(context: &Context) -> Self {
        Self { namespaces: context.reflectors.of(), kinds: Mutex::default() }
    }

    /// Returns a discovery result from `since` or later.
    async fn kinds(&self, since: Instant, lead: &Lead) -> Result<Arc<Kinds>, ReconcileError> {
        let known = self.kinds.lock().clone();
        if let Some((_, kinds)) = known.filter(|(at, _)| *at >= since) {
            return Ok(kinds);
        }
        let at = clock::now();
        let kinds = Arc::new(Kinds::discover(&lead.client).await.map_err(api("discover resources"))?);
        *self.kinds.lock() = Some((at, Arc::clone(&kinds)));
        Ok(kinds)
    }

    /// Deletes the namespace's content, and returns what remains.
    async fn delete_content(&self, namespace: &str, lead: &Lead) -> Result<Findings, ReconcileError> {
        let began = clock::now();
        let recent = began.checked_sub(limits::KINDS_AGE).unwrap_or(began);
        let mut kinds = self.kinds(recent, lead).await?;
        let findings = content::empty(namespace, &kinds, lead).await;
        if !findings.is_empty() {
            return Ok(findings);
        }

        // The known kinds are empty, so check with a fresh discovery for new ones.
        let fresh = self.kinds(began, lead).await?;
        if !Arc::ptr_eq(&fresh, &kinds) {
            kinds = fresh;
            let findings = content::empty(namespace, &kinds, lead).await;
            if !findings.is_empty() {
                return Ok(findings);
            }
        }

        // A kind whose version was replaced during the pass responded with 404, and only seemed empty.
        let mut changed = Kinds::discover(&lead.client).await.map_err(api("discover resources"))?;
        changed.resources.retain(|(resource, _)| kinds.resources.iter().all(|(listed, _)| listed != resource));
        Ok(content::empty(namespace, &changed, lead).await)
    }
}

impl Controller for Namespaces {
    const NAME: &'static str = "namespace";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.namespaces, |namespace| {
            namespace.metadata.deletion_timestamp.as_ref().map(|_| Key::of(&namespace.metadata))
        });
    }

    fn all(&self) -> Vec<Key> {
        let list = self.namespaces.list();
        let ending = list.iter().filter(|namespace| namespace.metadata.deletion_timestamp.is_some());
        ending.map(|namespace| Key::of(&namespace.metadata)).collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(namespace) = self.namespaces.get(key) else { return Ok(Outcome::Done) };
        let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.clone()).unwrap_or_default();
        if namespace.metadata.deletion_timestamp.is_none() || !finalizers.iter().any(|name| name == FINALIZER) {
            return Ok(Outcome::Done);
        }

        // The cache may still show a finalized namespace when a new one has its name, and content.
        let stored: Api<Namespace> = Api::all(lead.client.clone());
        let live = stored.get_opt(&key.name).await.map_err(api("read the namespace"))?;
        if !live.is_some_and(|live| {
            live.metadata.uid == namespace.metadata.uid && live.metadata.deletion_timestamp.is_some()
        }) {
            return Ok(Outcome::Done);
        }

        let began = clock::now();
        let findings = self.delete_content(&key.name, lead).await?;
        // A namespace that is removed at once needs no conditions.
        let others = finalizers.len() > 1 || namespace.metadata.finalizers.iter().flatten().next().is_some();
        if !findings.is_empty() || others {
            write_conditions(&namespace, &findings, lead).await?;
        }
        if let Some(trouble) = findings.trouble() {
            return Err(ReconcileError::Invalid(format!("the namespace cannot be emptied: {trouble}")));
        }
        if !findings.is_empty() {
            // Listing thousands of terminating objects is costly, so a slow pass is followed by a longer pause.
            return Ok(Outcome::After(began.elapsed().clamp(AGAIN, AGAIN_LONGEST)));
        }
        let mut freed = (*namespace).clone();
        let kept = finalizers.into_iter().filter(|name| name != FINALIZER).collect();
        freed.spec.get_or_insert_default().finalizers = Some(kept);
        match stored.replace_subresource("finalize", &key.name, &PostParams::default(), &freed).await {
            Err(error) if is_not_found(&error) => Ok(Outcome::Done),
            Err(error) if is_conflict(&error) => Ok(Outcome::After(AGAIN)),
            Err(error) => Err(api("finalize the namespace")(error)),
            Ok(_) => Ok(Outcome::Done),
        }
    }
}

/// Writes the conditions that say what blocks the namespace's deletion.
async fn write_conditions(namespace: &Namespace, findings: &Findings, lead: &Lead) -> Result<(), ReconcileError> {
    let conditions = namespace.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let news = findings.news(conditions, &time_now());
    if news.is_empty() {
        return Ok(());
    }
    let name = namespace.metadata.name.as_deref().unwrap_or_default();
    let stored: Api<Namespace> = Api::all(lead.client.clone());
    let patch = json!({"status": {"conditions": news}});
    match stored.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await {
        Err(error) if !is_not_found(&error) => Err(api("write the namespace's conditions")(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
