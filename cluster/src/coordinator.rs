//! The server that has received a request of the administration API, and coordinates what it asks for. The protocols
//! add their requests as methods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::join_all;
use http::Method;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use pintle_api::kinds;
use pintle_api::status::Status;
use pintle_apiserver::storage::watch_cache::Object;
use pintle_apiserver::{ApiServer, UserInfo, skew};
use pintle_common::admin_api::{ClusterStatus, MemberStatus};
use pintle_common::admin_client::segment;
use pintle_common::config::MemberConfig;
use pintle_common::pki;
use pintle_raft::PeerStatus;
use serde_json::Value;
use tower::ServiceExt;

use crate::data_dir::FORMAT;
use crate::health::{self, CheckedStatus};
use crate::history::{self, Probe, Standing};
use crate::identity::STATUS_TIMEOUT;
use crate::limits;
use crate::parts::Parts;
use crate::view::History;

/// The size limit of a Kubernetes API response: one object, or the bindings of all users.
const RESPONSE_BYTES: usize = 64 << 20;
const PAGE_OBJECTS: usize = 500;
const SKEWED_NODES_SHOWN: usize = 10;

/// Holds no state of its own, so any server can take the next request. The caller has authorized it.
pub struct Coordinator {
    pub parts: Parts,
    pub api: ApiServer,
}

/// The cluster's status, and what the servers have said about their histories. See [`CheckedStatus`].
struct Survey {
    cluster: ClusterStatus,
    foreign: BTreeMap<String, String>,
    unrecorded: Vec<String>,
}

impl Coordinator {
    /// Returns the cluster's status, and what the voters report about their health. Needs no quorum.
    pub async fn checked_status(&self) -> Result<CheckedStatus, Status> {
        let https = self.parts.identity.https().map_err(|error| Status::internal(format!("{error:#}")))?;
        let raft = self.parts.raft.status();
        let voters = raft.voters().map(|peer| (peer.name.clone(), peer.client_addr.clone())).collect();

        // With a shorter timeout, a busy server could report good health and yet count as down.
        let survey = self.survey(limits::HEALTH_REPORT_TIMEOUT);
        let (Survey { cluster, foreign, unrecorded }, findings) = tokio::join!(survey, health::check(&https, voters));

        let view = self.parts.shared.view();
        let mut disabled = BTreeMap::new();
        let mut protections = BTreeMap::new();
        let mut verified = BTreeMap::new();
        for MemberStatus { member, .. } in cluster.members.iter().filter(|status| !status.member.witness) {
            if let Some(record) = view.servers.get(&member.id) {
                disabled.insert(member.name.clone(), record.disabled.clone());
                protections.extend(record.protections.clone().map(|all| (member.name.clone(), all)));
                verified.extend(record.verified.map(|time| (member.name.clone(), time)));
            }
        }

        let history =
            history::own(&view, &self.parts.raft).map(|own| History { id: own.id, branch: view.branch.clone() });
        Ok(CheckedStatus {
            cluster,
            findings,
            disabled,
            protections,
            history,
            foreign,
            unrecorded,
            upgrade: None,
            restorable: None,
            verified,
            rotation: view.rotation.as_ref().filter(|it| !it.is_finished).map(|it| it.kind),
        })
    }

    /// Returns the cluster's status. Needs no quorum.
    pub async fn status(&self) -> ClusterStatus {
        self.status_within(STATUS_TIMEOUT).await
    }

    /// Like [`Self::status`], with the time that each server has to respond.
    pub(crate) async fn status_within(&self, timeout: Duration) -> ClusterStatus {
        self.survey(timeout).await.cluster
    }

    async fn survey(&self, timeout: Duration) -> Survey {
        let (parts, view) = (&self.parts, self.parts.shared.view());
        let raft = parts.raft.status();
        let member = async |member: PeerStatus| {
            let record = view.servers.get(&member.peer.id).cloned().unwrap_or_default();
            let address = &member.peer.client_addr;
            let status = parts.identity.member_status_within(address, timeout);
            let (status, probe) = tokio::join!(status, self.probe_history(address, timeout));
            // Another server may have taken over the address.
            let header = status.and_then(|status| status.header).filter(|header| header.member_id == member.peer.id);
            let status = MemberStatus {
                member: MemberConfig::from_peer(&member.peer),
                voter: member.voter,
                leader: raft.leader == Some(member.peer.id),
                revision: header.map(|header| header.revision),
                version: record.version,
                api_address: record.api_address,
                backup: record.backup,
                rotation_error: record.keys.error,
            };
            (status, probe)
        };
        let mut probed = join_all(parts.raft.members().into_iter().map(member)).await;
        probed.sort_by(|(one, _), (other, _)| one.member.name.cmp(&other.member.name));

        let own = history::own(&view, &parts.raft);
        let raft_problems: BTreeMap<u64, String> = parts.raft.peer_problems().into_iter().collect();
        let mut members = Vec::new();
        let mut foreign = BTreeMap::new();
        let mut unrecorded = Vec::new();
        for (mut status, probe) in probed {
            match probe.standing(own.as_ref(), raft_problems.get(&status.member.id).map(String::as_str)) {
                Standing::Member if probe.lacks_record() => unrecorded.push(status.member.name.clone()),
                Standing::Member => (),
                Standing::Unknown => status.revision = None,
                Standing::Foreign(what) => {
                    status.revision = None;
                    foreign.insert(status.member.name.clone(), what);
                }
            }
            members.push(status);
        }

        let cluster = ClusterStatus {
            server: parts.settings.me.name.clone(),
            members,
            term: raft.term,
            settings: view.settings.clone(),
            key_conflicts: parts.shared.key_conflicts(),
            ca_expires: pki::end(&parts.identity.authority().certificate)
                .and_then(|end| Timestamp::from_second(end).ok()),
            unfinished_rotation: view.rotation.as_ref().filter(|it| !it.is_finished).and_then(|it| it.kind.key_kind()),
            // Without an id, no server has had a quorum yet to store the format.
            is_upgrade_unconfirmed: view.cluster_id != 0 && view.format < FORMAT,
            skewed_nodes: self.skewed_nodes(),
        };
        Survey { cluster, foreign, unrecorded }
    }

    async fn probe_history(&self, client_address: &str, timeout: Duration) -> Probe {
        let Ok(https) = self.parts.identity.https() else { return Probe::Failed };
        history::probe(&https, client_address, timeout).await
    }

    /// The nodes whose agents this server refuses for their version, with the reason.
    fn skewed_nodes(&self) -> Vec<String> {
        let nodes = kinds::by_resource("", "v1", "nodes").map(|kind| self.api.ctx().cache.list(kind, ""));
        let conflict = |node: &Arc<Object>| {
            let conflict = skew::agent_conflict(agent_version(&node.tree())?, self.parts.settings.version)?;
            Some(format!("node {}: {conflict}", node.name()))
        };
        nodes.unwrap_or_default().iter().filter_map(conflict).take(SKEWED_NODES_SHOWN).collect()
    }

    /// Calls the Kubernetes API as `user`. A `PATCH` is a merge patch.
    pub async fn call(&self, user: &UserInfo, method: Method, path: &str, body: &Value) -> Result<Value, Status> {
        let media_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
        let request = http::Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type).body(body);
        let Ok(response) = self.api.local(user.clone()).oneshot(request.map_err(Status::internal)?).await;
        let (is_success, code) = (response.status().is_success(), response.status().as_u16());
        let body = axum::body::to_bytes(response.into_body(), RESPONSE_BYTES).await.map_err(Status::internal)?;
        match is_success {
            true => serde_json::from_slice(&body).map_err(Status::internal),
            // An agent behind `nodes/proxy` may respond with plain text.
            false => {
                Err(serde_json::from_slice(&body).unwrap_or_else(|error| Status { code, ..Status::internal(error) }))
            }
        }
    }

    /// Lists objects page by page, and maps each with `take`.
    pub async fn list<T>(&self, path: &str, query: &str, take: impl Fn(&Value) -> T) -> Result<Vec<T>, Status> {
        let (mut all, mut next) = (Vec::new(), String::new());
        loop {
            let path = format!("{path}?limit={PAGE_OBJECTS}&continue={next}&{query}");
            let page = self.call(&UserInfo::internal(), Method::GET, &path, &Value::Null).await?;
            all.extend(page["items"].as_array().into_iter().flatten().map(&take));
            next = segment(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(all);
            }
        }
    }
}

/// `None` for a Node that pintle's agent does not run.
pub(crate) fn agent_version(node: &Value) -> Option<&str> {
    pintle_api::node_agent::version(node["status"]["nodeInfo"]["kubeletVersion"].as_str()?)
}
