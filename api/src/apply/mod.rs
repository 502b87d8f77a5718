//! Server-side apply (KEP-555): several field managers write one object, and each owns the fields that it set.
//!
//! [`apply()`] merges an applied configuration into an object; [`update()`] computes how any other write changes
//! ownership. Both work on trees and the text of `managedFields`. [`overlay()`] merges a configuration without changing
//! ownership. Field paths consist of `element`s, are collected in a `set`, and are stored in their `wire` form. Schemas
//! take part as [`Type`], kinds as [`Versions`]; [`KindVersions`] provides both for the built-in kinds.
//!
//! Invariants: apart from sorting, work is linear in the sizes of object and managers; the output matches upstream's
//! byte for byte.

mod built_in;
mod check;
mod compare;
mod configuration;
mod conflict;
mod element;
mod fields;
mod last_applied;
mod managers;
mod merge;
mod overlay;
mod prune;
mod reset;
mod set;
mod types;
mod update;
mod versions;
mod wire;

#[cfg(test)]
mod tests;

pub use built_in::KindVersions;
pub use configuration::{Applied, apply};
pub use managers::{Managers, same, text_of};
pub use overlay::{overlay, overlay_on};
pub use types::{Invalid, ListType, Member, Scalar, Shape, Type};
pub use update::{Writer, update};
pub use versions::{Reset, Versions};
