//! Runs work whose CPU cost a user chooses: CEL, schema validation and large patches.
//!
//! Such work never occupies a runtime worker, so Raft, Lease renewals and health probes go on beside it. Tenants take
//! turns. A tenant is a user, or all service accounts of one namespace.
//!
//! A request that times out or is cancelled leaves the queue. Work that has begun runs to its end, which the cost
//! budgets of CEL and patches bound.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use pintle_api::tokens::account_of;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::limits;
use crate::types::{MASTERS, SERVERS, UserInfo};

/// The CPUs belong to the process, so its servers share one queue.
static QUEUE: LazyLock<FairQueue> = LazyLock::new(|| {
    FairQueue::new(std::thread::available_parallelism().map_or(1, usize::from).max(limits::LARGE_PATCHES))
});

/// Waits for the user's turn, and then runs `work` while another thread takes over this worker's tasks.
pub(crate) async fn run<T>(user: &UserInfo, work: impl FnOnce() -> T) -> T {
    // A single-threaded runtime, as in simulation, has no other thread.
    if !Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return work();
    }
    let _turn = match tenant_of(user) {
        Some(tenant) => Some(QUEUE.turn(tenant).await),
        None => None,
    };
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

/// Returns `None` for the control plane, which never waits for a tenant. Its own worker counts bound it.
fn tenant_of(user: &UserInfo) -> Option<String> {
    if user.in_group(SERVERS) || (user.in_group(MASTERS) && user.name.starts_with("system:")) {
        return None;
    }
    Some(match account_of(&user.name) {
        Some((namespace, _)) => format!("system:serviceaccounts:{namespace}"),
        None => user.name.clone(),
    })
}

/// A semaphore of which one tenant holds, or waits for, at most half the permits. Both stages are first come, first
/// served, so the tenants alternate however many requests each has queued.
struct FairQueue {
    slots: Semaphore,
    slots_per_tenant: usize,
    /// The tenants that wait or run.
    tenants: Mutex<HashMap<String, Tenant>>,
}

struct Tenant {
    slots: Arc<Semaphore>,
    requests: usize,
}

/// A request in the queue, from its arrival until its work ends.
struct Turn<'a> {
    queue: &'a FairQueue,
    tenant: String,
    tenant_slot: Option<OwnedSemaphorePermit>,
    slot: Option<SemaphorePermit<'a>>,
}

impl FairQueue {
    fn new(slots: usize) -> Self {
        Self { slots: Semaphore::new(slots), slots_per_tenant: slots / 2, tenants: Mutex::default() }
    }

    async fn turn(&self, tenant: String) -> Turn<'_> {
        let tenant_slots = {
            let mut tenants = self.tenants.lock();
            let new = || Tenant { slots: Arc::new(Semaphore::new(self.slots_per_tenant)), requests: 0 };
            let entry = tenants.entry(tenant.clone()).or_insert_with(new);
            entry.requests += 1;
            Arc::clone(&entry.slots)
        };
        let mut turn = Turn { queue: self, tenant, tenant_slot: None, slot: None };
        // Acquiring fails only on a closed semaphore, and these are never closed.
        turn.tenant_slot = tenant_slots.acquire_owned().await.ok();
        turn.slot = self.slots.acquire().await.ok();
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut tenants = self.queue.tenants.lock();
        match tenants.get_mut(&self.tenant) {
            Some(tenant) if tenant.requests > 1 => tenant.requests -= 1,
            _ => drop(tenants.remove(&self.tenant)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn tenants_alternate_however_many_requests_they_queue() {
        let (queue, order) = (FairQueue::new(2), Mutex::new(String::new()));
        let request = async |tenant: char| {
            let _turn = queue.turn(tenant.into()).await;
            order.lock().push(tenant);
            tokio::task::yield_now().await;
        };
        join_all("aaaaaaaaaabbbbbbbbbbc".chars().map(request)).await;
        let order = order.lock();
        assert!(order.find('c').is_some_and(|at| at < 4) && order.len() == 21, "{order}");
        assert!(queue.tenants.lock().is_empty());
    }

    #[tokio::test]
    async fn one_tenant_leaves_a_slot_free_and_cancelled_requests_leave_the_queue() {
        let queue = FairQueue::new(2);
        let running = queue.turn("a".into()).await;
        assert!(queue.turn("a".into()).now_or_never().is_none());
        assert!(queue.turn("b".into()).now_or_never().is_some());
        drop(running);
        assert!(queue.tenants.lock().is_empty());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_worker_runs_other_tasks_during_the_work() {
        let ((began, has_begun), (other_ran, waits)) = (tokio::sync::oneshot::channel(), mpsc::channel());
        let work = move || began.send(()).is_ok() && waits.recv_timeout(Duration::from_secs(20)).is_ok();
        let work = tokio::spawn(async move { run(&UserInfo::internal(), work).await });
        has_begun.await.expect("the work begins");
        tokio::spawn(async move { other_ran.send(()) });
        assert!(work.await.expect("the work ends"));
    }

    #[test]
    fn the_service_accounts_of_a_namespace_are_one_tenant() {
        let tenant = |name: &str| tenant_of(&UserInfo { name: name.into(), ..UserInfo::default() });
        assert_eq!(tenant("system:serviceaccount:a:x"), tenant("system:serviceaccount:a:y"));
        assert_ne!(tenant("system:serviceaccount:a:x"), tenant("system:serviceaccount:b:x"));
        assert_eq!(tenant_of(&UserInfo::internal()), None);
    }
}
