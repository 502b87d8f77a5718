//! NodeResourcesBalancedAllocation: prefers nodes whose resources would run out at the same time.
//!
//! The score measures the change that the pod causes: 50 if it unbalances a balanced node, 75 for no change, and up
//! to 100. The floating-point steps are in upstream's order, because their results are truncated to integers.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use smallvec::SmallVec;

use super::fit::Resource;
use crate::field::Field;
use crate::framework::{CycleState, Plugin, Points, Score, Sources};
use crate::limits::MAX_SCORE;
use crate::state::{NodeInfo, PodInfo, Snapshot};

pub struct BalancedAllocation {
    resources: Vec<Resource>,
}

impl Default for BalancedAllocation {
    fn default() -> Self {
        Self { resources: vec![Resource::Cpu, Resource::Memory] }
    }
}

impl BalancedAllocation {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        let mut seen = BTreeSet::new();
        let resources =
            Resource::read_list(&Field::arguments(args, &["resources"])?.get("resources"), |item, weight| {
                if !seen.insert(item.get("name").text()?.to_owned()) {
                    return Err(item.get("name").duplicate());
                }
                if weight == 1 { Ok(()) } else { Err(item.get("weight").invalid("must be 1")) }
            })?;
        let plugin = Self { resources: resources.into_iter().map(|(resource, _)| resource).collect() };
        Ok(Points { score: Some(Arc::new(plugin)), ..Points::default() })
    }
}

impl Plugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }
}

impl Score for BalancedAllocation {
    fn scores(&self, _: &CycleState, pod: &PodInfo) -> bool {
        self.resources.iter().any(|resource| resource.of(&pod.requests) != 0)
    }

    fn score(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo, _: &Snapshot) -> i64 {
        let (mut before, mut after) = (SmallVec::<[f64; 8]>::new(), SmallVec::<[f64; 8]>::new());
        for resource in &self.resources {
            let (wanted, used) = (resource.of(&pod.requests), resource.of(&node.requested));
            let Some(have) = resource.offered(wanted, node) else { continue };
            let share = |amount: i64| (amount as f64 / have as f64).clamp(0.0, 1.0);
            before.push(share(used));
            after.push(share(used.saturating_add(wanted)));
        }
        MAX_SCORE / 2 + (MAX_SCORE / 2 + balance(&after) - balance(&before)) / 2
    }
}

/// 100 less the standard deviation of the shares that are in use, in percent: at least 50.
fn balance(shares: &[f64]) -> i64 {
    let deviation = match shares {
        [] | [_] => 0.0,
        [a, b] => (a - b).abs() / 2.0,
        _ => {
            let count = shares.len() as f64;
            let mean = shares.iter().sum::<f64>() / count;
            (shares.iter().map(|share| (share - mean) * (share - mean)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * MAX_SCORE as f64) as i64
}
