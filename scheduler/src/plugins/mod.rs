//! The scheduler's plugins, one file per concern, with upstream's names and the messages known from `kubectl describe`.

mod affinity;
mod balance;
mod basic;
mod binder;
pub mod deadlines;
mod default_profile;
mod devices;
mod expressions;
mod features;
mod fit;
pub mod gangs;
mod images;
pub mod interference;
pub mod locality;
mod pod_affinity;
mod preemption;
pub mod rebalancing;
pub mod registry;
mod spread;
mod taints;
mod volume_limits;
mod volume_restrictions;
mod volume_zone;
pub mod volumes;

pub use affinity::NodeAffinity;
pub use balance::BalancedAllocation;
pub use basic::{NodeName, NodePorts, NodeUnschedulable, PrioritySort, SchedulingGates};
pub use binder::{DefaultBinder, PLACEMENT};
pub use devices::DynamicResources;
pub use expressions::Expressions;
pub use features::NodeDeclaredFeatures;
pub use fit::Fit;
pub use gangs::GangScheduling;
pub use images::ImageLocality;
pub use pod_affinity::InterPodAffinity;
pub use preemption::{Budget, Budgets, DISRUPTION_TARGET, DefaultPreemption, PREEMPTED};
pub use spread::{PodTopologySpread, SpreadDefaults};
pub use taints::TaintToleration;
pub use volume_limits::NodeVolumeLimits;
pub use volume_restrictions::VolumeRestrictions;
pub use volume_zone::VolumeZone;
pub use volumes::{Storage, VolumeBinding};

use crate::limits::MAX_SCORE;

/// Stretches scores so that the highest becomes 100; with `reverse` the highest becomes 0.
fn stretch(scores: &mut [i64], reverse: bool) {
    let highest = scores.iter().copied().max().unwrap_or(0);
    if highest <= 0 {
        return scores.fill(if reverse { MAX_SCORE } else { 0 });
    }
    for score in scores {
        let share = score.saturating_mul(MAX_SCORE) / highest;
        *score = if reverse { MAX_SCORE - share } else { share };
    }
}

#[cfg(test)]
mod tests;
