//! Rebuilds a past state from a backup and the changes that were recorded after it. [`recover`] is the entry.
//!
//! `pintle restore` puts that state in place of a stopped server's data, with [`crate::data_dir::replace`]. A running
//! server takes the deleted objects of one namespace from it.

pub mod branch;
mod lookup;
pub mod namespace;
mod newest_keys;
pub mod plan;
pub mod recover;
mod replay;
pub mod replica;
pub mod revocations;
pub mod rotation;
#[cfg(test)]
mod simulation;
pub mod snapshot;
mod stored;
pub mod takeover;
