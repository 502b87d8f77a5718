//! The pods that are bound to each node, and those that were until recently. Pure.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_client::pod_view::PodView;
use serde::{Deserialize, Serialize};

use crate::limits;
use crate::namespaces::{NamespaceId, created, is_written_after};
use crate::protocol::{Attribution, PodClaim};

/// On a mirror pod, the UID under which its static pod runs.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// A pod on a node. This is also a line of the journal, which other releases read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Placement {
    node: String,
    namespace: String,
    name: String,
    uid: String,
    /// `None` if the pod has outlived its namespace.
    owner: Option<NamespaceId>,
}

impl Placement {
    /// `namespace` is the one that has the name now. It may be newer than `pod`, whose cache lags.
    pub fn of(pod: &PodView, namespace: Option<&ObjectMeta>) -> Self {
        let metadata = &pod.metadata;
        let contains_pod =
            |namespace: &&ObjectMeta| is_written_after(metadata, namespace) || created(metadata) >= created(namespace);
        let static_uid = metadata.annotations.as_ref().and_then(|annotations| annotations.get(MIRROR));
        Self {
            node: pod.node().unwrap_or_default().to_owned(),
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: static_uid.or(metadata.uid.as_ref()).cloned().filter(|uid| uid.len() <= 64).unwrap_or_default(),
            owner: namespace.filter(contains_pod).map(NamespaceId::of),
        }
    }

    fn key(&self) -> [String; 3] {
        [self.node.clone(), self.namespace.clone(), self.name.clone()]
    }
}

#[derive(Default)]
pub(super) struct Table {
    /// By node and UID. The pods are shared with the reflector.
    bound: HashMap<String, HashMap<Option<String>, Arc<PodView>>>,
    /// By node, namespace and name, oldest first.
    deleted: HashMap<[String; 3], VecDeque<Arc<Placement>>>,
    deletion_order: VecDeque<Arc<Placement>>,
}

impl Table {
    pub fn bind(&mut self, node: &str, pod: &Arc<PodView>) {
        self.bound.entry(node.to_owned()).or_default().insert(pod.metadata.uid.clone(), Arc::clone(pod));
    }

    pub fn unbind(&mut self, node: &str, pod: &PodView) {
        let Some(pods) = self.bound.get_mut(node) else { return };
        pods.remove(&pod.metadata.uid);
        if pods.is_empty() {
            self.bound.remove(node);
        }
    }

    pub fn add_deleted(&mut self, placement: Placement) {
        let placement = Arc::new(placement);
        let namesakes = self.deleted.entry(placement.key()).or_default();
        if namesakes.contains(&placement) {
            return;
        }
        namesakes.push_back(Arc::clone(&placement));
        self.deletion_order.push_back(placement);

        if self.deletion_order.len() > limits::DELETED_PODS
            && let Some(key) = self.deletion_order.pop_front().map(|oldest| oldest.key())
            && let Some(namesakes) = self.deleted.get_mut(&key)
        {
            namesakes.pop_front();
            if namesakes.is_empty() {
                self.deleted.remove(&key);
            }
        }
    }

    pub fn pods(&self, node: &str) -> impl Iterator<Item = &Arc<PodView>> {
        self.bound.get(node).into_iter().flat_map(HashMap::values)
    }

    /// Checks the claim of `node` that it has run a pod. `namespace` is the one that has the claimed name now.
    pub fn attribute(&self, node: &str, claim: &PodClaim, namespace: Option<&ObjectMeta>) -> Attribution {
        let has_name = |pod: &&Arc<PodView>| {
            pod.metadata.name.as_ref() == Some(&claim.name) && pod.metadata.namespace.as_ref() == Some(&claim.namespace)
        };
        let bound = self.pods(node).find(has_name).map(|pod| Placement::of(pod, namespace));
        let deleted = self.deleted.get(&[node.to_owned(), claim.namespace.clone(), claim.name.clone()]);
        let mut candidates = bound.iter().chain(deleted.into_iter().flatten().rev().map(|placement| &**placement));

        if let Some(uid) = &claim.uid {
            let found = candidates.find(|placement| placement.uid == *uid);
            return found.map_or(Attribution::Unverified, |placement| Attribution::Verified(placement.owner.clone()));
        }

        // Without the UID, pods of one name in two namespaces of one name cannot be told apart.
        let Some(newest) = candidates.next() else { return Attribution::Unverified };
        let is_ambiguous = candidates.any(|other| other.owner != newest.owner);
        Attribution::Verified(if is_ambiguous { None } else { newest.owner.clone() })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn metadata(uid: &str, version: u64, second: u32) -> Value {
        let created = format!("2026-01-01T00:00:{second:02}Z");
        json!({"namespace": "a", "name": "web-0", "uid": uid, "resourceVersion": version.to_string(), "creationTimestamp": created})
    }

    fn namespace(uid: &str, version: u64, second: u32) -> ObjectMeta {
        serde_json::from_value(metadata(uid, version, second)).expect("metadata")
    }

    fn pod(uid: &str, version: u64, second: u32) -> Arc<PodView> {
        let pod = json!({"metadata": metadata(uid, version, second), "spec": {"nodeName": "w1", "containers": []}});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    fn owner(table: &Table, node: &str, uid: Option<&str>) -> String {
        let claim = PodClaim { namespace: "a".into(), name: "web-0".into(), uid: uid.map(str::to_owned) };
        match table.attribute(node, &claim, Some(&namespace("new", 10, 30))) {
            Attribution::Verified(owner) => owner.map_or("nobody".into(), |owner| owner.uid),
            Attribution::Unverified => "unverified".into(),
        }
    }

    #[test]
    fn late_lines_belong_to_the_namespace_of_their_pod() {
        let mut table = Table::default();
        // A server whose clock is behind has created this pod.
        table.bind("w1", &pod("second", 11, 20));
        assert_eq!(owner(&table, "w1", None), "new");
        table.add_deleted(Placement::of(&pod("first", 2, 1), Some(&namespace("old", 1, 0))));

        assert_eq!(owner(&table, "w1", Some("first")), "old");
        assert_eq!(owner(&table, "w1", Some("second")), "new");
        assert_eq!(owner(&table, "w1", None), "nobody");
        assert_eq!(owner(&table, "w1", Some("invented")), "unverified");
        assert_eq!(owner(&table, "w2", Some("second")), "unverified");
        assert_eq!(owner(&table, "w2", None), "unverified");
    }

    #[test]
    fn pod_in_a_stale_cache_does_not_join_the_next_namespace() {
        let mut table = Table::default();
        table.bind("w1", &pod("first", 2, 1));
        assert_eq!(owner(&table, "w1", Some("first")), "nobody");
    }

    #[test]
    fn oldest_deleted_pod_is_forgotten_beyond_the_limit() {
        let mut table = Table::default();
        let first = Placement::of(&pod("first", 2, 1), None);
        table.add_deleted(first.clone());
        for number in 1..limits::DELETED_PODS {
            table.add_deleted(Placement { name: number.to_string(), ..first.clone() });
        }
        assert_eq!(owner(&table, "w1", Some("first")), "nobody");

        table.add_deleted(Placement { name: "last".into(), ..first });
        assert_eq!(owner(&table, "w1", Some("first")), "unverified");
        assert_eq!(table.deleted.len(), limits::DELETED_PODS);
    }
}
