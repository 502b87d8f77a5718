//! The resource metrics API, `metrics.k8s.io`: current CPU and memory usage of nodes and pods, for `kubectl top` and
//! the HPA.
//!
//! It selects objects from the watch cache, queries their nodes' agents ([`agents`]), and responds as metrics-server
//! does ([`response`]). Agents are queried only on demand. An APIService that routes the group to another server takes
//! precedence.

mod agents;
mod response;

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use pintle_api::kinds::{Kind, by_resource};
use pintle_api::status::Status;
use serde_json::{Value, json};

use crate::context::Ctx;
use crate::endpoints::call::Call;
use crate::protocol::negotiate;
use crate::registry::ListOptions;
use crate::storage::watch_cache::Object;
use crate::types::{RequestInfo, Response};

pub use agents::Agents;

pub const GROUP: &str = "metrics.k8s.io";
pub const VERSION: &str = "v1beta1";
/// Resource, kind and whether it is namespaced. The resource names match those of the measured objects.
const RESOURCES: [(&str, &str, bool); 2] = [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)];

/// Returns true if the request is for this API. An APIService may still route it elsewhere.
pub fn owns(info: &RequestInfo) -> bool {
    info.is_resource && info.api_group == GROUP && info.version == VERSION
}

/// The resources, as `/apis/GROUP/VERSION` lists them.
pub fn resource_list() -> Value {
    let resources = RESOURCES.map(|(resource, kind, namespaced)| {
        json!({ "name": resource, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"] })
    });
    json!({ "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{GROUP}/{VERSION}"), "resources": resources })
}

/// The version as aggregated discovery has it.
pub fn aggregated_version() -> Value {
    let resources = RESOURCES.map(|(resource, kind, namespaced)| {
        json!({
            "resource": resource, "responseKind": { "group": GROUP, "version": VERSION, "kind": kind },
            "scope": if namespaced { "Namespaced" } else { "Cluster" }, "singularResource": "", "verbs": ["get", "list"],
        })
    });
    json!({ "version": VERSION, "resources": resources, "freshness": "Current" })
}

/// Serves a request for which [`owns`] is true.
///
/// # Errors
/// 404 if the object does not exist or has no metrics yet, 405 for verbs other than get and list, 400 for invalid
/// selectors.
pub(crate) async fn serve(ctx: &Ctx, agents: &Agents, call: &Call) -> Result<Response, Status> {
    let info = &call.info;
    let known = RESOURCES.iter().find(|(resource, ..)| *resource == info.resource && info.subresource.is_empty());
    let (resource, kind, is_namespaced) = known.ok_or_else(Status::no_such_path)?;
    if !is_namespaced && !info.namespace.is_empty() {
        return Err(Status::no_such_path());
    }
    let about = by_resource("", "v1", resource).ok_or_else(Status::no_such_path)?;
    let one = match info.verb.as_str() {
        "get" => true,
        "list" => false,
        _ => return Err(Status::method_not_allowed()),
    };
    let objects = if one { named(ctx, about, info)? } else { selected(ctx, about, call)? };
    let is_pod = *resource == "pods";
    let nodes: BTreeSet<String> =
        objects.iter().filter_map(|object| node_of(object, is_pod)).map(str::to_owned).collect();
    let summaries = agents.fetch(ctx, nodes).await;
    let mut items = objects.iter().filter_map(|object| {
        let summary = summaries.get(node_of(object, is_pod)?)?;
        if is_pod { response::pod(object, summary) } else { response::node(object, summary) }
    });
    let value = match one {
        true => items.next().ok_or_else(|| Status::not_found(GROUP, resource, &info.name))?,
        false => json!({
            "kind": format!("{kind}List"), "apiVersion": format!("{GROUP}/{VERSION}"), "metadata": {},
            "items": items.collect::<Vec<_>>(),
        }),
    };
    Ok(negotiate::json_response(StatusCode::OK, &value))
}

fn node_of(object: &Object, is_pod: bool) -> Option<&str> {
    if is_pod { object.field("/spec/nodeName") } else { Some(object.name()) }
}

fn named(ctx: &Ctx, about: &Arc<Kind>, info: &RequestInfo) -> Result<Vec<Arc<Object>>, Status> {
    let found = ctx.cache.get(about, &info.namespace, &info.name);
    found.map(|found| vec![found]).ok_or_else(|| Status::not_found(GROUP, &info.resource, &info.name))
}

fn selected(ctx: &Ctx, about: &Arc<Kind>, call: &Call) -> Result<Vec<Arc<Object>>, Status> {
    let options = ListOptions::of_query(about, &call.info.namespace, &call.query, false)?;
    let mut objects = ctx.cache.list(about, &call.info.namespace);
    objects.retain(|object| options.matches(object));
    Ok(objects)
}
