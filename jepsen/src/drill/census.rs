//! The pods of all namespaces on the drill's nodes, and what a fault did to them.

use std::collections::BTreeMap;

use serde_json::Value;

use super::api::{Api, items, text};
use super::nodes::{Node, is_ready};

#[derive(Default)]
pub(super) struct Census {
    /// By node.
    pub boot_ids: BTreeMap<String, String>,
    /// By UID.
    pods: BTreeMap<String, Pod>,
    /// Pods that are terminating or have no node yet. They matter only as members that their workload lacks.
    moving: Vec<Pod>,
}

struct Pod {
    name: String,
    /// The UID of its owner, or else its own.
    workload: String,
    is_daemon: bool,
    is_ready: bool,
    /// By container.
    restarts: BTreeMap<String, u64>,
}

impl Census {
    pub async fn take(api: &Api, nodes: &[Node]) -> Result<Self, String> {
        let mut census = Self::default();
        // First, so that a pod that is scheduled meanwhile is not missed.
        let list = api.get("/api/v1/pods?fieldSelector=spec.nodeName%3D").await;
        census.add(items(&list.map_err(|failure| format!("list the pods without a node: {failure}"))?["items"]));

        for Node { name, .. } in nodes {
            census.boot_ids.insert(name.clone(), Node::get(api, name).await?.boot_id);
            let list = api.get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}")).await;
            census.add(items(&list.map_err(|failure| format!("list the pods of {name}: {failure}"))?["items"]));
        }
        Ok(census)
    }

    /// The pods that have been deleted or have ended.
    pub fn moved_pods(&self, later: &Self) -> Vec<String> {
        let moved = self.pods.iter().filter(|(uid, pod)| !pod.is_daemon && !later.pods.contains_key(*uid));
        moved.map(|(_, pod)| pod.name.clone()).collect()
    }

    /// Includes the containers of a DaemonSet's pod that was replaced, because that cannot move.
    pub fn restarted_containers(&self, later: &Self) -> Vec<String> {
        let mut restarted = Vec::new();
        for (uid, pod) in &self.pods {
            for (container, count) in &pod.restarts {
                if later.pods.get(uid).map_or(pod.is_daemon, |now| now.restarts.get(container) > Some(count)) {
                    restarted.push(format!("{}/{container}", pod.name));
                }
            }
        }
        restarted
    }

    /// Checks that no workload has both fewer ready and more unready pods `later`. Scaling causes only one of the two.
    pub fn check_ready(&self, later: &Self) -> Result<(), String> {
        for Pod { name, workload, .. } in later.all_pods().filter(|pod| !pod.is_ready) {
            let count = |census: &Self, is_ready: bool| {
                census.all_pods().filter(|pod| pod.workload == *workload && pod.is_ready == is_ready).count()
            };
            if count(later, true) < count(self, true) && count(later, false) > count(self, false) {
                return Err(format!("the pod {name} is not ready"));
            }
        }
        Ok(())
    }

    fn all_pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.values().chain(&self.moving)
    }

    fn add(&mut self, pods: &[Value]) {
        for pod in pods {
            let (metadata, status) = (&pod["metadata"], &pod["status"]);
            let is_owned_by =
                |kind: &str| items(&metadata["ownerReferences"]).iter().any(|owner| owner["kind"] == kind);
            let has_ended = status["phase"] == "Failed" || status["phase"] == "Succeeded";
            // Jobs end by themselves. Static pods are usually the control plane, which the faults stop on purpose.
            if has_ended || is_owned_by("Job") || is_owned_by("Node") {
                continue;
            }

            let containers = items(&status["containerStatuses"]).iter().chain(items(&status["initContainerStatuses"]));
            let restarts = containers.map(|one| (text(&one["name"]), one["restartCount"].as_u64().unwrap_or_default()));
            let name = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
            let workload = text(&items(&metadata["ownerReferences"]).first().unwrap_or(metadata)["uid"]);
            let is_moving = !metadata["deletionTimestamp"].is_null() || text(&pod["spec"]["nodeName"]).is_empty();
            let pod = Pod {
                name,
                workload,
                is_daemon: is_owned_by("DaemonSet"),
                is_ready: is_ready(pod) && !is_moving,
                restarts: restarts.collect(),
            };
            if is_moving {
                self.moving.push(pod);
            } else {
                self.pods.insert(text(&metadata["uid"]), pod);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn census(pods: &[(&str, &str, u64)]) -> Census {
        let mut census = Census::default();
        for (name, owner, restarts) in pods {
            census.add(&[json!({
                "metadata": {"namespace": "n", "name": name, "uid": name, "ownerReferences": [{"kind": owner}]},
                "spec": {"nodeName": "a"},
                "status": {"containerStatuses": [{"name": "main", "restartCount": restarts}]}})]);
        }
        census
    }

    #[test]
    fn restarts_and_moves_are_told_apart() {
        let before =
            census(&[("a", "", 1), ("b", "", 1), ("c", "ReplicaSet", 0), ("d", "DaemonSet", 0), ("e", "Job", 0)]);
        let after = census(&[("a", "", 1), ("b", "", 2), ("f", "ReplicaSet", 0)]);
        assert_eq!(before.moved_pods(&after), ["n/c"]);
        assert_eq!(before.restarted_containers(&after), ["n/b/main", "n/d/main"]);
    }

    #[test]
    fn evicted_pod_is_waited_for_but_an_added_replica_is_not() {
        let of = |pods: &[Value]| {
            let mut census = Census::default();
            census.add(pods);
            census
        };
        let pending = json!({"metadata": {"uid": "new", "ownerReferences": [{"uid": "db"}]}});
        let ready = json!({
            "metadata": {"uid": "old", "ownerReferences": [{"uid": "db"}]},
            "spec": {"nodeName": "a"},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let mut terminating = ready.clone();
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");

        let scaled = of(&[ready.clone(), pending.clone()]);
        let before = of(&[ready]);
        assert_eq!(before.check_ready(&scaled), Ok(()));
        assert!(before.check_ready(&of(&[terminating])).is_err());
        assert!(before.check_ready(&of(&[pending])).is_err());
    }

    #[test]
    fn pod_that_was_not_ready_before_is_not_waited_for() {
        let unready = census(&[("a", "", 0)]);
        assert_eq!(unready.check_ready(&unready), Ok(()));
        assert_eq!(Census::default().check_ready(&unready), Ok(()));
    }
}
