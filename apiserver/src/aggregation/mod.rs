//! The aggregation layer: routes API groups to extension API servers, as configured by APIServices.
//!
//! [`registrations`] reads the APIServices from the watch cache, and [`proxy`] forwards requests. [`documents`] fetches
//! the servers' discovery and OpenAPI documents in the background, and [`catalog`] merges them with ours. The leader
//! registers APIServices for the local groups (`controllers::apiservice_registration`) and checks the availability of
//! the others (`controllers::apiservice_availability`).
//!
//! Invariants: the core group and `apiregistration.k8s.io` are always local, whatever an APIService says. Only requests
//! for a group wait for that group's server.

pub(crate) mod catalog;
pub(crate) mod client;
pub(crate) mod documents;
pub(crate) mod limits;
pub(crate) mod priorities;
pub(crate) mod proxy;
pub(crate) mod queue;
pub(crate) mod registrations;

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::storage::lister::GroupResource;
use crate::storage::watch_cache::Cache;
use crate::types::RequestInfo;
use catalog::Catalog;
use documents::Documents;
use registrations::{Registrations, Route};

pub(crate) const GROUP: &str = "apiregistration.k8s.io";
pub(crate) const API_SERVICES: GroupResource = GroupResource(GROUP, "apiservices");

/// This server's state of the aggregation layer.
#[derive(Default)]
pub struct Aggregation {
    registrations: ArcSwap<Registrations>,
    making: Mutex<()>,
    documents: ArcSwap<Documents>,
}

impl Aggregation {
    /// The APIServices as the cache has them now.
    pub(crate) fn registrations(&self, cache: &Cache) -> Arc<Registrations> {
        let Some(kind) = API_SERVICES.kind() else { return Arc::default() };
        let is_current = |known: &Registrations| known.version == cache.version(kind);
        let current = self.registrations.load();
        if is_current(&current) {
            return Arc::clone(&current);
        }
        let _making = self.making.lock();
        let current = self.registrations.load_full();
        if is_current(&current) {
            return current;
        }
        // Read the version before the objects, so that a change in between triggers another rebuild.
        let version = cache.version(kind);
        let objects: Vec<_> = cache.list(kind, "").iter().map(|object| object.tree()).collect();
        let made = Arc::new(Registrations::of(version, &objects));
        self.registrations.store(Arc::clone(&made));
        made
    }

    /// Returns the route to the aggregated server for `info`, or `None` if this server handles it.
    pub(crate) fn route(&self, cache: &Cache, info: &RequestInfo) -> Option<Arc<Route>> {
        self.registrations(cache).route_of(info)
    }

    /// Updates the cached documents. The `Arc` is replaced only on a real change, so holders can compare pointers.
    fn change_documents(&self, change: impl FnOnce(&mut Documents)) {
        let _making = self.making.lock();
        let old = self.documents.load();
        let mut new = Documents::clone(&old);
        change(&mut new);
        if **old != new {
            self.documents.store(Arc::new(new));
        }
    }

    /// Returns a snapshot of the aggregated APIs for discovery.
    pub(crate) fn catalog(&self, cache: &Cache) -> Catalog {
        Catalog { registrations: self.registrations(cache), documents: self.documents.load_full() }
    }
}
