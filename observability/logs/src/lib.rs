//! Log collection on nodes, log storage on servers, and queries with Loki's LogQL and HTTP API.
//!
//! Flow: container log files → [`follow`] → [`spool`] → [`batch`]es over the network → [`archive`] → [`search::Source`]
//! → [`logql`] → [`api`]. This crate knows neither the Kubernetes API nor the network, and every call blocks.

pub mod api;
pub mod archive;
pub mod batch;
mod compat;
pub mod follow;
pub mod logql;
pub mod search;
pub mod spool;
