//! What a worker still does during a slow action: it reports readiness, and notices that the pod must terminate.
//!
//! The pod's other actions wait, such as the restart of another container. They do so in the kubelet too.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;

use super::{Worker, deadline, nanos};
use crate::limits;
use crate::pods::observed::Observed;

impl Worker {
    /// Awaits an action on one container. Returns `None` once the pod is deleted, evicted or past its deadline.
    ///
    /// The runtime is not observed again, because a container must not count as running before its postStart hook ends.
    pub(super) async fn unless_terminated<F: Future + Unpin>(
        &mut self,
        pod: &Pod,
        observed: &Observed,
        mut action: F,
    ) -> Option<F::Output> {
        let wake = Arc::clone(&self.wake);
        let mut changes = self.wanted.clone();
        loop {
            let wanted = changes.borrow_and_update().clone();
            let is_deleted = wanted.gone || wanted.pod.metadata.deletion_timestamp.is_some();
            // The dispatcher wakes a worker whose pod has a pending eviction.
            let is_evicted = self.context.evictions.grace(&self.id.uid).is_some();
            let time_left = deadline(&wanted.pod).map_or(limits::RESYNC, time_until);
            if is_deleted || is_evicted || time_left.is_zero() {
                return None;
            }

            tokio::select! {
                result = &mut action => return Some(result),
                Ok(()) = changes.changed() => (),
                () = clock::sleep(time_left.min(limits::RESYNC)) => (),
                () = wake.notified() => {
                    let probed = self.probers.found();
                    if probed != self.memory.probed {
                        self.memory.probed = probed;
                        self.report(pod, observed);
                    }
                }
            }
        }
    }
}

/// `at` is in nanoseconds since the epoch.
fn time_until(at: i64) -> Duration {
    Duration::from_nanos(u64::try_from(at.saturating_sub(nanos())).unwrap_or(0))
}
