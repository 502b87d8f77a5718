//! The types and traits that all layers share. This module imports nothing from the crate.

mod attributes;
pub(crate) mod reinvocation;
mod traits;

pub use attributes::*;
pub use traits::*;

#[doc(hidden)]
pub use crate::compat::types::*;
