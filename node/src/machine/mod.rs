//! The node's representation in the cluster: the Node object, its status heartbeat and its Lease.

pub mod heartbeat;
pub mod lease;
pub mod node;
mod probe;
pub(crate) mod readiness;
mod runtime_health;

pub use probe::{Machine, allocatable};
