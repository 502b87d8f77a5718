//! Decoding of typed objects.

mod lenient;
mod responses;
pub(crate) mod zero_values;

use serde::de::DeserializeOwned;

#[doc(hidden)]
pub use lenient::Lenient;
pub(crate) use lenient::prune;
pub(crate) use responses::WithZeroValues;

/// `serde_json::from_str`, but never inlined, so that every crate reuses the copies in `pintle-kinds`.
///
/// # Errors
/// If `json` is not a `K`.
#[inline(never)]
pub fn decode<K: DeserializeOwned>(json: &str) -> serde_json::Result<K> {
    serde_json::from_str(json)
}
