//! The types and traits that all layers share. This module imports nothing from the crate.

mod attributes;
pub(crate) mod identities;
mod namespace;
pub(crate) mod reinvocation;
mod traits;

pub use attributes::*;
pub(crate) use namespace::check_namespace;
pub use traits::*;

#[doc(hidden)]
pub use crate::compat::types::*;
