//! Notifies other controllers of deleted objects.

use std::sync::Arc;

use kube::api::ApiResource;
use parking_lot::RwLock;

type Handler = Box<dyn Fn(&ApiResource, &str) + Send + Sync>;
type ListHandler = Box<dyn Fn(&ApiResource) + Send + Sync>;

/// The handlers that are notified of every deleted object of any kind while this server leads. Cheap to clone; clones
/// share the handlers.
#[derive(Clone, Default)]
pub struct Departures {
    deleted: Arc<RwLock<Vec<Handler>>>,
    listed: Arc<RwLock<Vec<ListHandler>>>,
}

impl Departures {
    /// Registers `handler` to be called with the resource and namespace of each deleted object. It may be called twice
    /// for one object.
    pub fn on_departure(&self, handler: impl Fn(&ApiResource, &str) + Send + Sync + 'static) {
        self.deleted.write().push(Box::new(handler));
    }

    /// Registers `handler` to be called after each complete list of a resource. The resource may be new, and deletions
    /// before the list may have gone unreported.
    pub(crate) fn on_list(&self, handler: impl Fn(&ApiResource) + Send + Sync + 'static) {
        self.listed.write().push(Box::new(handler));
    }

    pub(crate) fn notify_list(&self, resource: &ApiResource) {
        self.listed.read().iter().for_each(|handler| handler(resource));
    }

    pub(super) fn notify(&self, resource: &ApiResource, namespace: &str) {
        self.deleted.read().iter().for_each(|handler| handler(resource, namespace));
    }
}
