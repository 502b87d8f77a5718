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

    /// Checks that no workload that had a ready pod has more unready pods `later`.
    pub fn check_ready(&self, later: &Self) -> Result<(), String> {
        for Pod { name, workload, .. } in later.pods.values().filter(|pod| !pod.is_ready) {
            let count = |census: &Self, is_ready: bool| {
                census.pods.values().filter(|pod| pod.workload == *workload && pod.is_ready == is_ready).count()
            };
            if count(self, true) > 0 && count(later, false) > count(self, false) {
                return Err(format!("the pod {name} is not ready"));
            }
        }
        Ok(())
    }

    fn add(&mut self, pods: &[Value]) {
        for pod in pods {
            let (metadata, status) = (&pod["metadata"], &pod["status"]);
            let is_owned_by =
                |kind: &str| items(&metadata["ownerReferences"]).iter().any(|owner| owner["kind"] == kind);
            let has_ended = status["phase"] == "Failed" || status["phase"] == "Succeeded";
            // Jobs end by themselves. Static pods are usually the control plane, which the faults stop on purpose.
            if has_ended || !metadata["deletionTimestamp"].is_null() || is_owned_by("Job") || is_owned_by("Node") {
                continue;
            }

            let containers = items(&status["containerStatuses"]).iter().chain(items(&status["initContainerStatuses"]));
            let restarts = containers.map(|one| (text(&one["name"]), one["restartCount"].as_u64().unwrap_or_default()));
            let name = format!("{}/{}", text(&metadata["namespace"]), text(&metadata["name"]));
            let workload = text(&items(&metadata["ownerReferences"]).first().unwrap_or(metadata)["uid"]);
            let pod = Pod {
                name,
                workload,
                is_daemon: is_owned_by("DaemonSet"),
                is_ready: is_ready(pod),
                restarts: restarts.collect(),
            };
            self.pods.insert(text(&metadata["uid"]), pod);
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
    fn pod_that_was_not_ready_before_is_not_waited_for() {
        let unready = census(&[("a", "", 0)]);
        assert_eq!(unready.check_ready(&unready), Ok(()));
        assert_eq!(Census::default().check_ready(&unready), Ok(()));
    }
}
