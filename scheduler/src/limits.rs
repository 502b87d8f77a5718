//! Bounds of this crate, each with its reason (I11).

#[doc(hidden)]
pub use crate::compat::limits::*;
use std::time::Duration;

/// Initial and maximum backoff of an unschedulable pod, as upstream: it is retried soon, but not at every change of the
/// cluster.
pub const BACKOFF_FIRST: Duration = Duration::from_secs(1);
pub const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// An unschedulable pod is retried after this long even without an event, as upstream: no list of events is complete.
pub const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(300);

/// How often the unschedulable pods are checked for that timeout.
pub const UNSCHEDULABLE_CHECK: Duration = Duration::from_secs(30);

/// Concurrent bindings: enough to fill one proposal batch of the store, and a bound on what a failed leader leaves
/// unfinished.
pub const BINDINGS: usize = 128;

/// An assumed pod whose binding was acknowledged must appear in the cache within this time, or its node is freed again.
pub const ASSUMED_MAX: Duration = Duration::from_secs(60);

/// Fewest feasible nodes to search for, however small the percentage: too few choices give bad placements.
pub const MIN_FEASIBLE_NODES: usize = 100;

/// The smallest percentage the adaptive sampling comes to, as upstream.
pub const MIN_PERCENTAGE: usize = 5;

/// The requests assumed in scoring for a container that has none, as upstream.
pub const DEFAULT_MILLI_CPU: i64 = 100;
pub const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

/// The range in which image size affects the score, as upstream. Smaller images are cheap to pull, and larger ones all
/// score the same.
pub const IMAGE_MIN: i64 = 23 * 1024 * 1024;
pub const IMAGE_MAX_PER_CONTAINER: i64 = 1000 * 1024 * 1024;

/// The best score of a plugin.
pub const MAX_SCORE: i64 = 100;

/// How often a waiting Permit plugin is polled.
pub const PERMIT_PAUSE: Duration = Duration::from_millis(100);

/// The percentage and minimum number of nodes to find as preemption candidates, as upstream. Each costs a dry run with
/// all filters.
pub const PREEMPTION_PERCENTAGE: usize = 10;
pub const MIN_PREEMPTION_NODES: usize = 100;

/// How long an assumed pod waits for its volumes: long enough for a local directory or a quick CSI driver. Each waiting
/// pod occupies one of [`BINDINGS`].
pub const VOLUME_WAIT: Duration = Duration::from_secs(3);

/// Changed nominations that are tracked individually for the next snapshot. Beyond this, copying all of them is as
/// fast.
pub const TRACKED_NOMINATIONS: usize = 1024;

/// Topology keys for which the domains of all nodes are cached. Clusters use a handful, but pods may name any.
pub const TOPOLOGIES: usize = 64;

/// Maximum length of the placement annotation, which every pod carries.
pub const DECISION_BYTES: usize = 600;

/// A pod with more bytes of annotations gets no placement annotation: the API allows 256 KiB.
pub const ANNOTATED_BYTES: usize = 250 << 10;

/// Most preemption candidates that are offered to an extender.
pub const PREEMPTION_WAYS: usize = 100;

/// After a failed attempt, a gang backs off for this multiple of the attempt's duration, so that other pods get most of
/// the time.
pub const GANG_REST: u32 = 10;

/// Concurrent requests for the pods of one gang, which occupies one of [`BINDINGS`].
pub const GANG_WRITES: usize = 64;

/// How long a pod counts as failing after it has caused a panic. It is retried sooner, which renews the report.
pub(crate) const PANIC_REPORTED: Duration = Duration::from_secs(60);

/// Most label values under which an affinity term is indexed, each with a copy of it. A term with more is matched
/// against every pod instead.
pub(crate) const INDEXED_TERM_VALUES: usize = 8;
