//! The scheduling framework: upstream's extension points in upstream's order, and the table of plugins at each.
//!
//! PreEnqueue · QueueSort · PreFilter · Filter · PostFilter · PreScore · Score · NormalizeScore · Reserve · Permit ·
//! PreBind · Bind · PostBind.
//!
//! Invariants: a plugin's decision depends only on the pod, the snapshot and the cycle state. The points up to Score
//! are pure.

mod event;
mod extender;
mod points;
mod profile;
mod sources;
pub(crate) mod waiting;

use std::any::{Any, TypeId};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use pintle_client::Key;
use smallvec::{SmallVec, smallvec};

pub use event::{Change, ClusterEvent};
pub use extender::{Advice, EXTENDER, Extender};
pub use points::{Build, NoArguments, Points, arguments};
pub use profile::{Filters, Profile, Profiles};
pub use sources::{Sources, Waker};

use self::waiting::Waiting;
use crate::state::{NodeInfo, PodInfo, Snapshot};

/// The data that plugins pass from one extension point to the next within a cycle, keyed by type.
#[derive(Default)]
pub struct CycleState {
    /// There are only a handful, read for every node, so a linear search is faster than hashing.
    values: Vec<(TypeId, Box<dyn Noted>)>,
}

/// A value in a [`CycleState`]: of any type that can be copied.
trait Noted: Any + Send + Sync {
    fn copy(&self) -> Box<dyn Noted>;
}

impl<T: Any + Clone + Send + Sync> Noted for T {
    fn copy(&self) -> Box<dyn Noted> {
        Box::new(self.clone())
    }
}

impl Clone for CycleState {
    fn clone(&self) -> Self {
        // Dereference twice to copy the value and not its box, which also implements the trait.
        Self { values: self.values.iter().map(|(id, value)| (*id, (**value).copy())).collect() }
    }
}

impl CycleState {
    pub fn put<T: Any + Clone + Send + Sync>(&mut self, value: T) {
        self.values.retain(|(id, _)| *id != TypeId::of::<T>());
        self.values.push((TypeId::of::<T>(), Box::new(value)));
    }

    pub fn get<T: Any>(&self) -> Option<&T> {
        let value: &dyn Any = &*self.values.iter().find(|(id, _)| *id == TypeId::of::<T>())?.1;
        value.downcast_ref()
    }

    pub fn get_mut<T: Any>(&mut self) -> Option<&mut T> {
        let value: &mut dyn Any = &mut *self.values.iter_mut().find(|(id, _)| *id == TypeId::of::<T>())?.1;
        value.downcast_mut()
    }
}

/// Rejection reasons. A cycle rejects thousands of nodes, nearly all for one static reason, which needs no allocation.
pub type Reasons = SmallVec<[Cow<'static, str>; 1]>;

/// Why a pod does not fit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The user-facing reasons, such as `Insufficient cpu`.
    pub reasons: Reasons,
    /// Removing pods from the node would not help.
    pub unresolvable: bool,
}

impl Rejection {
    pub fn new(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { reasons: smallvec![reason.into()], unresolvable: false }
    }

    pub fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self { unresolvable: true, ..Self::new(reason) }
    }
}

/// The base trait of all plugins.
pub trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    /// Changes of the cluster after which a pod this plugin rejected may fit.
    fn events(&self) -> ClusterEvent {
        ClusterEvent::empty()
    }

    /// Queueing hint: false if `change`, which is one of the [`events`](Self::events), cannot help `pod`. Called under
    /// the queue's lock.
    fn is_helped(&self, _pod: &PodInfo, _change: &Change<'_>) -> bool {
        true
    }
}

/// Keeps pods out of the queue until they are ready to be scheduled.
pub trait PreEnqueue: Plugin {
    /// Checks whether the pod may enter the active queue.
    ///
    /// # Errors
    /// The reason why the pod must wait.
    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection>;

    /// The gang of a PodGroup, unless that has started.
    fn gang(&self, _group: &Key) -> Option<Gang> {
        None
    }
}

/// A PodGroup of which at least `least` pods must be placed together.
#[derive(Clone, Debug)]
pub struct Gang {
    pub key: Key,
    pub group: Arc<PodGroup>,
    pub least: usize,
}

/// Orders waiting pods.
pub trait QueueSort: Plugin {
    /// Becomes [`Waiting::rank`] when the pod enters the queue or changes: the order of waiting pods must not change by
    /// itself.
    fn rank(&self, _pod: &PodInfo) -> i64 {
        0
    }

    fn compare(&self, a: &Waiting, b: &Waiting) -> Ordering;
}

/// Looks at the pod and the whole snapshot once per cycle.
pub trait PreFilter: Plugin {
    /// Returns the only nodes worth filtering, if the plugin knows them.
    ///
    /// # Errors
    /// The reason why no node can fit.
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection>;

    /// Updates the cycle state when a simulation adds `other` to `node` (`by` is 1) or removes it (-1): upstream's
    /// AddPod and RemovePod.
    fn moved(&self, _state: &mut CycleState, _pod: &PodInfo, _other: &PodInfo, _node: &NodeInfo, _by: i64) {}
}

/// Rules out one node.
pub trait Filter: Plugin {
    /// Returns false to be skipped, if the plugin would accept every node whatever pods are on it. Called after
    /// PreFilter.
    fn filters(&self, _state: &CycleState, _pod: &PodInfo) -> bool {
        true
    }

    /// # Errors
    /// Why the node cannot run the pod.
    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection>;

    /// A shortcut that avoids copying the node: may reject it if [`filter`](Self::filter) would with the pods `coming`
    /// added.
    ///
    /// # Errors
    /// The rejection that `filter` would return.
    fn filter_early(&self, _pod: &PodInfo, _node: &NodeInfo, _coming: &[Arc<PodInfo>]) -> Result<(), Rejection> {
        Ok(())
    }
}

/// A preemption candidate: a node, and the victims whose eviction makes the pod fit there.
#[derive(Clone, Debug, Default)]
pub struct Preemption {
    pub node: String,
    /// The pods to evict from the node, the most important first.
    pub victims: Vec<Arc<PodInfo>>,
    /// Lower-priority pods that were nominated to the node, and lose their nomination.
    pub displaced: Vec<Arc<PodInfo>>,
    /// The number of victims whose eviction violates a PDB.
    pub violations: usize,
    /// The next best candidates, in order. Filled only if an extender reviews preemption.
    pub others: Vec<Preemption>,
}

/// The result of PostFilter.
#[derive(Debug)]
pub enum Attempt {
    /// Preemption was not tried: it is not allowed, or an earlier one is still in progress.
    Declined(String),
    /// Preemption cannot help on any node, so an earlier nomination is cleared.
    Failed(String),
    Found(Preemption),
}

/// Runs when no node fits, usually to preempt other pods.
pub trait PostFilter: Plugin {
    /// `candidates` are the snapshot indices of the nodes on which removing pods might help.
    fn post_filter(
        &self,
        profile: &Profile,
        state: &CycleState,
        pod: &PodInfo,
        snapshot: &Snapshot,
        candidates: &[usize],
    ) -> Attempt;

    /// After a failed cycle, makes the API writes that [`post_filter`](Self::post_filter) recorded in `state`.
    fn follow_up<'a>(
        &'a self,
        _client: &'a kube::Client,
        _state: &'a CycleState,
        _pod: &'a PodInfo,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Lets a pod preempt others of the same priority.
pub trait Precedence: Plugin {
    /// Never true both ways.
    fn outranks(&self, pod: &PodInfo, other: &PodInfo) -> bool;
}

/// Looks at all nodes that fit before they are scored.
pub trait PreScore: Plugin {
    fn pre_score(&self, state: &mut CycleState, pod: &PodInfo, snapshot: &Snapshot, nodes: &[Arc<NodeInfo>]);
}

/// Rates one node.
pub trait Score: Plugin {
    /// Returns false if the plugin does not apply to the pod (upstream's Skip); every node then scores 0. Called after
    /// PreScore.
    fn scores(&self, _state: &CycleState, _pod: &PodInfo) -> bool {
        true
    }

    /// Any number; [`normalize`](Self::normalize) brings all nodes' into `0..=100`.
    fn score(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo, snapshot: &Snapshot) -> i64;

    /// NormalizeScore. Leaves scores that are in `0..=100` already as they are.
    fn normalize(&self, _state: &CycleState, _nodes: &[Arc<NodeInfo>], _scores: &mut [i64]) {}
}

/// Reserves the resources that a pod needs besides its node, and releases them if the pod is not bound.
///
/// Runs inside the scheduling cycle, so the next pod is not offered what this one has reserved.
pub trait Reserve: Plugin {
    /// # Errors
    /// Why it cannot be had.
    fn reserve(&self, state: &mut CycleState, pod: &PodInfo, node: &str) -> Result<(), Rejection>;
    fn unreserve(&self, state: &CycleState, pod: &PodInfo, node: &str);
}

/// The result of a Permit plugin.
pub enum Permission {
    Granted,
    Denied(Rejection),
    /// Poll again, for at most this long.
    Wait(Duration),
}

/// Allows, denies or delays the binding of a pod.
pub trait Permit: Plugin {
    fn permit(&self, state: &CycleState, pod: &PodInfo, node: &str) -> Permission;
}

/// Why a binding cycle ended without a bound pod.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("bind pod {pod} to node {node}")]
    Api {
        pod: String,
        node: String,
        #[source]
        source: Box<kube::Error>,
    },
    #[error("{plugin} refused: {reasons}")]
    Refused { plugin: &'static str, reasons: String },
    /// The pod is to be scheduled again when one of the plugin's events comes.
    #[error("{reasons}")]
    Unready { plugin: &'static str, reasons: String },
}

/// Prepares the node for the pod.
pub trait PreBind: Plugin {
    fn pre_bind<'a>(
        &'a self,
        client: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        node: &'a str,
    ) -> BoxFuture<'a, Result<(), BindError>>;
}

/// Binds the pod. The first plugin that does not pass decides.
pub trait Bind: Plugin {
    /// False if the pod is not this plugin's.
    fn bind<'a>(
        &'a self,
        client: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        node: &'a str,
    ) -> BoxFuture<'a, Result<bool, BindError>>;
}

/// Is notified after a pod is bound.
pub trait PostBind: Plugin {
    fn post_bind(&self, pod: &PodInfo, node: &str);
}

/// Moves pods that would be placed better today.
pub trait Rebalance: Plugin {
    /// Runs while this server leads. `look` returns a new snapshot that the caller may modify.
    fn run<'a>(
        &'a self,
        client: &'a kube::Client,
        recorder: &'a pintle_client::Recorder,
        profile: &'a Arc<Profile>,
        look: &'a (dyn Fn() -> Snapshot + Send + Sync),
    ) -> BoxFuture<'a, ()>;
}
