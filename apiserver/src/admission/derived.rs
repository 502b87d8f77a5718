//! Caches a value derived from cluster objects, such as compiled webhooks or policies, and rebuilds it only when one of
//! them changes.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::storage::lister::{GroupResource, Lister};

/// A value derived from all objects of some kinds.
pub(super) struct Derived<T, const N: usize> {
    of: [GroupResource; N],
    /// The value, with the cache versions that it was built from.
    held: ArcSwap<(Option<[u64; N]>, Arc<T>)>,
    making: Mutex<()>,
}

impl<T: Default, const N: usize> Derived<T, N> {
    pub fn new(of: [GroupResource; N]) -> Self {
        Self { of, held: ArcSwap::from_pointee((None, Arc::default())), making: Mutex::new(()) }
    }

    /// Returns the value, rebuilding it with `make` if the objects have changed. `make` gets the previous value. One
    /// caller rebuilds at a time; the others get the previous value meanwhile.
    pub fn get(&self, lister: &dyn Lister, make: impl FnOnce(&T) -> T) -> Arc<T> {
        let now = Some(self.of.map(|res| lister.version(res)));
        let held = self.held.load();
        if held.0 == now {
            return Arc::clone(&held.1);
        }
        let guard = if held.0.is_none() { Some(self.making.lock()) } else { self.making.try_lock() };
        let Some(_guard) = guard else { return Arc::clone(&held.1) };
        let held = self.held.load();
        if held.0 == now {
            return Arc::clone(&held.1);
        }
        let made = Arc::new(make(&held.1));
        self.held.store(Arc::new((now, Arc::clone(&made))));
        made
    }
}
