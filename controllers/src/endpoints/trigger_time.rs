//! Dates the change that caused a write of Endpoints or EndpointSlices. kube-proxy measures its latency from that time.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use parking_lot::Mutex;
use pintle_client::Key;
use pintle_rules::pod_view::PodView;

const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// For each Service, when the readiness of its pods last changed, by pod name.
#[derive(Default)]
pub(crate) struct TriggerTimes(Mutex<HashMap<Key, HashMap<String, Timestamp>>>);

/// The time of a change. Some have none, such as a pod's deletion or a new label.
#[derive(Clone, Copy)]
pub(crate) struct TriggerTime(Option<Timestamp>);

impl TriggerTimes {
    /// Returns the earliest change of readiness since the last call. The first call returns the Service's creation time
    /// only if it `is_unpublished`, so that a new leader does not report a Service's age as latency.
    pub fn observe(&self, service: &Service, pods: &[Arc<PodView>], is_unpublished: bool) -> TriggerTime {
        let key = Key::of(&service.metadata);
        let current: HashMap<String, Timestamp> =
            pods.iter().filter_map(|pod| Some((pod.name_any(), readiness_changed(pod)?))).collect();

        let known = self.0.lock().remove(&key);
        let time = match known {
            Some(known) => {
                let changed = current.iter().filter(|(pod, time)| known.get(*pod).is_none_or(|before| before < *time));
                changed.map(|(_, time)| *time).min()
            }
            None if is_unpublished => service.metadata.creation_timestamp.as_ref().map(|time| time.0),
            None => None,
        };
        self.0.lock().insert(key, current);
        TriggerTime(time)
    }

    pub fn forget(&self, service: &Key) {
        self.0.lock().remove(service);
    }

    /// Forgets an earlier term.
    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

impl TriggerTime {
    /// Sets the annotation, or removes that of an earlier change.
    pub fn annotate(self, metadata: &mut ObjectMeta) {
        let mut annotations = metadata.annotations.take().unwrap_or_default();
        annotations.remove(ANNOTATION);
        if let Some(time) = self.0 {
            annotations.insert(ANNOTATION.to_owned(), time.to_string());
        }
        metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
    }
}

fn readiness_changed(pod: &PodView) -> Option<Timestamp> {
    let ready = pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")?;
    ready.last_transition_time.as_ref().map(|time| time.0)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn annotation_has_the_earliest_unreported_change() {
        let at = |second: u8| format!("2001-01-01T00:00:0{second}Z");
        let pod = |name: &str, second: u8| -> Arc<PodView> {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(second)});
            let pod = json!({"metadata": {"name": name}, "status": {"conditions": [ready]}});
            Arc::new(from_value(pod).expect("a pod"))
        };
        let service: Service = from_value(json!({"metadata": {"creationTimestamp": at(0)}})).expect("a Service");
        let times = TriggerTimes::default();
        let mut metadata = ObjectMeta::default();
        let mut annotation = |pods: &[Arc<PodView>], is_unpublished: bool| {
            times.observe(&service, pods, is_unpublished).annotate(&mut metadata);
            metadata.annotations.as_ref().map(|annotations| annotations[ANNOTATION].clone())
        };

        assert_eq!(annotation(&[pod("a", 1)], true), Some(at(0)));
        assert_eq!(annotation(&[pod("a", 1), pod("b", 3), pod("c", 2)], false), Some(at(2)));
        assert_eq!(annotation(&[pod("a", 1)], false), None);
        times.clear();
        assert_eq!(annotation(&[pod("a", 4)], false), None);
    }
}
