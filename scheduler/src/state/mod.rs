//! What the scheduler knows of pods and nodes, in the form its plugins calculate with.

mod cache;
mod index;
mod node;
mod nominations;
mod pod;
mod resources;
mod snapshot;

pub use cache::Cache;
pub use index::{Counts, Kind, PodIndex, Wish};
pub use node::{NOTES, NodeId, NodeInfo};
pub use nominations::{Nomination, Nominations};
pub use pintle_client::placement::{HostPort, NodeQuery, tolerates};
pub use pod::{AffinityTerm, PodInfo, SpreadConstraint, WeightedTerm};
pub use resources::Resources;
pub use snapshot::{Snapshot, Thought, Topology};

/// A map that is asked at every node or pod, with a quicker hash than the standard one; seeded at random as that.
pub type Map<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
pub type Set<K> = std::collections::HashSet<K, foldhash::fast::RandomState>;
