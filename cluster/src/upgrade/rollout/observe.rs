//! Collects the state of servers and nodes for [`super::plan`].

use futures::future::join_all;
use pintle_api::kinds;
use pintle_api::status::Status;
use pintle_raft::PeerStatus;
use serde_json::Value;

use super::plan::{Cluster, Node, Server};
use super::stored;
use super::wire::{TRIGGER, node_machine, server_machine};
use crate::coordinator::{Coordinator, agent_version};
use crate::errors::internal;
use crate::parts::Parts;
use crate::{health, limits};

/// The cluster, and the machines that have a report but are not in it. Call it after a linearizable read.
pub(super) async fn cluster(coordinator: &Coordinator) -> Result<(Cluster, Vec<String>), Status> {
    let parts = &coordinator.parts;
    // The reports come first: a server that has finished must be healthy afterwards, not before.
    let mut reports = stored::reports(parts).await?;

    let https = parts.identity.https().map_err(internal)?;
    let voters = parts.raft.status().voters().map(|peer| (peer.name.clone(), peer.client_addr.clone())).collect();
    let (mut servers, findings) = tokio::join!(servers(parts), health::check(&https, voters));
    let mut nodes = nodes(coordinator);

    for server in &mut servers {
        server.report = reports.remove(&server.machine);
    }
    for node in &mut nodes {
        node.report = reports.remove(&node.machine);
    }
    let cluster = Cluster { format: parts.shared.view().format, servers, nodes, problems: findings.problems };
    Ok((cluster, reports.into_keys().collect()))
}

/// Asks each server how far it is. The results have no reports.
pub(super) async fn servers(parts: &Parts) -> Vec<Server> {
    let view = parts.shared.view();
    let raft = parts.raft.status();

    let observe = async |member: PeerStatus| {
        let peer = &member.peer;
        let status = parts.identity.member_status_within(&peer.client_addr, limits::HEALTH_REPORT_TIMEOUT).await;
        // Another server may have taken over the address.
        let status = status.filter(|status| status.header.as_ref().is_some_and(|header| header.member_id == peer.id));
        Server {
            machine: server_machine(&peer.name),
            version: view.servers.get(&peer.id).map(|record| record.version.clone()).unwrap_or_default(),
            is_leader: raft.leader == Some(peer.id),
            is_voter: member.voter,
            is_witness: peer.api_addr.is_empty(),
            responds: status.is_some(),
            is_caught_up: status
                .is_some_and(|status| raft.leader == Some(status.leader) && status.raft_applied_index >= raft.applied),
            report: None,
        }
    };
    join_all(parts.raft.members().into_iter().map(observe)).await
}

/// The Nodes in the watch cache, by name. The results have no reports.
pub(super) fn nodes(coordinator: &Coordinator) -> Vec<Node> {
    let objects = kinds::by_resource("", "v1", "nodes").map(|kind| coordinator.api.ctx().cache.list(kind, ""));
    let mut nodes: Vec<Node> = objects.unwrap_or_default().iter().map(|object| node(&object.tree())).collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    nodes
}

fn node(object: &Value) -> Node {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|condition| condition["type"] == "Ready");
    Node {
        name: name.to_owned(),
        machine: node_machine(name),
        version: agent_version(object).map(str::to_owned),
        is_ready: match ready.and_then(|condition| condition["status"].as_str()) {
            Some("True") => Some(true),
            Some("False") => Some(false),
            _ => None,
        },
        trigger: object["metadata"]["annotations"][TRIGGER].as_str().unwrap_or_default().to_owned(),
        report: None,
    }
}
