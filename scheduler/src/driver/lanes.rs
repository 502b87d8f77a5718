//! Pods that wait for extenders. Each extender is asked about one pod or gang at a time, as upstream asks; everybody else is scheduled meanwhile.

use std::collections::{BTreeMap, VecDeque};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::Unit;

/// A unit with its members' advice, or the sentence with which they wait.
pub(super) type Answer = (Unit, Result<(), String>);

#[derive(Default)]
pub(super) struct Lanes {
    /// A lane is here while it is asked, with the units that come after, the most important first.
    waiting: BTreeMap<usize, VecDeque<Unit>>,
    asked: FuturesUnordered<BoxFuture<'static, (usize, Answer)>>,
}

impl Lanes {
    /// Gives the unit back if it is its turn at once.
    pub fn enter(&mut self, lane: usize, unit: Unit) -> Option<Unit> {
        let Some(waiting) = self.waiting.get_mut(&lane) else { return Some(unit) };
        let priority = |unit: &Unit| unit.members[0].pod.priority;
        waiting.insert(waiting.partition_point(|other| priority(other) >= priority(&unit)), unit);
        None
    }

    pub fn ask(&mut self, lane: usize, answer: impl Future<Output = Answer> + Send + 'static) {
        self.waiting.entry(lane).or_default();
        self.asked.push(Box::pin(async move { (lane, answer.await) }));
    }

    /// `None` at once if nobody is asked. Safe to drop.
    pub async fn answered(&mut self) -> Option<(usize, Answer)> {
        self.asked.next().await
    }

    /// Whose turn it is after an answer.
    pub fn next(&mut self, lane: usize) -> Option<Unit> {
        let next = self.waiting.get_mut(&lane)?.pop_front();
        if next.is_none() {
            self.waiting.remove(&lane);
        }
        next
    }
}
