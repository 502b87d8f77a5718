//! CustomResourceDefinitions (CRDs; apiextensions.k8s.io/v1, as of Kubernetes v1.37) and the custom resources that they
//! define.
//!
//! A CRD is validated ([`validate`]), has its names accepted ([`conditions`]), and is compiled once into a
//! [`Definition`]. Its [`Version`]s prune, default, validate and print custom resources. [`conversion`] converts them
//! between versions, and [`openapi`] describes them to clients.
//!
//! Like `api`, this crate consists of pure functions over values: no I/O, no clock, no tasks. CRDs and custom resources
//! come from users. They must have been decoded by `api`'s codec, which bounds their depth; nothing else is assumed,
//! and bad input causes an error, never a panic.

mod apply;
mod approval;
pub mod conditions;
pub mod conversion;
mod definition;
mod fieldpath;
#[cfg(any(test, debug_assertions))]
pub mod fuzzing;
mod jsonpath;
mod lazy_path;
pub mod limits;
pub mod openapi;
pub mod ownership;
mod scale;
mod schema;
mod table;
pub mod validate;
mod version;
pub mod warnings;

pub use definition::{Definition, Names, ParseError, Scope, prepare_create, prepare_update};
pub use schema::{CompileError, Schema, TooManyDefaults};
pub use version::Version;
