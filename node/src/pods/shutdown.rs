//! Terminates the pods in a [graceful node shutdown](crate::shutdown), critical ones last.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_client::SharedReflector;

use super::{Context, withdrawal};
use crate::csi::Drivers;
use crate::evictions::{Eviction, NODE_SHUTDOWN};
use crate::limits;
use crate::pod_spec::is_over;
use crate::pod_spec::resources::CRITICAL;
use crate::shutdown::{Periods, Shutdown, Stage};

/// Also the least time that Events and the node's status get to reach a server.
const STATUS_POLL: Duration = Duration::from_millis(500);

impl Shutdown {
    /// Waits for node shutdown, then terminates the pods. Runs until dropped.
    pub async fn run(self, context: Arc<Context>, pods: SharedReflector<Pod>) {
        self.run_and_drain(context, pods, async {}).await;
    }

    /// As [`Self::run`]. `drain` stops the node's own traffic. It comes last, because terminating pods need DNS.
    pub(crate) async fn run_and_drain(
        self,
        context: Arc<Context>,
        pods: SharedReflector<Pod>,
        drain: impl Future<Output = ()>,
    ) {
        let mut stage = self.stage.subscribe();
        let _ = stage.wait_for(|at| *at == Stage::Asked).await;

        tracing::warn!("the node is shutting down; taking its pods out of their Services");
        withdrawal::withdraw_all(&context, &pods).await;

        let Periods { all, critical } = self.periods;
        if !all.is_zero() {
            tracing::warn!(?all, "the node is shutting down; terminating its pods");
            let ordinary = all.saturating_sub(critical);
            let mut terminated = end(&context, &pods, |pod| priority(pod) < CRITICAL, ordinary).await;
            terminated.extend(end(&context, &pods, |_| true, critical).await);
            wait_for_statuses(&pods, &terminated).await;
        } else if pods.list().iter().any(|pod| context.fencing.protects(pod)) {
            // The agent disarms when it exits, so nothing would move these pods if the machine stayed off.
            let terminated =
                end(&context, &pods, |pod| context.fencing.protects(pod), limits::FENCING_SHUTDOWN_GRACE).await;
            tokio::join!(wait_for_statuses(&pods, &terminated), wait_for_volumes(&context.drivers, &terminated));
        }

        if clock::timeout(limits::SHUTDOWN_DRAIN_WAIT, drain).await.is_err() {
            tracing::warn!("shutting down before all connections have drained");
        }
        self.stage.send_replace(Stage::Ready);
        std::future::pending::<()>().await;
    }
}

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Terminates the selected pods within `time`, including those that arrive meanwhile, and waits for their CSI volumes.
/// Returns their UIDs.
async fn end(
    context: &Context,
    pods: &SharedReflector<Pod>,
    meant: impl Fn(&Pod) -> bool,
    time: Duration,
) -> BTreeSet<String> {
    let until = clock::now() + time;
    let mut requested = BTreeSet::new();
    loop {
        let there = pods.list().into_iter().filter(|pod| meant(pod) && !is_over(pod));
        let there: Vec<String> = there.filter_map(|pod| pod.metadata.uid.clone()).collect();
        let left = until.saturating_duration_since(clock::now());
        if left.is_zero() || (there.is_empty() && requested.is_empty()) {
            return requested;
        }
        // Drivers are critical pods, which end next. A volume that stays in use is not detached for its pod's replacement.
        if there.is_empty() && clock::timeout(left, context.drivers.has_released(&requested)).await.unwrap_or(false) {
            return requested;
        }
        for uid in there {
            if requested.insert(uid.clone()) {
                context.evictions.request(
                    &uid,
                    Eviction {
                        reason: NODE_SHUTDOWN,
                        message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                        grace: i64::try_from(left.as_secs()).unwrap_or(i64::MAX).max(1),
                    },
                );
            }
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
}

/// A pod that has used its whole grace period still has its disks, which would stay attached for six minutes.
async fn wait_for_volumes(drivers: &Drivers, terminated: &BTreeSet<String>) {
    let releasing = async {
        while !drivers.has_released(terminated).await {
            clock::sleep(STATUS_POLL).await;
        }
    };
    if clock::timeout(limits::SHUTDOWN_STATUS_WAIT, releasing).await.is_err() {
        tracing::warn!("shutting down before the volumes of some pods are unmounted");
    }
}

/// Waits until the watch shows the final status of each `terminated` pod. One that was killed at the end of its grace
/// period gets it only after its sandbox is torn down.
async fn wait_for_statuses(pods: &SharedReflector<Pod>, terminated: &BTreeSet<String>) {
    let is_pending =
        |pod: &Arc<Pod>| !is_over(pod) && pod.metadata.uid.as_ref().is_some_and(|uid| terminated.contains(uid));
    // Ends before the timeout of `Shutdown::prepare`, so that the warning is logged.
    let deadline = clock::now() + limits::SHUTDOWN_STATUS_WAIT - STATUS_POLL;
    while clock::now() < deadline {
        clock::sleep(STATUS_POLL).await;
        if !pods.list().iter().any(is_pending) {
            return;
        }
    }
    tracing::warn!("shutting down before the final status of some pods has reached a server");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_for_a_late_status_but_not_for_ever() {
        let pod = |name: &str, phase: &str| -> Pod {
            let pod = json!({"metadata": {"name": name, "uid": name}, "status": {"phase": phase}});
            serde_json::from_value(pod).expect("a pod")
        };
        let pods = SharedReflector::detached();
        pods.replace(vec![pod("late", "Running"), pod("stuck", "Running")]);
        let wait = async |uid: &str| {
            let began = clock::now();
            wait_for_statuses(&pods, &[uid.to_owned()].into()).await;
            began.elapsed()
        };
        let report = async {
            clock::sleep(Duration::from_millis(2_900)).await;
            pods.apply(pod("late", "Failed"));
        };
        assert_eq!(tokio::join!(wait("late"), report).0, Duration::from_secs(3));
        assert_eq!(wait("stuck").await + STATUS_POLL, limits::SHUTDOWN_STATUS_WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_for_a_volume_in_use_but_not_for_ever() {
        let drivers = Drivers::new("/nowhere".into(), "w1");
        let terminated = BTreeSet::from(["db".to_owned()]);
        let ends_within =
            async |time: Duration| clock::timeout(time, wait_for_volumes(&drivers, &terminated)).await.is_ok();

        drivers.reported(BTreeSet::from(["disk".to_owned()]));
        assert!(!ends_within(limits::SHUTDOWN_STATUS_WAIT / 2).await);
        assert!(ends_within(limits::SHUTDOWN_STATUS_WAIT * 2).await);
        drivers.reported(BTreeSet::new());
        assert!(ends_within(STATUS_POLL).await);
    }
}
