//! Tests of the whole store without Raft, on a log that is a queue in memory: scripts, a model, the etcd front, and
//! incidents of etcd.

mod auth;
mod batches;
mod front;
mod gateway;
pub(crate) mod history;
mod import;
mod incidents;
mod kubernetes;
mod large_deletes;
mod leases;
pub(crate) mod local;
mod model;
mod quota;
mod read_cost;
mod reads;
mod recipes;
mod replicated;
mod script;
mod snapshot;
mod verify;
mod watching;
