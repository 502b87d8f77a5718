//! The web dashboard that every server serves, and the few API routes that it needs beside the Kubernetes API.
//!
//! [`files`] are its static files, built from `page/`. `Endpoints` serves the routes below [`API`] with data that a
//! browser should not compute from whole lists, or cannot get from the Kubernetes API: counts, members, store keys and
//! diagnoses. Invariants: a [`Visitor`] sees nothing that their permissions would not let them read by other means, and
//! every response is bounded (`limits`).

mod compat;
pub mod files;
mod health;
mod keys;
mod limits;
mod nodes;
mod overview;

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_client::SharedReflector;
use pintle_diagnose::{Depth, ObjectRef};
use pintle_kinds as _;
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_rules::pod_view::PodView;
use serde::Serialize;
use serde_json::{Value, json};

pub use compat::Dashboard;
pub use health::health;
#[doc(hidden)]
pub use health::health_with_routes;

/// The URL paths of the dashboard and of its API.
pub const PAGE: &str = "/ui";
pub const API: &str = "/pintle/v1";

/// The authenticated user of a request, with their access to the Kubernetes API.
pub trait Visitor: pintle_diagnose::Source {
    /// Whether the user may `GET` this path of the Kubernetes API.
    fn may_get(&self, path: &str) -> bool;
    /// Whether the store's etcd port would admit the user.
    fn may_use_the_store(&self) -> bool;
}

/// The servers and their store.
pub trait Servers: Send + Sync {
    fn members(&self) -> BoxFuture<'_, Members>;
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, String>>;
    /// The oldest revision that can be read.
    fn oldest_revision(&self) -> i64;
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    /// The server that responds.
    pub asked: String,
    pub leader: Option<String>,
    pub members: Vec<Member>,
    /// The leaders since that server started, oldest first.
    pub terms: Vec<Term>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub name: String,
    pub address: String,
    pub is_voter: bool,
    /// `None` if the member does not respond.
    pub state: Option<MemberState>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    pub term: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    pub database_bytes: i64,
    /// Its alarms, as etcd reports them.
    pub errors: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Term {
    /// Milliseconds since the epoch.
    pub since: u64,
    pub term: u64,
    pub leader: Option<String>,
}

/// Looks up a query parameter, which is empty if it is not given.
pub type Parameters<'a> = &'a (dyn Fn(&str) -> String + Sync);

/// Internal.
#[doc(hidden)]
pub struct Endpoints {
    pub servers: Arc<dyn Servers>,
    /// The informer caches of this server's controllers.
    pub pods: SharedReflector<PodView>,
    pub nodes: SharedReflector<Node>,
}

impl Endpoints {
    /// Serves `GET` for the path `name` below [`API`].
    ///
    /// # Errors
    /// 403 without permission, 400 for invalid parameters, 404 for an unknown path or object.
    pub async fn serve(&self, visitor: &dyn Visitor, name: &str, parameter: Parameters<'_>) -> Result<Value, Status> {
        match name {
            "overview" => {
                let namespace = parameter("namespace");
                check_namespace(&namespace)?;
                let pods = match namespace.as_str() {
                    "" => visitor.may_get(PODS).then(|| self.pods.list()),
                    _ => visitor
                        .may_get(&format!("/api/v1/namespaces/{namespace}/pods"))
                        .then(|| self.pods.in_namespace(&namespace)),
                };
                self.require_caches()?;
                let nodes = visitor.may_get(NODES).then(|| overview::nodes(&self.nodes.list()));
                Ok(json!({"pods": pods.map(|pods| overview::pods(&pods)), "nodes": nodes}))
            }
            "nodes" => {
                require(visitor.may_get(NODES), "list nodes")?;
                self.require_caches()?;
                let pods = visitor.may_get(PODS).then(|| self.pods.list());
                Ok(json!(nodes::window(
                    &self.nodes.list(),
                    pods.as_deref(),
                    &parameter("search"),
                    count(parameter, "offset")?
                )))
            }
            "members" => {
                require(visitor.may_get(&format!("{API}/members")), "get the non-resource URL /pintle/v1/members")?;
                Ok(json!(self.servers.members().await))
            }
            "keys" | "key" => {
                require(visitor.may_use_the_store(), "read the store, which only the group system:masters has")?;
                let key = keys::decoded(&parameter("key"))?;
                match name {
                    "keys" => keys::below(&*self.servers, &key, keys::decoded(&parameter("from"))?).await,
                    _ => keys::history(&*self.servers, key).await,
                }
            }
            "why" => {
                let subject = ObjectRef::new(&parameter("kind"), &parameter("namespace"), &parameter("name"))
                    .map_err(Status::bad_request)?;
                let depth = if parameter("connect") == "true" { Depth::Active } else { Depth::Passive };
                match pintle_diagnose::internal::diagnose(visitor, &subject, depth).await {
                    Ok(explanation) => Ok(json!(explanation)),
                    Err(refusal) if refusal.code == 404 => {
                        Err(Status { message: refusal.message, ..Status::no_such_path() })
                    }
                    Err(refusal) if refusal.code == 403 => Err(forbidden(refusal.message)),
                    Err(refusal) => Err(Status::internal(refusal.message)),
                }
            }
            _ => Err(Status::no_such_path()),
        }
    }

    /// Fails until the caches have synced, because they would show an empty cluster.
    fn require_caches(&self) -> Result<(), Status> {
        match self.pods.is_ready() && self.nodes.is_ready() {
            true => Ok(()),
            false => Err(Status::too_many_requests("this server is still reading the cluster", 1)),
        }
    }
}

const PODS: &str = "/api/v1/pods";
const NODES: &str = "/api/v1/nodes";

fn check_namespace(namespace: &str) -> Result<(), Status> {
    match namespace.is_empty() || names::dns_label(namespace).is_empty() {
        true => Ok(()),
        false => Err(Status::bad_request(format!("no namespace can have the name {namespace:?}"))),
    }
}

fn require(is_allowed: bool, permission: &str) -> Result<(), Status> {
    if is_allowed { Ok(()) } else { Err(forbidden(format!("this needs the right to {permission}"))) }
}

fn forbidden(message: String) -> Status {
    Status { message, ..Status::forbidden("", "", "", "") }
}

fn count(parameter: Parameters<'_>, name: &str) -> Result<usize, Status> {
    match parameter(name).as_str() {
        "" => Ok(0),
        text => text.parse().map_err(|_| Status::bad_request(format!("{name} is {text:?}; write a number"))),
    }
}
