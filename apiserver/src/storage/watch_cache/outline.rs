//! The depth of `managedFields`, which are kept as text apart from their object.

pub(crate) use pintle_api::codec::Outline;

use crate::limits;

/// The levels around `managedFields`: the object and its `metadata`.
const MANAGERS_LEVEL: usize = 2;

/// Whether these `managedFields` take their object beyond [`limits::OBJECT_DEPTH`].
pub(crate) fn are_managers_too_deep(managers: &str) -> bool {
    MANAGERS_LEVEL + Outline::of(managers.as_bytes()).depth > limits::OBJECT_DEPTH
}
