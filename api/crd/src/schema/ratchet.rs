//! Validation ratcheting: a value that an update leaves unchanged is allowed, even if the current schema forbids it.
//!
//! Old and new values are correlated by field name, and in lists of type `map` by key. Items of other lists have no old
//! value.

use std::collections::HashMap;

use serde_json::Value;

use super::node::{ListType, Node, Type};

/// A new value, the old one that it replaces, and their schema.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub node: &'a Node,
    pub new: &'a Value,
    pub old: &'a Value,
}

impl<'a> Pair<'a> {
    pub fn field(self, name: &str) -> Option<Self> {
        let node = self.node.property(name).or_else(|| self.node.additional())?;
        Some(Self { node, new: self.new.get(name)?, old: self.old.get(name)? })
    }

    /// Indexes the old items, so that new items can be correlated with them.
    pub fn items(self) -> OldItems<'a> {
        OldItems { node: self.node.items.as_deref(), items: by_key(self.node, self.old) }
    }

    /// Whether the new value equals the old one. As upstream, fields that the schema does not know count as changed.
    pub fn is_unchanged(self) -> bool {
        match (self.new, self.old) {
            (Value::Object(new), Value::Object(old)) => {
                new.len() == old.len() && new.keys().all(|name| self.field(name).is_some_and(Self::is_unchanged))
            }
            (Value::Array(new), Value::Array(old)) if is_keyed(self.node) && !old.is_empty() => {
                let items = self.items();
                new.len() == old.len() && new.iter().all(|item| items.find(item).is_some_and(Self::is_unchanged))
            }
            (new, old) => new == old,
        }
    }
}

/// The items of an old list by key.
pub(crate) struct OldItems<'a> {
    node: Option<&'a Node>,
    items: Keyed<'a>,
}

/// Items by key, and the names of the keys.
pub(crate) struct Keyed<'a> {
    keys: &'a [Box<str>],
    items: HashMap<String, &'a Value>,
}

impl<'a> OldItems<'a> {
    pub fn find<'b>(&self, new: &'b Value) -> Option<Pair<'b>>
    where
        'a: 'b,
    {
        let old = self.items.get(new)?;
        Some(Pair { node: self.node?, new, old })
    }
}

impl<'a> Keyed<'a> {
    pub fn get(&self, item: &Value) -> Option<&'a Value> {
        if self.items.is_empty() {
            return None;
        }
        self.items.get(&key(self.keys, item)?).copied()
    }
}

fn is_keyed(node: &Node) -> bool {
    node.ty == Type::Array && node.list == ListType::Map && !node.keys().is_empty()
}

/// The items of `list` by key if `node` is a list of type `map`, else none. Of items with the same key the first
/// counts.
pub(crate) fn by_key<'a>(node: &'a Node, list: &'a Value) -> Keyed<'a> {
    let (keys, mut items) = (node.keys(), HashMap::new());
    if is_keyed(node) {
        for item in list.as_array().into_iter().flatten() {
            if let Some(key) = key(keys, item) {
                items.entry(key).or_insert(item);
            }
        }
    }
    Keyed { keys, items }
}

/// All key values as one string; `None` if one is missing or not a scalar.
fn key(names: &[Box<str>], item: &Value) -> Option<String> {
    let mut text = String::new();
    for name in names {
        let value = item.get(&**name).filter(|value| !value.is_null() && !value.is_array() && !value.is_object())?;
        text.push_str(&value.to_string());
        text.push('\0');
    }
    Some(text)
}
