//! The scheduler's interface to extenders. They are called between cycles, never inside one, so a slow extender delays
//! only its own pods.

use futures::future::BoxFuture;

use super::{Preemption, Rejection};
use crate::state::{Map, PodInfo};

/// The name under which extenders reject and score.
pub const EXTENDER: &str = "Extender";

/// The extenders' result for each node that they were sent: points to add to its score, or a rejection.
#[derive(Clone, Debug, Default)]
pub struct Advice(pub Map<String, Result<i64, Rejection>>);

/// Calls the configured extenders. Every error is a message for the pod's condition, and names the extender.
pub trait Extender: Send + Sync {
    /// Pods of one lane are sent one at a time. Returns `None` if no extender filters or scores `pod`.
    fn lane(&self, pod: &PodInfo) -> Option<usize>;

    /// Has an entry for each of `nodes`, all of which pass the plugins' filters.
    fn advise<'a>(
        &'a self,
        client: &'a kube::Client,
        pod: &'a PodInfo,
        nodes: Vec<String>,
    ) -> BoxFuture<'a, Result<Advice, String>>;

    /// Whether [`choose`](Self::choose) must be called before `pod` preempts.
    fn judges_preemption(&self, pod: &PodInfo) -> bool;

    /// Returns the first candidate that all extenders accept, with the victims that they keep.
    fn choose<'a>(
        &'a self,
        client: &'a kube::Client,
        pod: &'a PodInfo,
        ways: Vec<Preemption>,
    ) -> BoxFuture<'a, Result<Preemption, String>>;
}
