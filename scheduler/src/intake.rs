//! Event handlers that feed the scheduling queue and cache from the shared reflectors. They run on every server, leader
//! or not.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_client::ObjectEvent;
use pintle_rules::pod_view::PodView;
use tokio::sync::Notify;

use crate::framework::{Change, ClusterEvent, Profiles, Sources};
use crate::queue::Queue;
use crate::state::{BoundPods, Cache, NodeInfo, PodInfo};

/// The queue and cache, shared by the event handlers and the driver. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Shared {
    pub profiles: Profiles,
    pub inner: Arc<Mutex<Inner>>,
    /// Notified when the queue may have a new pod.
    pub changed: Arc<Notify>,
}

pub(crate) struct Inner {
    pub queue: Queue,
    pub cache: Cache,
}

impl Inner {
    /// Clears the nomination of `pod`, and wakes the pods that were rejected because of it.
    pub fn denominate_and_wake(&mut self, pod: &PodInfo, now: Instant) {
        let Some(node) = self.cache.nomination(&pod.uid).map(|nomination| nomination.node.clone()) else { return };
        self.cache.denominate(&pod.uid);
        self.notify_queue(ClusterEvent::POD_GONE, &node, Some(pod), now);
    }

    fn notify_queue(&mut self, event: ClusterEvent, node: &str, pod: Option<&PodInfo>, now: Instant) {
        if !event.is_empty() {
            self.queue.on_change(&Change { event, node: self.cache.node(node).map(|node| &**node), pod }, now);
        }
    }
}

impl Shared {
    /// `backoff` is a pod's initial and maximum backoff.
    pub fn new(profiles: Profiles, backoff: (Duration, Duration)) -> Self {
        let inner = Inner { queue: Queue::of(profiles.clone(), backoff), cache: Cache::default() };
        Self { profiles, inner: Arc::new(Mutex::new(inner)), changed: Arc::default() }
    }

    /// Changes queue and cache together, and wakes the driver.
    pub fn with<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let result = change(&mut self.inner.lock());
        self.changed.notify_one();
        result
    }

    fn is_ours(&self, pod: &PodView) -> bool {
        let name = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref()).unwrap_or("default-scheduler");
        self.profiles.named(name).is_some()
    }
}

/// Registers the handlers.
pub(crate) fn connect(sources: &Sources, shared: &Shared) {
    let sink = shared.clone();
    sources.waker().connect(move |event| sink.with(|inner| inner.queue.on_event(event, clock::now())));
    let sink = shared.clone();
    sources.of::<Namespace>().on_event(move |event| {
        let meta = &event.object().metadata;
        let labels = (!event.is_deleted()).then(|| meta.labels.clone().unwrap_or_default());
        sink.with(|inner| {
            inner.cache.set_namespace(meta.name.as_deref().unwrap_or_default(), labels);
            // Pod affinity terms also select by namespace labels.
            if matches!(event, ObjectEvent::Updated { old, new } if old.metadata.labels != new.metadata.labels) {
                inner.queue.on_event(ClusterEvent::POD_LABELS, clock::now());
            }
        });
    });
    let sink = shared.clone();
    sources.of().on_event(move |event| on_node(&sink, event));
    let sink = shared.clone();
    let bound_pods = Mutex::new(BoundPods::default());
    sources.pods().on_event(move |event| on_pod(&sink, &mut bound_pods.lock(), event));
}

fn on_node(shared: &Shared, event: &ObjectEvent<Node>) {
    let node = event.object();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let change = match event {
        ObjectEvent::Added(_) => ClusterEvent::NODE_ADDED,
        ObjectEvent::Deleted(_) => ClusterEvent::NODE_GONE,
        ObjectEvent::Updated { old, new } => node_change(old, new),
    };
    // Most changes of a node are heartbeats.
    if let ObjectEvent::Updated { old, new } = event
        && change.is_empty()
        && !differs(old, new, |node| node.status.as_ref()?.images.as_ref())
    {
        return;
    }
    shared.with(|inner| {
        match event {
            ObjectEvent::Deleted(_) => inner.cache.remove_node(name),
            ObjectEvent::Added(_) | ObjectEvent::Updated { .. } => inner.cache.set_node(node),
        }
        inner.notify_queue(change, name, None, clock::now());
    });
}

fn differs<T: PartialEq>(old: &Node, new: &Node, part: impl Fn(&Node) -> Option<&T>) -> bool {
    part(old) != part(new)
}

fn when(changed: bool, event: ClusterEvent) -> ClusterEvent {
    if changed { event } else { ClusterEvent::empty() }
}

fn node_change(old: &Node, new: &Node) -> ClusterEvent {
    let taints = differs(old, new, |node| node.spec.as_ref()?.taints.as_ref())
        || differs(old, new, |node| node.spec.as_ref()?.unschedulable.as_ref());
    let notes = NodeInfo::notes_of(old).ne(NodeInfo::notes_of(new))
        || differs(old, new, |node| node.status.as_ref()?.declared_features.as_ref());
    when(old.metadata.labels != new.metadata.labels, ClusterEvent::NODE_LABELS)
        | when(taints, ClusterEvent::NODE_TAINTS)
        | when(differs(old, new, |node| node.status.as_ref()?.allocatable.as_ref()), ClusterEvent::NODE_ALLOCATABLE)
        | when(notes, ClusterEvent::NODE_NOTES)
}

/// The scheduling state of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It has a node and counts there.
    Bound,
    /// It has no node and belongs to this scheduler.
    Pending,
    /// It has finished, is being deleted without ever having had a node, or belongs to another scheduler.
    Elsewhere,
}

fn standing(shared: &Shared, pod: &PodView) -> Standing {
    if pod.is_finished() {
        Standing::Elsewhere
    } else if pod.node().is_some() {
        Standing::Bound
    } else if pod.metadata.deletion_timestamp.is_none() && shared.is_ours(pod) {
        Standing::Pending
    } else {
        Standing::Elsewhere
    }
}

/// The cluster events that an update of a bound pod causes.
fn pod_change(old: &PodInfo, new: &PodInfo) -> ClusterEvent {
    // Topology spread does not count terminating pods.
    let recounted = old.labels() != new.labels() || old.is_terminating() != new.is_terminating();
    when(recounted, ClusterEvent::POD_LABELS) | when(old.requests != new.requests, ClusterEvent::POD_GONE)
}

/// The pod's nominated node.
fn nominated(pod: &PodView) -> Option<&str> {
    pod.status.as_ref()?.nominated_node_name.as_deref().filter(|name| !name.is_empty())
}

fn on_pod(shared: &Shared, bound_pods: &mut BoundPods, event: &ObjectEvent<PodView>) {
    let pod = event.object();
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let after = if event.is_deleted() { Standing::Elsewhere } else { standing(shared, pod) };
    let old = match event {
        ObjectEvent::Updated { old, .. } => Some(old),
        ObjectEvent::Added(_) | ObjectEvent::Deleted(_) => None,
    };
    let info = match after {
        Standing::Bound => Some(Arc::new(bound_pods.info(pod))),
        Standing::Pending => Some(Arc::new(PodInfo::of(pod))),
        Standing::Elsewhere => None,
    };
    let now = clock::now();
    shared.with(|inner| match info {
        Some(info) if after == Standing::Bound => {
            inner.queue.remove(uid);
            let node = pod.node().unwrap_or_default();
            let was_assumed = inner.cache.is_assumed(uid);
            let change = match inner.cache.set_pod_on(&info, node) {
                Some(before) if !was_assumed => pod_change(&before, &info),
                _ => ClusterEvent::POD_ADDED,
            };
            inner.notify_queue(change, node, Some(&info), now);
        }
        Some(info) => {
            // Skip an assumed pod: its binding is in progress, and the next event will carry the node.
            if !inner.cache.is_placed(uid) {
                inner.cache.show_nomination(&info, old.and_then(|old| nominated(old)), nominated(pod));
            }
            if !inner.cache.is_placed(uid) || !inner.queue.is_gone(uid) {
                inner.queue.set(info, now);
            }
        }
        None => {
            inner.queue.remove(uid);
            if let Some(nominee) = inner.cache.nomination(uid).map(|nomination| Arc::clone(&nomination.pod)) {
                inner.denominate_and_wake(&nominee, now);
            }
            let node = inner.cache.node_of(uid).unwrap_or_default().to_owned();
            if let Some(gone) = inner.cache.remove_pod(uid) {
                inner.notify_queue(ClusterEvent::POD_GONE, &node, Some(&gone), now);
            }
        }
    });
}
