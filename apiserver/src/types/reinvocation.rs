//! Reinvocation state of mutating admission (`reinvocationPolicy: IfNeeded`): whether a second round is needed, and
//! which policies and webhooks run in it.

use std::collections::BTreeSet;

use pintle_api::tree;
use serde_json::Value;

#[derive(Default)]
pub(crate) struct Rounds {
    /// True in the second round.
    pub again: bool,
    /// True if a policy or webhook has mutated the object.
    pub changed: bool,
    pub policies: Watchers,
    pub webhooks: Watchers,
}

/// The policies or webhooks that asked to be reinvoked after later mutations, by key.
#[derive(Default)]
pub(crate) struct Watchers {
    watching: BTreeSet<String>,
    due: BTreeSet<String>,
    /// The object as the last of them left it.
    left: Value,
}

impl Rounds {
    /// Returns true, at most once, if all mutating steps must run again.
    pub fn want_another(&mut self) -> bool {
        let first = self.changed && !self.again;
        self.again |= first;
        first
    }
}

impl Watchers {
    /// Starts a round. If other steps have mutated the object since the last one, all are due for reinvocation.
    pub fn begin(&mut self, object: &Value) {
        if !self.watching.is_empty() && !tree::same(Some(&self.left), Some(object)) {
            self.changed();
        }
    }

    /// Records a mutation, which makes all earlier ones due for reinvocation.
    pub fn changed(&mut self) {
        self.due.append(&mut self.watching);
    }

    pub fn is_due(&self, name: &str) -> bool {
        self.due.contains(name)
    }

    pub fn watch(&mut self, name: String) {
        self.watching.insert(name);
    }

    pub fn end(&mut self, object: &Value) {
        if !self.watching.is_empty() {
            self.left = object.clone();
        }
    }
}
