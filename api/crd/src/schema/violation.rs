//! Schema violations, before they become API field errors.

use pintle_api::status::{ErrorKind, FieldError, Path};
use serde_json::Value;

use crate::lazy_path::{LazyPath, without_value};
use crate::limits::ERRORS_MAX;

/// One violation of the schema.
#[derive(Clone, Debug)]
pub(super) struct Violation {
    /// The value's path, or `None` if the violation concerns the whole object.
    at: Option<String>,
    /// Upstream's message. Violations with the same message are reported once.
    text: String,
    why: Cause,
}

/// The kind of field error that a violation becomes, with the value that the error quotes.
#[derive(Clone, Debug)]
pub(super) enum Cause {
    Required,
    Enum { value: Value, allowed: Vec<String> },
    TooLong(i64),
    TooMany { actual: i64, max: i64 },
    Type(Value),
    Other(Value),
}

impl Violation {
    pub fn new(at: &LazyPath<'_>, text: String, why: Cause) -> Self {
        Self { at: Some(at.to_string()), text, why }
    }

    pub fn plain(text: String) -> Self {
        Self { at: None, text, why: Cause::Other("".into()) }
    }

    /// Converts to a field error, for a value at `base`.
    pub fn into_error(self, base: &LazyPath<'_>) -> FieldError {
        let path = match self.at.as_deref() {
            None | Some("") => base.path(),
            Some(at) => match base {
                LazyPath::Root("") => Path::new(at),
                base => Path::new(base.to_string()).child(at),
            },
        };
        match self.why {
            Cause::Required => FieldError::required(&path, ""),
            Cause::Enum { value, allowed } => {
                FieldError::not_supported(&path, value, &allowed.iter().map(String::as_str).collect::<Vec<_>>())
            }
            Cause::TooLong(max) => match usize::try_from(max) {
                Ok(max) => FieldError::too_long(&path, max),
                Err(_) => without_value(ErrorKind::TooLong, &path, "value is too long"),
            },
            Cause::TooMany { actual, max } => match (usize::try_from(actual), usize::try_from(max)) {
                (Ok(actual), Ok(max)) => FieldError::too_many(&path, actual, max),
                _ => FieldError {
                    bad: Some(Box::new(actual.into())),
                    ..without_value(ErrorKind::TooMany, &path, "has too many items")
                },
            },
            Cause::Type(value) => FieldError::type_invalid(&path, value, self.text),
            Cause::Other(value) => FieldError::invalid(&path, value, self.text),
        }
    }
}

/// The result of validating one value against one schema.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub violations: Vec<Violation>,
    /// The number of passed checks. The failed alternative with the most is taken to be the intended one.
    pub matches: usize,
}

impl Outcome {
    pub fn of(violation: Violation) -> Self {
        Self { violations: vec![violation], matches: 0 }
    }

    pub fn is_valid(&self) -> bool {
        self.violations.is_empty()
    }

    pub fn add(&mut self, violation: Violation) {
        if self.violations.len() < ERRORS_MAX && !self.violations.iter().any(|known| known.text == violation.text) {
            self.violations.push(violation);
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.matches += other.matches;
        if self.violations.is_empty() {
            self.violations = other.violations;
        } else {
            other.violations.into_iter().for_each(|violation| self.add(violation));
        }
    }

    /// Merges the outcome of one validator, and counts a match because it applied, whatever it found.
    pub fn merge_counted(&mut self, other: Self) {
        self.merge(other);
        self.matches += 1;
    }
}
