//! The watch cache (upstream's cacher): the objects of every kind at one store revision, and their recent events.
//!
//! A single watch over the whole key space feeds all kinds ([`feed`]). Once the cache has reached the store's revision,
//! any list from it is therefore consistent, even for a kind that has not changed. Reads are local and never block on
//! the store; consistent reads call [`Cache::wait`] first. A large cluster's Events are missing for some time after a
//! fill, so the API reads them only after `wait_for_kind`.
//!
//! Invariant: a snapshot and the watcher registered with it have no gap and no overlap (I8).

mod by_key;
mod deferred;
pub mod feed;
mod load;
mod object;
pub(crate) mod outline;
mod packed;
mod pending;
mod selected;
mod state;
pub mod text;
mod unreadable;
mod watcher;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use pintle_api::kinds::Kind;

use crate::limits;
use crate::storage::encryption::{Encryption, Sealed};
use crate::storage::keys;
pub use crate::storage::keys::Slot;
pub(crate) use object::Unversioned;
pub use object::{DecodeError, Object};
pub(crate) use pending::Draft;
use pending::{Pending, PendingWrite};
pub use state::{Change, Event, Input, Interest, Part, TooOld};
use state::{KindState, State};
pub use text::Text;
pub(crate) use unreadable::UnreadableObject;
use watcher::{Backlogs, Queue};
pub use watcher::{Next, Watcher};

static EVENTS: LazyLock<Slot> = LazyLock::new(|| {
    let events = pintle_api::kinds::by_resource("", "v1", "events");
    events.and_then(|kind| keys::slot(kind)).expect("invariant: Events are stored")
});

#[derive(Default)]
pub struct Cache {
    /// Decrypts stored values before they enter the cache.
    pub(crate) encryption: Encryption,
    state: RwLock<State>,
    backlogs: Mutex<Backlogs>,
    pending: Pending,
    /// True if some objects cannot be decrypted on this server.
    hides: AtomicBool,
    unreadable: unreadable::Unreadable,
    /// The revision of `state`; 0 while it is being filled.
    revision: tokio::sync::watch::Sender<i64>,
    events: tokio::sync::watch::Sender<EventsFill>,
}

/// Whether the cache holds the Events, which are [`deferred`] in a large cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EventsFill {
    Deferred,
    /// Still missing, and a request has waited for them.
    Requested,
    #[default]
    Done,
}

/// Objects of one revision.
pub struct Snapshot {
    pub revision: i64,
    pub objects: Vec<Arc<Object>>,
}

/// The cache did not reach the requested revision in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("revision {asked} not reached, cache is at {current}")]
pub struct Behind {
    pub asked: i64,
    pub current: i64,
}

impl Cache {
    pub fn new(encryption: Encryption) -> Self {
        Self { encryption, ..Self::default() }
    }

    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// False until the first fill is complete.
    pub fn is_ready(&self) -> bool {
        self.revision() > 0
    }

    /// Waits, without a timeout, until the first fill is complete.
    pub(crate) async fn wait_until_ready(&self) {
        let mut revision = self.revision.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = revision.wait_for(|at| *at > 0).await;
    }

    /// The number of tasks that wait for a revision.
    #[cfg(test)]
    pub(crate) fn revision_waiters(&self) -> usize {
        self.revision.receiver_count()
    }

    /// Waits until the cache holds everything up to `revision`.
    ///
    /// # Errors
    /// [`Behind`] after `limit`.
    pub async fn wait(&self, revision: i64, limit: Duration) -> Result<i64, Behind> {
        let wanted = revision.max(1);
        let mut watch = self.revision.subscribe();
        let reached = pintle_base::clock::timeout(limit, watch.wait_for(|at| *at >= wanted)).await;
        match reached {
            Ok(Ok(at)) => Ok(*at),
            _ => Err(Behind { asked: revision, current: self.revision() }),
        }
    }

    /// False while the objects of `kind` are missing from a cache that is otherwise ready.
    pub(crate) fn is_kind_loaded(&self, kind: &Kind) -> bool {
        keys::slot(kind) != Some(*EVENTS) || *self.events.borrow() == EventsFill::Done
    }

    /// Starts to fill `kind` if it is missing, and waits for that. Returns false if it is still missing after `limit`.
    pub(crate) async fn wait_for_kind(&self, kind: &Kind, limit: Duration) -> bool {
        if self.is_kind_loaded(kind) {
            return true;
        }
        self.events.send_if_modified(|fill| {
            let is_first = *fill == EventsFill::Deferred;
            if is_first {
                *fill = EventsFill::Requested;
            }
            is_first
        });
        let mut fill = self.events.subscribe();
        pintle_base::clock::timeout(limit, fill.wait_for(|fill| *fill == EventsFill::Done)).await.is_ok()
    }

    /// Announces that `draft` is about to be written to the store's `key`. `None` if no feed would collect it.
    pub(crate) fn announce(&self, key: Bytes, draft: &Arc<Draft>) -> Option<PendingWrite<'_>> {
        self.is_ready().then(|| self.pending.add(key, draft))
    }

    /// Returns the cached object, which may be stale.
    pub fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let slot = keys::slot(kind)?;
        self.state.read().kind(slot)?.objects.get(keys::local_key(namespace, name).as_str()).cloned()
    }

    /// Returns the cached objects of `namespace` (of all, if empty) in key order. They may be stale.
    pub fn list(&self, kind: &Kind, namespace: &str) -> Vec<Arc<Object>> {
        let interest = if namespace.is_empty() { Interest::All } else { Interest::Namespace(namespace.into()) };
        self.snapshot(kind, &interest, None).map(|snapshot| snapshot.objects).unwrap_or_default()
    }

    /// Returns a counter that changes with every event of the kind, to invalidate derived indexes.
    pub fn version(&self, kind: &Kind) -> u64 {
        let Some(slot) = keys::slot(kind) else { return 0 };
        self.state.read().kind(slot).map_or(0, |kind| kind.version)
    }

    /// Objects of `interest` after local key `after`. `None` for a kind that is not stored.
    pub fn snapshot(&self, kind: &Kind, interest: &Interest, after: Option<&str>) -> Option<Snapshot> {
        let slot = keys::slot(kind)?;
        let state = self.state.read();
        let objects = state.kind(slot).map(|kind| kind.objects(interest, after)).unwrap_or_default();
        Some(Snapshot { revision: state.revision, objects })
    }

    /// The first `most` objects of `part` as they were at `revision`; `None` if the recent events do not reach back to
    /// it.
    pub fn objects_at(&self, kind: &Kind, part: &Part<'_>, revision: i64, most: usize) -> Option<Vec<Arc<Object>>> {
        self.at(kind, revision, |kind| kind.objects_at(part, revision, most))
    }

    /// Counts the objects of `part` at `revision`; `None` if the recent events do not reach back to it.
    pub fn count_at(&self, kind: &Kind, part: &Part<'_>, revision: i64) -> Option<usize> {
        self.at(kind, revision, |kind| kind.count_at(part, revision))
    }

    /// A revision since which the kind has not changed; that of its last change, if this server has seen one.
    pub fn changed_at(&self, kind: &Kind) -> Option<i64> {
        self.at(kind, 0, |kind| Some(kind.changed_at()))
    }

    fn at<T>(&self, kind: &Kind, revision: i64, read: impl FnOnce(&KindState) -> Option<T>) -> Option<T> {
        let state = self.state.read();
        read(state.kind(keys::slot(kind)?).filter(|_| revision <= state.revision)?)
    }

    /// Number of cached objects of a kind.
    pub fn count(&self, kind: &Kind) -> usize {
        keys::slot(kind).and_then(|slot| self.state.read().kind(slot).map(|kind| kind.objects.len())).unwrap_or(0)
    }

    /// Returns an object in `interest` that is stored but cannot be decrypted. Call this after a read, so that such an
    /// object is not mistaken for absent.
    pub fn sealed(&self, kind: &Kind, interest: &Interest) -> Option<Arc<Sealed>> {
        if !self.hides.load(Ordering::Acquire) {
            return None;
        }
        self.state.read().kind(keys::slot(kind)?)?.sealed(interest)
    }

    /// The store's keys whose values do not decode, or cannot be decrypted here.
    pub(crate) fn unreadable_keys(&self) -> Vec<String> {
        let undecryptable = self.all_sealed().1.into_iter().map(|sealed| sealed.key.to_string());
        self.unreadable(|_| true).into_iter().map(|object| object.store_key).chain(undecryptable).collect()
    }

    /// The wanted objects among those whose stored values do not decode. The cache holds the last readable version of
    /// such an object, if it has seen one.
    pub(crate) fn unreadable(&self, is_wanted: impl Fn(&UnreadableObject) -> bool) -> Vec<UnreadableObject> {
        self.unreadable.select(is_wanted)
    }

    /// As [`Cache::unreadable`], for a part of one kind.
    pub(crate) fn unreadable_in(&self, kind: &Kind, interest: &Interest) -> Vec<UnreadableObject> {
        let slot = keys::slot(kind);
        self.unreadable(|object| Some(object.slot) == slot && object.is_in(interest))
    }

    /// The objects that may be in `interest`, and of which the cache has no readable version.
    pub(crate) fn omitted(&self, kind: &Kind, interest: &Interest) -> Vec<UnreadableObject> {
        let interest = if matches!(interest, Interest::Node(_)) { &Interest::All } else { interest };
        // A deletion changes both the state and the unreadable objects under this lock.
        let state = self.state.read();
        let mut objects = self.unreadable_in(kind, interest);
        objects.retain(|object| {
            let key = keys::local_key(&object.namespace, &object.name);
            state.kind(object.slot).and_then(|kind| kind.objects.get(key.as_str())).is_none()
        });
        objects
    }

    /// Whether every stored object of `kind` can be decrypted and decoded, so that one missing here does not exist.
    pub(crate) fn is_fully_readable(&self, kind: &Kind) -> bool {
        self.unreadable_in(kind, &Interest::All).is_empty() && self.sealed(kind, &Interest::All).is_none()
    }

    /// Returns an undecryptable object that governs other writes: a Namespace, ResourceQuota, LimitRange, admission
    /// configuration or CRD.
    pub fn sealed_rule(&self) -> Option<Arc<Sealed>> {
        if !self.hides.load(Ordering::Acquire) {
            return None;
        }
        let rules = |sealed: &&Arc<Sealed>| match keys::resource(sealed.key.as_bytes()) {
            Some(("", resource)) => matches!(resource, "namespaces" | "resourcequotas" | "limitranges"),
            Some((group, _)) => matches!(group, "admissionregistration.k8s.io" | "apiextensions.k8s.io"),
            None => false,
        };
        self.state.read().sealed().find(rules).cloned()
    }

    /// A watcher of everything after `revision`.
    ///
    /// # Errors
    /// [`TooOld`] if the events since then are no longer kept.
    pub fn watch_after(self: &Arc<Self>, slot: Slot, interest: Interest, revision: i64) -> Result<Watcher, TooOld> {
        let mut state = self.state.write();
        let current = state.revision;
        let Some(kind) = state.kind_mut(slot) else { return Err(TooOld { oldest: current }) };
        let queue = Queue::starting_with(kind.since(revision, &interest)?);
        kind.register(interest.clone(), Arc::clone(&queue));
        Ok(self.watcher(queue, slot, interest))
    }

    /// Returns the current objects and a watcher of all later events, under one lock so that no event falls between
    /// them.
    pub fn watch_from_now(self: &Arc<Self>, slot: Slot, interest: Interest) -> (Snapshot, Watcher) {
        let mut state = self.state.write();
        let revision = state.revision;
        let queue = Queue::starting_with(Vec::new());
        let mut objects = Vec::new();
        match state.kind_mut(slot) {
            Some(kind) => {
                objects = kind.objects(&interest, None);
                kind.register(interest.clone(), Arc::clone(&queue));
            }
            None => queue.end(),
        }
        (Snapshot { revision, objects }, self.watcher(queue, slot, interest))
    }

    fn watcher(self: &Arc<Self>, queue: Arc<Queue>, slot: Slot, interest: Interest) -> Watcher {
        self.backlogs.lock().add(&queue);
        Watcher { queue, cache: Arc::downgrade(self), slot, interest }
    }

    /// Creates a cache that holds `objects` and has no feed.
    #[cfg(test)]
    pub(crate) fn stuck(revision: i64, objects: Vec<Arc<Object>>) -> Arc<Self> {
        let cache = Self::default();
        cache.replace(State::filled(revision, objects));
        cache.publish(revision);
        Arc::new(cache)
    }

    /// Applies a write to such a cache.
    #[cfg(test)]
    pub(crate) fn hear(&self, kind: &Kind, key: &str, revision: i64, tree: serde_json::Value) {
        let Some(slot) = keys::slot(kind) else { return };
        let object = Ok(Object::from_tree(slot, key, revision, tree).ok().map(Arc::new));
        self.apply(revision, vec![Input { slot, key: key.into(), revision, object }]);
        self.publish(revision);
    }

    fn unregister(&self, slot: Slot, interest: &Interest, queue: &Arc<Queue>) {
        self.backlogs.lock().remove(queue);
        if let Some(kind) = self.state.write().kind_mut(slot) {
            kind.unregister(interest, queue);
        }
    }

    fn replace(&self, mut state: State) {
        self.pending.clear();
        let mut current = self.state.write();
        self.hides.store(state.sealed().next().is_some(), Ordering::Release);
        current.end_watchers();
        self.events.send_replace(if state.kind(*EVENTS).is_some() { EventsFill::Done } else { EventsFill::Deferred });
        std::mem::swap(&mut *current, &mut state);
        self.unreadable.remove_resolved();
    }

    fn install_events(&self, events: State) {
        let mut state = self.state.write();
        state.adopt(events);
        self.unreadable.remove_resolved();
        self.hides.store(state.sealed().next().is_some(), Ordering::Release);
        self.events.send_replace(EventsFill::Done);
    }

    fn apply(&self, revision: i64, inputs: Vec<Input>) {
        let objects = inputs.iter().filter_map(|input| input.object.as_ref().ok()?.as_ref());
        self.backlogs.lock().count(objects.map(|object| object.size()).sum());
        let mut state = self.state.write();
        if inputs.iter().any(|input| input.object.is_err()) {
            self.hides.store(true, Ordering::Release);
        }
        state.apply(revision, inputs);
        self.unreadable.remove_resolved();
    }

    /// Returns the current revision and all objects that cannot be decrypted.
    fn all_sealed(&self) -> (i64, Vec<Arc<Sealed>>) {
        if !self.hides.load(Ordering::Acquire) {
            return (0, Vec::new());
        }
        let state = self.state.read();
        (state.revision, state.sealed().cloned().collect())
    }

    /// Inserts objects that have become decryptable.
    fn reveal(&self, objects: Vec<Arc<Object>>) {
        let mut state = self.state.write();
        objects.into_iter().for_each(|object| state.reveal(object));
        self.hides.store(state.sealed().next().is_some(), Ordering::Release);
    }

    /// Drops one batch of old events. Returns false if more remain.
    fn age(&self) -> bool {
        self.state.write().age(limits::AGED_AT_ONCE)
    }

    fn publish(&self, revision: i64) {
        self.revision.send_if_modified(|at| {
            let moved = *at != revision;
            *at = revision;
            moved
        });
    }

    fn invalidate(&self) {
        self.publish(0);
        self.state.write().end_watchers();
    }
}
