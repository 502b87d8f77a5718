//! Notifies other controllers of deleted objects.

use std::sync::Arc;

use kube::api::ApiResource;
use parking_lot::RwLock;

type Handler = Box<dyn Fn(&ApiResource, &str) + Send + Sync>;

/// The handlers that are notified of every deleted object of any kind while this server leads. Cheap to clone; clones
/// share the handlers.
#[derive(Clone, Default)]
pub struct Departures(Arc<RwLock<Vec<Handler>>>);

impl Departures {
    /// Registers `handler` to be called with the resource and namespace of each deleted object. It may be called twice
    /// for one object.
    pub fn on_departure(&self, handler: impl Fn(&ApiResource, &str) + Send + Sync + 'static) {
        self.0.write().push(Box::new(handler));
    }

    pub(super) fn notify(&self, resource: &ApiResource, namespace: &str) {
        self.0.read().iter().for_each(|handler| handler(resource, namespace));
    }
}
