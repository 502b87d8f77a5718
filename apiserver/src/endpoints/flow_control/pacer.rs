//! Paces the bulk work of a rollout, so that the runtime's run queue stays short.
//!
//! Tokio runs tasks in order of arrival, and every request passes its run queue several times. APF seats bound the
//! requests that wait for the store, but there are far more seats than CPUs: hundreds of status updates become runnable
//! at once, and each other request waits for all of them. Here, only a few start per pass of the run queue.
//!
//! Invariants: nothing is rejected or waits longer than [`limits::PACING_WAIT`]. No permit is held across I/O, so an idle
//! CPU is never left unused, and a slow disk or webhook delays nobody here.

use pintle_base::clock;
use tokio::sync::Semaphore;

use super::Class;
use crate::auth::authz::node::NODES_GROUP;
use crate::cpu_queue::is_control_plane;
use crate::limits;
use crate::types::{RequestInfo, UserInfo};

pub(crate) struct Pacer(Semaphore);

impl Default for Pacer {
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, usize::from) * limits::PACED_PER_CPU)
    }
}

impl Pacer {
    fn new(per_pass: usize) -> Self {
        Self(Semaphore::new(per_pass))
    }

    /// Waits for earlier callers, and then for the tasks that are runnable.
    pub async fn wait(&self) {
        if let Ok(_permit) = clock::timeout(limits::PACING_WAIT, self.0.acquire()).await {
            tokio::task::yield_now().await;
        }
    }
}

/// True for the writes of which a rollout causes several per pod. Heartbeats and the requests of users are never paced.
/// Neither are the control plane's Events, which it writes one at a time.
pub(crate) fn is_bulk(class: Class, user: &UserInfo, info: &RequestInfo) -> bool {
    class == Class::Mutating
        && match info.resource.as_str() {
            "pods" => user.in_group(NODES_GROUP) || is_control_plane(user),
            "events" => user.in_group(NODES_GROUP),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::types::{MASTERS, SERVERS};

    #[tokio::test(start_paused = true)]
    async fn request_overtakes_burst_without_slowing_it() {
        let (pacer, started, began) = (Arc::new(Pacer::new(4)), Arc::new(AtomicUsize::new(0)), clock::now());
        let spawn = |_| {
            let (pacer, started) = (Arc::clone(&pacer), Arc::clone(&started));
            tokio::spawn(async move {
                pacer.wait().await;
                started.fetch_add(1, Ordering::Relaxed);
            })
        };
        let burst: Vec<_> = (0..1_000).map(spawn).collect();
        let request = tokio::spawn(async move {
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
            started.load(Ordering::Relaxed)
        });
        let ahead = request.await.expect("the request ends");
        assert!(ahead <= 6 * 4, "{ahead} of the burst ran first");
        futures::future::try_join_all(burst).await.expect("the burst ends");
        assert!(began.elapsed().is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_delay_is_bounded() {
        let began = clock::now();
        Pacer::new(0).wait().await;
        assert_eq!(began.elapsed(), limits::PACING_WAIT);
    }

    #[test]
    fn heartbeats_reads_and_users_are_not_paced() {
        let paced = |class, group: &str| {
            let user = UserInfo { name: "someone".into(), groups: vec![group.into()], ..UserInfo::anonymous() };
            let info = |resource: &str| RequestInfo { resource: resource.into(), ..RequestInfo::default() };
            ["pods", "events", "leases", "nodes"].map(|resource| is_bulk(class, &user, &info(resource)))
        };
        assert_eq!(paced(Class::Mutating, NODES_GROUP), [true, true, false, false]);
        assert_eq!(paced(Class::Mutating, SERVERS), [true, false, false, false]);
        assert_eq!(paced(Class::Mutating, MASTERS), [false; 4]);
        assert_eq!(paced(Class::Read, NODES_GROUP), [false; 4]);
    }
}
