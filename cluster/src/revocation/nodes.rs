//! Removes a node for good: its certificates, its pods' tokens, the join tokens that it may hold, and its Node.
//!
//! Every step can be repeated. The Node goes last, because its age decides which tokens are revoked.

use http::Method;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_api::tokens::bootstrap::{NAME_PREFIX, SECRET_TYPE, USER_PREFIX};
use pintle_apiserver::UserInfo;
use pintle_common::admin_client::segment;
use pintle_common::join_token;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::plan::{self, NODE_PREFIX};
use super::unfinished;
use crate::coordinator::Coordinator;
use crate::errors::no_quorum;

/// Below the root of the administration API: `DELETE` `/NAME` with [`Options`], for a [`Removal`].
pub const ROUTE: &str = "/nodes";
const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// Also remove a node that has pods, or no Node.
    pub force: bool,
    pub keep_tokens: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Removal {
    /// The IDs of the join tokens that the machine may hold. They are revoked, unless [`Options::keep_tokens`] is set.
    pub tokens: Vec<String>,
    /// A server has the same name, so the machine probably has all keys.
    pub is_server: bool,
    /// The finalizers that keep the Node.
    pub finalizers: Vec<String>,
    /// The servers that may not know of the revocation yet.
    pub unconfirmed: Vec<String>,
}

impl Coordinator {
    pub async fn remove_node(&self, name: &str, options: Options) -> Result<Removal, Status> {
        if let Some(why) = names::dns_subdomain(name).first() {
            return Err(Status::bad_request(format!("node {name:?}: {why}")));
        }
        let user = format!("{NODE_PREFIX}{name}");
        let revoked = self.parts.shared.current().await.map_err(no_quorum)?.policy.revoked.get(&user).copied();
        let node = self.find_node(name).await?;

        if !options.force {
            let mut workloads = Vec::new();
            if node.is_some() {
                let on_node = format!("fieldSelector=spec.nodeName%3D{name}");
                workloads.extend(self.list("/api/v1/pods", &on_node, plan::workload).await?.into_iter().flatten());
            }
            plan::check_removal(name, node.is_some() || revoked.is_some(), &workloads)?;
        }

        self.revoke(&user, None).await?;
        // An earlier revocation says nothing about the machine's token, because the name may have joined again since.
        let registered = node.as_ref().and_then(plan::created);
        let cleaned = self.clean_up(name, registered, options).await;
        let unconfirmed = self.confirm_revocations().await;

        let is_server = self.parts.raft.status().peers.iter().any(|member| member.peer.name == name);
        Ok(Removal { is_server, unconfirmed, ..cleaned.map_err(|status| unfinished(name, &status))? })
    }

    async fn clean_up(&self, name: &str, registered: Option<u64>, options: Options) -> Result<Removal, Status> {
        let user = format!("{NODE_PREFIX}{name}");
        let tokens = self.tokens_of(name, registered).await?;
        let mut paths = Vec::new();
        if !options.keep_tokens {
            for (id, created) in &tokens {
                self.revoke(&format!("{USER_PREFIX}{id}"), *created).await?;
                paths.push(join_token::secret_path(id));
            }
        }

        // The node may have renewed meanwhile, or on a server whose clock is ahead.
        let requests = self.requests_of(&user).await?;
        self.revoke(&user, requests.iter().filter_map(|(_, created)| *created).max()).await?;
        paths.extend(requests.iter().map(|(request, _)| format!("{CSRS}/{}", segment(request))));

        paths.push(node_path(name));
        for path in paths {
            self.ensure_deleted(&path).await?;
        }

        let left = self.find_node(name).await?.unwrap_or_default();
        let finalizers = serde_json::from_value(left["metadata"]["finalizers"].clone()).unwrap_or_default();
        Ok(Removal { tokens: tokens.into_iter().map(|(id, _)| id).collect(), finalizers, ..Removal::default() })
    }

    async fn find_node(&self, name: &str) -> Result<Option<Value>, Status> {
        match self.call(&UserInfo::internal(), Method::GET, &node_path(name), &Value::Null).await {
            Err(status) if status.code == 404 => Ok(None),
            found => found.map(Some),
        }
    }

    /// The ID and the creation time of each join token with which the machine could return.
    async fn tokens_of(&self, node: &str, registered: Option<u64>) -> Result<Vec<(String, Option<u64>)>, Status> {
        let take = |secret: &Value| {
            let id = secret["metadata"]["name"].as_str()?.strip_prefix(NAME_PREFIX)?;
            plan::could_rejoin_with(secret, node, registered).then(|| (id.to_owned(), plan::created(secret)))
        };
        let query = format!("fieldSelector=type%3D{}", segment(SECRET_TYPE));
        Ok(self.list(join_token::SECRETS, &query, take).await?.into_iter().flatten().collect())
    }

    /// The name and the creation time of each CSR that `user` has filed.
    async fn requests_of(&self, user: &str) -> Result<Vec<(String, Option<u64>)>, Status> {
        let take = |request: &Value| {
            let name = request["metadata"]["name"].as_str()?;
            (request["spec"]["username"] == user).then(|| (name.to_owned(), plan::created(request)))
        };
        Ok(self.list(CSRS, "", take).await?.into_iter().flatten().collect())
    }
}

fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{name}")
}
