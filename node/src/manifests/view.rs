//! The pods as they run on this node: those of the API, with each static pod in place of its mirror pod.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use pintle_base::task::Group;
use pintle_client::{Key, SharedReflector};

use super::mirrors::is_mirror_of;
use super::{StaticPods, annotate, annotation, is_static};

/// Annotation of a static pod in the view: the uid of its mirror pod.
const MIRROR_UID: &str = "pintle.io/mirror-uid";
/// Appended to the name of a static pod while an ordinary pod has the same.
const SUFFIX: &str = "_static";

/// Returns the uid under which the API knows a pod of the view.
pub(crate) fn api_uid(pod: &Pod) -> Option<&String> {
    if is_static(pod) { annotation(pod, MIRROR_UID) } else { pod.metadata.uid.as_ref() }
}

/// Returns the view, which becomes known, and then ready, when `bound` does.
pub(crate) fn start(store: &StaticPods, bound: &SharedReflector<Pod>, group: &Group) -> SharedReflector<Pod> {
    let view = SharedReflector::<Pod>::detached();
    let writer = Arc::new(Mutex::new(Writer { view: view.clone(), bound: BTreeMap::new(), own: BTreeMap::new() }));
    for (source, is_own) in [(bound, false), (&store.pods, true)] {
        let writer = Arc::clone(&writer);
        source.on_event(move |event| {
            let key = Key::of(&event.object().metadata);
            let mut writer = writer.lock();
            let pods = if is_own { &mut writer.own } else { &mut writer.bound };
            if event.is_deleted() {
                pods.remove(&key);
            } else {
                pods.insert(key.clone(), Arc::clone(event.object()));
            }
            writer.refresh(&key);
        });
    }

    let bound = bound.clone();
    group.spawn_until_stopped("all-pods", async move {
        bound.known().await;
        writer.lock().view.seed(Vec::new());
        bound.ready().await;
        let writer = writer.lock();
        writer.view.replace(writer.view.list().into_iter().map(Arc::unwrap_or_clone).collect());
    });
    view
}

struct Writer {
    view: SharedReflector<Pod>,
    bound: BTreeMap<Key, Arc<Pod>>,
    own: BTreeMap<Key, Arc<Pod>>,
}

impl Writer {
    /// Updates the pods of this name. A static pod that changes its place is never absent in between.
    fn refresh(&self, key: &Key) {
        let aside = Key::new(key.namespace.clone(), format!("{}{SUFFIX}", key.name));
        match (self.own.get(key), self.bound.get(key)) {
            (Some(own), Some(other)) if !is_static(other) => {
                let mut pod = Pod::clone(own);
                pod.metadata.name.get_or_insert_default().push_str(SUFFIX);
                self.view.apply(pod);
                self.view.apply(Pod::clone(other));
                return;
            }
            (Some(own), Some(mirror)) if is_mirror_of(mirror, own) => {
                let mut pod = Pod::clone(own);
                // NetworkPolicies select by the labels in the API.
                pod.metadata.labels.clone_from(&mirror.metadata.labels);
                annotate(&mut pod, MIRROR_UID, mirror.metadata.uid.as_deref().unwrap_or_default());
                self.view.apply(pod);
            }
            // A lone mirror pod may be about to be adopted, and must keep its host ports and policies.
            (Some(pod), _) | (None, Some(pod)) => self.view.apply(Pod::clone(pod)),
            (None, None) => self.remove(key),
        }
        self.remove(&aside);
    }

    fn remove(&self, key: &Key) {
        if let Some(pod) = self.view.get(key) {
            self.view.remove(Arc::unwrap_or_clone(pod));
        }
    }
}
