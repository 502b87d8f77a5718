//! Internal. Pods that are not ready only because of their node. They passed their last readiness probe, so they are
//! better than no endpoint at all.

use crate::pod_view::PodView;

/// Why a pod that was ready has been taken out of its Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    /// Its node has missed its heartbeats.
    NodeSilent,
    /// Its machine is shutting down.
    NodeShutdown,
}

impl Withdrawal {
    /// The reason in the pod's `Ready` condition.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::NodeSilent => "NodeNotReady",
            Self::NodeShutdown => "NodeShutdown",
        }
    }

    pub fn of(pod: &PodView) -> Option<Self> {
        let unready = pod.condition("Ready").filter(|condition| condition.status == "False")?;
        let reason = unready.reason.as_deref()?;
        [Self::NodeSilent, Self::NodeShutdown].into_iter().find(|withdrawal| withdrawal.reason() == reason)
    }
}
