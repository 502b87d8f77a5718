//! The default profile: which plugins run at which extension point, and their weights.

use std::sync::Arc;

use crate::framework::Profile;
use crate::plugins;

impl Profile {
    /// Upstream's default profile, as far as its plugins exist here. `defaults` gives the default topology spread
    /// constraints for pods without their own, and `budgets` the PDBs.
    pub fn standard(scheduler_name: &str, defaults: plugins::SpreadDefaults, budgets: plugins::Budgets) -> Self {
        let fit = Arc::new(plugins::Fit::default());
        let ports = Arc::new(plugins::NodePorts);
        let affinity = Arc::new(plugins::NodeAffinity::default());
        let taints = Arc::new(plugins::TaintToleration);
        let spread = Arc::new(plugins::PodTopologySpread::new(defaults));
        let pods = Arc::new(plugins::InterPodAffinity::default());
        Self {
            scheduler_name: scheduler_name.to_owned(),
            percentage: None,
            queue_sort: Arc::new(plugins::PrioritySort),
            pre_enqueue: vec![Arc::new(plugins::SchedulingGates)],
            pre_filter: vec![affinity.clone(), spread.clone(), pods.clone()],
            filter: vec![
                Arc::new(plugins::NodeUnschedulable),
                Arc::new(plugins::NodeName),
                taints.clone(),
                affinity.clone(),
                ports,
                fit.clone(),
                spread.clone(),
                pods.clone(),
            ],
            post_filter: vec![Arc::new(plugins::DefaultPreemption::new(budgets))],
            pre_score: vec![fit.clone(), spread.clone(), pods.clone(), Arc::new(plugins::ImageLocality)],
            score: vec![
                (3, taints),
                (2, affinity),
                (1, fit),
                (2, spread),
                (2, pods),
                (1, Arc::new(plugins::BalancedAllocation::default())),
                (1, Arc::new(plugins::ImageLocality)),
            ],
            reserve: Vec::new(),
            permit: Vec::new(),
            pre_bind: Vec::new(),
            bind: vec![Arc::new(plugins::DefaultBinder::default())],
            post_bind: Vec::new(),
            precedence: Vec::new(),
            rebalance: None,
            extender: None,
        }
    }

    /// Adds the volume plugins to this profile.
    pub fn with_volumes(mut self, storage: plugins::Storage) -> Self {
        let limits = Arc::new(plugins::NodeVolumeLimits::new(storage.clone()));
        self.pre_filter.push(limits.clone());
        self.filter.push(limits);
        let volumes = Arc::new(plugins::VolumeBinding::new(storage));
        self.pre_filter.push(volumes.clone());
        self.filter.push(volumes.clone());
        self.reserve.push(volumes.clone());
        self.pre_bind.push(volumes);
        self
    }
}
