//! Names of earlier releases, kept so that code written against them compiles.

/// The former name of [`AccessCheck`](crate::AccessCheck).
#[deprecated(note = "renamed to `AccessCheck`")]
pub type Question = crate::AccessCheck;
