//! The order in which a Job deletes surplus pods: those that have done the least work first, as upstream.
//!
//! Unlike a ReplicaSet, a Job compares exact times and ignores the deletion cost.

use std::cmp::Reverse;

use jiff::Timestamp;
use pintle_rules::pod_view::PodView;

use crate::runtime::pods;

/// A pod with a lower rank is deleted earlier. The fields are compared in order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_scheduled: bool,
    phase: u8,
    is_ready: bool,
    ready_since: Option<Reverse<Timestamp>>,
    restarts: Reverse<(i32, i32)>,
    created: Option<Reverse<Timestamp>>,
}

impl Rank {
    pub fn of(pod: &PodView) -> Self {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        Self {
            is_scheduled: node.is_some_and(|name| !name.is_empty()),
            phase: match pod.phase() {
                "Running" => 2,
                "Unknown" => 1,
                _ => 0,
            },
            is_ready: pod.is_ready(),
            ready_since: pod.ready_since().map(Reverse),
            restarts: Reverse((pods::restarts(pod), pods::sidecar_restarts(pod))),
            created: pod.metadata.creation_timestamp.as_ref().map(|time| Reverse(time.0)),
        }
    }
}
