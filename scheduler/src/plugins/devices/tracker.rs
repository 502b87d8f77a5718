//! Tracks ResourceClaims, together with the in-flight allocations: those that are decided but not yet stored.
//!
//! One tracker serves all profiles.
//!
//! Invariants: the [`Inventory`] counts as taken the allocation of each claim's newest known version, and each
//! in-flight allocation. An in-flight allocation ends when its claim is known to be allocated, or when no pod holds it
//! and no write of it can still arrive.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use pintle_base::clock::{self, Instant};
use pintle_client::object::resource_version;
use pintle_client::{Key, ObjectEvent};

use super::allocation::{allocation_of, consumers_of};
use super::inventory::Inventory;
use super::limits;
use super::selector::SelectorCache;
use crate::state::{Map, Set};

#[derive(Default)]
pub struct ClaimTracker {
    pub inventory: Inventory,
    pub selector_cache: SelectorCache,
    claims: Map<Key, Entry>,
    /// The claims with an in-flight allocation or a holder.
    busy: BTreeSet<Key>,
    swept: Option<Instant>,
}

pub struct Entry {
    /// The version in the reflector.
    seen: Arc<ResourceClaim>,
    /// A newer version, from a response of the API server.
    written: Option<Arc<ResourceClaim>>,
    flight: Option<InFlightAllocation>,
    /// The pods between Reserve and the end of their binding, by uid. The pointer dies with the pod's cycle state.
    holders: Map<String, Weak<()>>,
    /// Held while the claim is written, so that its pods do not conflict with each other.
    pub turn: Arc<tokio::sync::Mutex<()>>,
}

struct InFlightAllocation {
    allocation: Arc<AllocationResult>,
    /// The resourceVersion against which it was last written, and how many of those writes may still succeed.
    sent: (u64, usize),
    touched: Instant,
}

impl Entry {
    pub fn claim(&self) -> &Arc<ResourceClaim> {
        self.written.as_ref().unwrap_or(&self.seen)
    }

    pub fn flight(&self) -> Option<&Arc<AllocationResult>> {
        self.flight.as_ref().map(|flight| &flight.allocation)
    }

    /// The allocation that is stored, or else the one in flight.
    pub fn allocation(&self) -> Option<&AllocationResult> {
        allocation_of(self.claim()).or(self.flight().map(Arc::as_ref))
    }

    /// The uids of the assumed pods that use this claim.
    pub fn holders(&self) -> impl Iterator<Item = &str> {
        self.holders.iter().filter(|(_, alive)| alive.strong_count() > 0).map(|(uid, _)| uid.as_str())
    }

    /// Whether `reservedFor` has an entry left for the pod, after all holders are added.
    pub fn can_reserve_for(&self, pod: &str) -> bool {
        let consumers = consumers_of(self.claim());
        if consumers.len() + self.holders.len() < limits::CONSUMERS {
            return true;
        }
        let all: Set<&str> = consumers.iter().map(|one| one.uid.as_str()).chain(self.holders()).collect();
        all.contains(pod) || all.len() < limits::CONSUMERS
    }

    fn count_allocation(&self, inventory: &mut Inventory, by: i64) {
        let all = allocation_of(self.claim()).into_iter().chain(self.flight().map(Arc::as_ref));
        all.for_each(|allocation| inventory.count_allocation(allocation, by));
    }

    fn end_flight_if_over(&mut self) {
        let (version, is_allocated) = (resource_version(&self.claim().metadata), allocation_of(self.claim()).is_some());
        self.flight.take_if(|InFlightAllocation { sent: (to, open), .. }| {
            // A write has a resourceVersion precondition, so it cannot succeed once there is a newer version.
            let may_arrive = *open > 0 && version <= *to;
            !may_arrive && (is_allocated || self.holders.is_empty())
        });
    }
}

impl ClaimTracker {
    pub fn get(&self, key: &Key) -> Option<&Entry> {
        self.claims.get(key)
    }

    /// The entry of `claim`, unless another claim has its name by now.
    pub fn same(&self, claim: &ResourceClaim) -> Option<&Entry> {
        self.get(&Key::of(&claim.metadata)).filter(|entry| entry.seen.metadata.uid == claim.metadata.uid)
    }

    /// Applies a reflector event. Returns true if it may help a waiting pod.
    pub fn observe(&mut self, event: &ObjectEvent<ResourceClaim>) -> bool {
        let (claim, key) = (event.object(), Key::of(&event.object().metadata));
        let ObjectEvent::Updated { old, .. } = event else {
            self.busy.remove(&key);
            let gone = self.claims.remove(&key).inspect(|entry| entry.count_allocation(&mut self.inventory, -1));
            if event.is_deleted() {
                return gone.is_some_and(|entry| entry.allocation().is_some());
            }
            let seen = Arc::clone(claim);
            let entry = Entry { seen, written: None, flight: None, holders: Map::default(), turn: Arc::default() };
            entry.count_allocation(&mut self.inventory, 1);
            self.claims.insert(key, entry);
            return true;
        };
        let is_expected = self.get(&key).is_some_and(|entry| entry.allocation().is_some());
        self.change(claim, |entry| {
            let version = resource_version(&claim.metadata);
            // Versions go back when the store was restored from a backup.
            let is_restored = version <= resource_version(&entry.seen.metadata);
            entry.written.take_if(|written| is_restored || version >= resource_version(&written.metadata));
            entry.seen = Arc::clone(claim);
        });
        let reported = |claim: &'_ ResourceClaim| claim.status.as_ref().and_then(|status| status.devices.clone());
        let is_our_allocation = allocation_of(old).is_none() && is_expected;
        (allocation_of(old) != allocation_of(claim) && !is_our_allocation)
            || consumers_of(claim).len() < consumers_of(old).len()
            || reported(old) != reported(claim)
            || old.spec != claim.spec
            || old.metadata.owner_references != claim.metadata.owner_references
    }

    /// Records a claim from an API response, unless a newer version is known.
    pub fn note(&mut self, claim: &Arc<ResourceClaim>) {
        self.change(claim, |entry| {
            if resource_version(&claim.metadata) > resource_version(&entry.claim().metadata) {
                entry.written = Some(Arc::clone(claim));
            }
        });
    }

    /// Lets `pod` hold the claim for as long as `alive` exists, and records the `new` allocation, if any, as in flight.
    pub fn hold(&mut self, claim: &ResourceClaim, pod: &str, alive: &Arc<()>, new: Option<AllocationResult>) {
        self.change(claim, |entry| {
            entry.holders.insert(pod.to_owned(), Arc::downgrade(alive));
            if let Some(new) = new {
                entry.flight =
                    Some(InFlightAllocation { allocation: Arc::new(new), sent: (0, 0), touched: clock::now() });
            }
        });
    }

    pub fn release(&mut self, claim: &ResourceClaim, pod: &str) {
        self.change(claim, |entry| drop(entry.holders.remove(pod)));
    }

    /// Records that the in-flight allocation is about to be written against this version of the claim.
    pub fn sending(&mut self, claim: &ResourceClaim) {
        let version = resource_version(&claim.metadata);
        self.change_flight(claim, |flight| {
            let open = if flight.sent.0 == version { flight.sent.1 } else { 0 };
            (flight.sent, flight.touched) = ((version, open + 1), clock::now());
        });
    }

    /// Records that the API server rejected the last such write.
    pub fn refused(&mut self, claim: &ResourceClaim) {
        self.change_flight(claim, |flight| flight.sent.1 = flight.sent.1.saturating_sub(1));
    }

    /// Forgets the holders whose cycle was dropped, as at the end of a term, and the writes that can no longer arrive.
    pub fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|swept| now < swept + limits::SWEEP_PAUSE) {
            return;
        }
        self.swept = Some(now);
        let busy: Vec<_> =
            self.busy.iter().filter_map(|key| self.get(key)).map(|entry| Arc::clone(&entry.seen)).collect();
        for claim in busy {
            self.change(&claim, |entry| {
                if entry.flight.as_ref().is_none_or(|flight| now >= flight.touched + limits::FLIGHT_TIME) {
                    entry.holders.retain(|_, alive| alive.strong_count() > 0);
                    entry.flight.iter_mut().for_each(|flight| flight.sent.1 = 0);
                }
            });
        }
    }

    fn change_flight(&mut self, claim: &ResourceClaim, change: impl FnOnce(&mut InFlightAllocation)) {
        self.change(claim, |entry| entry.flight.as_mut().map_or((), change));
    }

    fn change(&mut self, claim: &ResourceClaim, change: impl FnOnce(&mut Entry)) {
        let key = Key::of(&claim.metadata);
        let Some(entry) = self.claims.get_mut(&key).filter(|entry| entry.seen.metadata.uid == claim.metadata.uid)
        else {
            return;
        };
        entry.count_allocation(&mut self.inventory, -1);
        change(entry);
        entry.end_flight_if_over();
        entry.count_allocation(&mut self.inventory, 1);
        if entry.flight.is_some() || !entry.holders.is_empty() {
            self.busy.insert(key);
        } else {
            self.busy.remove(&key);
        }
    }
}
