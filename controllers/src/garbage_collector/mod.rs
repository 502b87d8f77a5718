//! The garbage collector: deletes objects of any kind whose owners (`ownerReferences`) are gone, and carries out
//! foreground and orphan cascading deletion.
//!
//! Flow: metadata watches of all deletable kinds → [`graph::Graph`] → queue of uids → verdict → write with uid and
//! resourceVersion as preconditions. It runs only on the leader, and rebuilds the graph from consistent lists in each
//! term.
//!
//! Invariants:
//! - An object is deleted for a missing owner only after the API has confirmed that the owner is absent, or has
//!   reported its deletion. A stopped watch, a missing discovery entry and the 404 of an unserved URL prove nothing.
//! - It is deleted only if its owners and finalizers are still those that were evaluated: an object that gets a new
//!   owner meanwhile stays.
//! - An unreadable kind keeps its own objects and delays the others once, by [`limits::GC_SYNC_TIMEOUT`]. If it is built
//!   in, orphan deletions wait for it.
//!
//! The collector sees every deletion of every kind, so other controllers can subscribe to them: [`Departures`].

mod departures;
pub mod graph;
mod kinds;
mod lookup;
mod metadata;
mod orphaned;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::SelectAll;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::runtime::watcher::Event;
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::error::Chain;
use pintle_base::{clock, task};
use pintle_client::failures::Failure;
use pintle_client::{Recorder, WorkQueue, progress};
use serde_json::json;
use tokio::sync::{Notify, mpsc, watch};

pub use crate::compat::run_garbage_collector as run;
use crate::limits;
use crate::runtime::{Kinds, Lead, ReconcileError, api, is_conflict};
pub use departures::Departures;
use graph::{Graph, Node, Verdict};
use kinds::{Resource, Table, WatchEvent, Watches};
use lookup::{Owner, proves_absence};
use metadata::Metadata;

struct Collector {
    resources: Table,
    graph: Mutex<Graph>,
    queue: WorkQueue<String>,
    /// True once every kind known at the beginning has been listed completely.
    listed: watch::Sender<bool>,
    /// The built-in kinds whose list has failed, by index.
    unlistable: Mutex<BTreeMap<usize, String>>,
    /// Notified when a CustomResourceDefinition or an APIService changes.
    redefined: Notify,
    lead: Lead,
    departures: Departures,
    recorder: Recorder,
    /// The objects whose last evaluation panicked, by uid.
    panicked: Mutex<BTreeMap<String, Failure>>,
}

/// Collects garbage for one term and reports deletions to `departures`. Does not return.
pub(crate) async fn collect(lead: Lead, departures: Departures, recorder: Recorder) {
    let collector = Arc::new(Collector::new(lead, departures, recorder));
    let mut listed = collector.listed.subscribe();
    let (work, worker) = (collector.queue.clone(), Arc::clone(&collector));
    let attend = async {
        // Wait until every kind is listed. Otherwise an owner whose dependents are not listed yet would seem to have
        // none, and would be deleted without them.
        if clock::timeout(limits::GC_SYNC_TIMEOUT, listed.wait_for(|all| *all)).await.is_err() {
            tracing::warn!("garbage collector continues without kinds that cannot be listed");
        }
        let workers = work.drain(limits::WORKERS, |uid: String| {
            let collector = Arc::clone(&worker);
            async move {
                collector.attend(uid).await;
                progress::note();
            }
        });
        progress::idle_while(|| work.is_empty(), workers).await;
    };
    let (found, kinds) = mpsc::channel(1);
    let discovery = kinds::discover(&collector.lead, &collector.redefined, found);
    tokio::join!(progress::uncounted(discovery), progress::uncounted(collector.feed(kinds)), attend);
}

/// As [`collect`], but changes no object.
pub(crate) async fn observe(lead: Lead, departures: Departures, recorder: Recorder) {
    let collector = Collector::new(lead, departures, recorder);
    let discard = collector.queue.drain(1, |_: String| async {});
    let (found, kinds) = mpsc::channel(1);
    tokio::join!(kinds::discover(&collector.lead, &collector.redefined, found), collector.feed(kinds), discard);
}

impl Collector {
    fn new(lead: Lead, departures: Departures, recorder: Recorder) -> Self {
        Self {
            resources: Table::default(),
            graph: Mutex::default(),
            queue: WorkQueue::new(),
            listed: watch::Sender::new(false),
            unlistable: Mutex::default(),
            redefined: Notify::new(),
            lead,
            departures,
            recorder,
            panicked: Mutex::default(),
        }
    }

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
                    self.on_discovery(&change.gone, &mut state);
                }
                Some((index, event)) = streams.next() => self.on_watch_event(index, event, &mut state),
            }
        }
    }

    /// Handles a discovery after which the resources `stopped` are no longer watched.
    fn on_discovery(&self, stopped: &[usize], state: &mut Listing) {
        state.awaited.get_or_insert_with(|| (0..self.resources.len()).collect());
        for index in stopped {
            state.seen.remove(index);
            state.unserved.insert(*index);
            self.stop_awaiting(*index, state);
        }

        // The objects of a CRD exist even while it serves no version. They stay in the graph, so that an owner that is
        // deleted with the orphan policy waits for them.
        state.unserved.retain(|index| !self.resources.is_served(*index));
        for index in state.unserved.clone() {
            if !self.has_crd(index) {
                state.unserved.remove(&index);
                // Even a deleted CRD proves nothing. If its finalizer was removed by hand, its objects return with it.
                let known = self.graph.lock().uids_of(index);
                known.iter().for_each(|uid| self.forget(uid));
            }
        }
    }

    fn has_crd(&self, index: usize) -> bool {
        let Some(resource) = self.resources.get(index) else { return false };
        let name = format!("{}.{}", resource.api.plural, resource.api.group);
        let crds = self.resources.index_of(kinds::CRD_GROUP, kinds::CRDS);
        crds.is_some_and(|crds| self.graph.lock().contains_name(crds, &name))
    }

    fn stop_awaiting(&self, index: usize, state: &mut Listing) {
        self.unlistable.lock().remove(&index);
        if let Some(awaited) = &mut state.awaited
            && awaited.remove(&index)
            && awaited.is_empty()
        {
            self.listed.send_replace(true);
        }
    }

    fn on_watch_event(&self, index: usize, event: WatchEvent, state: &mut Listing) {
        // A listed CRD may be newer than the last discovery too.
        if matches!(event, Ok(Event::InitApply(_) | Event::Apply(_) | Event::Delete(_)))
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
                // A list also omits objects that the server cannot decode.
                known.iter().filter(|uid| !seen.contains(*uid)).for_each(|uid| self.forget(uid));
                // An owner that was created and deleted before its kind was watched produces no delete event.
                if *self.listed.borrow()
                    && let Some(resource) = self.resources.get(index)
                {
                    let waiting = self.graph.lock().without_known_owner(|owner| resource.is_of(owner));
                    waiting.into_iter().for_each(|uid| self.queue.add(uid));
                }
                if let Some(resource) = self.resources.get(index) {
                    self.departures.notify_list(&resource.api);
                }
                self.stop_awaiting(index, state);
            }
            Ok(Event::Apply(object)) => {
                self.changed(&object.uid().unwrap_or_default(), Node::new(index, &object.metadata));
            }
            Ok(Event::Delete(object)) => self.gone(&object.uid().unwrap_or_default()),
            Err(error) => {
                let kind = self.resources.get(index).map(|resource| resource.api.kind.clone());
                tracing::debug!(error = %Chain(&error), kind, "watch failed, will retry");
                self.note_failed_list(index, state);
            }
        }
    }

    /// Ignores custom kinds: one broken conversion webhook must not hold up every orphan deletion.
    fn note_failed_list(&self, index: usize, state: &Listing) {
        let Some(resource) = self.resources.get(index) else { return };
        let is_awaited = state.awaited.as_ref().is_some_and(|awaited| awaited.contains(&index));
        let is_built_in =
            pintle_api::kinds::by_gvk(&resource.api.group, &resource.api.version, &resource.api.kind).is_some();
        if is_built_in && (is_awaited || state.seen.contains_key(&index)) {
            self.unlistable.lock().insert(index, resource.api.kind.clone());
        }
    }

    fn changed(&self, uid: &str, node: Node) {
        let touched = self.graph.lock().set(uid, node);
        if !touched.is_empty() {
            let invalid = self.graph.lock().cross_namespace_references(uid);
            for (dependent, owner) in invalid {
                self.warn_invalid_namespace(&dependent, &owner);
            }
        }
        touched.into_iter().for_each(|uid| self.queue.add(uid));
    }

    /// Removes an object that is proven to be deleted.
    fn gone(&self, uid: &str) {
        self.graph.lock().record_deletion(uid);
        self.forget(uid);
    }

    /// Removes an object from the graph. It may still exist.
    fn forget(&self, uid: &str) {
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
        let settled = task::catch_async(clock::timeout(limits::COLLECT_TIME, self.settle(&uid))).await;
        let settled = match settled {
            Ok(settled) => settled,
            Err(panic) => {
                let failure = Failure::panicked("garbage-collector", self.reference(&uid), &panic);
                self.panicked.lock().insert(uid.clone(), failure);
                return self.queue.add_after(uid, limits::RETRY_AWAITED);
            }
        };
        self.panicked.lock().remove(&uid);

        match settled.unwrap_or_else(|_| Err(ReconcileError::Invalid("request timed out".into()))) {
            Ok(Progress::Done) => self.queue.forget(&uid),
            Ok(Progress::Undecided) => self.queue.add_after_failure(uid),
            Err(error) => {
                if !error.is_conflict() {
                    tracing::warn!(error = %Chain(&error), uid, "collecting failed, will retry");
                    if self.queue.failures(&uid) >= limits::OWNER_QUIET_RETRIES {
                        self.record_warning(&uid, "FailedGarbageCollection", Chain(&error).to_string());
                    }
                }
                self.queue.add_after_failure(uid);
            }
        }
    }

    fn reference(&self, uid: &str) -> ObjectReference {
        let Some(node) = self.graph.lock().get(uid).cloned() else { return ObjectReference::default() };
        let resource = self.resources.get(node.resource);
        ObjectReference {
            api_version: resource.as_ref().map(|resource| resource.api.api_version.clone()),
            kind: resource.map(|resource| resource.api.kind.clone()),
            namespace: (!node.namespace.is_empty()).then_some(node.namespace),
            name: Some(node.name),
            uid: Some(uid.to_owned()),
            ..ObjectReference::default()
        }
    }

    async fn settle(&self, uid: &str) -> Result<Progress, ReconcileError> {
        let mut absent = BTreeSet::new();
        loop {
            let (verdict, evaluated) = {
                let graph = self.graph.lock();
                (graph.evaluate(uid, &absent), graph.get(uid).cloned())
            };
            let Some(node) = evaluated else { return Ok(Progress::Done) };

            match verdict {
                Verdict::Nothing => (),
                Verdict::Ask(owners) => {
                    for owner in owners {
                        match self.find_owner(&owner, &node.namespace).await? {
                            Owner::Absent => drop(absent.insert(owner.uid)),
                            // Its own event will add it to the graph.
                            Owner::Present => return Ok(Progress::Undecided),
                            Owner::Unresolvable => {
                                if self.queue.failures(&uid.to_owned()) == limits::OWNER_QUIET_RETRIES {
                                    self.warn_unresolvable(uid, &owner);
                                }
                                return Ok(Progress::Undecided);
                            }
                            Owner::InvalidScope => {
                                self.warn_invalid_namespace(uid, &owner);
                                return Ok(Progress::Done);
                            }
                        }
                    }
                    continue;
                }
                // Use the state that was evaluated, so that any later change makes the write fail.
                Verdict::Delete { foreground } => self.delete(uid, node, foreground).await?,
                Verdict::Unblock => self.unblock(uid).await?,
                Verdict::Release(gone) => self.release(uid, &gone).await?,
                Verdict::JudgeDependents(list) => list.into_iter().for_each(|dependent| self.queue.add(dependent)),
                Verdict::OrphanDependents(list) => self.orphan(uid, &list).await?,
                Verdict::Finish(finalizer) => self.finish(uid, finalizer).await?,
            }
            return Ok(Progress::Done);
        }
    }

    fn warn_unresolvable(&self, uid: &str, owner: &OwnerReference) {
        let cause = "the owner's kind or version is not served";
        let owner = format!("{} {} {}", owner.api_version, owner.kind, owner.name);
        let message = format!("Not garbage collected: {cause}. Correct or remove the owner reference to {owner}");
        self.warn_about_reference(uid, "OwnerRefUnresolvable", message);
    }

    /// Reports a namespaced owner outside the namespace of `dependent`, with upstream's Event.
    fn warn_invalid_namespace(&self, dependent: &str, owner: &OwnerReference) {
        let namespace = self.reference(dependent).namespace.unwrap_or_default();
        let OwnerReference { api_version, kind, name, uid, .. } = owner;
        let owner = format!("[{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
        let message = format!("ownerRef {owner} does not exist in namespace {namespace:?}");
        self.warn_about_reference(dependent, "OwnerRefInvalidNamespace", message);
    }

    fn warn_about_reference(&self, uid: &str, reason: &str, problem: String) {
        let ObjectReference { kind, namespace, name, .. } = self.reference(uid);
        tracing::warn!(kind, namespace, name, problem, "invalid owner reference; correct or remove it");
        self.record_warning(uid, reason, problem);
    }

    fn record_warning(&self, uid: &str, reason: &str, message: String) {
        let object = self.reference(uid);
        if object.name.is_some() {
            self.recorder.warning(object, reason, message);
        }
    }

    /// Removes the references to `owner` from all `dependents`, and returns the first error.
    async fn orphan(&self, owner: &str, dependents: &[String]) -> Result<(), ReconcileError> {
        let gone = [owner.to_owned()];
        // They run concurrently, so that a dependent whose server hangs does not use up the time of the others.
        let releases: Vec<_> = dependents.iter().map(|dependent| self.release(dependent, &gone)).collect();
        let mut releases = futures::stream::iter(releases).buffer_unordered(limits::WORKERS);

        let mut result = Ok(());
        while let Some(released) = releases.next().await {
            result = result.and(released);
        }
        result
    }

    fn objects(&self, resource: &Resource, namespace: &str) -> Api<Metadata> {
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
                Err(error) if proves_absence(&error, &node.name) => {
                    self.gone(uid);
                    return Ok(());
                }
                result => return result.map(drop).map_err(api("delete garbage")),
            }
            // Report the deletion here too: the watch may have reported it before this function last put the object
            // into the graph.
            let Some(live) = lookup::read(&objects, &node.name, uid).await.map_err(api("read garbage"))? else {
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
        if finalizer == graph::ORPHAN {
            // A dependent of that kind would keep its reference, and a later leader would delete it.
            let unlistable = self.unlistable.lock().values().next().cloned();
            if let Some(kind) = unlistable {
                return Err(ReconcileError::Invalid(format!("cannot list dependents of kind {kind}")));
            }
            self.graph.lock().record_orphaning(uid);
        } else {
            // Dependents that do not block are deleted too. Without the finalizer, the owner would keep them for as
            // long as another one holds it.
            let dependents = self.graph.lock().live_dependents(uid);
            let began = clock::now();
            for dependent in dependents {
                // One whose server hangs must leave time to remove the finalizer.
                let left = (limits::COLLECT_TIME / 2).saturating_sub(began.elapsed());
                let Ok(settled) = clock::timeout(left, Box::pin(self.settle(&dependent))).await else {
                    tracing::warn!(
                        uid,
                        dependent,
                        "out of time; the remaining dependents stay until their owner is gone"
                    );
                    break;
                };
                if let Err(error) = settled {
                    tracing::warn!(error = %Chain(&error), dependent, "a dependent stays until its owner is gone");
                }
            }
        }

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
        let Some(object) = lookup::read(&objects, &node.name, uid).await.map_err(api(what))? else { return Ok(()) };
        let mut metadata = change(&object);
        metadata["resourceVersion"] = json!(object.metadata.resource_version);
        let patch = json!({"metadata": metadata});
        match objects.patch(&node.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !proves_absence(&error, &node.name) => Err(api(what)(error)),
            _ => Ok(()),
        }
    }
}

/// The result of evaluating one object.
enum Progress {
    /// Nothing is left to do until the next event.
    Done,
    /// An owner is neither in the graph nor proven to be gone. The object is evaluated again, with backoff.
    Undecided,
}

/// Tracks which kinds have been listed, and the uids seen so far in lists that are in progress.
#[derive(Default)]
struct Listing {
    seen: BTreeMap<usize, BTreeSet<String>>,
    /// The kinds of the first discovery that have not been listed yet.
    awaited: Option<BTreeSet<usize>>,
    /// The kinds that are no longer watched, but whose objects are still in the graph.
    unserved: BTreeSet<usize>,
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

#[cfg(test)]
mod owner_tests;
#[cfg(test)]
mod tests;
