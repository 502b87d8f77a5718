//! Deletes the content of a namespace, kind by kind.

use std::collections::BTreeMap;

use futures::StreamExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ApiResource, DeleteParams, ListParams};
use kube::core::PartialObjectMeta;
use kube::discovery::{Scope, verbs};
use pintle_api::meta::{FINALIZER_FOREGROUND, FINALIZER_ORPHAN};
use pintle_base::error::Chain;
use pintle_client::json::Lenient;

use super::conditions::Findings;
use crate::limits;
use crate::runtime::{Deleted, Kinds, Lead, ReconcileError, api, delete_same, is_not_found};

/// Deletes the objects of all `kinds` in `namespace`, and returns what remains.
///
/// Pods use the other objects (volumes, NetworkPolicies), so those wait until the pods are known to be gone. Any other
/// failure is reported and blocks nothing else. API groups are emptied concurrently, because an aggregated server may
/// be slow; a group that does not respond is not asked for its other kinds.
pub(super) async fn empty(namespace: &str, kinds: &Kinds, lead: &Lead) -> Findings {
    let mut findings = Findings::new(kinds);
    let able = kinds.resources.iter().filter(|(_, able)| {
        able.scope == Scope::Namespaced && [verbs::LIST, verbs::DELETE].iter().all(|verb| able.supports_operation(verb))
    });
    let is_pods = |resource: &ApiResource| resource.group.is_empty() && resource.plural == "pods";
    let (pods, others): (Vec<_>, Vec<_>) = able.map(|(resource, _)| resource).partition(|resource| is_pods(resource));
    empty_group(namespace, &pods, lead).await.into_iter().for_each(|looked| findings.note(looked));
    if !findings.remaining.is_empty() || !findings.failures.is_empty() {
        return findings;
    }
    let mut groups: BTreeMap<&str, Vec<&ApiResource>> = BTreeMap::new();
    others.into_iter().for_each(|resource| groups.entry(&resource.group).or_default().push(resource));
    let looks: Vec<_> = groups.values().map(|resources| empty_group(namespace, resources, lead)).collect();
    let mut looks = futures::stream::iter(looks).buffered(limits::NAMESPACE_GROUPS);
    while let Some(looked) = looks.next().await {
        looked.into_iter().for_each(|looked| findings.note(looked));
    }
    findings
}

/// A kind, its remaining objects, and the error if it could not be emptied.
type KindResult<'a> = (&'a ApiResource, Left, Option<ReconcileError>);

async fn empty_group<'a>(namespace: &str, resources: &[&'a ApiResource], lead: &Lead) -> Vec<KindResult<'a>> {
    let mut looked = Vec::new();
    for resource in resources {
        let mut left = Left::default();
        let failure = left.delete(namespace, resource, lead).await.err();
        let is_silent = failure.as_ref().is_some_and(ReconcileError::is_unanswered);
        looked.push((*resource, left, failure));
        if is_silent {
            break;
        }
    }
    looked
}

impl Findings {
    fn note(&mut self, (resource, left, failure): KindResult<'_>) {
        self.failures.extend(failure.map(|error| Chain(&error).to_string()));
        for (finalizer, count) in left.finalizers {
            *self.finalizers.entry(finalizer).or_default() += count;
        }
        if left.count > 0 {
            self.remaining.insert((resource.plural.clone(), resource.group.clone()), left.count);
        }
    }
}

/// Objects of one kind that are still there.
#[derive(Debug, Default)]
struct Left {
    count: usize,
    finalizers: BTreeMap<String, usize>,
}

impl Left {
    fn note(&mut self, meta: &ObjectMeta) {
        self.count += 1;
        for finalizer in meta.finalizers.iter().flatten() {
            *self.finalizers.entry(finalizer.clone()).or_default() += 1;
        }
    }

    /// Deletes the objects of one kind, and counts those that remain.
    ///
    /// It works page by page and object by object, not with deletecollection, which returns all deleted objects in one
    /// response and would mark terminating objects again.
    async fn delete(&mut self, namespace: &str, resource: &ApiResource, lead: &Lead) -> Result<(), ReconcileError> {
        let objects: Api<Lenient<PartialObjectMeta>> = Api::namespaced_with(lead.client.clone(), namespace, resource);
        let what = || format!("empty {} of the namespace", resource.plural);
        let (mut found, mut failure) = (false, None);
        let mut page = ListParams { limit: Some(limits::NAMESPACE_PAGE), ..ListParams::default() };
        loop {
            let list = match objects.list(&page).await {
                // The kind or this version has gone since it was discovered. The caller discovers again.
                Err(error) if is_not_found(&error) => return Ok(()),
                // An aggregated server may announce a verb that it does not implement.
                Err(kube::Error::Api(status)) if status.code == 405 => return Ok(()),
                other => other.map_err(api(what()))?,
            };
            found |= !list.items.is_empty();
            let (marked, fresh): (Vec<_>, Vec<_>) = list
                .items
                .into_iter()
                .map(|Lenient(object)| object.metadata)
                .partition(|meta| meta.deletion_timestamp.is_some() && !waits_for_dependents(meta));
            marked.iter().for_each(|meta| self.note(meta));
            let deletions = fresh.into_iter().map(|meta| {
                let objects = objects.clone();
                async move { (delete_same(&objects, &meta, DeleteParams::background()).await, meta) }
            });
            let mut pending = futures::stream::iter(deletions).buffer_unordered(limits::NAMESPACE_DELETES);
            while let Some((how, meta)) = pending.next().await {
                match how {
                    Ok(Deleted::Gone) => (),
                    Ok(Deleted::Marked | Deleted::Replaced) => self.note(&meta),
                    // One that cannot be deleted does not keep the others.
                    Err(error) => {
                        self.note(&meta);
                        failure.get_or_insert(error);
                    }
                }
            }
            match list.metadata.continue_.filter(|token| !token.is_empty()) {
                Some(token) => page = page.continue_token(&token),
                None => break,
            }
        }
        if let Some(error) = failure {
            return Err(api(what())(error));
        }
        if found && self.count == 0 {
            // Others may have come in between.
            let rest = ListParams { limit: Some(1), ..ListParams::default() };
            let rest = objects.list(&rest).await.map_err(api(what()))?;
            rest.items.iter().for_each(|Lenient(object)| self.note(&object.metadata));
        }
        Ok(())
    }
}

/// A background deletion removes these finalizers, as upstream's does, so that a dependent which the garbage collector
/// cannot reach does not hold the namespace.
fn waits_for_dependents(meta: &ObjectMeta) -> bool {
    meta.finalizers.iter().flatten().any(|name| name == FINALIZER_FOREGROUND || name == FINALIZER_ORPHAN)
}
