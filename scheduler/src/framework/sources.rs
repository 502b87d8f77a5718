//! The plugins' access to objects other than pods and nodes, to state shared among profiles, and to waking pods.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pintle_client::reflector::Reflected;
use pintle_client::{Reflectors, SharedReflector};
use pintle_rules::pod_view::PodView;

use super::ClusterEvent;

/// The reflectors and shared state of plugins. Cheap to clone. The default value has no cluster: its reflectors hold
/// only what is applied to them directly.
#[derive(Clone, Default)]
pub struct Sources {
    reflectors: Option<Reflectors>,
    made: Arc<Mutex<HashMap<TypeId, Box<dyn Any + Send + Sync>>>>,
    waker: Waker,
}

impl Sources {
    pub fn new(reflectors: &Reflectors) -> Self {
        Self { reflectors: Some(reflectors.clone()), ..Self::default() }
    }

    /// Returns the reflector of a kind. Call it while plugins are built: no pod is scheduled before these reflectors
    /// have synced.
    pub fn of<K: Reflected>(&self) -> SharedReflector<K> {
        self.shared(|| self.reflectors.as_ref().map_or_else(SharedReflector::detached, Reflectors::of))
    }

    /// The reflector of pods. Without a cluster, it also gets what is applied to that of whole pods.
    pub(crate) fn pods(&self) -> SharedReflector<PodView> {
        if self.reflectors.is_some() {
            return self.of();
        }
        self.shared(|| {
            let views = SharedReflector::detached();
            self.of::<Pod>().forward_direct_changes(views.clone());
            views
        })
    }

    /// Makes the reflector of kind `K` stay empty instead of watching the API.
    #[must_use]
    pub fn without<K: Reflected>(self) -> Self {
        self.shared(SharedReflector::<K>::detached);
        self
    }

    /// The one value of its type for all profiles; `make` is called the first time.
    pub fn shared<T: Any + Clone + Send + Sync>(&self, make: impl FnOnce() -> T) -> T {
        let known = self.made.lock().get(&TypeId::of::<T>()).and_then(|value| value.downcast_ref::<T>()).cloned();
        known.unwrap_or_else(|| {
            let value = make();
            self.made.lock().insert(TypeId::of::<T>(), Box::new(value.clone()));
            value
        })
    }

    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }
}

/// Notifies the queue of a change that a plugin saw in its own sources. Must not be called from an extension point.
#[derive(Clone, Default)]
pub struct Waker(Arc<OnceLock<Box<dyn Fn(ClusterEvent) + Send + Sync>>>);

impl Waker {
    pub fn wake(&self, event: ClusterEvent) {
        self.0.get().inspect(|wake| wake(event));
    }

    /// Connects the queue. Earlier calls of `wake` do nothing.
    pub fn connect(&self, wake: impl Fn(ClusterEvent) + Send + Sync + 'static) {
        let _ = self.0.set(Box::new(wake));
    }
}
