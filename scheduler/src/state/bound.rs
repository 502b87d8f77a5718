//! The form in which the cache holds bound pods, which are nearly all pods.
//!
//! Plugins read most of what they need of *another* pod from the fields of its [`PodInfo`]. The rest is usually equal
//! among replicas, so these share one `Pod`, which takes several kilobytes even when it is empty.
//!
//! Invariant: that `Pod` has no name, uid or node. The first two are in the `PodInfo`, and the cache knows the node.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_client::object::controller_of;
use pintle_rules::pod_view::PodView;

use super::node::NOTES;
use super::{Map, PodInfo};

/// The table of shared pods is not swept below this size.
const SWEEP_FROM: usize = 1024;

/// Builds the [`PodInfo`] of bound pods.
#[derive(Default)]
pub(crate) struct BoundPods {
    /// The last shared pod for each hash of controller and labels.
    shared: Map<u64, Weak<Pod>>,
    size_after_sweep: usize,
}

impl BoundPods {
    /// The result lacks what only matters for placing the pod itself.
    pub fn info(&mut self, view: &PodView) -> PodInfo {
        PodInfo {
            pod: self.share(common_part(view)),
            images: Vec::new(),
            tolerations: Vec::new(),
            node_labels: BTreeMap::new(),
            node_affinity: None,
            preferred_nodes: Vec::new(),
            spread: Vec::new(),
            ..PodInfo::of(view)
        }
    }

    fn share(&mut self, pod: Pod) -> Arc<Pod> {
        let owner = controller_of(&pod.metadata).map(|owner| &owner.uid);
        let hash = self.shared.hasher().hash_one((owner, &pod.metadata.labels, pod.status.is_some()));
        if let Some(shared) = self.shared.get(&hash).and_then(Weak::upgrade)
            && *shared == pod
        {
            return shared;
        }

        let pod = Arc::new(pod);
        self.shared.insert(hash, Arc::downgrade(&pod));
        // A weak reference keeps the allocation.
        if self.shared.len() >= SWEEP_FROM.max(self.size_after_sweep + self.size_after_sweep / 4) {
            self.shared.retain(|_, pod| pod.strong_count() > 0);
            self.size_after_sweep = self.shared.len();
        }
        pod
    }
}

fn common_part(view: &PodView) -> Pod {
    let metadata = &view.metadata;
    let is_of_job = controller_of(metadata).is_some_and(|owner| owner.kind == "Job");
    let own_annotations = metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with(NOTES));
    let annotations: BTreeMap<_, _> = own_annotations.map(|(key, value)| (key.clone(), value.clone())).collect();
    let metadata = ObjectMeta {
        annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
        // Deadlines counts from it until the Job has a start time.
        creation_timestamp: metadata.creation_timestamp.clone().filter(|_| is_of_job),
        deletion_timestamp: metadata.deletion_timestamp.clone(),
        generation: metadata.generation,
        labels: metadata.labels.clone(),
        owner_references: metadata.owner_references.clone(),
        ..ObjectMeta::default()
    };

    // PVCs are in `PodInfo::claims`.
    let inline = view.volumes().iter().filter(|volume| view.claim_of(volume).is_none());
    let volumes: Vec<_> = inline.cloned().collect();
    let spec = view.spec.as_ref().map(|spec| PodSpec {
        resource_claims: spec.resource_claims.clone(),
        scheduler_name: spec.scheduler_name.clone(),
        scheduling_group: spec.scheduling_group.clone(),
        volumes: Some(volumes).filter(|volumes| !volumes.is_empty()),
        ..PodSpec::default()
    });

    // Preemption waits for its earlier victims.
    let disruption = view.condition("DisruptionTarget").cloned();
    let status = disruption.map(|condition| PodStatus { conditions: Some(vec![condition]), ..PodStatus::default() });
    Pod { metadata, spec, status }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn replica(name: &str, change: impl FnOnce(&mut Value)) -> PodView {
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "s", "controller": true});
        let metadata = json!({"namespace": "ns", "name": name, "uid": name, "labels": {"app": "web"},
            "annotations": {"cni.example/address": name}, "ownerReferences": [owner]});
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
        let mut pod =
            json!({"metadata": metadata, "spec": {"nodeName": name, "containers": [container], "volumes": [volume]}});
        change(&mut pod);
        serde_json::from_value(pod).expect("a pod")
    }

    #[test]
    fn replicas_share_a_pod_and_keep_their_identity() {
        let mut bound = BoundPods::default();
        let [a, b] = ["a", "b"].map(|name| bound.info(&replica(name, |_| ())));

        assert!(Arc::ptr_eq(&a.pod, &b.pod));
        assert_eq!((b.uid.as_str(), b.claims[0].name.as_str(), b.requests.milli_cpu), ("b", "b", 1000));
        assert_eq!(b.reference().name.as_deref(), Some("b"));
    }

    #[test]
    fn a_replica_that_plugins_can_tell_apart_has_its_own_pod() {
        let changes: [fn(&mut Value); 7] = [
            |pod| pod["spec"]["resourceClaims"] = json!([{"name": "gpu"}]),
            |pod| pod["metadata"]["labels"]["canary"] = json!("yes"),
            |pod| pod["metadata"]["annotations"]["pintle.io/heavy-on"] = json!("cpu"),
            |pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
            |pod| pod["spec"]["schedulingGroup"] = json!({"podGroupName": "g"}),
            |pod| pod["spec"]["volumes"] = json!([{"name": "v", "gcePersistentDisk": {"pdName": "d"}}]),
            |pod| pod["status"] = json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]}),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut bound = BoundPods::default();
            let plain = bound.info(&replica("a", |_| ()));
            assert_ne!(plain.pod, bound.info(&replica("b", change)).pod, "change {index}");
        }
    }

    #[test]
    fn entries_of_deleted_pods_are_swept() {
        let mut bound = BoundPods::default();
        for index in 0..2 * SWEEP_FROM {
            bound.info(&replica("a", |pod| pod["metadata"]["labels"]["index"] = json!(index.to_string())));
        }
        assert!(bound.shared.len() < SWEEP_FROM);
    }
}
