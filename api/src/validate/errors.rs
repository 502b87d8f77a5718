//! Collects the errors of one object.

use std::collections::HashSet;

use crate::limits::FIELD_ERRORS_MAX;
use crate::status::FieldError;

/// Most errors of a stored object that are tolerated. It bounds the work that a write can cause.
const STORED_ERRORS_MAX: usize = 10 * FIELD_ERRORS_MAX;

/// The first [`FIELD_ERRORS_MAX`] validation errors. A body with many invalid entries must not cause a response many
/// times its size.
pub(super) struct Errors {
    pub found: Vec<FieldError>,
    /// The errors that were not added to `found`, because they are `known`.
    pub tolerated: Vec<FieldError>,
    max: usize,
    known: HashSet<String>,
    identity: fn(&FieldError) -> String,
}

impl Default for Errors {
    fn default() -> Self {
        let (found, tolerated) = Default::default();
        Self { found, tolerated, max: FIELD_ERRORS_MAX, known: HashSet::new(), identity: ToString::to_string }
    }
}

impl Errors {
    /// For the errors of a stored object.
    pub fn of_stored() -> Self {
        Self { max: STORED_ERRORS_MAX, ..Self::default() }
    }

    /// A collector that tolerates these errors, with the same field, value and text.
    pub fn tolerating(self) -> Self {
        self.tolerating_by(ToString::to_string)
    }

    /// A collector that tolerates these errors in any field of the same name. A template and the object made from it
    /// have their fields at different paths.
    pub fn tolerating_anywhere(self) -> Self {
        self.tolerating_by(|error| {
            let name = error.field.rsplit('.').next().unwrap_or_default();
            format!("{}: {}", name.split('[').next().unwrap_or_default(), error.body())
        })
    }

    fn tolerating_by(self, identity: fn(&FieldError) -> String) -> Self {
        Self { known: self.found.iter().map(identity).collect(), identity, ..Self::default() }
    }

    pub fn push(&mut self, error: FieldError) {
        let is_known = !self.known.is_empty() && self.known.contains(&(self.identity)(&error));
        let list = if is_known { &mut self.tolerated } else { &mut self.found };
        if list.len() < self.max {
            list.push(error);
        }
    }

    pub fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        for error in errors {
            if self.found.len() >= self.max {
                break;
            }
            self.push(error);
        }
    }
}
