//! CustomResourceDefinitions (apiextensions.k8s.io/v1, as of Kubernetes v1.36): what they may say, and what follows from them.
//!
//! A definition is validated ([`validate`]), gets its names ([`conditions`]), and is compiled once into a [`Definition`], whose
//! [`Version`]s are the rules of its kinds: they prune, complete, validate and print objects.
//! [`conversion`] brings objects from one version to another, [`openapi`] describes them to clients.
//!
//! Beside `api` these are pure functions over values: no I/O, no clock, no tasks. Definitions and objects come from users. They must have been
//! decoded by `api`'s codec, which bounds their depth; beyond that nothing is taken for granted, and everything wrong is an error, no panic.

mod apply;
mod approval;
pub mod conditions;
pub mod conversion;
mod definition;
mod fieldpath;
#[cfg(any(test, debug_assertions))]
pub mod fuzzing;
mod jsonpath;
pub mod limits;
pub mod openapi;
mod scale;
mod schema;
mod table;
mod trail;
pub mod validate;
mod version;
pub mod warnings;

pub use definition::{Definition, Names, ParseError, Scope, prepare_create, prepare_update};
pub use schema::{CompileError, Schema, TooManyDefaults};
pub use version::Version;
