//! Field paths and error lists for walks over an object or a schema. A path is formatted only when an error needs it.

use std::fmt;

use pintle_api::status::{ErrorKind, FieldError, Path};
use serde_json::Value;

/// A field path as a linked list on the stack: each step points to its parent.
#[derive(Clone, Copy)]
pub(crate) enum LazyPath<'a> {
    /// Where the walk began; empty for an object itself.
    Root(&'a str),
    Child(&'a LazyPath<'a>, &'a str),
    Key(&'a LazyPath<'a>, &'a str),
    Index(&'a LazyPath<'a>, usize),
}

/// The root of an object. Upstream's paths have no name for it, and print this.
const NOWHERE: &str = "<nil>";

impl<'a> LazyPath<'a> {
    pub const OBJECT: LazyPath<'static> = LazyPath::Root("");

    pub fn child(&'a self, name: &'a str) -> Self {
        Self::Child(self, name)
    }

    pub fn key(&'a self, name: &'a str) -> Self {
        Self::Key(self, name)
    }

    pub fn index(&'a self, index: usize) -> Self {
        Self::Index(self, index)
    }

    /// Whether the path is the object itself.
    pub fn is_root(&self) -> bool {
        matches!(self, Self::Root(""))
    }

    /// Whether the path is a top-level field.
    pub fn is_top(&self) -> bool {
        matches!(self, Self::Child(parent, _) if parent.is_root())
    }

    /// The path as errors name it.
    pub fn path(&self) -> Path {
        if self.is_root() { Path::new(NOWHERE) } else { Path::new(self.to_string()) }
    }
}

impl fmt::Display for LazyPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(text) => f.write_str(text),
            Self::Child(parent, name) if parent.is_root() => f.write_str(name),
            Self::Child(parent, name) => write!(f, "{parent}.{name}"),
            Self::Key(parent, key) => write!(f, "{parent}[{key}]"),
            Self::Index(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

/// The first [`ERRORS_MAX`](crate::limits::ERRORS_MAX) errors of a walk.
#[derive(Default)]
pub(crate) struct Errors(pub Vec<FieldError>);

impl Errors {
    pub fn is_full(&self) -> bool {
        self.0.len() >= crate::limits::ERRORS_MAX
    }

    pub fn push(&mut self, error: FieldError) {
        if !self.is_full() {
            self.0.push(error);
        }
    }

    pub fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        let remaining = crate::limits::ERRORS_MAX.saturating_sub(self.0.len());
        self.0.extend(errors.into_iter().take(remaining));
    }

    pub fn required(&mut self, at: &LazyPath<'_>, detail: impl Into<String>) {
        if !self.is_full() {
            self.push(FieldError::required(&at.path(), detail));
        }
    }

    pub fn forbidden(&mut self, at: &LazyPath<'_>, detail: impl Into<String>) {
        if !self.is_full() {
            self.push(FieldError::forbidden(&at.path(), detail));
        }
    }

    pub fn invalid(&mut self, at: &LazyPath<'_>, bad: impl Into<Value>, detail: impl Into<String>) {
        if !self.is_full() {
            self.push(FieldError::invalid(&at.path(), bad, detail));
        }
    }
}

/// An error whose text does not repeat the value.
pub(crate) fn without_value(kind: ErrorKind, path: &Path, detail: impl Into<String>) -> FieldError {
    FieldError { kind, field: path.to_string(), bad: None, detail: detail.into() }
}
