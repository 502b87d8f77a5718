//! Jepsen-style fault injection: breaks a store or a cluster through its public interfaces, and checks every response
//! that clients got.
//!
//! ```text
//! faults ─► nodes, links ─► members ◄─ session (load, mix, port) ─► recorder ─► history on disk
//! sim: the same in one thread ──┘                                      ├─► check (model) ─► evaluation ─► results
//!                                                                      └─► summary
//! ```
//!
//! `check`, `model`, `mix`, `summary` and `evaluation` are pure, so a history can be checked again from its file alone.
//! `objects` is the client for a cluster's Kubernetes API, as `wire` is for its store. `cluster`, `failover` and
//! `writers` measure how long a cluster is unavailable; tests use them too. `results` writes HTML, JSON and JUnit.
//! `operator` has operators' procedures and mistakes. `whole` starts a cluster with nodes and workloads.
//! `drill` tests an installed control plane of any distribution, through the Kubernetes API alone.
#![allow(clippy::print_stdout, clippy::print_stderr)]
// Floats are used only for charts and rates.
#![allow(clippy::cast_precision_loss)]

pub mod check;
pub mod clocks;
pub mod cluster;
mod compat;
mod describe;
pub mod disks;
#[cfg(feature = "drill")]
pub mod drill;
pub mod evaluation;
pub mod export;
pub mod failover;
pub mod faults;
mod findings;
pub mod guard;
pub mod history;
pub mod hosts;
pub mod links;
pub mod load;
pub mod local;
pub mod login;
pub mod mix;
pub mod model;
pub mod nodes;
pub mod objects;
mod operator;
pub mod page;
pub mod port;
pub mod recorder;
pub mod results;
pub mod run;
pub mod session;
pub mod shell;
pub mod shrink;
pub mod sim;
pub mod story;
pub mod summary;
mod whole;
pub mod wire;
pub mod writers;

#[doc(hidden)]
pub use compat::judge;
