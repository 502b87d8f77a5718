//! The state of the watch cache: all objects at one revision, a ring buffer of recent events per kind, and the
//! registered watchers. It does no I/O.
//!
//! The ring lets a watch resume, and a paginated list continue, without reading the store.
//!
//! Invariants, under the owner's lock: `kinds` equals the store's content at `revision`, minus writes that do not
//! decode and a deferred kind. Each ring holds every event of its kind after `floor`, in revision order (I8).

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::by_key::ByKey;
use super::object::Object;
use super::watcher::Queue;
use crate::limits;
use crate::storage::encryption::Sealed;
use crate::storage::keys::{self, Slot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Modified,
    Deleted,
}

/// One change of one object. Shared by all watchers.
#[derive(Debug)]
pub struct Event {
    pub change: Change,
    pub revision: i64,
    /// The new version; for a deletion the last one, at the revision of the deletion.
    pub object: Arc<Object>,
    /// The previous version, if any.
    pub previous: Option<Arc<Object>>,
}

impl Event {
    /// Bytes of object text that the event keeps alive.
    pub fn size(&self) -> usize {
        self.object.size() + self.previous.as_ref().map_or(0, |previous| previous.size())
    }
}

/// The index key of a watcher. Events are dispatched by it, so unrelated events cost the watcher nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Interest {
    All,
    Namespace(Box<str>),
    /// One object, by local key.
    Object(Box<str>),
    /// Objects whose `spec.nodeName` is, or was, this.
    Node(Box<str>),
}

impl Interest {
    fn covers(&self, event: &Event) -> bool {
        match self {
            Self::All => true,
            Self::Namespace(namespace) => event.object.namespace() == &**namespace,
            Self::Object(key) => event.object.key == *key,
            Self::Node(node) => nodes_of(event).any(|n| n == &**node),
        }
    }
}

/// The objects of an interest whose local keys follow `after`.
#[derive(Debug)]
pub struct Part<'a> {
    pub interest: &'a Interest,
    pub after: Option<&'a str>,
}

impl Part<'_> {
    fn holds(&self, object: &Object) -> bool {
        self.after.is_none_or(|after| &*object.key > after)
            && match self.interest {
                Interest::All => true,
                Interest::Namespace(namespace) => object.namespace() == &**namespace,
                Interest::Object(key) => object.key == *key,
                Interest::Node(node) => object.node() == Some(node),
            }
    }
}

fn nodes_of(event: &Event) -> impl Iterator<Item = &str> {
    let new = event.object.node();
    let old = event.previous.as_ref().and_then(|o| o.node()).filter(|old| Some(*old) != new);
    new.into_iter().chain(old)
}

/// One decoded store event. `object` is `None` for a deletion, and an error if the value cannot be decrypted.
pub struct Input {
    pub slot: Slot,
    pub key: Box<str>,
    pub revision: i64,
    pub object: Result<Option<Arc<Object>>, Sealed>,
}

#[derive(Default)]
pub(super) struct KindState {
    pub objects: ByKey,
    /// Stored objects that cannot be decrypted. A read that would include one fails, because a controller would take an
    /// incomplete list as a deletion.
    sealed: BTreeMap<Box<str>, Arc<Sealed>>,
    by_node: HashMap<Box<str>, BTreeSet<Box<str>>>,
    /// The revision of each node's last event. Nodes that are not listed have had none after `nodes_floor`.
    node_changed: HashMap<Box<str>, i64>,
    nodes_floor: i64,
    ring: VecDeque<Arc<Event>>,
    ring_bytes: usize,
    /// Events up to and including this revision are not in the ring.
    floor: i64,
    watchers: HashMap<Interest, Vec<Arc<Queue>>>,
    /// Changes with every event and every fill, and never returns to an earlier value.
    pub version: u64,
}

#[derive(Default)]
pub(super) struct State {
    pub revision: i64,
    /// `revision` at the end of the last round of [`State::age`].
    aged: i64,
    kinds: Vec<KindState>,
    /// A built-in kind whose objects have not been read yet. It counts as unknown, not as empty.
    deferred: Option<Slot>,
    /// Custom resource collections that have objects, recent events or watchers.
    custom: HashMap<Slot, KindState>,
    /// No collection missing in `custom` has changed after this revision.
    custom_floor: i64,
}

/// The watch needs events that have left the ring. `oldest` is the oldest revision that it could start after.
#[derive(Debug, PartialEq, Eq)]
pub struct TooOld {
    pub oldest: i64,
}

/// Counts cache fills and new collections across the process.
static FILLS: AtomicU64 = AtomicU64::new(0);

fn first_version() -> u64 {
    (FILLS.fetch_add(1, Ordering::Relaxed) + 1) << 32
}

impl State {
    /// Creates a state from the objects of one revision. The watchers of any previous state must have been ended.
    pub fn filled(revision: i64, objects: Vec<Arc<Object>>) -> Self {
        let mut state = Self { revision, aged: revision, custom_floor: revision, ..Self::default() };
        state.kinds.resize_with(keys::slots(), KindState::default);
        // No two fills share versions, so an index derived from an older state is never mistaken for current.
        let version = first_version();
        for kind in &mut state.kinds {
            (kind.floor, kind.nodes_floor) = (revision, revision);
            kind.version = version;
        }
        state.fill(objects);
        state
    }

    /// Adds more objects of the same revision.
    pub fn fill(&mut self, objects: Vec<Arc<Object>>) {
        for object in objects {
            if let Some(kind) = self.kind_mut(object.slot) {
                kind.index(&object);
                kind.objects.insert(Arc::clone(&object));
                kind.pack(&object);
            }
        }
    }

    /// Number of objects of all kinds.
    pub fn objects(&self) -> usize {
        self.kinds.iter().chain(self.custom.values()).map(|kind| kind.objects.len()).sum()
    }

    /// Hides a kind that was left out of the fill, until [`State::adopt`].
    pub fn defer(&mut self, slot: Slot) {
        self.deferred = Some(slot);
    }

    /// Takes the deferred kind from `other`, a state of the same revision.
    pub fn adopt(&mut self, mut other: Self) {
        assert_eq!(self.revision, other.revision, "a deferred kind must have the revision of all others");
        if let Some(slot) = self.deferred.take() {
            self.kinds[slot.index()] = std::mem::take(&mut other.kinds[slot.index()]);
        }
    }

    pub fn kind(&self, slot: Slot) -> Option<&KindState> {
        if self.deferred == Some(slot) {
            return None;
        }
        if slot.is_custom() { self.custom.get(&slot) } else { self.kinds.get(slot.index()) }
    }

    pub fn kind_mut(&mut self, slot: Slot) -> Option<&mut KindState> {
        if self.deferred == Some(slot) {
            return None;
        }
        if !slot.is_custom() {
            return self.kinds.get_mut(slot.index());
        }
        let new = || KindState { floor: self.custom_floor, version: first_version(), ..KindState::default() };
        Some(self.custom.entry(slot).or_insert_with(new))
    }

    /// Applies whole revisions up to `revision`.
    pub fn apply(&mut self, revision: i64, inputs: Vec<Input>) {
        for input in inputs {
            if let Some(kind) = self.kind_mut(input.slot) {
                kind.apply(input);
            }
        }
        self.revision = self.revision.max(revision);
    }

    /// Drops up to `most` events that already existed at the end of the last round. Returns true if that completes this
    /// round.
    pub fn age(&mut self, mut most: usize) -> bool {
        for kind in self.kinds.iter_mut().chain(self.custom.values_mut()) {
            while kind.ring.front().is_some_and(|event| event.revision <= self.aged) {
                let Some(left) = most.checked_sub(1) else { return false };
                most = left;
                kind.forget_oldest();
            }
        }
        self.aged = self.revision;
        self.kinds.iter_mut().chain(self.custom.values_mut()).for_each(KindState::age_nodes);
        let floor = &mut self.custom_floor;
        self.custom.retain(|_, kind| {
            let used = !kind.objects.is_empty()
                || !kind.ring.is_empty()
                || !kind.watchers.is_empty()
                || !kind.sealed.is_empty();
            if !used {
                *floor = kind.floor.max(*floor);
            }
            used
        });
        true
    }

    /// Closes all watchers.
    pub fn end_watchers(&mut self) {
        self.kinds.iter_mut().chain(self.custom.values_mut()).for_each(KindState::end_watchers);
    }

    /// Returns all objects that cannot be decrypted.
    pub fn sealed(&self) -> impl Iterator<Item = &Arc<Sealed>> {
        self.kinds.iter().chain(self.custom.values()).flat_map(|kind| kind.sealed.values())
    }

    /// Inserts an object of the current revision that has become decryptable.
    pub fn reveal(&mut self, object: Arc<Object>) {
        let revision = self.revision;
        if let Some(kind) = self.kind_mut(object.slot)
            && kind.sealed.remove(&object.key).is_some()
        {
            kind.index(&object);
            kind.objects.insert(object);
            kind.forget_all(revision);
        }
    }
}

impl KindState {
    fn index(&mut self, object: &Object) {
        if let Some(node) = object.node() {
            self.by_node.entry(node.into()).or_default().insert(object.key.clone());
        }
    }

    fn unindex(&mut self, object: &Object) {
        let Some(node) = object.node() else { return };
        if let Some(keys) = self.by_node.get_mut(node) {
            keys.remove(&object.key);
            if keys.is_empty() {
                self.by_node.remove(node);
            }
        }
    }

    fn apply(&mut self, input: Input) {
        let previous = self.objects.remove(&input.key);
        if let Some(previous) = &previous {
            self.unindex(previous);
        }
        let written = match input.object {
            Ok(written) => written,
            Err(sealed) => {
                self.sealed.insert(input.key, Arc::new(sealed));
                self.end_watchers();
                return self.forget_all(input.revision);
            }
        };
        if self.sealed.remove(&input.key).is_some() {
            // The previous version is unknown, so no event can be built. No watcher covers the key.
            if let Some(object) = written {
                self.index(&object);
                self.objects.insert(object);
            }
            return self.forget_all(input.revision);
        }
        let (change, object) = match (written, &previous) {
            (Some(object), previous) => {
                self.index(&object);
                self.objects.insert(Arc::clone(&object));
                (if previous.is_some() { Change::Modified } else { Change::Added }, object)
            }
            (None, Some(previous)) => (Change::Deleted, Arc::new(previous.deleted_at(input.revision))),
            (None, None) => {
                // No version of it was readable here, so no event can be built. A client may have one from another
                // server: it resumes in the store's history, which tells it to list again.
                self.end_watchers_of(&input.key);
                return self.forget_all(input.revision);
            }
        };
        let event = Arc::new(Event { change, revision: input.revision, object, previous });
        self.version += 1;
        nodes_of(&event).for_each(|node| self.note_change(node, event.revision));
        self.deliver(&event);
        self.remember(event);
    }

    fn note_change(&mut self, node: &str, revision: i64) {
        match self.node_changed.get_mut(node) {
            Some(changed) => *changed = revision,
            None => drop(self.node_changed.insert(node.into(), revision)),
        }
    }

    /// Drops the `node_changed` entries of nodes without objects once they are older than the ring.
    fn age_nodes(&mut self) {
        let gone = self.node_changed.extract_if(|node, at| *at <= self.floor && !self.by_node.contains_key(node));
        self.nodes_floor = gone.map(|(_, at)| at).fold(self.nodes_floor, i64::max);
    }

    /// Returns true if `interest` is known, without the ring, to have had no event after `revision`. Thousands of
    /// agents each watch a few objects, and all reconnect at once when their server dies. This saves them a relist.
    fn is_unchanged(&self, revision: i64, interest: &Interest) -> bool {
        let changed = match interest {
            Interest::Node(node) => Some(self.node_changed.get(node).copied().unwrap_or(self.nodes_floor)),
            Interest::Object(key) => self.objects.get(key).map(|object| object.revision),
            Interest::All | Interest::Namespace(_) => None,
        };
        changed.is_some_and(|changed| changed <= revision)
    }

    /// Dispatches an event through the index of interests, so its cost does not grow with unrelated watchers.
    fn deliver(&mut self, event: &Arc<Event>) {
        if self.watchers.is_empty() {
            return;
        }
        let mut interests = vec![Interest::All, Interest::Object(event.object.key.clone())];
        if !event.object.namespace().is_empty() {
            interests.push(Interest::Namespace(event.object.namespace().into()));
        }
        interests.extend(nodes_of(event).map(|node| Interest::Node(node.into())));
        for interest in interests {
            if let Some(queues) = self.watchers.get_mut(&interest) {
                queues.retain(|queue| queue.push(event));
                if queues.is_empty() {
                    self.watchers.remove(&interest);
                }
            }
        }
    }

    /// Appends an event to the ring, and evicts the oldest ones beyond the count and byte limits.
    fn remember(&mut self, event: Arc<Event>) {
        self.ring_bytes += event.object.size();
        self.ring.push_back(event);
        while self.ring.len() > limits::RING_EVENTS || (self.ring_bytes > limits::RING_BYTES && self.ring.len() > 1) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(oldest) = self.ring.pop_front() {
            self.ring_bytes -= oldest.object.size();
            self.floor = oldest.revision;
            self.pack(&oldest.object);
        }
    }

    /// Compresses `object` if it is still the latest version and the kind is large. This is deferred because most
    /// versions are soon replaced, and a new version has many readers that would have to decompress it.
    fn pack(&mut self, object: &Arc<Object>) {
        let key = &*object.key;
        if self.objects.len() < limits::PACKED_FROM
            || !self.objects.get(key).is_some_and(|now| Arc::ptr_eq(now, object))
        {
            return;
        }
        let side = |bounds: (Bound<&str>, Bound<&str>)| self.objects.range(bounds).map(|other| &**other);
        let is_packed = |other: &&Object| other.is_packed();
        let before =
            side((Bound::Unbounded, Bound::Excluded(key))).rev().take(limits::PACKED_NEIGHBOURS).find(is_packed);
        let after = side((Bound::Excluded(key), Bound::Unbounded)).take(limits::PACKED_NEIGHBOURS).find(is_packed);
        if let Some(packed) = object.packed([before, after]) {
            self.objects.insert(Arc::new(packed));
        }
    }

    /// Clears the ring. Watches from before `revision` then read the store's history.
    fn forget_all(&mut self, revision: i64) {
        self.ring.clear();
        self.ring_bytes = 0;
        self.node_changed.clear();
        (self.floor, self.nodes_floor) = (revision, revision);
        self.version += 1;
    }

    fn end_watchers(&mut self) {
        self.watchers.drain().flat_map(|(_, queues)| queues).for_each(|queue| queue.end());
    }

    /// Ends the watchers that may cover the object at `key`.
    fn end_watchers_of(&mut self, key: &str) {
        let ended = self.watchers.extract_if(|interest, _| match interest {
            Interest::All | Interest::Node(_) => true,
            Interest::Namespace(namespace) => key.split_once('/').is_some_and(|(at, _)| at == &**namespace),
            Interest::Object(other) => **other == *key,
        });
        ended.flat_map(|(_, queues)| queues).for_each(|queue| queue.end());
    }

    /// Returns an undecryptable object in `interest`, if any.
    pub fn sealed(&self, interest: &Interest) -> Option<Arc<Sealed>> {
        let found = match interest {
            Interest::All | Interest::Node(_) => self.sealed.values().next(),
            Interest::Object(key) => self.sealed.get(key),
            Interest::Namespace(namespace) => {
                let mut all = self.sealed.iter();
                let within = all.find(|(key, _)| key.split_once('/').is_some_and(|(at, _)| *at == **namespace));
                within.map(|(_, sealed)| sealed)
            }
        };
        found.cloned()
    }

    /// Events after `revision` that `interest` covers.
    pub fn since(&self, revision: i64, interest: &Interest) -> Result<Vec<Arc<Event>>, TooOld> {
        if self.is_unchanged(revision, interest) {
            return Ok(Vec::new());
        }
        if revision < self.floor {
            return Err(TooOld { oldest: self.floor });
        }
        let from = self.ring.partition_point(|event| event.revision <= revision);
        Ok(self.ring.iter().skip(from).filter(|event| interest.covers(event)).cloned().collect())
    }

    /// Revision of the newest event kept; with none, of the floor. The content has not changed since.
    pub fn changed_at(&self) -> i64 {
        self.ring.back().map_or(self.floor, |event| event.revision)
    }

    pub fn register(&mut self, interest: Interest, queue: Arc<Queue>) {
        self.watchers.entry(interest).or_default().push(queue);
    }

    pub fn unregister(&mut self, interest: &Interest, queue: &Arc<Queue>) {
        if let Some(queues) = self.watchers.get_mut(interest) {
            queues.retain(|other| !Arc::ptr_eq(other, queue));
            if queues.is_empty() {
                self.watchers.remove(interest);
            }
        }
    }

    /// Objects of `interest` in key order, those after local key `after` only.
    pub fn objects(&self, interest: &Interest, after: Option<&str>) -> Vec<Arc<Object>> {
        self.walk(interest, after).cloned().collect()
    }

    /// The first `most` of [`Self::objects`] as they were at `revision`; `None` if the events since then are no longer
    /// kept.
    pub fn objects_at(&self, part: &Part<'_>, revision: i64, most: usize) -> Option<Vec<Arc<Object>>> {
        let then = self.changed_since(revision)?;
        let unchanged = self.walk(part.interest, part.after).filter(|object| !then.contains_key(&*object.key));
        let changed = then.values().flatten().copied().filter(|object| part.holds(object));
        let mut objects: Vec<_> = unchanged.take(most).chain(changed.take(most)).cloned().collect();
        if !then.is_empty() {
            objects.sort_by(|one, other| one.key.cmp(&other.key)); // merges two runs
        }
        objects.truncate(most);
        Some(objects)
    }

    /// Counts the objects of `part` at `revision`, without checking each one.
    pub fn count_at(&self, part: &Part<'_>, revision: i64) -> Option<usize> {
        let then = self.changed_since(revision)?;
        let were = then.values().flatten().filter(|object| part.holds(object)).count();
        let are = then.keys().filter_map(|key| self.objects.get(key)).filter(|object| part.holds(object)).count();
        Some(self.walk(part.interest, part.after).count() + were - are)
    }

    /// Returns the keys that changed after `revision`, each with its object at that revision. Undoing these changes
    /// rebuilds the older snapshot.
    fn changed_since(&self, revision: i64) -> Option<BTreeMap<&str, Option<&Arc<Object>>>> {
        let from = self.ring.partition_point(|event| event.revision <= revision);
        let mut then = BTreeMap::new();
        for event in (revision >= self.floor).then(|| self.ring.range(from..))? {
            then.entry(&*event.object.key).or_insert(event.previous.as_ref());
        }
        Some(then)
    }

    fn walk<'a>(
        &'a self,
        interest: &Interest,
        after: Option<&'a str>,
    ) -> Box<dyn Iterator<Item = &'a Arc<Object>> + 'a> {
        let lower = after.map_or(Bound::Unbounded, Bound::Excluded);
        let range = |bounds: (Bound<&str>, Bound<&str>)| self.objects.range(bounds);
        match interest {
            Interest::All => Box::new(range((lower, Bound::Unbounded))),
            Interest::Object(key) => {
                Box::new(self.objects.get(key).filter(|_| after.is_none_or(|after| &**key > after)).into_iter())
            }
            Interest::Node(node) => {
                let keys = self.by_node.get(node).map(|keys| keys.range::<str, _>((lower, Bound::Unbounded)));
                Box::new(keys.into_iter().flatten().filter_map(|key| self.objects.get(key)))
            }
            Interest::Namespace(namespace) => {
                let (first, end) = (format!("{namespace}/"), format!("{namespace}0")); // '0' follows '/'
                match after {
                    Some(after) if after >= end.as_str() => Box::new(std::iter::empty()),
                    Some(after) if after > first.as_str() => Box::new(range((lower, Bound::Excluded(&end)))),
                    _ => Box::new(range((Bound::Included(&first), Bound::Excluded(&end)))),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
