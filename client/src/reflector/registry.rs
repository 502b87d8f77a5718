//! The reflectors of a process, like client-go's shared informer factory: one per kind and selection, started on first
//! use.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use pintle_base::{clock, task};

use super::{Quarantined, Reflected, Selection, SharedReflector, Source, feed, trim};
use crate::limits;

/// Cheap to clone; clones share the reflectors.
#[derive(Clone)]
pub struct Reflectors {
    client: kube::Client,
    group: task::Group,
    kinds: Arc<Mutex<HashMap<(TypeId, Selection), Arc<dyn Entry>>>>,
    /// The number of quarantined objects of all kinds. Each reconcile asks for them.
    quarantined: Arc<AtomicUsize>,
    for_controllers: bool,
}

impl Reflectors {
    /// Reflectors that read through `client` and end with `group`.
    pub fn new(client: kube::Client, group: &task::Group) -> Self {
        Self {
            client,
            group: group.essential_child("reflectors"),
            kinds: Arc::default(),
            quarantined: Arc::default(),
            for_controllers: false,
        }
    }

    /// Like [`new`](Self::new), for controllers and the scheduler: cached pods lack the fields that only nodes need.
    /// Read a pod from the API before writing it.
    pub fn for_controllers(client: kube::Client, group: &task::Group) -> Self {
        Self { for_controllers: true, ..Self::new(client, group) }
    }

    /// The reflector of all objects of kind `K`.
    pub fn of<K: Reflected>(&self) -> SharedReflector<K> {
        self.selected(Selection::all())
    }

    /// The reflector of those objects of kind `K` that `selection` names: for kinds of which most objects are no
    /// concern of the reader.
    #[inline(never)] // so that other crates reuse the copies in `pintle-kinds`
    pub fn selected<K: Reflected>(&self, selection: Selection) -> SharedReflector<K> {
        let mut kinds = self.kinds.lock();
        let entry = kinds.entry((TypeId::of::<K>(), selection.clone())).or_insert_with(|| {
            let reflector = SharedReflector::<K>::counting_in(&self.quarantined);
            let trim = if self.for_controllers { trim::for_controllers } else { trim::managers };
            reflector.follow_trimmed(self.client.clone(), selection.clone(), trim, &self.group);
            Arc::new(Selected { reflector, selection })
        });
        let selected = entry.as_any().downcast_ref::<Selected<K>>();
        selected.expect("invariant: an entry is stored under the type it was made for").reflector.clone()
    }

    /// Resolves once every reflector started so far has its first complete list.
    pub async fn ready(&self) {
        join_all(self.entries().iter().map(|entry| entry.ready())).await;
    }

    /// Resolves once every reflector started so far is at least as new as a consistent list that starts now.
    ///
    /// A new leader waits for this, so that it never acts on a state older than its predecessor's last write.
    pub async fn catch_up(&self) {
        join_all(self.entries().iter().map(|entry| entry.catch_up(self.client.clone()))).await;
    }

    /// Internal. Waits until the caches are ready and have caught up. While that is overdue, `component` has an outage.
    #[doc(hidden)]
    pub async fn sync_for(&self, component: &'static str) {
        let mut synced = std::pin::pin!(async {
            self.ready().await;
            self.catch_up().await;
        });
        if clock::timeout(limits::CATCH_UP_OVERDUE, &mut synced).await.is_err() {
            tracing::error!(component, "this server leads, but cannot act until its caches have caught up");
            let _outage = task::Outage::begin(component, "the caches have not caught up".to_owned());
            synced.await;
        }
    }

    /// Internal. The [quarantined](SharedReflector::quarantined) objects of all kinds.
    #[doc(hidden)]
    pub fn quarantined(&self) -> Vec<Arc<Quarantined>> {
        if self.quarantined.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        self.kinds.lock().values().flat_map(|entry| entry.quarantined()).collect()
    }

    fn entries(&self) -> Vec<Arc<dyn Entry>> {
        self.kinds.lock().values().cloned().collect()
    }
}

/// A reflector of any kind.
trait Entry: Send + Sync {
    fn as_any(&self) -> &dyn Any;
    fn quarantined(&self) -> Vec<Arc<Quarantined>>;
    fn ready(&self) -> BoxFuture<'_, ()>;
    fn catch_up(&self, client: kube::Client) -> BoxFuture<'_, ()>;
}

struct Selected<K> {
    reflector: SharedReflector<K>,
    selection: Selection,
}

impl<K: Reflected> Entry for Selected<K> {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn quarantined(&self) -> Vec<Arc<Quarantined>> {
        self.reflector.quarantined()
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.reflector.ready())
    }

    fn catch_up(&self, client: kube::Client) -> BoxFuture<'_, ()> {
        feed::catch_up(Source::of::<K>(client, self.selection.clone()), &self.reflector)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[tokio::test]
    async fn kinds_are_scanned_only_while_an_object_is_quarantined() {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<Result<http::Response<String>, tower::BoxError>>()
        });
        let reflectors = Reflectors::new(crate::in_process(service, None), &task::Group::new("test"));
        let maps = reflectors.of::<ConfigMap>();
        maps.on_event(|event| assert!(event.is_deleted(), "planted"));
        for _ in 0..2 {
            maps.apply(ConfigMap::default());
            assert_eq!(reflectors.quarantined().len(), 1);
        }
        maps.remove(ConfigMap::default());

        let _locked = reflectors.kinds.lock();
        let reader = reflectors.clone();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(reader.quarantined().len()));
        assert_eq!(receiver.recv_timeout(Duration::from_secs(30)), Ok(0));
    }
}
