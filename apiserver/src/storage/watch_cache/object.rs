//! One version of a stored object, shared by all readers.
//!
//! It is held as the JSON that is served, including its resourceVersion, plus the few fields that selectors use. The
//! decoded tree takes about eight times as much memory, and most versions are only copied to a socket. The tree is
//! therefore decoded on demand and shared while in use. `managedFields` is held as separate JSON and spliced in on
//! request. In a large kind, both are [compressed](super::packed) once they are old.
//!
//! Invariant: resourceVersion is the last member of the JSON's metadata ([`text`]).

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use pintle_api::codec;
use pintle_api::kinds::Rules;
use pintle_api::selector::fields;
use serde_json::Value;

use super::packed::{self, Packed};
use super::selected::Selected;
use super::text::{self, Text};
use crate::limits;
use crate::storage::keys::{self, Slot};

/// The stored text is not an object.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("stored text is not JSON")]
    Json(#[source] serde_json::Error),
    #[error("stored value is not an object with metadata")]
    Shape,
}

#[derive(Debug)]
pub struct Object {
    pub slot: Slot,
    /// `namespace/name`, or `name`.
    pub key: Box<str>,
    /// Revision of the store that made this version; for a deleted object the revision of the deletion.
    pub revision: i64,
    /// True if the stored value was not encrypted with the current write key, so even a no-op update must rewrite it.
    pub stale: bool,
    texts: Texts,
    /// Byte range from the opening to the closing brace of `metadata`. `managedFields` is inserted before the closing
    /// one.
    metadata: Range<usize>,
    /// Offset after the leading `kind` and `apiVersion`; 0 if the JSON does not start with them.
    typed: u16,
    selected: Selected,
    /// Boxed, because most objects of a large cluster never need it.
    derived: OnceLock<Box<Derived>>,
}

/// The cached results of decoding and converting an object.
#[derive(Debug, Default)]
struct Derived {
    tree: Mutex<Weak<Value>>,
    protobuf: OnceLock<Bytes>,
    /// Decompressed on demand for callers that borrow the JSON. The server itself does not.
    plain: OnceLock<Box<Plain>>,
    /// The selectable fields as a tree, for callers that borrow them. The server itself does not.
    view: OnceLock<Box<Value>>,
    /// For a custom resource, its conversions to the most recently requested versions.
    presented: Mutex<Vec<Presented>>,
}

#[derive(Debug)]
enum Texts {
    Plain(Plain),
    Packed {
        /// The object's JSON, followed by its `managedFields`.
        both: Packed,
        /// Length of the object's JSON.
        json: usize,
    },
}

#[derive(Debug)]
struct Plain {
    /// The object without `managedFields`.
    json: Bytes,
    /// Text of `metadata.managedFields`; empty if there are none.
    managers: Box<str>,
}

impl Texts {
    /// Calls `read` with the object's JSON and its `managedFields`.
    fn read<T>(&self, read: impl FnOnce(&[u8], &str) -> T) -> T {
        match self {
            Self::Plain(plain) => read(&plain.json, &plain.managers),
            Self::Packed { both, json } => {
                let both = both.unpack();
                let (json, managers) = both.split_at(*json);
                read(json, str::from_utf8(managers).expect("invariant: the managers were a string"))
            }
        }
    }

    fn packed(&self) -> Option<&Packed> {
        match self {
            Self::Plain(_) => None,
            Self::Packed { both, .. } => Some(both),
        }
    }

    /// Returns the lengths of the object's JSON and of its `managedFields`.
    fn lengths(&self) -> (usize, usize) {
        match self {
            Self::Plain(plain) => (plain.json.len(), plain.managers.len()),
            Self::Packed { both, json } => (*json, both.length() - json),
        }
    }
}

/// An object as converted for one CRD version's rules; `None` if it is served unchanged. The weak reference keeps the
/// address of the rules from being reused.
#[derive(Debug)]
struct Presented {
    rules: Weak<dyn Rules>,
    object: Option<Arc<Object>>,
}

impl Presented {
    fn is_by(&self, rules: &Arc<dyn Rules>) -> bool {
        std::ptr::addr_eq(self.rules.as_ptr(), Arc::as_ptr(rules))
    }
}

/// All that an [`Object`] is made of, except its revision.
pub(crate) struct Unversioned {
    slot: Slot,
    key: Box<str>,
    text: Text,
    managers: Box<str>,
    selected: Selected,
}

impl Unversioned {
    /// As [`Object::written`].
    pub fn new(slot: Slot, key: &str, text: Text, managers: &str, tree: &Value) -> Result<Self, DecodeError> {
        if text.metadata.is_empty() {
            return Err(DecodeError::Shape);
        }
        Ok(Self { slot, key: key.into(), text, managers: managers.into(), selected: select(slot, tree) })
    }

    /// Revision 0, for an object that was never stored, sets no resourceVersion.
    pub fn at(&self, revision: i64) -> Object {
        Object::new(self.slot, &self.key, revision, &self.text, &self.managers, self.selected.clone())
    }
}

fn select(slot: Slot, tree: &Value) -> Selected {
    Selected::of(keys::stored_kind(slot).map(|kind| &**kind), tree)
}

impl Object {
    /// Reads a stored value.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a JSON object with metadata.
    pub fn decode(slot: Slot, key: &str, revision: i64, stored: &[u8]) -> Result<Self, DecodeError> {
        let kind = keys::stored_kind(slot).map(|kind| &**kind);
        let counted = kind.filter(|kind| codec::has_mandatory_status(kind));
        // Not `flat_map`, which would look the kind up again in each clone of the iterator.
        let wanted = counted.map(|_| "/status").into_iter().chain(kind.map(fields::pointers).into_iter().flatten());
        let mut read = text::read(stored, wanted).map_err(DecodeError::Json)?;
        // Earlier releases stored new objects with `status: {}`, which generated clients reject.
        if let Some(kind) = counted
            && codec::complete_status(kind, &mut read.tree)
        {
            read.tree = serde_json::from_slice(&read.text.bytes).map_err(DecodeError::Json)?;
            codec::complete_status(kind, &mut read.tree);
            read.text = Text::of(&read.tree).map_err(DecodeError::Json)?;
        }
        Ok(Self::written(slot, key, revision, &read.text, &read.tree)?.managed_by(&read.managers))
    }

    /// Returns this object with the given `managedFields`.
    pub fn managed_by(self, managers: &str) -> Self {
        Self { texts: Texts::Plain(Plain { json: self.text(false), managers: managers.into() }), ..self }
    }

    /// # Errors
    /// [`DecodeError::Shape`] if `tree` has no metadata.
    pub fn from_tree(slot: Slot, key: &str, revision: i64, tree: Value) -> Result<Self, DecodeError> {
        Self::written(slot, key, revision, &Text::of(&tree).map_err(DecodeError::Json)?, &tree)
    }

    /// Builds an object from JSON that is already encoded. Only the selectable fields of `tree` are read.
    ///
    /// # Errors
    /// [`DecodeError::Shape`] if it has no metadata.
    pub fn written(slot: Slot, key: &str, revision: i64, text: &Text, tree: &Value) -> Result<Self, DecodeError> {
        if text.metadata.is_empty() {
            return Err(DecodeError::Shape);
        }
        Ok(Self::new(slot, key, revision, text, "", select(slot, tree)))
    }

    fn new(slot: Slot, key: &str, revision: i64, text: &Text, managers: &str, selected: Selected) -> Self {
        let Text { bytes, metadata } = text.versioned(revision);
        Self {
            slot,
            key: key.into(),
            revision,
            stale: false,
            metadata,
            typed: typed(&bytes).try_into().unwrap_or(0),
            texts: Texts::Plain(Plain { json: bytes.into(), managers: managers.into() }),
            selected,
            derived: OnceLock::new(),
        }
    }

    /// Returns the final state of a deleted object: the same content, at the revision of the deletion.
    pub fn deleted_at(&self, revision: i64) -> Self {
        self.texts.read(|json, managers| {
            let (json, end) = text::renumbered(json, self.metadata.end, self.revision, revision)
                .unwrap_or_else(|| (json.to_vec(), self.metadata.end));
            let texts = Texts::Plain(Plain { json: json.into(), managers: managers.into() });
            Self { revision, stale: false, metadata: self.metadata.start..end, ..self.with(texts) }
        })
    }

    /// Returns a compressed copy, which is smaller if it resembles one of the packed `neighbours`. `None` if the object
    /// is too large or already packed.
    pub(super) fn packed(&self, neighbours: [Option<&Self>; 2]) -> Option<Self> {
        let Texts::Plain(Plain { json, managers }) = &self.texts else { return None };
        (self.size() <= packed::LONGEST).then(|| {
            let neighbours = neighbours.into_iter().filter_map(|other| other?.texts.packed());
            let both = Packed::new(&[json, managers.as_bytes()].concat(), neighbours);
            self.with(Texts::Packed { both, json: json.len() })
        })
    }

    pub(super) fn is_packed(&self) -> bool {
        self.texts.packed().is_some()
    }

    /// Returns a copy with `texts`, without the values cached from the old ones.
    fn with(&self, texts: Texts) -> Self {
        Self {
            slot: self.slot,
            key: self.key.clone(),
            revision: self.revision,
            stale: self.stale,
            texts,
            metadata: self.metadata.clone(),
            typed: self.typed,
            selected: self.selected.clone(),
            derived: OnceLock::new(),
        }
    }

    /// Returns the JSON in the storage version, with resourceVersion and without `managedFields`. Unlike
    /// [`text`](Self::text), this keeps a packed object decompressed.
    pub fn json(&self) -> &Bytes {
        &self.plain().json
    }

    /// Returns the JSON of `metadata.managedFields`, which may be empty. Unlike [`managers_text`](Self::managers_text),
    /// this keeps a packed object decompressed.
    pub fn managers(&self) -> &str {
        &self.plain().managers
    }

    /// The text of `metadata.managedFields`; empty if there are none.
    pub fn managers_text(&self) -> Cow<'_, str> {
        match &self.texts {
            Texts::Plain(plain) => Cow::Borrowed(&plain.managers),
            Texts::Packed { .. } => Cow::Owned(self.texts.read(|_, managers| managers.to_owned())),
        }
    }

    pub fn has_managers(&self) -> bool {
        self.texts.lengths().1 > 0
    }

    /// Returns the JSON in the storage version, with `managedFields` if `managed`.
    pub fn text(&self, managed: bool) -> Bytes {
        if let Texts::Plain(plain) = &self.texts
            && !(managed && self.has_managers())
        {
            return plain.json.clone();
        }
        let mut out = Vec::new();
        self.write(0..usize::MAX, managed, &mut out);
        out.into()
    }

    /// Appends the JSON of the object's metadata, with `managedFields` if `managed`.
    pub fn write_metadata(&self, managed: bool, out: &mut Vec<u8>) {
        self.write(self.metadata.start..self.metadata.end + 1, managed, out);
    }

    /// Appends the JSON as a list item: without `kind` and `apiVersion`, and with `managedFields` if `managed`. Returns
    /// false if the JSON does not start with those two members.
    pub fn write_untyped(&self, managed: bool, out: &mut Vec<u8>) -> bool {
        if self.typed > 0 {
            out.push(b'{');
            self.write(self.typed.into()..usize::MAX, managed, out);
        }
        self.typed > 0
    }

    /// Appends a `part` of the JSON, which must include the end of the metadata.
    fn write(&self, part: Range<usize>, managed: bool, out: &mut Vec<u8>) {
        self.texts.read(|json, managers| {
            let json = &json[..part.end.min(json.len())];
            text::join(json, part.start, self.metadata.end, if managed { managers } else { "" }, out);
        });
    }

    /// Returns the decoded object with `managedFields`.
    pub fn managed_tree(&self) -> Value {
        let mut tree = Arc::unwrap_or_clone(self.tree());
        if self.has_managers()
            && let Some(metadata) = tree.get_mut("metadata").and_then(Value::as_object_mut)
        {
            let managers = self.texts.read(|_, managers| serde_json::from_str(managers));
            metadata.insert("managedFields".to_owned(), managers.unwrap_or_default());
        }
        tree
    }

    /// Returns true for a custom resource. Its CRD defines the selectable fields, so they must be read from the whole
    /// object.
    pub fn is_custom(&self) -> bool {
        self.slot.is_custom()
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.selected.label(name)
    }

    /// Returns the value of a selectable field, including those in metadata, by JSON pointer.
    pub fn field(&self, pointer: &str) -> Option<&str> {
        match pointer {
            "/metadata/name" => Some(self.name()),
            "/metadata/namespace" => Some(self.namespace()),
            pointer => self.selected.field(pointer),
        }
    }

    fn plain(&self) -> &Plain {
        match &self.texts {
            Texts::Plain(plain) => plain,
            Texts::Packed { .. } => self.derived().plain.get_or_init(|| {
                self.texts.read(|json, managers| {
                    Box::new(Plain { json: Bytes::copy_from_slice(json), managers: managers.into() })
                })
            }),
        }
    }

    pub(crate) fn view_or_init(&self, make: impl FnOnce() -> Value) -> &Value {
        self.derived().view.get_or_init(|| Box::new(make()))
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(Box::default)
    }

    /// Returns the decoded object, which is shared for as long as any caller holds it.
    pub fn tree(&self) -> Arc<Value> {
        let mut weak = self.derived().tree.lock();
        if let Some(tree) = weak.upgrade() {
            return tree;
        }
        // The text was read or written with a tree before, so it parses; `Null` is never reached.
        let tree = Arc::new(self.texts.read(|json, _| serde_json::from_slice(json)).unwrap_or(Value::Null));
        *weak = Arc::downgrade(&tree);
        tree
    }

    /// Returns the cached conversion of this object for `rules`.
    pub fn presented(self: &Arc<Self>, rules: &Arc<dyn Rules>) -> Option<Arc<Self>> {
        let presented = self.derived.get()?.presented.lock();
        let known = presented.iter().find(|known| known.is_by(rules))?;
        Some(known.object.clone().unwrap_or_else(|| Arc::clone(self)))
    }

    /// Caches the conversion of this object for `rules`. `None` means that it is served unchanged.
    pub fn present_as(&self, rules: &Arc<dyn Rules>, object: Option<Arc<Self>>) {
        let mut presented = self.derived().presented.lock();
        presented.retain(|known| !known.is_by(rules) && known.rules.strong_count() > 0);
        if presented.len() >= limits::PRESENTED {
            presented.remove(0);
        }
        presented.push(Presented { rules: Arc::downgrade(rules), object });
    }

    /// Returns the protobuf encoding in the storage version, with `managedFields`. It is made at most once per object
    /// version.
    pub fn protobuf(&self, make: impl FnOnce(&Value) -> Bytes) -> Bytes {
        self.derived().protobuf.get_or_init(|| make(&self.managed_tree())).clone()
    }

    /// Returns true if single reads and watch events are to use [`protobuf`](Self::protobuf). Otherwise, one informer
    /// would undo the compression of a large kind, or double the memory of large objects.
    pub(crate) fn shares_protobuf(&self) -> bool {
        let is_cached = self.derived.get().is_some_and(|derived| derived.protobuf.get().is_some());
        is_cached || (!self.is_packed() && self.size() <= packed::LONGEST)
    }

    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.rsplit_once('/').map_or(&self.key, |(_, name)| name)
    }

    /// `spec.nodeName`, for kinds that are indexed by it.
    pub(super) fn node(&self) -> Option<&str> {
        self.selected.field("/spec/nodeName")
    }

    pub(crate) fn size_without_managers(&self) -> usize {
        self.texts.lengths().0
    }

    /// Size of the JSON in bytes, including `managedFields`.
    pub fn size(&self) -> usize {
        let (json, managers) = self.texts.lengths();
        json + managers
    }

    /// Bytes of memory that its texts take.
    #[cfg(test)]
    pub(super) fn takes(&self) -> usize {
        match &self.texts {
            Texts::Plain(_) => self.size(),
            Texts::Packed { both, .. } => {
                both.takes() + self.derived.get().and_then(|derived| derived.plain.get()).map_or(0, |_| self.size())
            }
        }
    }
}

/// Length of `{"kind":"...","apiVersion":"...",` at the beginning of `text`, in either order; 0 if it begins with
/// anything else.
fn typed(text: &[u8]) -> usize {
    let mut at = 1;
    for _ in 0..2 {
        let rest = text.get(at..).unwrap_or_default();
        let value = rest.strip_prefix(b"\"kind\":\"").or_else(|| rest.strip_prefix(b"\"apiVersion\":\""));
        let Some(value) = value else { return 0 };
        let mut escaped = false;
        let end = value.iter().position(|byte| {
            let ends = *byte == b'"' && !escaped;
            escaped = *byte == b'\\' && !escaped;
            ends
        });
        let Some(end) = end.filter(|end| value.get(end + 1) == Some(&b',')) else { return 0 };
        at += rest.len() - value.len() + end + 2;
    }
    at
}

#[cfg(test)]
mod tests {
    use pintle_api::kinds;
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(tree: Value, want: Option<&str>) {
        let slot = keys::slot(kinds::by_gvk("", "v1", "ConfigMap").expect("served")).expect("stored");
        let object = Object::from_tree(slot, "a/m", 7, tree).expect("an object");
        for object in [&object, &object.deleted_at(7)] {
            let mut text = Vec::new();
            let text = object.write_untyped(true, &mut text).then(|| String::from_utf8(text).expect("text"));
            assert_eq!(text.as_deref(), want);
        }
    }

    #[test]
    fn readers_of_two_versions_do_not_evict_each_others_conversion() {
        let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1"});
        let versions = ["v1", "v2", "v3"].map(version);
        let definition = json!({"metadata": {"name": "things.example.com"}, "spec": {"group": "example.com",
            "names": {"plural": "things", "kind": "Thing"}, "versions": versions}});
        let kinds = pintle_crd::Definition::parse(&definition).expect("a definition").kinds();
        let rules: Vec<&Arc<dyn Rules>> = kinds.iter().filter_map(|kind| kind.rules()).collect();
        let slot = keys::slot(&kinds[0]).expect("stored");
        let object =
            Arc::new(Object::from_tree(slot, "a/m", 7, json!({"metadata": {"name": "m"}})).expect("an object"));
        let known = |object: &Arc<Object>| [0, 1, 2].map(|at| object.presented(rules[at]).is_some());
        object.present_as(rules[0], None);
        object.present_as(rules[1], None);
        object.present_as(rules[1], None);
        assert_eq!(known(&object), [true, true, false]);
        object.present_as(rules[2], None);
        assert_eq!(known(&object), [false, true, true]);
    }

    #[test]
    fn stored_empty_status_is_served_with_required_counts() {
        let slot = keys::slot(kinds::by_gvk("apps", "v1", "ReplicaSet").expect("served")).expect("stored");
        let stored = |status| json!({"metadata": {"name": "m", "managedFields": [{}]}, "spec": {}, "status": status});
        let counted = json!({"replicas": 2, "readyReplicas": 1});
        for (status, expected) in [(json!({}), json!({"replicas": 0})), (counted.clone(), counted)] {
            let object = Object::decode(slot, "a/m", 7, stored(status).to_string().as_bytes()).expect("an object");
            let mut expected = stored(expected);
            expected["metadata"]["resourceVersion"] = json!("7");
            assert_eq!(object.managed_tree(), expected);
        }
    }

    #[test]
    fn unstored_object_has_no_resource_version() {
        let slot = keys::slot(kinds::by_gvk("", "v1", "ConfigMap").expect("served")).expect("stored");
        let tree = json!({"metadata": {"resourceVersion": "5", "name": "m"}});
        let object = Object::from_tree(slot, "a/m", 0, tree).expect("an object");
        assert_eq!(&object.json()[..], br#"{"metadata":{"name":"m"}}"#);
    }

    #[test]
    fn object_size_includes_managed_fields() {
        let slot = keys::slot(kinds::by_gvk("", "v1", "ConfigMap").expect("served")).expect("stored");
        let object = Object::from_tree(slot, "a/m", 7, json!({"metadata": {"name": "m"}})).expect("an object");
        let (alone, managers) = (object.size(), "[".to_owned() + &" ".repeat(1000) + "]");
        assert_eq!(object.managed_by(&managers).size(), alone + managers.len());
    }

    #[test]
    fn packed_and_large_objects_share_protobuf_only_once_it_is_cached() {
        let slot = keys::slot(kinds::by_gvk("", "v1", "ConfigMap").expect("served")).expect("stored");
        let object = |bytes: usize| {
            let tree = json!({"metadata": {"name": "m"}, "data": {"a": "x".repeat(bytes)}});
            Object::from_tree(slot, "a/m", 7, tree).expect("an object")
        };
        assert!(object(100).shares_protobuf());

        for object in [object(packed::LONGEST), object(100).packed([None, None]).expect("packed")] {
            assert!(!object.shares_protobuf());
            object.protobuf(|_| Bytes::new());
            assert!(object.shares_protobuf());
        }
    }

    #[test]
    fn list_items_omit_kind_and_api_version() {
        let rest = r#"{"metadata":{"name":"m","resourceVersion":"7"}}"#;
        let metadata = || json!({"name": "m"});
        check(json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata()}), Some(rest));
        check(json!({"apiVersion": "v1", "kind": "\"\\é\n", "metadata": metadata()}), Some(rest));
        check(json!({"metadata": metadata(), "kind": "ConfigMap", "apiVersion": "v1"}), None);
        check(json!({"kind": "ConfigMap", "metadata": metadata(), "apiVersion": "v1"}), None);
        check(json!({"kind": 1, "apiVersion": "v1", "metadata": metadata()}), None);
        check(json!({"metadata": metadata()}), None);
    }

    #[test]
    fn object_with_reference_counts_fits_160_byte_size_class() {
        assert!(size_of::<Object>() + 2 * size_of::<usize>() <= 160, "{}", size_of::<Object>());
    }
}
