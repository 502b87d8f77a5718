//! A Deployment that gets new versions while faults are made. Its controllers must make no pod twice, and finish in the
//! end.

use std::time::Duration;

use anyhow::{Result, bail};
use http::Method;
use pintle_base::clock;
use pintle_base::task::Group;
use serde_json::{Value, json};

use super::informer::{self, WatchEvent, name};
use super::wire::{MERGE, Server, WHOLE};
use crate::history::Event;
use crate::recorder::Recorder;

const NAME: &str = "rollout";
const REPLICAS: u64 = 4;
/// Between two versions: about as long as a rollout takes, so that some are overtaken.
pub const PERIOD: Duration = Duration::from_secs(6);
const AGAIN: Duration = Duration::from_millis(200);

/// Whether the cluster has a node that could run the pods.
pub async fn is_possible(server: &Server) -> bool {
    let nodes = server.call(Method::GET, "/api/v1/nodes", WHOLE, &Value::Null).await.unwrap_or_default();
    nodes["items"].as_array().is_some_and(|nodes| !nodes.is_empty())
}

fn path(namespace: &str) -> String {
    format!("/apis/apps/v1/namespaces/{namespace}/deployments/{NAME}")
}

/// Creates the Deployment, and starts its updates in `load` and the watches of its pods in `watches`.
///
/// # Errors
/// If the Deployment cannot be created.
pub async fn begin(
    servers: &[Server],
    period: Duration,
    recorder: &Recorder,
    load: &Group,
    watches: &Group,
) -> Result<()> {
    let namespace = servers[0].namespace.clone();
    for (path, seen) in [("/apis/apps/v1", "replicasets"), ("/api/v1", "pods")] {
        let path = format!("{path}/namespaces/{namespace}/{seen}");
        let recorder = recorder.clone();
        let informer = informer::run(servers.to_vec(), path, move |seen| record(&recorder, seen));
        watches.spawn_until_stopped("informer", informer);
    }
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": NAME},
        "spec": {"replicas": REPLICAS, "selector": {"matchLabels": {"app": NAME}}, "template": {
            "metadata": {"labels": {"app": NAME}, "annotations": {"version": "0"}},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [
                {"name": "c", "image": "pintle.local/busybox:1", "command": ["sleep", "86400"]}]}}}});
    let parent = path(&namespace).replace(&format!("/{NAME}"), "");
    if let Err(outcome) = servers[0].call(Method::POST, &parent, WHOLE, &deployment).await {
        bail!("the Deployment is not made: {outcome:?}");
    }
    let servers = servers.to_vec();
    load.spawn_until_stopped("rollouts", async move {
        for (version, server) in (1_u64..).zip(servers.iter().cycle()) {
            clock::sleep(period).await;
            let annotations = json!({"version": version.to_string()});
            let change = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
            // The next one will do if this is not taken.
            let _ = server.call(Method::PATCH, &path(&namespace), MERGE, &change).await;
        }
    });
    Ok(())
}

/// Waits until the last rollout is complete. Returns a message with the status on timeout.
pub async fn ends(server: &Server, limit: Duration) -> Option<String> {
    let deadline = clock::now() + limit;
    loop {
        let found = server.call(Method::GET, &path(&server.namespace), WHOLE, &Value::Null).await;
        if found.as_ref().is_ok_and(is_over) {
            return None;
        }
        if clock::now() > deadline {
            return Some(format!(
                "the rollout is not over {} s after the faults: {}",
                limit.as_secs(),
                match found {
                    Ok(deployment) => deployment["status"].to_string(),
                    Err(outcome) => format!("{outcome:?}"),
                }
            ));
        }
        clock::sleep(AGAIN).await;
    }
}

fn is_over(deployment: &Value) -> bool {
    let (status, generation) = (&deployment["status"], &deployment["metadata"]["generation"]);
    let counts = ["replicas", "updatedReplicas", "readyReplicas", "availableReplicas"];
    status["observedGeneration"] == *generation && counts.iter().all(|count| status[count] == REPLICAS)
}

/// Records a change of a ReplicaSet or a pod for the checker.
fn record(recorder: &Recorder, WatchEvent { object, revision, is_gone: gone }: WatchEvent<'_>) {
    let Some(name) = name(object) else { return };
    if let Some(replicas) = object["spec"]["replicas"].as_u64() {
        let replicas = if gone { 0 } else { usize::try_from(replicas).unwrap_or(usize::MAX) };
        return recorder.record(Event::Set { set: name.to_owned(), revision, replicas });
    }
    let owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let owner = owners.filter(|owner| owner["controller"] == true).find_map(|owner| owner["name"].as_str());
    let Some(set) = owner.map(str::to_owned) else { return };
    let has_ended = matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    let lives = !gone && !has_ended && object["metadata"]["deletionTimestamp"].is_null();
    recorder.record(Event::Pod { pod: name.to_owned(), set, revision, lives });
}
