//! Apply conflicts: fields that an applier wants to change but others own, and the 409 response for them.

use super::managers::{Identity, Operation};
use super::set::Set;
use crate::status::{Cause, Status, quote};

/// The fields that one manager would lose.
#[derive(Clone, Debug)]
pub struct Conflict<'a> {
    pub manager: Identity<'a>,
    pub fields: Set<'a>,
}

impl Conflict<'_> {
    fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        let mut add = |path: &[&super::element::Element<'_>]| {
            paths.push(path.iter().map(|element| element.to_string()).collect());
        };
        self.fields.visit(&mut Vec::new(), &mut add);
        paths
    }

    /// `"kubectl" with subresource "status" using v1`
    fn who(&self) -> String {
        let mut text = quote(&self.manager.name);
        if !self.manager.subresource.is_empty() {
            text.push_str(&format!(" with subresource {}", quote(&self.manager.subresource)));
        }
        if self.manager.operation == Operation::Update {
            text.push_str(&format!(" using {}", self.manager.api_version));
        }
        text
    }
}

/// 409 with a cause per field.
pub fn status(mut conflicts: Vec<Conflict<'_>>) -> Status {
    conflicts.sort_by_cached_key(|conflict| conflict.manager.text());
    let (mut causes, mut lines) = (Vec::new(), Vec::new());
    for conflict in &conflicts {
        let who = conflict.who();
        lines.push(format!("conflicts with {who}:"));
        for field in conflict.paths() {
            lines.push(format!("- {field}"));
            causes.push(Cause {
                reason: "FieldManagerConflict".into(),
                message: format!("conflict with {who}"),
                field,
            });
        }
    }
    let message = match causes.as_slice() {
        [one] => format!("Apply failed with 1 conflict: {}: {}", one.message, one.field),
        many => format!("Apply failed with {} conflicts: {}", many.len(), lines.join("\n")),
    };
    Status::apply_conflict(causes, message)
}
