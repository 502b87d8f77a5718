//! Defaults must be valid values of their own schema, and have no fields that pruning would remove.

use serde_json::{Value, json};

use crate::lazy_path::{Errors, LazyPath};
use crate::schema::{Node, at as check, errors_of};

/// One step from an object with metadata down to a default.
#[derive(Clone)]
enum Step<'a> {
    Child(&'a str),
    Item,
}

/// Checks the defaults of a compiled schema.
pub(super) struct Defaults<'e> {
    pub errors: &'e mut Errors,
    /// False if the stored CRD already has unpruned defaults, which it may keep.
    pub pruned: bool,
}

impl Defaults<'_> {
    pub fn root(&mut self, node: &Node, at: &LazyPath<'_>) {
        self.node(node, node, &mut Vec::new(), false, true, at);
    }

    /// `root` is the resource that encloses `node`, and `steps` lead from there. `inside` is set below its metadata.
    fn node<'a>(
        &mut self,
        node: &'a Node,
        root: &'a Node,
        steps: &mut Vec<Step<'a>>,
        inside: bool,
        is_resource: bool,
        at: &LazyPath<'_>,
    ) {
        if !node.below.defaults || self.errors.is_full() {
            return;
        }
        if node.embedded && !steps.is_empty() {
            return self.node(node, node, &mut Vec::new(), false, true, at);
        }
        if let Some(default) = node.default_value() {
            if inside {
                self.in_metadata(default, node, root, steps, at);
            } else {
                self.value(default, node, at);
            }
        }
        if let Some(items) = &node.items {
            steps.push(Step::Item);
            self.node(items, root, steps, inside, false, &at.child("items"));
            steps.pop();
        }
        for (name, property) in &node.properties {
            let inside = inside || is_resource && matches!(&**name, "metadata" | "apiVersion" | "kind");
            steps.push(Step::Child(name));
            self.node(property, root, steps, inside, false, &at.child("properties").key(name));
            steps.pop();
        }
    }

    fn value(&mut self, default: &Value, node: &Node, at: &LazyPath<'_>) {
        let at = at.child("default");
        if self.pruned && !check::is_pruned(node, default) {
            self.errors.invalid(&at, default.clone(), "must not have unknown fields");
        }
        let before = self.errors.0.len();
        check::embedded(node, default, &at, self.errors);
        if self.errors.0.len() == before {
            self.errors.extend(errors_of(node, default, None, &at));
        }
        if self.errors.0.len() == before {
            check::rules(node, default, &at, self.errors);
        }
    }

    /// Validates a default inside metadata by validating the object that it would produce.
    fn in_metadata(&mut self, default: &Value, node: &Node, root: &Node, steps: &[Step<'_>], at: &LazyPath<'_>) {
        let at = at.child("default");
        let mut object = steps.iter().rev().fold(default.clone(), |value, step| match step {
            Step::Child(name) => json!({*name: value}),
            Step::Item => json!([value]),
        });
        for (key, word) in [("kind", "Validation"), ("apiVersion", "validation/v1")] {
            if object.get(key).is_none() {
                object[key] = word.into();
            }
        }
        let mut found = Errors::default();
        check::embedded_resource(root, &object, &mut found);
        if found.0.is_empty() {
            self.errors.extend(errors_of(node, default, None, &at));
        } else {
            let wrong = pintle_api::status::aggregate(&found.0);
            self.errors.invalid(&at, default.clone(), format!("must result in valid metadata: {wrong}"));
        }
    }
}
