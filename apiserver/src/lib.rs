//! The Kubernetes API server: turns HTTP requests into store transactions, and store revisions into watch streams.
//!
//! A request passes through these modules, in this order:
//!
//! 1. [`edge`] terminates TLS and applies connection limits.
//! 2. [`request`] resolves method, path and query into a [`RequestInfo`].
//! 3. [`authn`] authenticates the caller, and [`authz`] authorizes the request.
//! 4. [`handlers`] applies API Priority and Fairness (APF) and decodes the body.
//! 5. [`registry`] carries out the operation. For a write it calls [`admission`], mutating and then validating.
//! 6. `storage` applies [`encryption`] at rest and commits one store transaction.
//!
//! Reads and watches are served from the watch [`cache`], at a stated revision.
//!
//! Invariants: only this crate and `cmd` link the store (I2), all bounds are in [`limits`] (I11), and access is denied
//! by default (I13).

pub mod admission;
pub mod aggregation;
pub mod auth;
mod compat;
mod config;
mod config_file;
pub mod context;
mod controllers;
pub mod endpoints;
pub mod hooks;
pub mod limits;
pub mod protocol;
pub mod registry;
mod server;
pub mod skew;
pub mod storage;
pub mod subresources;
#[cfg(test)]
mod tests;
pub mod types;
pub mod webhook;

pub use config::Config;
pub use context::Ctx;
pub use hooks::Hooks;
pub use server::wiring::BuildError;
pub use server::{ApiServer, Collector, Local};
pub use types::{RequestInfo, UserInfo};

#[doc(hidden)]
pub use compat::modules::*;
