//! Scores the feasible nodes, chooses one, and explains the choice. Pure.

use std::fmt::Write as _;
use std::sync::Arc;

use pintle_base::rng;

use crate::framework::{CycleState, Profile};
use crate::limits::MAX_SCORE;
use crate::state::{NodeInfo, PodInfo, Snapshot};

pub(super) struct Rating {
    /// Per plugin, the weighted points of each node.
    plugins: Vec<(&'static str, Vec<i64>)>,
    totals: Vec<i64>,
}

impl Rating {
    pub fn of(
        profile: &Profile,
        snapshot: &Snapshot,
        pod: &PodInfo,
        state: &mut CycleState,
        nodes: &[Arc<NodeInfo>],
    ) -> Self {
        for plugin in &profile.pre_score {
            plugin.pre_score(state, pod, snapshot, nodes);
        }
        let mut rating = Self { plugins: Vec::new(), totals: vec![0; nodes.len()] };
        for (weight, plugin) in profile.score.iter().filter(|(_, plugin)| plugin.scores(state, pod)) {
            let mut scores: Vec<i64> = nodes.iter().map(|node| plugin.score(state, pod, node, snapshot)).collect();
            plugin.normalize(state, nodes, &mut scores);
            for score in &mut scores {
                debug_assert!((0..=MAX_SCORE).contains(score), "{} scored {score}", plugin.name());
                *score = weight * (*score).clamp(0, MAX_SCORE);
            }
            rating.add(plugin.name(), scores);
        }
        rating
    }

    pub fn add(&mut self, plugin: &'static str, points: Vec<i64>) {
        self.totals.iter_mut().zip(&points).for_each(|(total, points)| *total = total.saturating_add(*points));
        self.plugins.push((plugin, points));
    }

    pub fn points(&self, at: usize) -> impl Iterator<Item = (&'static str, i64)> {
        self.plugins.iter().map(move |(plugin, points)| (*plugin, points[at]))
    }

    /// The node with the highest sum, ties at random, and why it is that one.
    pub fn choose(&self, nodes: &[Arc<NodeInfo>]) -> (usize, String) {
        let indices = || 0..self.totals.len();
        let highest = self.totals.iter().copied().max().unwrap_or(0);
        let equal: Vec<usize> = indices().filter(|at| self.totals[*at] == highest).collect();
        let best = equal[usize::try_from(rng::below(equal.len() as u64)).unwrap_or(0)];
        let mut why = format!("best of {} nodes that fit, with {highest} points", nodes.len());
        if equal.len() > 1 {
            let _ = write!(why, ", by lot among {}", equal.len());
        }
        if let Some(next) = indices().filter(|at| self.totals[*at] < highest).max_by_key(|at| self.totals[*at]) {
            let both = self.points(next).zip(self.points(best)).filter(|(next, best)| next.1 != best.1);
            let apart = both.map(|((plugin, next), (_, best))| format!("{plugin} {:+}", next.saturating_sub(best)));
            let _ = write!(why, "; next is {} ({})", nodes[next].name, apart.collect::<Vec<_>>().join(", "));
        }
        (best, why)
    }
}
