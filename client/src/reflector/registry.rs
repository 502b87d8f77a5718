//! The reflectors of a process, like client-go's shared informer factory: one per kind and selection, started on first
//! use.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use pintle_base::task;

use super::{Reflected, Selection, SharedReflector, Source, feed, trim};

/// Cheap to clone; clones share the reflectors.
#[derive(Clone)]
pub struct Reflectors {
    client: kube::Client,
    group: task::Group,
    kinds: Arc<Mutex<HashMap<(TypeId, Selection), Arc<dyn Entry>>>>,
    for_controllers: bool,
}

impl Reflectors {
    /// Reflectors that read through `client` and end with `group`.
    pub fn new(client: kube::Client, group: &task::Group) -> Self {
        Self { client, group: group.child("reflectors"), kinds: Arc::default(), for_controllers: false }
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
            let reflector = SharedReflector::<K>::detached();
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

    fn entries(&self) -> Vec<Arc<dyn Entry>> {
        self.kinds.lock().values().cloned().collect()
    }
}

/// A reflector of any kind.
trait Entry: Send + Sync {
    fn as_any(&self) -> &dyn Any;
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

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.reflector.ready())
    }

    fn catch_up(&self, client: kube::Client) -> BoxFuture<'_, ()> {
        feed::catch_up(Source::of::<K>(client, self.selection.clone()), &self.reflector)
    }
}
