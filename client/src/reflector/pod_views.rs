//! What reflectors do only for [`PodView`]s.

use std::any::Any;

use k8s_openapi::api::core::v1::Pod;
use pintle_rules::pod_view::PodView;

use super::{Handler, ObjectEvent, Reflected, SharedReflector};
use crate::object::Key;

/// If `object` is a view, lets it share memory with the pods next to it by name: its own earlier state, and its
/// replicas. `listed` is the one before it in a list that is not in `cache` yet.
pub(super) fn share_parts<K: Reflected>(object: &mut K, cache: &SharedReflector<K>, listed: Option<&K>) {
    let Some(pod) = (object as &mut dyn Any).downcast_mut::<PodView>() else { return };
    let cached = cache.neighbours(&Key::of(&pod.metadata));
    for other in cached.iter().flatten().map(AsRef::as_ref).chain(listed) {
        if let Some(other) = (other as &dyn Any).downcast_ref() {
            pod.share_with(other);
        }
    }
}

/// Repeats the direct changes of one cache in another.
pub(super) struct Forward<K> {
    pub on_event: Handler<K>,
    pub mark_complete: Box<dyn Fn() + Send + Sync>,
}

impl Forward<Pod> {
    fn to(views: SharedReflector<PodView>) -> Self {
        let target = views.clone();
        let on_event = move |event: &ObjectEvent<Pod>| {
            let view = PodView::from(&**event.object());
            if event.is_deleted() {
                target.remove(view);
            } else {
                target.apply(view);
            }
        };
        let mark_complete = move || views.mark_complete();
        Self { on_event: Box::new(on_event), mark_complete: Box::new(mark_complete) }
    }
}

impl SharedReflector<PodView> {
    fn mark_complete(&self) {
        self.inner.progress.send_modify(|progress| progress.synced = true);
    }
}

impl SharedReflector<Pod> {
    /// Internal. Repeats in `views` the changes that callers, unlike a feed, make to this cache. Released code hands pods
    /// to the controllers and the scheduler in that way.
    #[doc(hidden)]
    pub fn forward_direct_changes(&self, views: SharedReflector<PodView>) {
        // The caller may be a handler of the older cache, whose lock it then holds. If that has the views, the pods are
        // new, and there is nothing to seed.
        if self.inner.forward.set(Forward::to(views.clone())).is_err() {
            return;
        }

        let existing: Vec<_> = self.list().iter().map(|pod| PodView::from(&**pod)).collect();
        if !existing.is_empty() {
            views.seed(existing);
        }
        if self.inner.progress.borrow().is_replaced_directly {
            views.mark_complete();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pintle_base::task;
    use serde_json::json;

    use super::super::sink::{self, Change};
    use super::*;
    use crate::Reflectors;

    fn pod(name: &str, image: &str) -> String {
        json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": image}]}}).to_string()
    }

    #[test]
    fn listed_and_watched_replicas_share_their_containers() {
        let views = SharedReflector::<PodView>::detached();
        let mut sink = sink::of(views.clone(), |_| ());
        for (name, image) in [("db-1", "db"), ("web-2", "web"), ("web-3", "web")] {
            sink.accept(Change::Listed, &pod(name, image)).expect("a pod");
        }
        sink.commit_list("1");
        for name in ["web-1", "web-2", "web-4"] {
            sink.accept(Change::Applied, &pod(name, "web")).expect("a pod");
        }

        let containers: Vec<_> = views.list().iter().map(|pod| pod.spec.clone().expect("a spec").containers).collect();
        let is_shared: Vec<_> = containers.iter().map(|own| Arc::ptr_eq(own, &containers[4])).collect();
        assert_eq!(is_shared, [false, true, true, true, true]);
    }

    /// Their feeds get no response.
    fn reflectors() -> Reflectors {
        let service = tower::service_fn(|_: http::Request<kube::client::Body>| {
            std::future::pending::<Result<http::Response<String>, tower::BoxError>>()
        });
        Reflectors::new(crate::in_process(service, None), &task::Group::new("test"))
    }

    fn direct(name: &str) -> Pod {
        serde_json::from_str(&pod(name, "web")).expect("a pod")
    }

    #[tokio::test]
    async fn a_direct_list_fills_the_views_whichever_cache_is_requested_first() {
        for views_first in [true, false] {
            let reflectors = reflectors();
            if views_first {
                reflectors.of::<PodView>();
            }
            reflectors.of::<Pod>().replace(vec![direct("a")]);

            let views = reflectors.of::<PodView>();
            assert_eq!((views.keys(), views.is_ready()), (vec![Key::cluster("a")], true));
        }
    }

    #[tokio::test]
    async fn a_handler_of_pods_may_request_other_reflectors() {
        let reflectors = reflectors();
        let pods = reflectors.of::<Pod>();
        let (sender, receiver) = std::sync::mpsc::channel();
        pods.on_event(move |_| {
            let views = reflectors.of::<PodView>();
            reflectors.of::<k8s_openapi::api::core::v1::Node>();
            sender.send(views.keys()).expect("the test waits");
        });

        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            let _entered = runtime.enter();
            pods.apply(direct("a"));
        });
        assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(30)), Ok(vec![Key::cluster("a")]));
    }

    #[tokio::test]
    async fn only_direct_changes_of_pods_reach_the_views() {
        let reflectors = reflectors();
        let (views, pods) = (reflectors.of::<PodView>(), reflectors.of::<Pod>());

        sink::of(pods.clone(), |_| ()).accept(Change::Applied, &pod("fed", "web")).expect("a pod");
        pods.apply(direct("kept"));
        pods.apply(direct("removed"));
        pods.remove(direct("removed"));

        assert_eq!(views.keys(), [Key::cluster("kept")]);
    }
}
