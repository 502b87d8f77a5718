//! Rebuilds a past state from a backup and the changes that were recorded after it. [`plan`] chooses both.
//!
//! `pintle restore` puts that state in place of a stopped server's data, with [`crate::data_dir::replace`]. A running
//! server takes the deleted objects of one namespace from it.

pub mod history;
pub mod namespace;
pub mod plan;
pub mod point_in_time;
pub mod replica;
pub mod rotation;
pub mod snapshot;
mod stored;
