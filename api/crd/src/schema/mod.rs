//! [`Schema`]: what one version of a custom resource looks like, compiled once from its `openAPIV3Schema`.
//!
//! A body becomes an object in the order of the functions: [`Schema::prune`] takes what the schema does not know,
//! [`Schema::fill_defaults`] completes it, [`Schema::validate`] judges it. Stored objects take the first two steps again when they are read.
//! Always holds: nothing here changes a schema; all walks go along a tree of bounded depth, and work is linear in object and schema.

mod check;
mod defaults;
mod fault;
mod format;
mod lists;
mod meta;
mod node;
mod number;
mod pattern;
mod prune;
mod ratchet;
mod rules;
#[cfg(test)]
mod tests;

use pintle_api::status::FieldError;
use serde_json::Value;

use crate::trail::{Errors, Trail};
use check::Checker;
use node::Compiler;
use ratchet::Pair;

pub use defaults::TooManyDefaults;
pub use node::CompileError;
pub(crate) use node::{Additional, ListType, Node, Type};
pub(crate) use rules::{Rule, Rules};

/// A compiled schema. Share it in an `Arc`.
#[derive(Debug)]
pub struct Schema {
    root: Node,
}

impl Schema {
    /// Compiles `openAPIV3Schema`. Whether it obeys all rules for schemas is checked when the definition is validated.
    ///
    /// # Errors
    /// The schema has parts that no structural schema may have.
    pub fn compile(schema: &Value) -> Result<Self, CompileError> {
        Compiler::compile(schema).map(|root| Self { root })
    }

    /// The schema of versions without one: everything is kept, nothing is checked.
    pub fn anything() -> Self {
        Self { root: Node { preserve: true, ..Node::default() } }
    }

    /// Whether any value of the schema has rules.
    pub fn has_rules(&self) -> bool {
        self.root.below.rules
    }

    pub(crate) fn root(&self) -> &Node {
        &self.root
    }

    /// Removes what the schema does not name, nulls that it does not allow, and unknown fields in the metadata of objects inside the object.
    /// Returns the paths of unknown fields (`spec.x`).
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        let mut removed = prune::Removed::default();
        prune::object(object, &self.root, &mut removed);
        prune::nulls(object, Some(&self.root));
        removed.0.sort_unstable();
        let mut inner = Vec::new();
        meta::conform(object, &self.root, &Trail::OBJECT, &mut inner);
        inner.sort_unstable();
        removed.0.extend(inner);
        removed.0.truncate(crate::limits::UNKNOWN_FIELDS_MAX);
        removed.0
    }

    /// Fills in the defaults of missing fields.
    ///
    /// # Errors
    /// The object would grow beyond bounds.
    pub fn fill_defaults(&self, object: &mut Value) -> Result<(), TooManyDefaults> {
        defaults::Filler::run(object, &self.root)
    }

    /// Whether nothing is missing that has a default.
    pub fn is_filled(&self, object: &Value) -> bool {
        defaults::is_filled(object, &self.root, None)
    }

    /// The same for an object whose status others write: that may be missing, as it is in every new object.
    pub fn is_filled_but_status(&self, object: &Value) -> bool {
        defaults::is_filled(object, &self.root, Some("status"))
    }

    /// The errors of a new object: types, limits, formats. Its own metadata is not looked at.
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        self.check(object, None, &Trail::OBJECT)
    }

    /// The errors of a changed object. What is as it was in `old` is allowed.
    pub fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        self.check(new, Some(Pair { node: &self.root, new, old }), &Trail::OBJECT)
    }

    fn check(&self, object: &Value, pair: Option<Pair<'_>>, base: &Trail<'_>) -> Vec<FieldError> {
        errors_of(&self.root, object, pair, base)
    }

    /// What the rules of the schema find wrong. They presume its types: ask them only about objects that have these.
    pub fn validate_rules(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let pair = old.map(|old| Pair { node: &self.root, new: object, old });
        rules::check(&self.root, object, pair, &Trail::OBJECT, &mut errors);
        errors.0
    }

    /// The errors in type and metadata of the objects inside `object`.
    pub fn validate_embedded(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        meta::check(object, &self.root, &Trail::OBJECT, &mut errors);
        errors.0
    }

    /// Duplicates in lists that have none: of type `set`, or `map` with the same key.
    pub fn validate_lists(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        lists::check(object, &self.root, &Trail::OBJECT, &mut errors);
        errors.0
    }
}

/// Whether values of type `ty` are checked against `format`.
pub(crate) fn is_enforced(ty: &str, format: &str) -> bool {
    format::of(ty, format).is_some()
}

pub(crate) fn errors_of(node: &Node, value: &Value, pair: Option<Pair<'_>>, base: &Trail<'_>) -> Vec<FieldError> {
    Checker::run(node, value, pair).into_iter().map(|fault| fault.into_error(base)).collect()
}

/// Checks on a default, which stands at some place of a definition.
pub(crate) mod at {
    use super::*;

    /// Whether pruning takes nothing from the value.
    pub fn is_pruned(node: &Node, value: &Value) -> bool {
        let mut removed = prune::Removed::default();
        prune::prune(&mut value.clone(), Some(node), node.embedded, &Trail::Root("default"), &mut removed);
        removed.0.is_empty()
    }

    /// A default must obey the rules as a new value, and as one that stays.
    pub fn rules(node: &Node, value: &Value, at: &Trail<'_>, errors: &mut Errors) {
        let before = errors.0.len();
        rules::check(node, value, None, at, errors);
        if errors.0.len() == before {
            rules::check(node, value, Some(Pair { node, new: value, old: value }), at, errors);
        }
    }

    pub fn embedded(node: &Node, value: &Value, at: &Trail<'_>, errors: &mut Errors) {
        meta::check(value, node, at, errors);
    }

    /// As [`embedded`] for an object with type and metadata.
    pub fn embedded_whole(node: &Node, value: &Value, errors: &mut Errors) {
        match value.as_object() {
            Some(fields) if !node.embedded => meta::check_embedded(fields, &Trail::OBJECT, errors),
            _ => {}
        }
        meta::check(value, node, &Trail::OBJECT, errors);
    }
}
