//! The Kubernetes API server: turns HTTP requests into store transactions, and revisions into watch streams.
//!
//! Way of a request: [`edge`] (TLS, deadlines, limits) → `authn` → [`request`] (what is asked) → `authz` → [`handlers`]
//! → `admission` → [`registry`] → `storage` → [`encryption`] → store. Reads and watches come from [`cache`], at a stated revision.
//! I2: only this crate and `cmd` link the store. I11: bounds are in [`limits`]. I13: default-deny.

pub mod context;
pub mod contract;
pub mod limits;
pub mod terms;

/// The names that other crates use most, in one place.
pub mod types {
    pub use crate::context::*;
    pub use crate::contract::*;
    pub use crate::terms::*;
}

pub mod aggregation;
pub mod audit;
pub mod cache;
mod compress;
mod definitions;
pub mod discovery;
pub mod edge;
mod encode;
pub mod encryption;
pub mod handlers;
pub mod health;
mod held;
pub mod hooks;
mod metrics;
pub mod mounts;
pub mod negotiate;
pub mod registry;
pub mod request;
mod server;
mod settings;
pub mod skew;
mod storage;
mod throttle;
pub mod usage;
pub mod watch;

// The auth half of the crate.
pub mod admission;
pub mod authn;
pub mod authz;
pub mod bootstrap;
pub mod connect;
pub mod node_session;
pub mod reviews;
pub mod services;
pub mod tokens;
pub mod webhook;

pub use bootstrap::BuildError;
pub use context::{Config, Ctx};
pub use contract::Hooks;
pub use server::{ApiServer, Local};
pub use terms::{RequestInfo, UserInfo};

#[cfg(test)]
mod tests;
