//! [`Schema`]: the structural schema of one version of a custom resource, compiled once from its `openAPIV3Schema`.
//!
//! A request body passes three steps: [`Schema::prune`] removes unknown fields, [`Schema::fill_defaults`] applies
//! defaults, and [`Schema::validate`] validates the result. Stored objects are pruned and defaulted again when they are
//! read. Invariants: a schema is immutable; all walks follow a tree of bounded depth; work is linear in object and
//! schema.

mod check;
mod defaults;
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
mod violation;

use pintle_api::status::FieldError;
use serde_json::Value;

use crate::lazy_path::{Errors, LazyPath};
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
    /// Compiles `openAPIV3Schema`. The remaining rules for schemas are checked when the CRD is validated.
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

    /// Whether the schema has any CEL validation rules.
    pub fn has_rules(&self) -> bool {
        self.root.below.rules
    }

    pub(crate) fn root(&self) -> &Node {
        &self.root
    }

    /// Removes unknown fields, nulls that the schema does not allow, and unknown fields in the metadata of embedded
    /// resources. Returns the paths of the unknown fields (`spec.x`).
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        let mut removed = prune::Removed::default();
        prune::object(object, &self.root, &mut removed);
        prune::nulls(object, Some(&self.root));
        removed.0.sort_unstable();
        let mut inner = Vec::new();
        meta::conform(object, &self.root, &LazyPath::OBJECT, &mut inner);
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

    /// Whether every field that has a default is set.
    pub fn is_filled(&self, object: &Value) -> bool {
        defaults::is_filled(object, &self.root, None)
    }

    /// Like [`Self::is_filled`], but `status` may be missing, as it is in every new object with a status subresource.
    pub fn is_filled_but_status(&self, object: &Value) -> bool {
        defaults::is_filled(object, &self.root, Some("status"))
    }

    /// Validates a new object: types, limits, formats. Its own metadata is not checked.
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        self.check(object, None, &LazyPath::OBJECT)
    }

    /// Validates an update with ratcheting: values that are unchanged from `old` are allowed.
    pub fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        self.check(new, Some(Pair { node: &self.root, new, old }), &LazyPath::OBJECT)
    }

    fn check(&self, object: &Value, pair: Option<Pair<'_>>, base: &LazyPath<'_>) -> Vec<FieldError> {
        errors_of(&self.root, object, pair, base)
    }

    /// Evaluates the CEL validation rules. They assume the schema's types, so call this only for objects that have
    /// them.
    pub fn validate_rules(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let pair = old.map(|old| Pair { node: &self.root, new: object, old });
        rules::check(&self.root, object, pair, &LazyPath::OBJECT, &mut errors);
        errors.0
    }

    /// Validates `apiVersion`, `kind` and `metadata` of embedded resources.
    pub fn validate_embedded(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        meta::check(object, &self.root, &LazyPath::OBJECT, &mut errors);
        errors.0
    }

    /// Finds duplicate values in lists of type `set`, and duplicate keys in lists of type `map`.
    pub fn validate_lists(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        lists::check(object, &self.root, &LazyPath::OBJECT, &mut errors);
        errors.0
    }
}

/// Whether values of type `ty` are checked against `format`.
pub(crate) fn is_enforced(ty: &str, format: &str) -> bool {
    format::of(ty, format).is_some()
}

pub(crate) fn errors_of(node: &Node, value: &Value, pair: Option<Pair<'_>>, base: &LazyPath<'_>) -> Vec<FieldError> {
    Checker::run(node, value, pair).into_iter().map(|violation| violation.into_error(base)).collect()
}

/// Checks on a default value, reported at its path in the CRD.
pub(crate) mod at {
    use super::*;

    /// Whether pruning removes nothing from the value.
    pub fn is_pruned(node: &Node, value: &Value) -> bool {
        let mut removed = prune::Removed::default();
        prune::prune(&mut value.clone(), Some(node), node.embedded, &LazyPath::Root("default"), &mut removed);
        removed.0.is_empty()
    }

    /// A default must pass the CEL rules both as a new value and as an unchanged one.
    pub fn rules(node: &Node, value: &Value, at: &LazyPath<'_>, errors: &mut Errors) {
        let before = errors.0.len();
        rules::check(node, value, None, at, errors);
        if errors.0.len() == before {
            rules::check(node, value, Some(Pair { node, new: value, old: value }), at, errors);
        }
    }

    pub fn embedded(node: &Node, value: &Value, at: &LazyPath<'_>, errors: &mut Errors) {
        meta::check(value, node, at, errors);
    }

    /// As [`embedded`] for an object with type and metadata.
    pub fn embedded_resource(node: &Node, value: &Value, errors: &mut Errors) {
        match value.as_object() {
            Some(fields) if !node.embedded => meta::check_embedded(fields, &LazyPath::OBJECT, errors),
            _ => {}
        }
        meta::check(value, node, &LazyPath::OBJECT, errors);
    }
}
