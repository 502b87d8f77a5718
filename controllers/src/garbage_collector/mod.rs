//! The garbage collector: deletes objects of any kind whose owners (`ownerReferences`) are gone, and carries out
//! foreground and orphan cascading deletion.
//!
//! Flow: metadata watches of all deletable kinds → [`graph::Graph`] → queue of uids → verdict → write with uid and
//! resourceVersion as preconditions. It runs only on the leader, and rebuilds the graph from consistent lists in each
//! term.
//!
//! Invariants: an object is deleted for a missing owner only after the API has confirmed that the owner is absent, and
//! only if its owners and finalizers are still those that were evaluated: an object that gets a new owner meanwhile
//! stays. An unreadable kind keeps its own objects and delays the others once, by [`limits::GC_SYNC_TIMEOUT`].
//!
//! The collector sees every deletion of every kind, so other controllers can subscribe to them: [`Departures`].

mod departures;
pub mod graph;
mod kinds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::SelectAll;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{DeleteParams, DynamicObject, PartialObjectMeta, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::runtime::watcher::Event;
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::WorkQueue;
use serde_json::json;
use tokio::sync::{Notify, mpsc, watch};

use crate::limits;
use crate::runtime::{Kinds, Lead, ReconcileError, api, is_conflict, is_not_found};
pub use departures::Departures;
use graph::{Graph, Node, Verdict};
use kinds::{Resource, Table, WatchEvent, Watches};

type Metadata = PartialObjectMeta<DynamicObject>;

struct Collector {
    resources: Table,
    graph: Mutex<Graph>,
    queue: WorkQueue<String>,
    /// True once every kind known at the beginning has been listed completely.
    listed: watch::Sender<bool>,
    /// Notified when a CustomResourceDefinition or an APIService changes.
    redefined: Notify,
    lead: Lead,
    departures: Departures,
}

/// Collects garbage for one term and reports deletions to `departures`. Does not return.
pub async fn run(lead: Lead, departures: Departures) {
    let (listed, mut progress) = watch::channel(false);
    let (resources, graph, queue) = (Table::default(), Mutex::default(), WorkQueue::new());
    let collector = Collector { resources, graph, queue, listed, redefined: Notify::new(), lead, departures };
    let collector = Arc::new(collector);
    let (work, worker) = (collector.queue.clone(), Arc::clone(&collector));
    let attend = async {
        // Wait until every kind is listed. Otherwise an owner whose dependents are not listed yet would seem to have
        // none, and would be deleted without them.
        if clock::timeout(limits::GC_SYNC_TIMEOUT, progress.wait_for(|all| *all)).await.is_err() {
            tracing::warn!("garbage collector continues without kinds that cannot be listed");
        }
        work.drain(limits::WORKERS, |uid: String| {
            let collector = Arc::clone(&worker);
            async move { collector.attend(uid).await }
        })
        .await;
    };
    let (found, kinds) = mpsc::channel(1);
    tokio::join!(kinds::discover(&collector.lead, &collector.redefined, found), collector.feed(kinds), attend);
}

impl Collector {
    /// Updates the graph from the watches of all kinds, and the set of watches from discovery.
    async fn feed(&self, mut kinds: mpsc::Receiver<Kinds>) {
        let (mut streams, mut watches) = (SelectAll::new(), Watches::default());
        let mut state = Listing::default();
        loop {
            tokio::select! {
                biased;
                Some(kinds) = kinds.recv() => {
                    let change = watches.renew(&self.resources, &kinds, &self.lead);
                    streams.extend(change.added);
                    change.gone.into_iter().for_each(|index| self.forget(index));
                    state.awaited.get_or_insert_with(|| self.resources.len());
                }
                Some((index, event)) = streams.next() => self.on_watch_event(index, event, &mut state),
            }
        }
    }

    fn on_watch_event(&self, index: usize, event: WatchEvent, state: &mut Listing) {
        if matches!(event, Ok(Event::Apply(_) | Event::Delete(_)))
            && self.resources.get(index).is_some_and(|resource| resource.defines_kinds())
        {
            self.redefined.notify_one();
        }
        match event {
            Ok(Event::Init) => drop(state.seen.insert(index, BTreeSet::new())),
            Ok(Event::InitApply(object)) => {
                if let Some(seen) = state.seen.get_mut(&index) {
                    seen.extend(object.uid());
                }
                self.changed(&object.uid().unwrap_or_default(), Node::new(index, &object.metadata));
            }
            Ok(Event::InitDone) => {
                let seen = state.seen.remove(&index).unwrap_or_default();
                let known = self.graph.lock().uids_of(index);
                known.iter().filter(|uid| !seen.contains(*uid)).for_each(|uid| self.gone(uid));
                state.complete.insert(index);
                // An owner that was created and deleted before its kind was watched produces no delete event.
                if *self.listed.borrow()
                    && let Some(resource) = self.resources.get(index)
                {
                    let waiting = self.graph.lock().without_known_owner(|owner| resource.is_of(owner));
                    waiting.into_iter().for_each(|uid| self.queue.add(uid));
                }
                if state.awaited.is_some_and(|kinds| state.complete.len() >= kinds) {
                    self.listed.send_replace(true);
                }
            }
            Ok(Event::Apply(object)) => {
                self.changed(&object.uid().unwrap_or_default(), Node::new(index, &object.metadata));
            }
            Ok(Event::Delete(object)) => self.gone(&object.uid().unwrap_or_default()),
            Err(error) => {
                let kind = self.resources.get(index).map(|resource| resource.api.kind.clone());
                tracing::debug!(error = %Chain(&error), kind, "watch failed, will retry");
            }
        }
    }

    /// Removes the objects of a kind that is no longer served.
    fn forget(&self, index: usize) {
        let known = self.graph.lock().uids_of(index);
        known.iter().for_each(|uid| self.gone(uid));
    }

    fn changed(&self, uid: &str, node: Node) {
        let touched = self.graph.lock().set(uid, node);
        touched.into_iter().for_each(|uid| self.queue.add(uid));
    }

    fn gone(&self, uid: &str) {
        let known = self.graph.lock().get(uid).map(|node| (node.resource, node.namespace.clone()));
        if let Some((index, namespace)) = known
            && let Some(resource) = self.resources.get(index)
        {
            self.departures.notify(&resource.api, &namespace);
        }
        let touched = self.graph.lock().remove(uid);
        touched.into_iter().for_each(|uid| self.queue.add(uid));
    }

    async fn attend(&self, uid: String) {
        let settled = clock::timeout(limits::COLLECT_TIME, self.settle(&uid)).await;
        match settled.unwrap_or_else(|_| Err(ReconcileError::Invalid("request timed out".into()))) {
            Ok(()) => self.queue.forget(&uid),
            Err(error) => {
                if !error.is_conflict() {
                    tracing::warn!(error = %Chain(&error), uid, "collecting failed, will retry");
                }
                self.queue.add_after_failure(uid);
            }
        }
    }

    async fn settle(&self, uid: &str) -> Result<(), ReconcileError> {
        let mut absent = BTreeSet::new();
        loop {
            let (verdict, evaluated) = {
                let graph = self.graph.lock();
                (graph.evaluate(uid, &absent), graph.get(uid).cloned())
            };
            match verdict {
                Verdict::Nothing => return Ok(()),
                Verdict::Ask(owners) => {
                    let namespace = self.graph.lock().get(uid).map(|node| node.namespace.clone()).unwrap_or_default();
                    for owner in owners {
                        if !self.is_absent(&owner, &namespace).await? {
                            // The owner exists, and its own event will add it to the graph.
                            return Ok(());
                        }
                        absent.insert(owner.uid);
                    }
                }
                Verdict::Delete { foreground } => {
                    // Use the state that was evaluated, so that any later change makes the write fail.
                    let Some(node) = evaluated else { return Ok(()) };
                    return self.delete(uid, node, foreground).await;
                }
                Verdict::Unblock => return self.unblock(uid).await,
                Verdict::Release(gone) => return self.release(uid, &gone).await,
                Verdict::JudgeDependents(list) => {
                    list.into_iter().for_each(|dependent| self.queue.add(dependent));
                    return Ok(());
                }
                Verdict::OrphanDependents(list) => {
                    for dependent in list {
                        self.release(&dependent, &[uid.to_owned()]).await?;
                    }
                    return Ok(());
                }
                Verdict::Finish(finalizer) => return self.finish(uid, finalizer).await,
            }
        }
    }

    /// Asks the API whether `owner`, seen from `namespace`, is gone: no such object, or another one under its name.
    async fn is_absent(&self, owner: &OwnerReference, namespace: &str) -> Result<bool, ReconcileError> {
        // A kind we do not know may come back: its dependents stay, as upstream.
        let Some(resource) = self.resources.of_owner(owner) else { return Ok(false) };
        match self.objects(&resource, namespace).get_metadata_opt(&owner.name).await {
            Ok(None) => Ok(true),
            Ok(Some(object)) => Ok(object.uid().as_ref() != Some(&owner.uid)),
            Err(error) => Err(api("look for an owner")(error)),
        }
    }

    fn objects(&self, resource: &Resource, namespace: &str) -> Api<DynamicObject> {
        if resource.namespaced {
            Api::namespaced_with(self.lead.client.clone(), namespace, &resource.api)
        } else {
            Api::all_with(self.lead.client.clone(), &resource.api)
        }
    }

    /// Deletes the object in the state in which it was evaluated.
    ///
    /// If only irrelevant fields have changed since, the new version is deleted. Otherwise the graph is updated and the
    /// object is evaluated again.
    async fn delete(&self, uid: &str, mut node: Node, foreground: bool) -> Result<(), ReconcileError> {
        let Some(resource) = self.resources.get(node.resource) else { return Ok(()) };
        let objects = self.objects(&resource, &node.namespace);
        let policy = policy(&node, foreground);
        tracing::debug!(kind = %resource.api.kind, namespace = node.namespace, name = node.name, "collects");
        for _ in 0..limits::COLLECT_RETRIES {
            let preconditions =
                Preconditions { uid: Some(uid.to_owned()), resource_version: Some(node.version.to_string()) };
            let params = DeleteParams {
                propagation_policy: Some(policy.clone()),
                preconditions: Some(preconditions),
                ..DeleteParams::default()
            };
            match objects.delete(&node.name, &params).await {
                Err(error) if is_conflict(&error) => (),
                Err(error) if is_not_found(&error) => {
                    self.gone(uid);
                    return Ok(());
                }
                result => return settled(result.map(drop), "delete garbage"),
            }
            // Report the deletion here too: the watch may have reported it before this function last put the object
            // into the graph.
            let live = objects.get_metadata_opt(&node.name).await.map_err(api("read garbage"))?;
            let Some(live) = live.filter(|live| live.uid().as_deref() == Some(uid)) else {
                self.gone(uid);
                return Ok(());
            };
            let fresh = Node::new(node.resource, &live.metadata);
            if !fresh.agrees(&node) {
                self.changed(uid, fresh);
                break;
            }
            node = fresh;
        }
        // The next watch event may be older than what was just read, so requeue in any case.
        self.queue.add(uid.to_owned());
        Ok(())
    }

    /// Clears `blockOwnerDeletion` on the object's owner references. The resulting event requeues it.
    async fn unblock(&self, uid: &str) -> Result<(), ReconcileError> {
        let change = |object: &Metadata| {
            let freed = |owner: &OwnerReference| OwnerReference { block_owner_deletion: Some(false), ..owner.clone() };
            let owners: Vec<OwnerReference> = object.metadata.owner_references.iter().flatten().map(freed).collect();
            json!({"ownerReferences": owners})
        };
        self.change(uid, "unblock the owners of a dependent", change).await
    }

    /// Takes the references to the owners `gone` out of the object.
    async fn release(&self, uid: &str, gone: &[String]) -> Result<(), ReconcileError> {
        let change = |object: &Metadata| {
            let owners = object.metadata.owner_references.iter().flatten();
            let kept: Vec<&OwnerReference> = owners.filter(|owner| !gone.contains(&owner.uid)).collect();
            json!({"ownerReferences": kept})
        };
        self.change(uid, "release a dependent", change).await
    }

    async fn finish(&self, uid: &str, finalizer: &str) -> Result<(), ReconcileError> {
        let change = |object: &Metadata| {
            let kept: Vec<&String> = object.finalizers().iter().filter(|name| *name != finalizer).collect();
            json!({"finalizers": kept})
        };
        self.change(uid, "finish a deletion", change).await
    }

    /// Patches the object with the result of `change` on its live metadata. Does nothing if the object is gone.
    async fn change(
        &self,
        uid: &str,
        what: &str,
        change: impl FnOnce(&Metadata) -> serde_json::Value,
    ) -> Result<(), ReconcileError> {
        let Some(node) = self.graph.lock().get(uid).cloned() else { return Ok(()) };
        let Some(resource) = self.resources.get(node.resource) else { return Ok(()) };
        let objects = self.objects(&resource, &node.namespace);
        let found = objects.get_metadata_opt(&node.name).await.map_err(api(what))?;
        let Some(object) = found.filter(|object| object.uid().as_deref() == Some(uid)) else { return Ok(()) };
        let mut metadata = change(&object);
        metadata["resourceVersion"] = json!(object.metadata.resource_version);
        let patch = json!({"metadata": metadata});
        settled(objects.patch(&node.name, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop), what)
    }
}

/// Tracks which kinds have been listed, and the uids seen so far in lists that are in progress.
#[derive(Default)]
struct Listing {
    seen: BTreeMap<usize, BTreeSet<String>>,
    complete: BTreeSet<usize>,
    /// How many kinds there were at the beginning.
    awaited: Option<usize>,
}

/// The propagation policy for deleting an object. Its finalizers take precedence.
fn policy(node: &Node, foreground: bool) -> PropagationPolicy {
    let has = |finalizer: &str| node.finalizers.iter().any(|name| name == finalizer);
    if has(graph::ORPHAN) {
        PropagationPolicy::Orphan
    } else if foreground || has(graph::FOREGROUND) {
        PropagationPolicy::Foreground
    } else {
        PropagationPolicy::Background
    }
}

/// Treats NotFound as success.
fn settled(result: Result<(), kube::Error>, what: &str) -> Result<(), ReconcileError> {
    match result {
        Err(error) if is_not_found(&error) => Ok(()),
        Err(error) => Err(api(what)(error)),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
