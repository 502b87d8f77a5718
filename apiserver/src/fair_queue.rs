//! Turns for work whose cost a user chooses. A tenant is a user, or all service accounts of one namespace.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_api::tokens::account_of;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::types::UserInfo;

/// A semaphore of which one tenant holds, or waits for, at most half the permits. Both stages are first come, first
/// served, so the tenants alternate however many requests each has queued.
pub struct FairQueue {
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
pub struct Turn<'a> {
    queue: &'a FairQueue,
    tenant: String,
    tenant_slot: Option<OwnedSemaphorePermit>,
    slot: Option<SemaphorePermit<'a>>,
}

impl FairQueue {
    pub fn new(slots: usize) -> Self {
        Self { slots: Semaphore::new(slots), slots_per_tenant: (slots / 2).max(1), tenants: Mutex::default() }
    }

    /// Waits for the turn of the user's tenant. Dropping the future leaves the queue.
    pub async fn turn(&self, user: &UserInfo) -> Turn<'_> {
        self.weighted_turn(user, 1).await
    }

    /// As [`Self::turn`], for work that takes `weight` slots, or all of its tenant's if those are fewer.
    pub(crate) async fn weighted_turn(&self, user: &UserInfo, weight: usize) -> Turn<'_> {
        let weight = u32::try_from(weight.min(self.slots_per_tenant)).unwrap_or(u32::MAX);
        let tenant = tenant_of(user);
        let tenant_slots = {
            let mut tenants = self.tenants.lock();
            let new = || Tenant { slots: Arc::new(Semaphore::new(self.slots_per_tenant)), requests: 0 };
            let entry = tenants.entry(tenant.clone()).or_insert_with(new);
            entry.requests += 1;
            Arc::clone(&entry.slots)
        };
        let mut turn = Turn { queue: self, tenant, tenant_slot: None, slot: None };
        // Acquiring fails only on a closed semaphore, and these are never closed.
        turn.tenant_slot = tenant_slots.acquire_many_owned(weight).await.ok();
        turn.slot = self.slots.acquire_many(weight).await.ok();
        turn
    }

    /// The requests of the user's tenant that wait or run.
    pub fn requests_of(&self, user: &UserInfo) -> usize {
        self.tenants.lock().get(&tenant_of(user)).map_or(0, |tenant| tenant.requests)
    }
}

pub(crate) fn tenant_of(user: &UserInfo) -> String {
    match account_of(&user.name) {
        Some((namespace, _)) => format!("system:serviceaccounts:{namespace}"),
        None => user.name.clone(),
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
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    fn user(name: impl Into<String>) -> UserInfo {
        UserInfo { name: name.into(), ..UserInfo::default() }
    }

    #[tokio::test]
    async fn tenants_alternate_regardless_of_queue_length() {
        let (queue, order) = (FairQueue::new(2), Mutex::new(String::new()));
        let request = async |tenant: char| {
            let _turn = queue.turn(&user(tenant)).await;
            order.lock().push(tenant);
            tokio::task::yield_now().await;
        };
        join_all("aaaaaaaaaabbbbbbbbbbc".chars().map(request)).await;
        let order = order.lock();
        assert!(order.find('c').is_some_and(|at| at < 4) && order.len() == 21, "{order}");
        assert!(queue.tenants.lock().is_empty());
    }

    #[tokio::test]
    async fn one_tenant_leaves_free_slot_and_cancelled_requests_are_dequeued() {
        let queue = FairQueue::new(2);
        let running = queue.turn(&user("a")).await;
        assert!(queue.turn(&user("a")).now_or_never().is_none());
        assert!(queue.turn(&user("b")).now_or_never().is_some());
        assert_eq!([queue.requests_of(&user("a")), queue.requests_of(&user("b"))], [1, 0]);
        drop(running);
        assert!(queue.tenants.lock().is_empty());
    }

    #[test]
    fn service_accounts_of_one_namespace_are_one_tenant() {
        let tenant = |name: &str| tenant_of(&user(name));
        assert_eq!(tenant("system:serviceaccount:a:x"), tenant("system:serviceaccount:a:y"));
        assert_ne!(tenant("system:serviceaccount:a:x"), tenant("system:serviceaccount:b:x"));
    }
}
