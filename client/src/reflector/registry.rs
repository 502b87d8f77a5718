//! The reflectors of a process, like client-go's shared informer factory: one per kind and selection, started on first
//! use.

use std::any::{Any, TypeId};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{BoxFuture, FutureExt, Shared, join_all};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pintle_base::{clock, task};
use pintle_rules::pod_view::PodView;

use super::{Quarantined, Reflected, Selection, SharedReflector, Source, feed, trim};
use crate::limits;

type Id = (TypeId, Selection);

/// Cheap to clone; clones share the reflectors.
#[derive(Clone)]
pub struct Reflectors {
    client: kube::Client,
    group: task::Group,
    kinds: Arc<Mutex<HashMap<Id, Arc<dyn Entry>>>>,
    /// The reflectors that this handle waits for. `None` stands for all.
    scope: Option<Arc<Mutex<HashSet<Id>>>>,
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
            scope: None,
            quarantined: Arc::default(),
            for_controllers: false,
        }
    }

    /// Like [`new`](Self::new), for controllers and the scheduler: cached pods lack the fields that only nodes need.
    /// Read a pod from the API before writing it.
    pub fn for_controllers(client: kube::Client, group: &task::Group) -> Self {
        Self { for_controllers: true, ..Self::new(client, group) }
    }

    /// Internal. A handle to the same reflectors that waits only for those requested through it, so that a kind which
    /// cannot be read holds up only its own readers. If `self` is scoped too, its requests so far are inherited.
    #[doc(hidden)]
    #[must_use]
    pub fn scoped(&self) -> Self {
        let inherited = self.scope.as_ref().map(|scope| scope.lock().clone()).unwrap_or_default();
        Self { scope: Some(Arc::new(Mutex::new(inherited))), ..self.clone() }
    }

    /// The reflector of all objects of kind `K`.
    pub fn of<K: Reflected>(&self) -> SharedReflector<K> {
        self.selected(Selection::all())
    }

    /// The reflector of those objects of kind `K` that `selection` names: for kinds of which most objects are no
    /// concern of the reader.
    #[inline(never)] // so that other crates reuse the copies in `pintle-kinds`
    pub fn selected<K: Reflected>(&self, selection: Selection) -> SharedReflector<K> {
        let id = (TypeId::of::<K>(), selection.clone());
        if let Some(scope) = &self.scope {
            scope.lock().insert(id.clone());
        }

        let mut kinds = self.kinds.lock();
        let is_new = !kinds.contains_key(&id);
        let entry = kinds.entry(id).or_insert_with(|| {
            let reflector = SharedReflector::<K>::counting_in(&self.quarantined);
            let trim = if self.for_controllers { trim::for_controllers } else { trim::managers };
            reflector.follow_trimmed(self.client.clone(), selection.clone(), trim, &self.group);
            Arc::new(Selected { reflector, selection })
        });
        let selected = entry.as_any().downcast_ref::<Selected<K>>();
        let reflector =
            selected.expect("invariant: an entry is stored under the type it was made for").reflector.clone();
        drop(kinds);

        if is_new {
            self.connect_pods_to_views();
        }
        reflector
    }

    fn connect_pods_to_views(&self) {
        if let Some(pods) = self.existing::<Pod>()
            && let Some(views) = self.existing::<PodView>()
        {
            pods.forward_direct_changes(views);
        }
    }

    /// The reflector of all objects of kind `K`, if it has been requested.
    fn existing<K: Reflected>(&self) -> Option<SharedReflector<K>> {
        let kinds = self.kinds.lock();
        let entry = kinds.get(&(TypeId::of::<K>(), Selection::all()))?;
        Some(entry.as_any().downcast_ref::<Selected<K>>()?.reflector.clone())
    }

    /// Resolves once every reflector started so far has its first complete list.
    pub async fn ready(&self) {
        join_all(self.entries().values().map(|entry| entry.ready())).await;
    }

    /// Resolves once every reflector started so far is at least as new as a consistent list that starts now.
    ///
    /// A new leader waits for this, so that it never acts on a state older than its predecessor's last write.
    pub async fn catch_up(&self) {
        join_all(self.entries().values().map(|entry| entry.catch_up(self.client.clone()))).await;
    }

    /// Internal. Waits until the caches are ready and have caught up. While that is overdue, `component` has an outage.
    #[doc(hidden)]
    pub async fn sync_for(&self, component: &'static str) {
        CacheSync::default().wait_as(component, self).await;
    }

    /// Internal. The [quarantined](SharedReflector::quarantined) objects of all kinds.
    #[doc(hidden)]
    pub fn quarantined(&self) -> Vec<Arc<Quarantined>> {
        if self.quarantined.load(Ordering::Acquire) == 0 {
            return Vec::new();
        }
        self.kinds.lock().values().flat_map(|entry| entry.quarantined()).collect()
    }

    fn entries(&self) -> HashMap<Id, Arc<dyn Entry>> {
        let mut entries = self.kinds.lock().clone();
        if let Some(scope) = &self.scope {
            let scope = scope.lock();
            entries.retain(|id, _| scope.contains(id));
        }
        entries
    }
}

/// Internal. The waits of a new leader for its caches. Each cache is compared with the server once, however many
/// readers wait for it.
#[derive(Default)]
pub struct CacheSync {
    caches: Mutex<HashMap<Id, Wait>>,
}

#[derive(Clone)]
struct Wait {
    kind: String,
    synced: Shared<BoxFuture<'static, ()>>,
}

impl CacheSync {
    /// Resolves once the caches of `reflectors` are ready, and have every write from before `self` was created.
    pub async fn wait(&self, reflectors: &Reflectors) {
        let mut synced = Vec::new();
        for wait in self.waits(reflectors) {
            synced.push(wait.synced);
        }
        join_all(synced).await;
    }

    /// As [`wait`](Self::wait). While that is overdue, `component` has an outage.
    pub async fn wait_as(&self, component: &'static str, reflectors: &Reflectors) {
        if clock::timeout(limits::CATCH_UP_OVERDUE, self.wait(reflectors)).await.is_err() {
            let kinds = self.pending_kinds(reflectors);
            tracing::error!(component, ?kinds, "this server leads, but its caches of these kinds have not caught up");
            let _outage =
                task::Outage::begin(component, format!("the caches have not caught up: {}", kinds.join(", ")));
            self.wait(reflectors).await;
        }
    }

    fn pending_kinds(&self, reflectors: &Reflectors) -> Vec<String> {
        let pending = self.waits(reflectors).into_iter().filter(|wait| wait.synced.peek().is_none());
        let mut kinds: Vec<String> = pending.map(|wait| wait.kind).collect();
        kinds.sort();
        kinds.dedup();
        kinds
    }

    fn waits(&self, reflectors: &Reflectors) -> Vec<Wait> {
        let mut waits = Vec::new();
        for (id, entry) in reflectors.entries() {
            let start = || Wait::new(entry, reflectors.client.clone());
            waits.push(self.caches.lock().entry(id).or_insert_with(start).clone());
        }
        waits
    }
}

impl Wait {
    fn new(entry: Arc<dyn Entry>, client: kube::Client) -> Self {
        let kind = entry.kind();
        let synced = async move {
            entry.ready().await;
            entry.catch_up(client).await;
        };
        Self { kind, synced: synced.boxed().shared() }
    }
}

/// A reflector of any kind.
trait Entry: Send + Sync {
    fn as_any(&self) -> &dyn Any;
    fn kind(&self) -> String;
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

    fn kind(&self) -> String {
        K::kind(&()).into_owned()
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
