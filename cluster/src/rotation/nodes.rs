//! Has the agents renew their certificates and their pods' tokens, through an annotation of their Nodes.

use futures::future::try_join_all;
use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_cluster::errors::conflict;
use pintle_cluster::view::{Phase, Rotation};
use pintle_common::admin_api::{RotationState, RotationStep};
use pintle_common::admin_client::segment;
use pintle_node::join::rotation::{COMPLETED, REQUESTED};
use serde_json::{Value, json};

use super::super::Routes;
use crate::admin::summarize;

const NODES: &str = "/api/v1/nodes";
/// Nodes that renew at the same time. Each reconnects, and requests a token for each of its pods.
const PARALLEL_RENEWALS: usize = 100;

struct Node {
    name: String,
    /// Ready, and run by pintle's agent.
    can_renew: bool,
    requested: Value,
    completed: Value,
}

impl Node {
    fn of(object: &Value) -> Self {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        Self {
            name: metadata["name"].as_str().unwrap_or_default().to_owned(),
            can_renew: is_ready && agent_version(object).is_some(),
            requested: metadata["annotations"][REQUESTED].clone(),
            completed: metadata["annotations"][COMPLETED].clone(),
        }
    }
}

/// `None` for a Node that pintle's agent does not run.
pub(in super::super) fn agent_version(node: &Value) -> Option<&str> {
    pintle_api::node_agent::version(node["status"]["nodeInfo"]["kubeletVersion"].as_str()?)
}

impl Routes {
    pub(super) async fn refuse_absent_nodes(&self) -> Result<(), Status> {
        let nodes = self.list(NODES, "", Node::of).await?;
        let absent: Vec<String> = nodes.into_iter().filter(|node| !node.can_renew).map(|node| node.name).collect();
        if absent.is_empty() {
            return Ok(());
        }
        Err(conflict(format!(
            "these nodes are NotReady or run no pintle agent, and would keep the old credentials: {}; start or delete \
             them, or skip them with --force",
            summarize(&absent)
        )))
    }

    /// With `force`, nodes that cannot renew are not waited for.
    pub(super) async fn renew_nodes(&self, rotation: &Rotation, force: bool) -> Result<RotationState, Status> {
        let request = format!("{}-{:.8}", rotation.serial, rotation.id);
        let nodes = self.list(NODES, "", Node::of).await?;
        let step = if rotation.phase == Phase::Retire { RotationStep::NodesRetire } else { RotationStep::Nodes };
        let mut state = RotationState::new(step, nodes.len());
        let (done, pending): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.completed == request);
        let (able, unable): (Vec<&Node>, Vec<&Node>) = pending.into_iter().partition(|node| node.can_renew);
        let (running, idle): (Vec<&Node>, Vec<&Node>) = able.iter().partition(|node| node.requested == request);
        // A node that is down finds the request if it returns before the old key is retired.
        let next = idle.into_iter().take(PARALLEL_RENEWALS.saturating_sub(running.len()));
        let absent = unable.iter().copied().filter(|node| node.requested != request).take(PARALLEL_RENEWALS);
        let patch = json!({"metadata": {"annotations": {REQUESTED: request}}});
        let annotate = async |node: &Node| {
            let path = format!("{NODES}/{}", segment(&node.name));
            match self.call(&UserInfo::internal(), Method::PATCH, &path, &patch).await {
                Err(status) if status.code != 404 => Err(status),
                _ => Ok(()),
            }
        };
        let due: Vec<&Node> = next.chain(absent).collect();
        try_join_all(due.into_iter().map(annotate)).await?;
        state.done = done.len();
        state.waiting = able.iter().map(|node| format!("node {}", node.name)).collect();
        if force {
            state.notes = unable.iter().map(|node| format!("node {} keeps its old credentials", node.name)).collect();
        } else {
            state.waiting.extend(unable.iter().map(|node| format!("node {} (NotReady; --force skips it)", node.name)));
        }
        Ok(state)
    }
}
