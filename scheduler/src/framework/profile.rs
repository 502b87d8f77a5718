//! The plugins of one scheduler name, per extension point, and their weights.

use std::sync::Arc;

use pintle_client::Key;

use super::{
    Bind, Change, ClusterEvent, CycleState, Extender, Filter, Gang, Permit, Plugin, PostBind, PostFilter, PreBind,
    PreEnqueue, PreFilter, PreScore, Precedence, QueueSort, Rebalance, Rejection, Reserve, Score,
};
use crate::state::{NodeInfo, PodInfo};

/// Which plugins run where. Filters and scores run in the order given; scores are multiplied by their weight.
pub struct Profile {
    /// Pods with this `schedulerName` are ours.
    pub scheduler_name: String,
    /// `percentageOfNodesToScore`; `None` uses the scheduler's options.
    pub percentage: Option<u8>,
    pub queue_sort: Arc<dyn QueueSort>,
    pub pre_enqueue: Vec<Arc<dyn PreEnqueue>>,
    pub pre_filter: Vec<Arc<dyn PreFilter>>,
    pub filter: Vec<Arc<dyn Filter>>,
    pub post_filter: Vec<Arc<dyn PostFilter>>,
    pub pre_score: Vec<Arc<dyn PreScore>>,
    pub score: Vec<(i64, Arc<dyn Score>)>,
    pub reserve: Vec<Arc<dyn Reserve>>,
    pub permit: Vec<Arc<dyn Permit>>,
    pub pre_bind: Vec<Arc<dyn PreBind>>,
    pub bind: Vec<Arc<dyn Bind>>,
    pub post_bind: Vec<Arc<dyn PostBind>>,
    pub precedence: Vec<Arc<dyn Precedence>>,
    pub rebalance: Option<Arc<dyn Rebalance>>,
    /// All extenders of the configuration, as one.
    pub extender: Option<Arc<dyn Extender>>,
}

impl Profile {
    /// Checks that `pod` fits on `node`, both with and without the `nominated` pods.
    ///
    /// # Errors
    /// The plugin that rejects it, and why.
    pub fn fits(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        nominated: &[Arc<PodInfo>],
    ) -> Result<(), (&'static str, Rejection)> {
        self.filters(state, pod).fits(state, pod, node, nominated)
    }

    /// The Filter plugins that apply to `pod`, for use on many nodes.
    pub fn filters(&self, state: &CycleState, pod: &PodInfo) -> Filters<'_> {
        let active = self.filter.iter().map(Arc::as_ref).filter(|plugin| plugin.filters(state, pod));
        Filters { profile: self, active: active.collect() }
    }

    /// Notifies the plugins that a simulation adds `other` to `node` or removes it.
    pub fn moved(&self, state: &mut CycleState, pod: &PodInfo, other: &PodInfo, node: &NodeInfo, by: i64) {
        self.pre_filter.iter().for_each(|plugin| plugin.moved(state, pod, other, node, by));
    }

    /// The gang that the pods of a PodGroup must be placed as.
    pub fn gang(&self, group: &Key) -> Option<Gang> {
        self.pre_enqueue.iter().find_map(|plugin| plugin.gang(group))
    }

    /// The changes that may help a pod that the plugins named in `rejected_by` turned away.
    pub fn events_for(&self, rejected_by: &[&'static str]) -> ClusterEvent {
        let events = self.rejecting(rejected_by).map(|plugin| plugin.map(Plugin::events).unwrap_or_default());
        // A plugin that registers no events is retried after every change.
        let events = events.map(|events| if events.is_empty() { ClusterEvent::all() } else { events });
        events.reduce(|all, events| all | events).unwrap_or(ClusterEvent::all())
    }

    /// Looks up the plugins with these names; `None` for a name that is not a plugin.
    fn rejecting(&self, names: &[&'static str]) -> impl Iterator<Item = Option<&dyn Plugin>> {
        names.iter().map(|name| {
            let filters = self.filter.iter().map(|plugin| &**plugin as &dyn Plugin);
            let mut all = filters.chain(self.pre_filter.iter().map(|plugin| &**plugin as &dyn Plugin));
            all.find(|plugin| plugin.name() == *name)
        })
    }

    /// Whether `change` may help `pod`, which the plugins named in `rejected_by` turned away.
    pub fn is_helped(&self, rejected_by: &[&'static str], pod: &PodInfo, change: &Change<'_>) -> bool {
        let helps = |plugin: &dyn Plugin| {
            let events = plugin.events();
            events.is_empty() || (events.meets(change.event) && plugin.is_helped(pod, change))
        };
        rejected_by.is_empty() || self.rejecting(rejected_by).any(|plugin| plugin.is_none_or(helps))
    }
}

/// The profiles of a scheduler: at least one, all with the same order of waiting pods. Cheap to clone.
#[derive(Clone)]
pub struct Profiles(Arc<[Arc<Profile>]>);

impl Profiles {
    pub fn new(all: Vec<Arc<Profile>>) -> Option<Self> {
        (!all.is_empty()).then(|| Self(all.into()))
    }

    pub fn all(&self) -> &[Arc<Profile>] {
        &self.0
    }

    pub fn named(&self, scheduler_name: &str) -> Option<&Arc<Profile>> {
        self.0.iter().find(|profile| profile.scheduler_name == scheduler_name)
    }

    /// The profile that `pod` names, or the first.
    pub fn of(&self, pod: &PodInfo) -> &Arc<Profile> {
        self.named(pod.scheduler_name()).unwrap_or(&self.0[0])
    }
}

impl From<Arc<Profile>> for Profiles {
    fn from(profile: Arc<Profile>) -> Self {
        Self([profile].into())
    }
}

/// The filters of one cycle.
pub struct Filters<'a> {
    profile: &'a Profile,
    active: Vec<&'a dyn Filter>,
}

impl Filters<'_> {
    /// As [`Profile::fits`].
    ///
    /// # Errors
    /// The plugin that rejects the node, and why.
    pub fn fits(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        nominated: &[Arc<PodInfo>],
    ) -> Result<(), (&'static str, Rejection)> {
        self.fits_later(state, pod, node, nominated)?;
        self.fits_now(state, pod, node)
    }

    /// A faster [`fits`](Self::fits) for thousands of nodes: of several valid reasons, it returns the cheapest to find.
    /// In a full cluster nearly all nodes fail at once, and their nominated pods are not even looked up.
    pub(crate) fn fits_quickly<N: AsRef<[Arc<PodInfo>]>>(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        nominated: impl FnOnce() -> N,
    ) -> Result<(), (&'static str, Rejection)> {
        self.fits_now(state, pod, node)?;
        let nominated = nominated();
        let nominated = nominated.as_ref();
        for plugin in self.active.iter().filter(|_| !nominated.is_empty()) {
            plugin.filter_early(pod, node, nominated).map_err(|why| (plugin.name(), why))?;
        }
        self.fits_later(state, pod, node, nominated)
    }

    /// Filters without the nominated pods. They may never arrive, so the pod must not depend on them to fit.
    fn fits_now(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), (&'static str, Rejection)> {
        self.active.iter().try_for_each(|plugin| plugin.filter(state, pod, node).map_err(|why| (plugin.name(), why)))
    }

    /// Filters with the nominated pods added to the node.
    fn fits_later(
        &self,
        state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        nominated: &[Arc<PodInfo>],
    ) -> Result<(), (&'static str, Rejection)> {
        if nominated.is_empty() {
            return Ok(());
        }
        let (mut full, mut later) = (node.clone(), state.clone());
        for other in nominated {
            self.profile.moved(&mut later, pod, other, node, 1);
            full.add(Arc::clone(other));
        }
        // The nominated pods may bring anti-affinity terms that activate more filters.
        self.profile.filters(&later, pod).fits_now(&later, pod, &full)
    }
}
