//! Maps store keys to kinds, using upstream's `/registry/` key layout.
//!
//! Served kinds that share storage also share a [`Slot`]: the Events of two groups, the HPA versions, and the versions
//! of a CRD. A prefix keeps its slot for the life of the process.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use pintle_api::codec;
use pintle_api::kinds::{KINDS, Kind};

/// Root of all objects in the store.
pub const ROOT: &str = "/registry/";
/// First key after all objects.
pub const ROOT_END: &str = "/registry0";
/// Prefix of all Events.
pub(crate) const EVENTS: &str = "/registry/events/";
/// First key after all Events.
pub(crate) const EVENTS_END: &str = "/registry/events0";

/// Identifies a stored collection: an index into the table of built-in kinds, or a hash of a custom resource's key
/// prefix. With a hash, no slot has to be allocated or freed per CRD.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(u64);

const CUSTOM: u64 = 1 << 63;

impl Slot {
    pub fn is_custom(self) -> bool {
        self.0 & CUSTOM != 0
    }

    /// Index in the table of built-in collections.
    pub(super) fn index(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }

    fn custom(prefix: &str) -> Self {
        /// The hash is randomly keyed, so that users cannot craft colliding names.
        static KEYS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(KEYS.hash_one(prefix) | CUSTOM)
    }
}

struct Layout {
    /// The storage kind of each slot.
    slots: Vec<&'static Arc<Kind>>,
    by_prefix: HashMap<&'static str, Slot>,
}

static LAYOUT: LazyLock<Layout> = LazyLock::new(|| {
    let mut layout = Layout { slots: Vec::new(), by_prefix: HashMap::new() };
    for kind in KINDS.iter().filter(|kind| kind.is_stored()) {
        if !layout.by_prefix.contains_key(kind.storage_prefix()) {
            layout.by_prefix.insert(kind.storage_prefix(), Slot(layout.slots.len() as u64));
            layout.slots.push(codec::storage_kind(kind));
        }
    }
    layout
});

/// `None` for kinds that are not stored.
pub fn slot(kind: &Kind) -> Option<Slot> {
    match kind.rules() {
        Some(_) => Some(Slot::custom(kind.storage_prefix())),
        None => LAYOUT.by_prefix.get(kind.storage_prefix()).copied(),
    }
}

/// Number of built-in collections.
pub fn slots() -> usize {
    LAYOUT.slots.len()
}

/// The built-in kind whose form is stored in `slot`.
pub fn stored_kind(slot: Slot) -> Option<&'static Arc<Kind>> {
    LAYOUT.slots.get(slot.index()).copied()
}

/// Key of one object inside its slot: `namespace/name`, or `name`.
pub fn local_key(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { format!("{namespace}/{name}") }
}

pub fn store_key(kind: &Kind, namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        format!("{}/{name}", kind.storage_prefix())
    } else {
        format!("{}/{namespace}/{name}", kind.storage_prefix())
    }
}

/// Splits a store key into its slot and local key. Returns `None` if the key is not an API object.
pub fn split(key: &[u8]) -> Option<(Slot, &str)> {
    let key = std::str::from_utf8(key).ok()?;
    // A prefix is two or three segments deep: /registry/pods, /registry/services/specs, /registry/apps.example/things.
    let mut ends = key.match_indices('/').map(|(at, _)| at).skip(2);
    let first = ends.next()?;
    let second = ends.next();
    let within = |end: usize, slot: Slot| Some((slot, &key[end + 1..])).filter(|(_, local)| !local.is_empty());
    for end in [Some(first), second, ends.next()].into_iter().flatten() {
        if let Some(&slot) = LAYOUT.by_prefix.get(&key[..end]) {
            return within(end, slot);
        }
    }
    // Groups of custom kinds are domain names.
    let group = key.get(ROOT.len()..first).filter(|_| key.starts_with(ROOT))?;
    let end = second.filter(|_| group.contains('.'))?;
    within(end, Slot::custom(&key[..end]))
}

/// Returns the group and resource of a store key, or `None` if the key is not an API object.
pub fn resource(key: &[u8]) -> Option<(&str, &str)> {
    let (slot, _) = split(key)?;
    if let Some(kind) = stored_kind(slot) {
        return Some((kind.group(), kind.resource()));
    }
    let mut segments = std::str::from_utf8(key).ok()?.split('/').skip(2);
    Some((segments.next()?, segments.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_keys_map_to_kinds() {
        let local = |key: &'static str| split(key.as_bytes()).map(|(slot, local)| (slot.is_custom(), local));
        assert_eq!(local("/registry/pods/default/web"), Some((false, "default/web")));
        assert_eq!(local("/registry/services/specs/default/web"), Some((false, "default/web")));
        assert_eq!(local("/registry/example.com/things/default/web"), Some((true, "default/web")));
        assert_eq!(local("/registry/example.com/things/web"), Some((true, "web")));
        assert_eq!(resource(b"/registry/services/specs/default/web"), Some(("", "services")));
        assert_eq!(resource(b"/registry/example.com/things/default/web"), Some(("example.com", "things")));
        for none in [
            "/registry/example.com/things",
            "/registry/example.com/things/",
            "/other/example.com/things/web",
            "/registry/x/y/z",
        ] {
            assert_eq!(local(none), None, "{none}");
        }
    }
}
