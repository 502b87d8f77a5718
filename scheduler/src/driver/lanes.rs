//! Queues of pods that wait for extenders. As upstream, each extender is called for one pod or gang at a time; other
//! pods are scheduled meanwhile.

use std::collections::{BTreeMap, VecDeque};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::Unit;

/// A unit with the extenders' results filled in, or the error message for its pods.
pub(super) type LaneResult = (Unit, Result<(), String>);

#[derive(Default)]
pub(super) struct Lanes {
    /// Has an entry for each lane with a call in progress, holding the units that wait behind it, highest priority
    /// first.
    waiting: BTreeMap<usize, VecDeque<Unit>>,
    calls: FuturesUnordered<BoxFuture<'static, (usize, LaneResult)>>,
}

impl Lanes {
    /// Queues the unit, or returns it if the lane is idle.
    pub fn enter(&mut self, lane: usize, unit: Unit) -> Option<Unit> {
        let Some(waiting) = self.waiting.get_mut(&lane) else { return Some(unit) };
        let priority = |unit: &Unit| unit.members[0].pod.priority;
        waiting.insert(waiting.partition_point(|other| priority(other) >= priority(&unit)), unit);
        None
    }

    pub fn call(&mut self, lane: usize, result: impl Future<Output = LaneResult> + Send + 'static) {
        self.waiting.entry(lane).or_default();
        self.calls.push(Box::pin(async move { (lane, result.await) }));
    }

    /// Waits for the next finished call. Returns `None` immediately if none is in progress. Cancel safe.
    pub async fn next_result(&mut self) -> Option<(usize, LaneResult)> {
        self.calls.next().await
    }

    /// Returns the lane's next unit after a call has finished.
    pub fn next(&mut self, lane: usize) -> Option<Unit> {
        let next = self.waiting.get_mut(&lane)?.pop_front();
        if next.is_none() {
            self.waiting.remove(&lane);
        }
        next
    }
}
