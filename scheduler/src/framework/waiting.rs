//! A queued pod, as QueueSort plugins see it.

use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock::Instant;

use super::ClusterEvent;
use crate::state::PodInfo;

/// A pod in the queue.
#[derive(Clone)]
pub struct Waiting {
    pub pod: Arc<PodInfo>,
    /// The time at which it entered its current sub-queue.
    pub since: Instant,
    /// Scheduling cycles so far.
    pub attempts: u32,
    /// The rank that the QueueSort plugin gave it.
    pub rank: i64,
    /// The plugins that turned it away, and the changes that may help it; meaningful while unschedulable.
    pub(crate) rejected_by: Vec<&'static str>,
    pub(crate) helped_by: ClusterEvent,
    /// It failed with an error, not for lack of a node, so its backoff is never cut short.
    pub(crate) after_error: bool,
}

impl Waiting {
    pub(crate) fn new(pod: Arc<PodInfo>, now: Instant) -> Self {
        Self {
            pod,
            since: now,
            attempts: 0,
            rank: 0,
            rejected_by: Vec::new(),
            helped_by: ClusterEvent::empty(),
            after_error: false,
        }
    }

    pub(crate) fn backoff_ends(&self, (first, most): (Duration, Duration)) -> Instant {
        let doublings = self.attempts.saturating_sub(1).min(16);
        self.since + first.saturating_mul(1 << doublings).min(most)
    }
}
