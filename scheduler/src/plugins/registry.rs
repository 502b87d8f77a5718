//! The registry of all plugins, from which the configuration chooses.
//!
//! Invariant: the default plugins are in upstream's order, which decides whose reason a rejected node shows.

use self::Point::{Permit, PreEnqueue, PreFilter, PreScore, Score};
use super::deadlines::Deadlines;
use super::interference::Interference;
use super::locality::DataLocality;
use super::rebalancing::Rebalancing;
use super::{
    BalancedAllocation, DefaultBinder, DefaultPreemption, DynamicResources, Expressions, Fit, GangScheduling,
    ImageLocality, InterPodAffinity, NodeAffinity, NodeDeclaredFeatures, NodeName, NodePorts, NodeUnschedulable,
    NodeVolumeLimits, PodTopologySpread, PrioritySort, SchedulingGates, TaintToleration, VolumeBinding,
    VolumeRestrictions, VolumeZone,
};
use crate::framework::{Build, Points};

pub const PLUGINS: &[Row] = &[
    Row::on("SchedulingGates", 1, SchedulingGates::build),
    Row::on("PrioritySort", 1, PrioritySort::build),
    Row::on("NodeUnschedulable", 1, NodeUnschedulable::build),
    Row::on("NodeName", 1, NodeName::build),
    Row::on("TaintToleration", 3, TaintToleration::build).also(&[PreScore]),
    Row::on("NodeAffinity", 2, NodeAffinity::build).also(&[PreScore]),
    Row::on("NodePorts", 1, NodePorts::build).also(&[PreFilter]),
    Row::on("NodeResourcesFit", 1, Fit::build).also(&[PreFilter]),
    Row::on("VolumeRestrictions", 1, VolumeRestrictions::build),
    Row::on("NodeVolumeLimits", 1, NodeVolumeLimits::build),
    Row::on("VolumeBinding", 1, VolumeBinding::build).also(&[PreScore, Score]),
    Row::on("VolumeZone", 1, VolumeZone::build),
    Row::on("PodTopologySpread", 2, PodTopologySpread::build),
    Row::on("InterPodAffinity", 2, InterPodAffinity::build),
    Row::on("DynamicResources", 2, DynamicResources::build).also(&[PreEnqueue]),
    Row::on("DefaultPreemption", 1, DefaultPreemption::build).also(&[PreEnqueue]),
    Row::on("NodeResourcesBalancedAllocation", 1, BalancedAllocation::build).also(&[PreScore]),
    Row::on("ImageLocality", 1, ImageLocality::build),
    Row::on("DefaultBinder", 1, DefaultBinder::build),
    Row::on("NodeDeclaredFeatures", 1, NodeDeclaredFeatures::build),
    Row::on("GangScheduling", 1, GangScheduling::build).also(&[PreEnqueue, Permit]),
    Row::off("Expressions", 1, Expressions::build),
    Row::off("Deadlines", 1, Deadlines::build),
    Row::off("Interference", 1, Interference::build),
    Row::off("DataLocality", 1, DataLocality::build),
    Row::off("Rebalancing", 1, Rebalancing::build),
];

/// One plugin.
#[derive(Clone, Copy)]
pub struct Row {
    pub name: &'static str,
    /// The default weight of its score, if it has one.
    pub weight: i64,
    /// It runs unless a profile disables it.
    pub is_default: bool,
    pub build: Build,
    /// Extension points that upstream's plugin implements. A file may name the plugin there, even if this
    /// implementation has no work there.
    pub upstream: &'static [Point],
}

impl Row {
    pub const fn on(name: &'static str, weight: i64, build: Build) -> Self {
        Self { name, weight, is_default: true, build, upstream: &[] }
    }

    pub const fn off(name: &'static str, weight: i64, build: Build) -> Self {
        Self { is_default: false, ..Self::on(name, weight, build) }
    }

    #[must_use]
    pub const fn also(self, upstream: &'static [Point]) -> Self {
        Self { upstream, ..self }
    }
}

/// An extension point that the configuration can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    PreEnqueue,
    QueueSort,
    PreFilter,
    Filter,
    PostFilter,
    PreScore,
    Score,
    Reserve,
    Permit,
    PreBind,
    Bind,
    PostBind,
}

impl Point {
    /// In the order of the variants, each with its name in the file.
    pub const ALL: [(&str, Self); 12] = [
        ("preEnqueue", Self::PreEnqueue),
        ("queueSort", Self::QueueSort),
        ("preFilter", Self::PreFilter),
        ("filter", Self::Filter),
        ("postFilter", Self::PostFilter),
        ("preScore", Self::PreScore),
        ("score", Self::Score),
        ("reserve", Self::Reserve),
        ("permit", Self::Permit),
        ("preBind", Self::PreBind),
        ("bind", Self::Bind),
        ("postBind", Self::PostBind),
    ];

    pub fn is_in(self, points: &Points) -> bool {
        match self {
            Self::PreEnqueue => points.pre_enqueue.is_some(),
            Self::QueueSort => points.queue_sort.is_some(),
            Self::PreFilter => points.pre_filter.is_some(),
            Self::Filter => points.filter.is_some(),
            Self::PostFilter => points.post_filter.is_some(),
            Self::PreScore => points.pre_score.is_some(),
            Self::Score => points.score.is_some(),
            Self::Reserve => points.reserve.is_some(),
            Self::Permit => points.permit.is_some(),
            Self::PreBind => points.pre_bind.is_some(),
            Self::Bind => points.bind.is_some(),
            Self::PostBind => points.post_bind.is_some(),
        }
    }
}
