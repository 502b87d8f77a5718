//! Has the agents renew their certificates and their pods' tokens, through an annotation of their Nodes.

use futures::future::try_join_all;
use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_common::admin_api::RotationState;
use pintle_common::admin_client::segment;
use pintle_node::join::rotation::{COMPLETED, REQUESTED};
use serde_json::{Value, json};

use super::plan::{self, Node, Renewals};
use crate::coordinator::{Coordinator, agent_version};
use crate::view::Rotation;

const NODES: &str = "/api/v1/nodes";

impl Node {
    fn of(object: &Value) -> Self {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        let annotation = |key: &str| metadata["annotations"][key].as_str().unwrap_or_default().to_owned();
        Self {
            name: metadata["name"].as_str().unwrap_or_default().to_owned(),
            can_renew: is_ready && agent_version(object).is_some(),
            requested: annotation(REQUESTED),
            completed: annotation(COMPLETED),
        }
    }
}

impl Coordinator {
    pub(super) async fn refuse_absent_nodes(&self) -> Result<(), Status> {
        let nodes = self.list(NODES, "", Node::of).await?;
        plan::check_nodes(&nodes)
    }

    /// With `force`, nodes that cannot renew are not waited for.
    pub(super) async fn renew_nodes(&self, rotation: &Rotation, force: bool) -> Result<RotationState, Status> {
        let nodes = self.list(NODES, "", Node::of).await?;
        let Renewals { request, due, state } = plan::renew_nodes(rotation, &nodes, force);

        let patch = json!({"metadata": {"annotations": {REQUESTED: request}}});
        let annotate = async |node: &Node| {
            let path = format!("{NODES}/{}", segment(&node.name));
            match self.call(&UserInfo::internal(), Method::PATCH, &path, &patch).await {
                Err(status) if status.code != 404 => Err(status),
                _ => Ok(()),
            }
        };
        try_join_all(due.into_iter().map(annotate)).await?;
        Ok(state)
    }
}
