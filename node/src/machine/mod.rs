//! The node's representation in the cluster: the Node object, its status heartbeat and its Lease.

pub mod heartbeat;
pub mod lease;
pub mod node;
mod probe;
mod runtime_health;

pub use probe::{Machine, allocatable};
