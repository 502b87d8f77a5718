//! The routes of `pintle upgrade apply`.
//!
//! Invariant: a package runs as root on every machine, so only a user with all permissions can upload one, or begin or
//! advance a rollout. No narrower rule grants that. A node can only report about itself, and fetch what it is ordered to.

use axum::body::Body;
use pintle_api::status::Status;
use pintle_apiserver::types::Response;
use pintle_apiserver::{RequestInfo, UserInfo};
use pintle_cluster::health::CheckedStatus;
use pintle_cluster::upgrade::rollout::limits::CHUNK_BYTES;
use pintle_cluster::upgrade::rollout::wire::{self, ORDERS, PACKAGES, ROLLOUTS};
use pintle_cluster::upgrade::rollout::{self, packages};

use super::{Routes, decode, forbidden, json, streamed};

const NODES_GROUP: &str = "system:nodes";
const NODE_PREFIX: &str = "system:node:";
const BINARY: &str = "application/octet-stream";

pub(super) fn owns(collection: &str) -> bool {
    [ROLLOUTS, PACKAGES, ORDERS].contains(&collection)
}

impl Routes {
    /// `route` is the method, the collection and the name.
    pub(super) async fn serve_rollout(
        &self,
        user: &UserInfo,
        info: &RequestInfo,
        route: (&str, &str, Option<&str>),
        body: Body,
    ) -> Result<Response, Status> {
        if let Some(node) = user.name.strip_prefix(NODE_PREFIX).filter(|_| user.in_group(NODES_GROUP)) {
            return self.serve_node(node, route, body).await;
        }

        // Only a rule with wildcards matches a wildcard.
        let is_administrator = self.require(user, "*", "*", "*", "").is_ok();
        if !is_administrator {
            return Err(not_administrator(&user.name));
        }
        self.authorize(user, info, route.1, route.2).await?;

        match route {
            ("POST", ROLLOUTS, None) => json(self.coordinator.begin_rollout(user, decode(body).await?).await?),
            ("POST", ROLLOUTS, Some(id)) => json(self.coordinator.step_rollout(id, decode(body).await?).await?),
            ("PUT", PACKAGES, Some(name)) => {
                let (digest, offset) = chunk_name(name)?;
                let limit = CHUNK_BYTES as usize;
                let chunk = axum::body::to_bytes(body, limit).await.map_err(|_| Status::too_large(limit))?;
                json(rollout::store_chunk(self.parts(), digest.to_owned(), offset, chunk).await?)
            }
            ("GET", PACKAGES, Some(name)) => {
                let (digest, offset) = chunk_name(name)?;
                Ok(streamed(BINARY, rollout::local_chunk(self.parts(), digest, offset).await?.into()))
            }
            _ => Err(Status::no_such_path()),
        }
    }

    async fn serve_node(&self, node: &str, route: (&str, &str, Option<&str>), body: Body) -> Result<Response, Status> {
        let machine = wire::node_machine(node);
        match route {
            ("POST", ORDERS, None) => json(rollout::exchange(self.parts(), &machine, decode(body).await?).await?),
            ("GET", PACKAGES, Some(name)) => {
                let (digest, offset) = chunk_name(name)?;
                let order = rollout::exchange(self.parts(), &machine, None).await?;
                if order.is_none_or(|order| order.build.digest != digest) {
                    return Err(forbidden("no running upgrade has this package".to_owned()));
                }
                Ok(streamed(BINARY, rollout::chunk(self.parts(), digest, offset).await?.into()))
            }
            _ => Err(not_administrator(&format!("{NODE_PREFIX}{node}"))),
        }
    }

    pub(super) async fn status_with_rollout(&self) -> Result<CheckedStatus, Status> {
        let (status, upgrade) = tokio::join!(self.coordinator.checked_status(), self.coordinator.rollout_notice());
        Ok(CheckedStatus { upgrade, ..status? })
    }
}

fn not_administrator(user: &str) -> Status {
    forbidden(format!("User {user:?} cannot upgrade the cluster: that needs all permissions, as cluster-admin has"))
}

fn chunk_name(name: &str) -> Result<(&str, u64), Status> {
    let parse = || {
        let (digest, offset) = name.split_once('-')?;
        let offset = offset.parse().ok().filter(|offset| *offset <= rollout::limits::PACKAGE_BYTES)?;
        packages::is_digest(digest).then_some((digest, offset))
    };
    parse().ok_or_else(|| Status::bad_request("a chunk's name is a SHA-256 digest, a hyphen and an offset"))
}
