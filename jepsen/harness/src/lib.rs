//! Internal. The part of `pintle-jepsen` that works on processes from outside: faults, clients, histories and their
//! checker. It depends on none of the server's crates, so a change to those does not recompile the black-box tests.
//!
//! The modules that `pintle-jepsen` re-exports are public API, by their paths there.
#![doc(hidden)]
#![allow(clippy::print_stdout, clippy::print_stderr)]
// Floats are used only for charts and rates.
#![allow(clippy::cast_precision_loss)]

pub mod availability;
pub mod check;
pub mod clocks;
pub mod cluster;
mod compat;
pub mod conditions;
pub mod describe;
pub mod disks;
pub mod evaluation;
pub mod export;
pub mod failover;
pub mod faults;
pub mod findings;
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
pub mod operator;
pub mod page;
pub mod port;
pub mod progress;
pub mod recorder;
pub mod results;
pub mod run;
pub mod session;
pub mod shell;
pub mod shrink;
pub mod story;
pub mod summary;
mod whole;
pub mod wire;
pub mod writers;

#[doc(hidden)]
pub use compat::judge;
