//! The replicated MVCC key-value store, compatible with etcd v3. The only crate that proposes to Raft (I2).
//!
//! A write: [`Store::txn`] → [`check`] → `raft::Handle::propose` → log → [`machine`] → [`apply`] (pure: state and entry
//! in, plan out) → one write to disk (I5) → [`watch`] → response. A linearizable read: ReadIndex → [`mvcc::view`] →
//! [`mvcc::range`]. [`Store`] has two users: the etcd API ([`etcd`]), and the API server in the same process.
//!
//! - I4: applying uses no clock, no randomness and no hash order.
//! - I7: the revision in a response header is the one at which the response was read.
//! - I8: see [`watch`].

mod apply;
mod audit;
pub mod auth;
mod background;
pub mod bolt;
mod budget;
mod cache;
mod call_memory;
mod calls;
mod census;
mod check;
mod cluster_info;
mod command;
mod compaction;
mod compat;
mod consensus;
mod corruption;
mod disk;
mod disk_watch;
mod engine;
mod error;
pub mod etcd;
#[cfg(any(test, debug_assertions))]
pub mod fuzzing;
mod import;
mod integrity;
mod key_index;
mod lease;
mod lease_file;
pub mod limits;
mod machine;
mod metrics;
pub mod mvcc;
mod options;
mod planted;
mod quota;
mod readers;
mod recipe;
mod shared;
pub mod snapshot;
mod space;
mod store;
mod tasks;
mod top;
pub mod verify;
mod version;
pub mod watch;

pub use audit::AuditOptions;
pub use calls::StoreStatus;
pub use compaction::AutoCompaction;
pub use consensus::{Member, Standing};
pub use engine::EngineOptions;
pub use error::{OpenError, StoreError, WatchError};
#[doc(hidden)]
pub use lease::hold::MIGRATION_HOLD_LEASE;
pub use machine::StoreMachine;
pub use mvcc::key::{Interval, prefix_end};
pub use options::StoreOptions;
pub use shared::Leadership;
pub use store::Store;
pub use watch::{Events, Filters, SharedEvent, WatchBatch, WatchOptions, Watcher};

#[cfg(test)]
mod tests;
