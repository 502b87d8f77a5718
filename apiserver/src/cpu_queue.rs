//! Runs work whose CPU cost a user chooses: CEL, schema validation and large patches.
//!
//! Such work never occupies a runtime worker, so Raft, Lease renewals and health probes go on beside it. Tenants take
//! turns. Nodes have slots of their own, so a heartbeat that an admission policy matches waits for no tenant.
//!
//! A request that times out or is cancelled leaves the queue. Work that has begun runs to its end, which the cost
//! budgets of CEL and patches bound.

use std::sync::LazyLock;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::fair_queue::{FairQueue, Turn};
use crate::limits;
use crate::types::{MASTERS, SERVERS, UserInfo};

/// The CPUs belong to the process, so its servers share the queues.
static QUEUES: LazyLock<Queues> = LazyLock::new(|| {
    Queues::new(std::thread::available_parallelism().map_or(1, usize::from).max(limits::LARGE_PATCHES))
});

struct Queues {
    tenants: FairQueue,
    /// Nodes take turns too, so that a faulty one does not delay the others.
    nodes: FairQueue,
}

impl Queues {
    fn new(slots: usize) -> Self {
        Self { tenants: FairQueue::new(slots), nodes: FairQueue::new(slots) }
    }

    async fn turn(&self, user: &UserInfo) -> Option<Turn<'_>> {
        // The control plane never waits. Its own worker counts bound it.
        if is_control_plane(user) {
            return None;
        }
        let queue = if user.in_group("system:nodes") { &self.nodes } else { &self.tenants };
        Some(queue.turn(user).await)
    }
}

/// Waits for the user's turn, and then runs `work` while another thread takes over this worker's tasks.
pub(crate) async fn run<T>(user: &UserInfo, work: impl FnOnce() -> T) -> T {
    // A single-threaded runtime, as in simulation, has no other thread.
    if !Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return work();
    }
    let _turn = QUEUES.turn(user).await;
    tokio::task::block_in_place(work)
}

/// As [`run`] if the work `is_costly`, and inline otherwise: the handoff takes longer than cheap work.
pub(crate) async fn run_if<T>(is_costly: bool, user: &UserInfo, work: impl FnOnce() -> T) -> T {
    if is_costly { run(user, work).await } else { work() }
}

/// Runs a patch. `bytes` is the size of the patch and its object together.
pub(crate) async fn run_patch<T>(user: &UserInfo, bytes: usize, work: impl FnOnce() -> T) -> T {
    run_if(bytes >= limits::LARGE_PATCH_BYTES, user, work).await
}

/// True for servers, controllers and the scheduler.
pub(crate) fn is_control_plane(user: &UserInfo) -> bool {
    user.in_group(SERVERS) || (user.in_group(MASTERS) && user.name.starts_with("system:"))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn single_worker_runs_other_tasks_during_cpu_work() {
        let ((began, has_begun), (other_ran, waits)) = (tokio::sync::oneshot::channel(), mpsc::channel());
        let work = move || began.send(()).is_ok() && waits.recv_timeout(Duration::from_secs(60)).is_ok();
        let work = tokio::spawn(async move { run(&UserInfo::internal(), work).await });
        has_begun.await.expect("the work begins");
        tokio::spawn(async move { other_ran.send(()) });
        assert!(work.await.expect("the work ends"));
    }

    /// The handler chain turns a panic of its own task into a 500.
    #[tokio::test(flavor = "multi_thread")]
    async fn panic_propagates_to_request_and_frees_slot() {
        let user = UserInfo { name: "panics".into(), ..UserInfo::default() };
        let work = std::panic::AssertUnwindSafe(run::<()>(&user, || panic!("a defect")));
        assert!(work.catch_unwind().await.is_err());
        assert_eq!((QUEUES.tenants.requests_of(&user), run(&user, || 7).await), (0, 7));
        assert!(is_control_plane(&UserInfo::internal()) && !is_control_plane(&user));
    }

    #[tokio::test]
    async fn nodes_and_control_plane_do_not_wait_for_tenants() {
        let queues = Queues::new(2);
        let turn = |name: &str, group: &str| {
            let user = UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() };
            queues.turn(&user).now_or_never()
        };
        let _running = [turn("a", "dev"), turn("b", "dev"), turn("system:node:busy", "system:nodes")];

        assert!(turn("c", "dev").is_none());
        assert!(turn("system:node:busy", "system:nodes").is_none());
        assert!(turn("system:node:other", "system:nodes").is_some());
        assert!(turn("system:kube-scheduler", MASTERS).is_some());
    }
}
