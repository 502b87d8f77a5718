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

pub mod context;
pub mod contract;
pub mod limits;
pub mod terms;

/// Re-exports of the types that other crates use most.
pub mod types {
    pub use crate::context::*;
    pub use crate::contract::*;
    pub use crate::terms::*;
}

pub mod admission;
pub mod aggregation;
pub mod audit;
pub mod authn;
pub mod authz;
pub mod bootstrap;
pub mod cache;
mod call;
mod compat;
mod compress;
mod conditions;
mod config;
pub mod connect;
mod controllers;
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
pub mod node_session;
pub mod registry;
pub mod request;
pub mod reviews;
mod server;
pub mod services;
mod settings;
pub mod skew;
mod storage;
mod throttle;
pub mod tokens;
pub mod usage;
pub mod watch;
pub mod webhook;
mod wiring;

pub use config::Config;
pub use context::Ctx;
pub use hooks::Hooks;
pub use server::{ApiServer, Local};
pub use terms::{RequestInfo, UserInfo};
pub use wiring::BuildError;

#[cfg(test)]
mod tests;
