//! Shared reflectors (client-go's shared informers): one list and watch per kind and process. Each object is decoded
//! once and handed out as an `Arc`.
//!
//! Flow: API server → `source` → `feed` → `sink` → [`SharedReflector`] → event handlers → work queues.
//!
//! Always holds: handlers see each object's changes in the order in which the server sent them, starting with `Added`,
//! and a change is in the cache before a handler sees it. A broken watch resumes at its last resource version. The kind
//! is relisted only if that version is compacted or predates a restore from a backup. Seeded objects are visible but do
//! not make the cache ready, and the first complete list replaces them. An object that does not decode, or on which a
//! handler panics, is put in `quarantine`; other objects and handlers are not affected.

mod feed;
mod index;
mod pod_views;
mod quarantine;
mod registry;
mod sink;
mod source;
mod trim;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Bound;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use kube::Resource;
use parking_lot::{Mutex, RwLock};
use pintle_base::task;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

pub use index::Index;
use index::IndexMaps;
use quarantine::Quarantine;
#[doc(hidden)]
pub use quarantine::Quarantined;
#[doc(hidden)]
pub use registry::CacheSync;
pub use registry::Reflectors;
pub use source::Selection;
use source::Source;

use crate::object::{Key, reference, resource_version};

/// A kind that can be reflected.
pub trait Reflected: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static {}
impl<K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static> Reflected for K {}

/// A change of one object.
#[derive(Clone, Debug)]
pub enum ObjectEvent<K> {
    Added(Arc<K>),
    Updated { old: Arc<K>, new: Arc<K> },
    Deleted(Arc<K>),
}

impl<K> ObjectEvent<K> {
    /// The object after the change, or as it was last seen if it is gone.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Added(object) | Self::Deleted(object) | Self::Updated { new: object, .. } => object,
        }
    }

    pub fn is_deleted(&self) -> bool {
        matches!(self, Self::Deleted(_))
    }
}

type Handler<K> = Box<dyn Fn(&ObjectEvent<K>) + Send + Sync>;

/// An informer: a cache of the objects of one kind, kept up to date by a watch. Cheap to clone; clones share the cache.
#[doc(alias = "informer")]
pub struct SharedReflector<K> {
    inner: Arc<Inner<K>>,
    /// This is the handle through which a feed changes the cache.
    is_feed: bool,
}

impl<K> Clone for SharedReflector<K> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), is_feed: self.is_feed }
    }
}

struct Inner<K> {
    objects: RwLock<BTreeMap<Key, Arc<K>>>,
    /// Held while handlers run, so that a new handler's replay and the feed do not interleave.
    handlers: Mutex<Vec<Handler<K>>>,
    /// Gets the changes that do not come from a feed.
    forward: OnceLock<pod_views::Forward<K>>,
    progress: watch::Sender<Progress>,
    /// The index of [`Index::by_controller`], shared by all its users.
    by_controller: OnceLock<Arc<RwLock<IndexMaps>>>,
    /// Objects whose latest state does not decode. `objects` keeps the last one that did, if any.
    undecodable: Quarantine,
    /// Objects on whose latest event a handler panicked.
    unhandled: Quarantine,
}

/// Sync state of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    synced: bool,
    /// The last complete list did not come from a feed.
    is_replaced_directly: bool,
    /// The cache was seeded with objects from an earlier process.
    seeded: bool,
    /// The highest resource version seen on an object since the last complete list, and in it.
    version: u64,
    /// The resource version of the last complete list itself, or 0 if it is unknown.
    listed_at: u64,
    /// The store was restored from a backup, so earlier resource versions cannot be compared with those of the next
    /// list.
    renumbered: bool,
    /// Counts changes of the cache.
    changes: u64,
}

impl<K: Reflected> SharedReflector<K> {
    /// Starts reflecting what `selection` names; the feed ends with `group`.
    pub fn start(client: kube::Client, selection: Selection, group: &task::Group) -> Self {
        let reflector = Self::detached();
        reflector.follow(client, selection, group);
        reflector
    }

    /// Starts a feed for a cache made by [`detached`](Self::detached); it ends with `group`.
    pub fn follow(&self, client: kube::Client, selection: Selection, group: &task::Group) {
        self.follow_trimmed(client, selection, trim::managers, group);
    }

    fn follow_trimmed(&self, client: kube::Client, selection: Selection, trim: fn(&mut K), group: &task::Group) {
        let reflector = self.clone();
        let feed = feed::run(Source::of::<K>(client, selection), Box::new(move || sink::of(reflector.clone(), trim)));
        group.spawn_until_stopped("reflector", feed);
    }

    /// A cache that nothing feeds but [`replace`](Self::replace), [`apply`](Self::apply) and [`remove`](Self::remove).
    pub fn detached() -> Self {
        Self::counting_in(&Arc::default())
    }

    /// A detached cache that adds the number of its quarantined objects to `quarantined`.
    fn counting_in(quarantined: &Arc<AtomicUsize>) -> Self {
        let inner = Inner {
            objects: RwLock::default(),
            handlers: Mutex::default(),
            forward: OnceLock::new(),
            progress: watch::channel(Progress::default()).0,
            by_controller: OnceLock::new(),
            undecodable: Quarantine::new(quarantined),
            unhandled: Quarantine::new(quarantined),
        };
        Self { inner: Arc::new(inner), is_feed: false }
    }

    pub fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.inner.objects.read().get(key).cloned()
    }

    /// All objects, ordered by namespace and name.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.inner.objects.read().values().cloned().collect()
    }

    /// The keys of all objects, in order.
    pub fn keys(&self) -> Vec<Key> {
        self.inner.objects.read().keys().cloned().collect()
    }

    /// The objects of `namespace`, ordered by name.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        let from = Key::new(namespace, "");
        let objects = self.inner.objects.read();
        let rest = objects.range((Bound::Included(&from), Bound::Unbounded));
        rest.take_while(|(key, _)| key.namespace == namespace).map(|(_, object)| Arc::clone(object)).collect()
    }

    /// The first object after `key`, and the last one up to and including it.
    fn neighbours(&self, key: &Key) -> [Option<Arc<K>>; 2] {
        let objects = self.inner.objects.read();
        let after = objects.range((Bound::Excluded(key), Bound::Unbounded)).next();
        let up_to = objects.range((Bound::Unbounded, Bound::Included(key))).next_back();
        [after, up_to].map(|entry| entry.map(|(_, object)| Arc::clone(object)))
    }

    /// Internal. The objects that exist, but that the cache or its indexes may lack. Check them before acting on the
    /// absence of an object.
    #[doc(hidden)]
    pub fn quarantined(&self) -> Vec<Arc<Quarantined>> {
        [self.inner.undecodable.list(), self.inner.unhandled.list()].concat()
    }

    pub fn len(&self) -> usize {
        self.inner.objects.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// True once the first complete list is in the cache.
    pub fn is_ready(&self) -> bool {
        self.inner.progress.borrow().synced
    }

    /// Resolves once the first complete list is in the cache.
    pub async fn ready(&self) {
        self.changes().wait_for(&|progress| progress.synced).await;
    }

    /// Resolves once the cache is at least as new as a consistent list through `client` that starts now.
    ///
    /// Only for a reflector of all objects of its kind.
    pub async fn catch_up(&self, client: kube::Client) {
        feed::catch_up(Source::of::<K>(client, Selection::all()), self).await;
    }

    /// True once the cache has usable content: a complete list, or seeded objects.
    pub fn is_known(&self) -> bool {
        let progress = self.inner.progress.borrow();
        progress.synced || progress.seeded
    }

    /// Resolves once the cache [is known](Self::is_known).
    pub async fn known(&self) {
        self.changes().wait_for(&|progress| progress.synced || progress.seeded).await;
    }

    /// A receiver that changes with every change of the cache.
    pub fn changes(&self) -> Changes {
        Changes(self.inner.progress.subscribe())
    }

    /// Calls `handler` for every object there is now, as added, and then for every change.
    ///
    /// It runs inside the feed: it must be quick, must not block, and must not register handlers on the same reflector.
    pub fn on_event(&self, handler: impl Fn(&ObjectEvent<K>) + Send + Sync + 'static) {
        self.add_handler(Box::new(handler));
    }

    fn add_handler(&self, handler: Handler<K>) {
        let mut handlers = self.inner.handlers.lock();
        for object in self.list() {
            self.notify(&handler, &ObjectEvent::Added(object), false);
        }
        handlers.push(handler);
    }

    fn forward(&self) -> Option<&pod_views::Forward<K>> {
        self.inner.forward.get().filter(|_| !self.is_feed)
    }

    fn dispatch(&self, handlers: &[Handler<K>], events: &[ObjectEvent<K>]) {
        let on_direct_change = self.forward().map(|forward| &forward.on_event);
        for event in events {
            let metadata = event.object().meta();
            let failed_before = self.inner.unhandled.contains(metadata);
            let mut is_handled = true;
            for handler in handlers.iter().chain(on_direct_change) {
                is_handled &= self.notify(handler, event, failed_before);
            }

            if (is_handled || event.is_deleted()) && self.inner.unhandled.contains(metadata) {
                self.inner.unhandled.remove(&Key::of(metadata));
            }
        }
    }

    /// Calls `handler`. If it panics, quarantines the object and returns false.
    fn notify(&self, handler: &Handler<K>, event: &ObjectEvent<K>, failed_before: bool) -> bool {
        let Err(panic) = task::catch(|| handler(event)) else { return true };

        // The update that corrects an object still carries the state that the handler cannot take.
        if failed_before && let ObjectEvent::Updated { new, .. } = event {
            return self.notify(handler, &ObjectEvent::Added(Arc::clone(new)), false);
        }

        let object: &K = event.object();
        self.inner.unhandled.insert(Quarantined::panicked(&reference(object), object.meta(), &panic));
        false
    }

    /// Replaces the content with `objects`, and notifies the handlers of the differences.
    pub fn replace(&self, objects: Vec<K>) {
        let handlers = self.inner.handlers.lock();
        // Not `collect`, whose sort would be compiled for every kind. Lists arrive in this order anyway.
        let mut fresh = BTreeMap::new();
        for object in objects {
            fresh.insert(Key::of(object.meta()), Arc::new(object));
        }
        let version = fresh.values().map(|object| resource_version(object.meta())).max().unwrap_or(0);
        let renumbered = self.inner.progress.borrow().renumbered;
        let before = std::mem::replace(&mut *self.inner.objects.write(), fresh.clone());
        let gone = before.iter().filter(|(key, _)| !fresh.contains_key(*key));
        let mut events: Vec<_> = gone.map(|(_, object)| ObjectEvent::Deleted(Arc::clone(object))).collect();
        for (key, object) in &fresh {
            events.extend(match before.get(key) {
                None => vec![ObjectEvent::Added(Arc::clone(object))],
                Some(old) if old.meta().uid != object.meta().uid => {
                    vec![ObjectEvent::Deleted(Arc::clone(old)), ObjectEvent::Added(Arc::clone(object))]
                }
                Some(old) if !renumbered && old.meta().resource_version == object.meta().resource_version => Vec::new(),
                Some(old) => vec![ObjectEvent::Updated { old: Arc::clone(old), new: Arc::clone(object) }],
            });
        }
        self.dispatch(&handlers, &events);
        self.inner.progress.send_modify(|progress| {
            (progress.synced, progress.version, progress.listed_at, progress.renumbered) = (true, version, 0, false);
            progress.is_replaced_directly = !self.is_feed;
            progress.changes += 1;
        });
        if let Some(forward) = self.forward() {
            (forward.mark_complete)();
        }
    }

    /// Records the resource version of the list that has just replaced the content.
    fn set_listed_at(&self, version: u64) {
        self.inner.progress.send_modify(|progress| progress.listed_at = version);
    }

    /// Records that the next complete list comes from a store whose resource versions have restarted.
    fn renumber(&self) {
        self.inner.progress.send_modify(|progress| progress.renumbered = true);
    }

    /// Fills the cache with unconfirmed objects from an earlier run. Does nothing once a complete list has arrived.
    pub fn seed(&self, objects: Vec<K>) {
        let handlers = self.inner.handlers.lock();
        if self.is_ready() {
            return;
        }
        let mut events = Vec::new();
        for object in objects {
            let (key, object) = (Key::of(object.meta()), Arc::new(object));
            if self.inner.objects.write().insert(key, Arc::clone(&object)).is_none() {
                events.push(ObjectEvent::Added(object));
            }
        }
        self.dispatch(&handlers, &events);
        self.inner.progress.send_modify(|progress| {
            progress.seeded = true;
            progress.changes += 1;
        });
    }

    /// Puts `object` into the cache in place of its older state.
    pub fn apply(&self, object: K) {
        let handlers = self.inner.handlers.lock();
        let (key, version) = (Key::of(object.meta()), resource_version(object.meta()));
        let new = Arc::new(object);
        let old = self.inner.objects.write().insert(key, Arc::clone(&new));
        let events = match old {
            None => vec![ObjectEvent::Added(new)],
            Some(old) if old.meta().uid != new.meta().uid => vec![ObjectEvent::Deleted(old), ObjectEvent::Added(new)],
            Some(old) => vec![ObjectEvent::Updated { old, new }],
        };
        self.dispatch(&handlers, &events);
        self.inner.advance(version);
    }

    /// Takes `object`, in its last state, out of the cache.
    pub fn remove(&self, object: K) {
        let handlers = self.inner.handlers.lock();
        let version = resource_version(object.meta());
        if self.inner.objects.write().remove(&Key::of(object.meta())).is_some() {
            self.dispatch(&handlers, &[ObjectEvent::Deleted(Arc::new(object))]);
        }
        self.inner.advance(version);
    }

    /// True once the cache holds everything of `listed` (keys and versions of a consistent list at `version`) and
    /// nothing older that the list did not have any more. A list omits the objects that the server cannot read.
    fn covers(&self, listed: &BTreeMap<Key, u64>, version: u64) -> bool {
        let newest = listed.values().copied().max().unwrap_or(0);
        let objects = self.inner.objects.read();
        (self.inner.progress.borrow().version >= newest || listed.iter().all(|(key, at)| holds(&objects, key, *at)))
            && objects.iter().all(|(key, object)| {
                listed.contains_key(key)
                    || resource_version(object.meta()) > version
                    || self.inner.undecodable.contains(object.meta())
            })
    }
}

fn holds<K: Reflected>(objects: &BTreeMap<Key, Arc<K>>, key: &Key, version: u64) -> bool {
    objects.get(key).is_some_and(|object| resource_version(object.meta()) >= version)
}

impl<K> Inner<K> {
    fn advance(&self, version: u64) {
        self.progress.send_modify(|progress| {
            progress.version = progress.version.max(version);
            progress.changes += 1;
        });
    }
}

/// Signals changes of a cache. Several changes may be coalesced into one.
pub struct Changes(watch::Receiver<Progress>);

impl Changes {
    /// Resolves after the next change; never, once the reflector is gone.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves once the cache has seen a change or a list at `version` or later.
    async fn reach(self, version: u64) {
        self.wait_for(&|now| now.synced && !now.renumbered && now.version.max(now.listed_at) >= version).await;
    }

    async fn wait_for(mut self, condition: &(dyn Fn(&Progress) -> bool + Sync)) {
        // Callers hold the reflector, and with it the sender: this cannot fail.
        let _ = self.0.wait_for(condition).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn map(name: &str, uid: &str, version: u64) -> ConfigMap {
        let metadata = ObjectMeta {
            name: Some(name.into()),
            namespace: Some("ns".into()),
            uid: Some(uid.into()),
            resource_version: Some(version.to_string()),
            ..ObjectMeta::default()
        };
        ConfigMap { metadata, ..ConfigMap::default() }
    }

    fn logged(reflector: &SharedReflector<ConfigMap>) -> Arc<Mutex<Vec<String>>> {
        let log = Arc::new(Mutex::new(Vec::new()));
        let lines = Arc::clone(&log);
        reflector.on_event(move |event| {
            let meta = &event.object().metadata;
            let what = match event {
                ObjectEvent::Added(_) => "+",
                ObjectEvent::Updated { .. } => "~",
                ObjectEvent::Deleted(_) => "-",
            };
            lines.lock().push(format!("{what}{}@{}", Key::of(meta), resource_version(meta)));
        });
        log
    }

    #[test]
    fn a_late_handler_sees_what_is_there_and_then_changes() {
        let reflector = SharedReflector::detached();
        reflector.replace(vec![map("a", "1", 1), map("b", "2", 2)]);
        let log = logged(&reflector);
        reflector.apply(map("a", "1", 3));
        reflector.apply(map("c", "3", 4));
        reflector.remove(map("b", "2", 5));
        assert_eq!(*log.lock(), ["+ns/a@1", "+ns/b@2", "~ns/a@3", "+ns/c@4", "-ns/b@5"]);
        assert_eq!(reflector.keys(), [Key::new("ns", "a"), Key::new("ns", "c")]);
    }

    #[test]
    fn a_relist_tells_only_differences_and_a_new_uid_is_another_object() {
        let reflector = SharedReflector::detached();
        reflector.replace(vec![map("a", "1", 1), map("b", "2", 2), map("c", "3", 3)]);
        let log = logged(&reflector);
        log.lock().clear();
        reflector.replace(vec![map("a", "1", 1), map("b", "9", 7), map("d", "4", 8)]);
        assert_eq!(*log.lock(), ["-ns/c@3", "-ns/b@2", "+ns/b@7", "+ns/d@8"]);
    }

    #[test]
    fn after_a_restore_every_object_is_reported_and_old_versions_count_no_more() {
        let reflector = SharedReflector::detached();
        reflector.replace(vec![map("a", "1", 1), map("b", "2", 90)]);
        let log = logged(&reflector);
        log.lock().clear();
        reflector.renumber();
        reflector.replace(vec![map("a", "1", 1), map("b", "2", 7)]);
        assert_eq!(*log.lock(), ["~ns/a@1", "~ns/b@7"], "a may have another content at the same version");
        let listed = [(Key::new("ns", "c"), 20)].into();
        assert!(!reflector.covers(&listed, 20), "c is not seen yet");
    }

    #[test]
    fn a_cache_covers_a_list_when_nothing_of_it_is_missing_or_too_much() {
        let reflector = SharedReflector::detached();
        reflector.replace(vec![map("a", "1", 3), map("b", "2", 5)]);
        let listed = |keys: &[(&str, u64)]| keys.iter().map(|(name, at)| (Key::new("ns", *name), *at)).collect();
        assert!(reflector.covers(&listed(&[("a", 3), ("b", 5)]), 9));
        assert!(!reflector.covers(&listed(&[("a", 3), ("b", 5), ("c", 7)]), 9), "c is not seen yet");
        assert!(!reflector.covers(&listed(&[("a", 3)]), 9), "b was deleted before 9");
        assert!(reflector.covers(&listed(&[("a", 3)]), 4), "b is newer than the list");
    }

    #[tokio::test]
    async fn a_seed_is_shown_unconfirmed_and_corrected_by_the_first_list() {
        let reflector = SharedReflector::detached();
        let log = logged(&reflector);
        assert!(!reflector.is_known());
        reflector.seed(vec![map("a", "1", 1), map("b", "2", 2)]);
        reflector.known().await;
        assert!(!reflector.is_ready(), "nobody has confirmed it");
        reflector.replace(vec![map("a", "1", 1), map("c", "3", 3)]);
        assert!(reflector.is_ready());
        reflector.seed(vec![map("z", "9", 9)]);
        assert_eq!(*log.lock(), ["+ns/a@1", "+ns/b@2", "-ns/b@2", "+ns/c@3"], "a late seed is ignored");
    }

    #[tokio::test]
    async fn ready_waits_for_the_first_complete_list() {
        let reflector = SharedReflector::detached();
        reflector.apply(map("a", "1", 1));
        assert!(!reflector.is_ready());
        reflector.replace(vec![map("a", "1", 1)]);
        reflector.ready().await;
    }

    #[test]
    fn a_panicking_handler_quarantines_the_object_until_it_is_corrected_or_deleted() {
        let reflector = SharedReflector::detached();
        reflector.replace(vec![map("replayed", "1", 13)]);
        reflector.on_event(|event: &ObjectEvent<ConfigMap>| {
            if let ObjectEvent::Updated { old, .. } = event {
                assert_ne!(resource_version(&old.metadata), 13, "planted");
            }
            assert_ne!(resource_version(&event.object().metadata), 13, "planted");
        });
        let log = logged(&reflector);
        let quarantined = || reflector.quarantined().iter().map(|one| one.key.name.clone()).collect::<Vec<_>>();
        let is_reported = || crate::failures::current().contains(&"ConfigMap ns/watched (event-handler)".to_owned());

        reflector.apply(map("watched", "2", 13));
        reflector.apply(map("good", "3", 14));
        assert_eq!(*log.lock(), ["+ns/replayed@13", "+ns/watched@13", "+ns/good@14"]);
        assert_eq!(quarantined(), ["replayed", "watched"]);
        assert!(is_reported());

        reflector.apply(map("watched", "2", 15));
        reflector.remove(map("replayed", "1", 13));
        assert!(quarantined().is_empty());
        assert!(!is_reported());
    }
}
