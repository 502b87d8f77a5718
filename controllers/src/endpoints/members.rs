//! Label indexes between pods and Services, so that neither lookup scans all objects.
//!
//! A pod is indexed under each of its labels, and a Service under the first label of its selector, which every matching
//! pod must have.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use pintle_client::{Index, Key, ObjectEvent, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_rules::withdrawal::Withdrawal;

use super::select;
use crate::limits;
use crate::runtime::{Context, Intake};

/// The indexes between pods and Services. Cheap to clone; clones share the indexes.
#[derive(Clone)]
pub(crate) struct Membership {
    pods: SharedReflector<PodView>,
    by_label: Index<PodView>,
    services: Index<Service>,
}

impl Membership {
    pub fn new(context: &Context) -> Self {
        Self::over(context.reflectors.of(), &context.reflectors.of())
    }

    pub fn over(pods: SharedReflector<PodView>, services: &SharedReflector<Service>) -> Self {
        let by_label = Index::new(&pods, |pod: &PodView| labels(pod));
        Self { pods, by_label, services: Index::new(services, anchor) }
    }

    /// The cache that the index of pods follows.
    pub fn pods(&self) -> &SharedReflector<PodView> {
        &self.pods
    }

    /// The keys of the Services that select `pod`.
    pub fn services_of(&self, pod: &PodView) -> Vec<Key> {
        let near = labels(pod).into_iter().flat_map(|label| self.services.get(&label));
        near.filter(|service| select::is_selected_by(service, pod)).map(|service| Key::of(&service.metadata)).collect()
    }

    /// The pods that `service` selects, in order.
    pub fn pods_of(&self, service: &Service) -> Vec<Arc<PodView>> {
        let mut pods = anchor(service).map(|label| self.by_label.get(&label)).unwrap_or_default();
        pods.retain(|pod| select::is_selected_by(service, pod));
        pods
    }

    /// The pods of `namespace` that carry the label `key` with `value`, in order.
    pub fn pods_with(&self, namespace: &str, key: &str, value: &str) -> Vec<Arc<PodView>> {
        self.by_label.get(&label(namespace, key, value))
    }

    /// Registers a handler that enqueues the Services affected by a pod change.
    ///
    /// The batching delay grows with the number of pods that a Service may have, so the cost per change does not depend
    /// on the Service's size.
    pub fn watch(&self, intake: &Intake, services: &SharedReflector<Service>) {
        let (members, services, intake) = (self.clone(), services.clone(), intake.clone());
        self.pods.on_event(move |event| {
            let mut keys = match event {
                ObjectEvent::Updated { old, new } if !concerns(old, new) => return,
                ObjectEvent::Updated { old, .. } => members.services_of(old),
                ObjectEvent::Added(_) | ObjectEvent::Deleted(_) => Vec::new(),
            };
            keys.extend(members.services_of(event.object()));
            keys.sort();
            keys.dedup();
            for key in keys {
                let label = services.get(&key).and_then(|service| anchor(&service));
                let size = label.map_or(0, |label| members.by_label.count(&label));
                intake.add_after(key, pause(size));
            }
        });
    }
}

/// The batching delay for a Service with `size` pods.
fn pause(size: usize) -> Duration {
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    limits::ENDPOINTS_PAUSE.saturating_mul(size).min(limits::ENDPOINTS_PAUSE_MAX)
}

/// True if the change of a pod may change what is behind a Service.
fn concerns(old: &PodView, new: &PodView) -> bool {
    let spec =
        |pod: &PodView| pod.spec.as_ref().map(|s| (s.node_name.clone(), s.hostname.clone(), s.subdomain.clone()));
    let status = |pod: &PodView| pod.status.as_ref().map(|s| (s.pod_ip.clone(), s.pod_ips.clone()));
    let state = |pod: &PodView| (pod.is_finished(), pod.is_ready(), Withdrawal::of(pod));
    let meta = |pod: &PodView| (pod.metadata.labels.clone(), pod.metadata.deletion_timestamp.is_some());
    (state(old), meta(old)) != (state(new), meta(new)) || spec(old) != spec(new) || status(old) != status(new)
}

/// Builds the index key of a label. It is unambiguous, because a namespace cannot contain a slash and a label key
/// cannot contain an equals sign.
fn label(namespace: &str, key: &str, value: &str) -> String {
    format!("{namespace}/{key}={value}")
}

fn labels(pod: &PodView) -> Vec<String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    pod.metadata.labels.iter().flatten().map(|(key, value)| label(namespace, key, value)).collect()
}

/// The label under which a Service is listed; none if it selects nothing.
fn anchor(service: &Service) -> Option<String> {
    let (key, value) = service.spec.as_ref()?.selector.as_ref()?.first_key_value()?;
    Some(label(service.metadata.namespace.as_deref().unwrap_or_default(), key, value))
}

#[cfg(test)]
mod tests {
    use super::super::select::testing::{pod, service};
    use super::*;
    use serde_json::json;

    fn service_with(name: &str, selector: serde_json::Value) -> Service {
        let mut service = service(json!([{"port": 80}]));
        service.metadata.name = Some(name.to_owned());
        service.spec.as_mut().expect("spec").selector = serde_json::from_value(selector).expect("selector");
        service
    }

    fn pod_with(name: &str, labels: serde_json::Value) -> PodView {
        let mut pod = pod(name, "10.0.0.1", true);
        pod.metadata.labels = serde_json::from_value(labels).expect("labels");
        pod
    }

    #[test]
    fn pods_and_services_match_on_all_selector_labels() {
        let (pods, services) = (SharedReflector::detached(), SharedReflector::detached());
        let members = Membership::over(pods.clone(), &services);
        let (one, both) = (json!({"app": "web"}), json!({"app": "web", "tier": "front"}));
        for (name, selector) in [("wide", one.clone()), ("narrow", both.clone()), ("none", json!({}))] {
            services.apply(service_with(name, selector));
        }
        pods.apply(pod_with("a", both));
        pods.apply(pod_with("b", one));
        pods.apply(pod_with("c", json!({"app": "db"})));
        let of = |name: &str| {
            let service = services.get(&Key::new("default", name)).expect("service");
            members.pods_of(&service).iter().filter_map(|pod| pod.metadata.name.clone()).collect::<Vec<_>>().join(",")
        };
        assert_eq!(["wide", "narrow", "none"].map(of), ["a,b", "a", ""]);
        let to = |name: &str| {
            let pod = pods.get(&Key::new("default", name)).expect("pod");
            members.services_of(&pod).iter().map(|key| key.name.clone()).collect::<Vec<_>>().join(",")
        };
        assert_eq!(["a", "b", "c"].map(to), ["narrow,wide", "wide", ""]);
    }

    #[test]
    fn only_pod_changes_that_affect_endpoints_are_relevant() {
        let old = pod("a", "10.0.0.1", true);
        let mut restarted = old.clone();
        restarted.metadata.annotations = Some([("a".to_owned(), "b".to_owned())].into());
        restarted.status.as_mut().expect("status").start_time = Some(pintle_client::object::time_now());
        assert!(!concerns(&old, &restarted));
        assert!(concerns(&old, &pod("a", "10.0.0.1", false)));
        assert!(concerns(&old, &pod("a", "10.0.0.2", true)));
        assert!(concerns(&old, &pod_with("a", json!({"app": "other"}))));
    }

    #[test]
    fn changes_of_large_services_are_batched() {
        let millis = [0, 10, 1000, 1_000_000].map(|size| pause(size).as_millis());
        assert_eq!(millis, [0, 1, 100, 500]);
    }
}
