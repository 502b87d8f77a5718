//! The scheduler's cache of pods and nodes, in the form that its plugins compute with.

mod bound;
mod cache;
mod index;
mod node;
mod nominations;
mod pod;
mod resources;
mod snapshot;

#[doc(hidden)]
pub use crate::compat::state::*;
pub(crate) use bound::BoundPods;
pub use cache::Cache;
pub use index::{Counts, Kind, PodIndex, TermKind};
pub use node::{NOTES, NodeId, NodeInfo};
pub use nominations::{Nomination, Nominations};
pub use pintle_rules::placement::{HostPort, NodeQuery, tolerates};
pub use pod::{AffinityTerm, PodInfo, SpreadConstraint, WeightedTerm};
pub use resources::Resources;
pub use snapshot::{Simulation, Snapshot, Topology};

/// A map for per-node and per-pod lookups. Its hasher is faster than the standard one, and also randomly seeded.
pub type Map<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
pub type Set<K> = std::collections::HashSet<K, foldhash::fast::RandomState>;
