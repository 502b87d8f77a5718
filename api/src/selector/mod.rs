//! Label and field selectors: parsing, matching on object trees, and the text form.
//!
//! Invariant: a parsed selector is valid, so matching cannot fail. A table per kind lists the selectable fields
//! ([`fields`]); label selectors exist as query text and as `LabelSelector` objects ([`labels`]).

pub mod fields;
mod labels;
mod lexer;

pub use fields::{Fields, Term};
pub use labels::{Labels, Operator, Requirement, SelectorError};
