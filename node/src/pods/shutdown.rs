//! Terminates the pods in a [graceful node shutdown](crate::shutdown), critical ones last.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_client::SharedReflector;

use super::Context;
use crate::limits;
use crate::pod_spec::is_over;
use crate::pod_spec::resources::CRITICAL;
use crate::pressure::Eviction;
use crate::shutdown::{Periods, Shutdown, Stage};

impl Shutdown {
    /// Waits for node shutdown, then terminates the pods. Runs until dropped.
    pub async fn run(self, context: Arc<Context>, pods: SharedReflector<Pod>) {
        let mut stage = self.stage.subscribe();
        let _ = stage.wait_for(|at| *at == Stage::Asked).await;
        let Periods { all, critical } = self.periods;
        tracing::warn!(?all, "the node is shutting down; terminating its pods");
        end(&context, &pods, |pod| priority(pod) < CRITICAL, all.saturating_sub(critical)).await;
        end(&context, &pods, |_| true, critical).await;
        // Let the final statuses reach a server.
        clock::sleep(limits::SHUTDOWN_STATUS_WAIT / 2).await;
        self.stage.send_replace(Stage::Ready);
        std::future::pending::<()>().await;
    }
}

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Terminates the selected pods within `time`, including those that arrive meanwhile.
async fn end(context: &Context, pods: &SharedReflector<Pod>, meant: impl Fn(&Pod) -> bool, time: Duration) {
    let until = clock::now() + time;
    let mut requested = BTreeSet::new();
    loop {
        let there = pods.list().into_iter().filter(|pod| meant(pod) && !is_over(pod));
        let there: Vec<String> = there.filter_map(|pod| pod.metadata.uid.clone()).collect();
        let left = until.saturating_duration_since(clock::now());
        if there.is_empty() || left.is_zero() {
            return;
        }
        for uid in there {
            if requested.insert(uid.clone()) {
                context.evictions.request(
                    &uid,
                    Eviction {
                        reason: "Terminated",
                        message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
                        grace: i64::try_from(left.as_secs()).unwrap_or(i64::MAX).max(1),
                    },
                );
            }
        }
        clock::sleep(Duration::from_millis(100)).await;
    }
}
