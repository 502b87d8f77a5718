//! The small plugins: SchedulingGates, PrioritySort, NodeUnschedulable, NodeName and NodePorts.

use std::cmp::Ordering;
use std::sync::Arc;

use serde_json::Value;

use crate::field::Field;
use crate::framework::{
    Change, ClusterEvent, CycleState, Filter, Plugin, Points, PreEnqueue, QueueSort, Rejection, Sources,
};
use crate::plugins::taints;
use crate::queue::Waiting;
use crate::state::{NodeInfo, PodInfo};

/// Holds back pods with scheduling gates.
pub struct SchedulingGates;

impl SchedulingGates {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { pre_enqueue: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for SchedulingGates {
    fn name(&self) -> &'static str {
        "SchedulingGates"
    }
}

impl PreEnqueue for SchedulingGates {
    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        let gates: Vec<&str> = pod
            .spec()
            .into_iter()
            .flat_map(|spec| spec.scheduling_gates.iter().flatten())
            .map(|gate| gate.name.as_str())
            .collect();
        if gates.is_empty() {
            return Ok(());
        }
        Err(Rejection::unresolvable(format!("waiting for scheduling gates: [{}]", gates.join(" "))))
    }
}

/// Sorts by priority, highest first, then by time in the queue.
pub struct PrioritySort;

impl PrioritySort {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { queue_sort: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for PrioritySort {
    fn name(&self) -> &'static str {
        "PrioritySort"
    }
}

impl QueueSort for PrioritySort {
    fn compare(&self, a: &Waiting, b: &Waiting) -> Ordering {
        b.pod.priority.cmp(&a.pod.priority).then_with(|| a.since.cmp(&b.since))
    }
}

/// Keeps pods off cordoned nodes, unless they tolerate the taint that marks them.
pub struct NodeUnschedulable;

impl NodeUnschedulable {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { filter: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::NODE_TAINTS
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        change.node.is_none_or(|node| !node.unschedulable || taints::tolerates_unschedulable(pod))
    }
}

impl Filter for NodeUnschedulable {
    fn filter(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if node.unschedulable && !taints::tolerates_unschedulable(pod) {
            return Err(Rejection::unresolvable("node(s) were unschedulable"));
        }
        Ok(())
    }
}

/// Honours `spec.nodeName` of pods that come with one.
pub struct NodeName;

impl NodeName {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { filter: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for NodeName {
    fn name(&self) -> &'static str {
        "NodeName"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED
    }
}

impl Filter for NodeName {
    fn filters(&self, _: &CycleState, pod: &PodInfo) -> bool {
        pod.node().is_some()
    }

    fn filter(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if pod.node().is_some_and(|name| name != node.name) {
            return Err(Rejection::unresolvable("node(s) didn't match the requested node name"));
        }
        Ok(())
    }
}

/// Keeps host ports from being taken twice.
pub struct NodePorts;

impl NodePorts {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Field::arguments(args, &[])?;
        Ok(Points { filter: Some(Arc::new(Self)), ..Points::default() })
    }
}

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::NODE_ADDED | ClusterEvent::POD_GONE
    }

    fn is_helped(&self, pod: &PodInfo, change: &Change<'_>) -> bool {
        let Some(gone) = change.pod.filter(|_| change.event == ClusterEvent::POD_GONE) else { return true };
        gone.ports.iter().any(|freed| pod.ports.iter().any(|port| port.conflicts_with(freed)))
    }
}

impl Filter for NodePorts {
    fn filters(&self, _: &CycleState, pod: &PodInfo) -> bool {
        !pod.ports.is_empty()
    }

    fn filter(&self, _: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        if node.has_port_conflict(&pod.ports) {
            return Err(Rejection::new("node(s) didn't have free ports for the requested pod ports"));
        }
        Ok(())
    }
}
