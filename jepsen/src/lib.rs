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

#[cfg(feature = "drill")]
pub mod drill;
pub mod sim;

#[doc(hidden)]
pub use pintle_harness::judge;
#[doc(inline)]
pub use pintle_harness::{
    check, clocks, cluster, disks, evaluation, export, failover, faults, guard, history, hosts, links, load, local,
    login, mix, model, nodes, objects, page, port, recorder, results, run, session, shell, shrink, story, summary,
    wire, writers,
};
