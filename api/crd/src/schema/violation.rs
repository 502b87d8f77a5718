//! Schema violations, before they become API field errors.

use pintle_api::status::{ErrorKind, FieldError, Path};
use serde_json::Value;

use crate::limits::ERRORS_MAX;
use crate::lazy_path::{Trail, without_value};

/// One violation of the schema.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    /// The value's path, or `None` if the violation concerns the whole object.
    at: Option<String>,
    /// Upstream's message. Violations with the same message are reported once.
    text: String,
    why: Why,
}

/// The kind of field error that a violation becomes, with the value that the error quotes.
#[derive(Clone, Debug)]
pub(super) enum Why {
    Required,
    Enum { value: Value, allowed: Vec<String> },
    TooLong(i64),
    TooMany { actual: i64, max: i64 },
    Type(Value),
    Other(Value),
}

impl Fault {
    pub fn new(at: &Trail<'_>, text: String, why: Why) -> Self {
        Self { at: Some(at.to_string()), text, why }
    }

    pub fn plain(text: String) -> Self {
        Self { at: None, text, why: Why::Other("".into()) }
    }

    /// Converts to a field error, for a value at `base`.
    pub fn into_error(self, base: &Trail<'_>) -> FieldError {
        let path = match self.at.as_deref() {
            None | Some("") => base.path(),
            Some(at) => match base {
                Trail::Root("") => Path::new(at),
                base => Path::new(base.to_string()).child(at),
            },
        };
        match self.why {
            Why::Required => FieldError::required(&path, ""),
            Why::Enum { value, allowed } => {
                FieldError::not_supported(&path, value, &allowed.iter().map(String::as_str).collect::<Vec<_>>())
            }
            Why::TooLong(max) => match usize::try_from(max) {
                Ok(max) => FieldError::too_long(&path, max),
                Err(_) => without_value(ErrorKind::TooLong, &path, "value is too long"),
            },
            Why::TooMany { actual, max } => match (usize::try_from(actual), usize::try_from(max)) {
                (Ok(actual), Ok(max)) => FieldError::too_many(&path, actual, max),
                _ => FieldError {
                    bad: Some(Box::new(actual.into())),
                    ..without_value(ErrorKind::TooMany, &path, "has too many items")
                },
            },
            Why::Type(value) => FieldError::type_invalid(&path, value, self.text),
            Why::Other(value) => FieldError::invalid(&path, value, self.text),
        }
    }
}

/// The result of validating one value against one schema.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub faults: Vec<Fault>,
    /// The number of passed checks. The failed alternative with the most is taken to be the intended one.
    pub matches: usize,
}

impl Outcome {
    pub fn of(fault: Fault) -> Self {
        Self { faults: vec![fault], matches: 0 }
    }

    pub fn is_valid(&self) -> bool {
        self.faults.is_empty()
    }

    pub fn add(&mut self, fault: Fault) {
        if self.faults.len() < ERRORS_MAX && !self.faults.iter().any(|known| known.text == fault.text) {
            self.faults.push(fault);
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.matches += other.matches;
        if self.faults.is_empty() {
            self.faults = other.faults;
        } else {
            other.faults.into_iter().for_each(|fault| self.add(fault));
        }
    }

    /// Merges the outcome of one validator, and counts a match because it applied, whatever it found.
    pub fn merge_counted(&mut self, other: Self) {
        self.merge(other);
        self.matches += 1;
    }
}
