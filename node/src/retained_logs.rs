//! The node's part of log retention: copies container logs into a spool, from which each server collects them.
//!
//! Invariant: a log is read to its end before it is removed, unless that takes several seconds; no pod waits longer.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pintle_client::object::controller_of;
use pintle_client::{Key, SharedReflector};
use pintle_logs::batch::Labels;
use pintle_logs::follow::Follower;
use pintle_logs::spool::Spool;
use tokio::task::spawn_blocking;

#[derive(Clone)]
pub struct RetainedLogs {
    spool: Arc<Spool>,
    follower: Arc<Follower>,
}

impl RetainedLogs {
    /// Tails the files below `logs` into a spool of at most `bytes` below `data_dir`.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn start(logs: &Path, data_dir: &Path, bytes: u64, pods: SharedReflector<Pod>) -> io::Result<Self> {
        let (logs, directory) = (logs.to_owned(), data_dir.join("log-spool"));
        let describe = move |namespace: &str, name: &str, uid: &str| {
            let pod = pods.get(&Key::new(namespace, name)).filter(|pod| pod.metadata.uid.as_deref() == Some(uid));
            let mut labels = labels(name, pod.as_deref());
            // Servers tell pods of the same name apart by it, and do not store it.
            labels.insert("pod_uid".to_owned(), uid.to_owned());
            labels
        };
        let start = move || {
            let spool = Arc::new(Spool::open(&directory, bytes)?);
            Ok(Self { follower: Arc::new(Follower::start(logs, Arc::clone(&spool), Box::new(describe))?), spool })
        };
        spawn_blocking(start).await?
    }

    /// Returns the encoded page of the spool after `cursor`.
    ///
    /// # Errors
    /// Any I/O error.
    pub async fn page(&self, cursor: String) -> io::Result<Vec<u8>> {
        let spool = Arc::clone(&self.spool);
        spawn_blocking(move || spool.read(&cursor)).await?
    }

    /// Reads the rest of a container's log, or of all logs in a pod's directory.
    pub async fn catch_up(&self, leaving: PathBuf) {
        let (follower, path) = (Arc::clone(&self.follower), leaving.clone());
        if !spawn_blocking(move || follower.catch_up(&path)).await.unwrap_or(false) {
            tracing::warn!(log = %leaving.display(), "the end of a container log may not be retained");
        }
    }
}

/// Derives workload labels from the pod alone. Servers add whether a Job belongs to a CronJob.
fn labels(name: &str, pod: Option<&Pod>) -> Labels {
    let label = |key: &str| pod?.metadata.labels.as_ref()?.get(key).map(String::as_str);
    let owner = pod.and_then(|pod| controller_of(&pod.metadata)).filter(|owner| owner.kind != "Node");
    let (kind, workload) = owner.map_or(("Pod", name), |owner| (&owner.kind, &owner.name));
    let deployment = label("pod-template-hash").and_then(|hash| workload.strip_suffix(hash)?.strip_suffix('-'));
    let (kind, workload) =
        deployment.filter(|_| kind == "ReplicaSet").map_or((kind, workload), |name| ("Deployment", name));
    let app = label("app.kubernetes.io/name").or(label("app")).filter(|app| !app.is_empty());
    let pairs = [("workload", workload), ("workload_kind", kind)].into_iter().chain(app.map(|app| ("app", app)));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_names_its_workload() {
        let check = |kind: &str, owner: &str, want: [&str; 2]| {
            let owner = json!({"apiVersion": "v1", "kind": kind, "name": owner, "uid": "u", "controller": true});
            let pod = json!({"metadata": {"labels": {"pod-template-hash": "5d8"}, "ownerReferences": [owner]}});
            let found = labels("p", Some(&serde_json::from_value(pod).expect("a pod")));
            assert_eq!([&found["workload_kind"], &found["workload"]], want);
        };
        check("ReplicaSet", "web-5d8", ["Deployment", "web"]);
        check("ReplicaSet", "own", ["ReplicaSet", "own"]);
        check("StatefulSet", "db-5d8", ["StatefulSet", "db-5d8"]);
        check("Node", "w1", ["Pod", "p"]);
    }
}
