//! What the scheduler asks of webhooks. They are asked between two cycles, never inside one: a slow one keeps only its own pods waiting.

use futures::future::BoxFuture;

use super::{Preemption, Rejection};
use crate::state::{Map, PodInfo};

/// The name under which extenders reject and score.
pub const EXTENDER: &str = "Extender";

/// What extenders said of the nodes that they were shown: the points to add to a node's sum, or why it will not do.
#[derive(Clone, Debug, Default)]
pub struct Advice(pub Map<String, Result<i64, Rejection>>);

/// Every error is the sentence with which the pod waits, and names the extender.
pub trait Extender: Send + Sync {
    /// Pods of one lane are advised on one after the other. `None` if nobody filters or scores for `pod`.
    fn lane(&self, pod: &PodInfo) -> Option<usize>;

    /// Has an entry for each of `nodes`, all of which pass the plugins' filters.
    fn advise<'a>(
        &'a self,
        client: &'a kube::Client,
        pod: &'a PodInfo,
        nodes: Vec<String>,
    ) -> BoxFuture<'a, Result<Advice, String>>;

    /// Whether [`choose`](Self::choose) is to be asked before pods go for `pod`.
    fn judges_preemption(&self, pod: &PodInfo) -> bool;

    /// The first of `ways` that all agree to, with the victims that they name.
    fn choose<'a>(
        &'a self,
        client: &'a kube::Client,
        pod: &'a PodInfo,
        ways: Vec<Preemption>,
    ) -> BoxFuture<'a, Result<Preemption, String>>;
}
