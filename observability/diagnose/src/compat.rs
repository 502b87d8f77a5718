//! Names of earlier releases, kept so that code written against them compiles.

#[deprecated(note = "renamed to `LogRef`")]
pub type LogPlace = crate::LogRef;
