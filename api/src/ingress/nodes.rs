//! Internal. The administrator's selection of the nodes that serve Ingresses and Gateways, and so get their keys (ADR 81).
//!
//! Invariant: no node can select itself.

use crate::node_labels::may_set;
use crate::selector::Labels;

const EXAMPLE: &str = "node-restriction.kubernetes.io/ingress=true";

/// The value of [`NODE_SELECTOR`](super::class_options::NODE_SELECTOR).
#[derive(Debug)]
pub struct NodeSelector(Labels);

impl NodeSelector {
    /// Selects all nodes without an annotation. An invalid one, which an older server may have stored, selects none.
    pub fn of(annotation: Option<&str>) -> Self {
        match annotation {
            Some(text) => Self::parse(text).unwrap_or_else(|_| Self(Labels::nothing())),
            None => Self(Labels::everything()),
        }
    }

    /// # Errors
    /// The text completes "the annotation … ".
    pub fn parse(text: &str) -> Result<Self, String> {
        let labels =
            Labels::parse(text).map_err(|error| format!("must be a label selector such as {EXAMPLE}: {error}"))?;
        if let Some(open) = labels.requirements().iter().find(|requirement| may_set(requirement.key())) {
            return Err(format!(
                "has the label {}, which a node may set on itself; use one such as {EXAMPLE}",
                open.key()
            ));
        }
        if labels.holds_for(|_| None) {
            return Err(format!(
                "would select every new node; require a label such as {EXAMPLE}, or remove the annotation"
            ));
        }
        Ok(Self(labels))
    }

    /// `label` looks up a label of the Node.
    pub fn selects<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0.holds_for(label)
    }
}
