//! Fetches and caches the discovery and OpenAPI documents of aggregated API servers. Every server does this for itself,
//! in the background.
//!
//! Group versions that are not registered for a server are ignored. An unreachable server keeps its last documents,
//! marked as stale.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::StatusCode;
use http::header::ETAG;
use pintle_api::codec::parse_untrusted;
use pintle_api::{names, openapi, tree};
use pintle_base::clock;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::queue::SyncQueue;
use super::registrations::Route;
use super::{API_SERVICES, Aggregation, client, limits};
use crate::storage::keys;
use crate::storage::watch_cache::{Cache, Interest, Next};
use crate::webhook::{Client, Target};

/// client-go's `Accept` header. A server without aggregated discovery responds with a plain group list.
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
const JSON: &str = "application/json";
/// Pause before watching again after the cache was refilled.
const AGAIN: Duration = Duration::from_secs(1);

/// By name of the APIService.
pub(crate) type Documents = BTreeMap<String, Arc<Document>>;

/// The cached documents of one group version.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Document {
    /// In the aggregated form.
    pub resources: Vec<Value>,
    /// True if the last refresh failed.
    pub is_stale: bool,
    /// URL of the OpenAPI v3 document, which the aggregated server serves itself.
    pub v3: Option<String>,
    pub v2: Option<Excerpt>,
}

/// A group version's part of an OpenAPI v2 document.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Excerpt {
    /// The aggregated server's ETag of the whole document.
    theirs: String,
    /// A hash of `text`.
    pub tag: String,
    pub text: Bytes,
}

/// Refreshes the documents until dropped.
pub(crate) async fn refresh(aggregation: &Aggregation, cache: &Arc<Cache>, webhooks: &Client) {
    loop {
        follow(aggregation, cache, webhooks).await;
        clock::sleep(AGAIN).await;
    }
}

/// Watches the APIServices until the cache is refilled.
async fn follow(aggregation: &Aggregation, cache: &Arc<Cache>, webhooks: &Client) {
    let Some(slot) = API_SERVICES.kind().and_then(|kind| keys::slot(kind)) else { return };
    let (_, watcher) = cache.watch_from_now(slot, Interest::All);
    let mut queue = SyncQueue::new(limits::DOCUMENTS_PERIOD);
    let mut known: HashMap<String, Arc<Route>> = HashMap::new();
    let sync = |name: String| async move { sync(aggregation, cache, webhooks, &name).await }.boxed();
    loop {
        let registrations = aggregation.registrations(cache);
        for route in &registrations.routes {
            if known.get(&route.name).is_none_or(|known| known != route) {
                queue.touch(&route.name);
            }
        }
        known = registrations.routes.iter().map(|route| (route.name.clone(), Arc::clone(route))).collect();
        queue.retain(|name| known.contains_key(name));
        aggregation.change_documents(|all| all.retain(|name, _| known.contains_key(name)));
        tokio::select! {
            () = queue.work(sync) => (),
            () = watcher.ready() => (),
        }
        loop {
            match watcher.take() {
                Next::Event(_) => (),
                Next::Idle { .. } => break,
                Next::Ended => return,
            }
        }
    }
}

/// Fetches all documents of one APIService. Returns true if no early retry is needed.
async fn sync(aggregation: &Aggregation, cache: &Cache, webhooks: &Client, name: &str) -> bool {
    let registrations = aggregation.registrations(cache);
    let Some(route) = registrations.named(name) else { return true };
    let old = aggregation.documents.load().get(name).cloned().unwrap_or_default();
    let target = match &route.target {
        Ok(target) if route.is_available => target,
        // No retry is needed: the APIService changes when the server becomes available.
        _ => {
            store(aggregation, name, Document { is_stale: true, ..Document::clone(&old) });
            return true;
        }
    };
    let resources = resources(webhooks, target, route).await;
    if let Err(why) = &resources {
        tracing::debug!(name, why, "discovery of an aggregated API server failed");
    }
    let is_ok = resources.is_ok();
    let new = match resources {
        Ok(resources) => Document { resources, is_stale: false, ..Document::clone(&old) },
        Err(_) => Document { is_stale: true, ..Document::clone(&old) },
    };
    store(aggregation, name, new.clone());
    if is_ok {
        let (v3, v2) = futures::join!(v3(webhooks, target, route), v2(webhooks, target, route, old.v2.as_ref()));
        for why in [v3.as_ref().err(), v2.as_ref().err()].into_iter().flatten() {
            tracing::debug!(name, why, "aggregated API server has no OpenAPI document");
        }
        store(
            aggregation,
            name,
            Document { v3: v3.unwrap_or(old.v3.clone()), v2: v2.unwrap_or(old.v2.clone()), ..new },
        );
    }
    is_ok
}

fn store(aggregation: &Aggregation, name: &str, document: Document) {
    aggregation.change_documents(|all| {
        if all.get(name).is_none_or(|old| **old != document) {
            all.insert(name.to_owned(), Arc::new(document));
        }
    });
}

async fn get(webhooks: &Client, target: &Target, path: &str, accept: &'static str) -> Result<Value, String> {
    let response = client::get(webhooks, target, path, accept, "", limits::REQUEST_TIMEOUT).await?;
    parse_untrusted(&client::document(response)?).map_err(|error| error.to_string())
}

/// The resources of the version, from the aggregated document or, where there is none, the plain one.
async fn resources(webhooks: &Client, target: &Target, route: &Route) -> Result<Vec<Value>, String> {
    let aggregated = get(webhooks, target, "/apis", DISCOVERY).await;
    if let Some(document) = aggregated.ok().filter(|document| document["kind"] == "APIGroupDiscoveryList") {
        return Ok(of_groups(&document, &route.group, &route.version));
    }
    let list = get(webhooks, target, &format!("/apis/{}/{}", route.group, route.version), JSON).await?;
    match &list["kind"] {
        kind if kind == "APIResourceList" => Ok(of_list(&list)),
        kind => Err(format!("{kind} instead of an APIResourceList")),
    }
}

/// The resources that an APIGroupDiscoveryList names for a version; none if it does not know it.
fn of_groups(document: &Value, group: &str, version: &str) -> Vec<Value> {
    let items = tree::list(document, "/items").iter().filter(|item| tree::text(item, "/metadata/name") == group);
    let versions = items.flat_map(|item| tree::list(item, "/versions"));
    let mut found = versions.filter(|one| tree::text(one, "/version") == version);
    let resources = found.next().map(|one| tree::list(one, "/resources")).unwrap_or_default();
    resources.iter().filter_map(|resource| read(resource, "resource")).collect()
}

/// Converts the resources of an APIResourceList to the aggregated form.
fn of_list(document: &Value) -> Vec<Value> {
    let mut found: Vec<Value> = Vec::new();
    for entry in tree::list(document, "/resources") {
        let (name, sub) = tree::text(entry, "/name").split_once('/').unwrap_or((tree::text(entry, "/name"), ""));
        let scope = if tree::flag(entry, "/namespaced") { "Namespaced" } else { "Cluster" };
        let mut converted = json!({
            "resource": name, "subresource": sub, "scope": scope, "singularResource": entry["singularName"],
            "responseKind": { "group": entry["group"], "version": entry["version"], "kind": entry["kind"] },
        });
        for key in ["verbs", "shortNames", "categories"] {
            tree::set(&mut converted, key, entry[key].clone());
        }
        let parent = found.iter().position(|one| one["resource"] == name);
        if sub.is_empty() && parent.is_none() {
            found.extend(read(&converted, "resource"));
        } else if let (Some(at), Some(converted)) = (parent, read(&converted, "subresource")) {
            let mut all = tree::list(&found[at], "/subresources").to_vec();
            all.push(converted);
            tree::set(&mut found[at], "subresources", all);
        }
    }
    found
}

/// Sanitizes a resource or subresource to the fields and types that clients expect. Returns `None` if its name is
/// invalid.
fn read(entry: &Value, key: &str) -> Option<Value> {
    let name = tree::text(entry, &format!("/{key}"));
    if name.is_empty() || !names::path_segment(name).is_empty() {
        return None;
    }
    let kind = |part: &str| tree::text(entry, &format!("/responseKind/{part}"));
    let mut read = Map::new();
    read.insert(key.into(), name.into());
    let response = json!({ "group": kind("group"), "version": kind("version"), "kind": kind("kind") });
    read.insert("responseKind".into(), response);
    if key == "resource" {
        let scope = if entry["scope"] == "Namespaced" { "Namespaced" } else { "Cluster" };
        read.insert("scope".into(), scope.into());
        read.insert("singularResource".into(), tree::text(entry, "/singularResource").into());
    }
    for list in ["verbs", "shortNames", "categories"] {
        let words: Vec<&str> = tree::list(entry, &format!("/{list}")).iter().filter_map(Value::as_str).collect();
        if list == "verbs" || !words.is_empty() {
            read.insert(list.into(), words.into());
        }
    }
    let subresources = tree::list(entry, "/subresources").iter().filter(|_| key == "resource");
    let subresources: Vec<Value> = subresources.filter_map(|sub| self::read(sub, "subresource")).collect();
    if !subresources.is_empty() {
        read.insert("subresources".into(), subresources.into());
    }
    Some(read.into())
}

/// Returns the URL of the OpenAPI v3 document. It must be the path that is proxied to this server.
async fn v3(webhooks: &Client, target: &Target, route: &Route) -> Result<Option<String>, String> {
    let index = get(webhooks, target, "/openapi/v3", JSON).await?;
    let path = format!("apis/{}/{}", route.group, route.version);
    let url = index["paths"][&path]["serverRelativeURL"].as_str().unwrap_or_default();
    let rest = url.strip_prefix(&format!("/openapi/v3/{path}"));
    let is_there = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('?'));
    Ok(is_there.then(|| url.to_owned()))
}

/// Fetches the group version's part of the OpenAPI v2 document.
async fn v2(
    webhooks: &Client,
    target: &Target,
    route: &Route,
    old: Option<&Excerpt>,
) -> Result<Option<Excerpt>, String> {
    let known = old.map(|old| old.theirs.as_str()).unwrap_or_default();
    let response = client::get(webhooks, target, "/openapi/v2", JSON, known, limits::OPENAPI_TIMEOUT).await?;
    if response.code == StatusCode::NOT_MODIFIED {
        return Ok(old.cloned());
    }
    let theirs = response.headers.get(ETAG).and_then(|tag| tag.to_str().ok()).unwrap_or_default().to_owned();
    let (body, prefix) = (client::document(response)?, format!("/apis/{}/{}/", route.group, route.version));
    let taken = tokio::task::spawn_blocking(move || {
        let document = parse_untrusted(&body).map_err(|error| error.to_string())?;
        let text = openapi::excerpt(&document, &prefix).to_string();
        let tag = hex::encode(Sha256::digest(&text));
        Ok(Some(Excerpt { theirs, tag, text: text.into() }))
    });
    taken.await.map_err(|error| error.to_string())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_and_aggregated_discovery_agree() {
        let plain = json!({"kind": "APIResourceList", "resources": [
            {"name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["get", "list"], "shortNames": ["th"]},
            {"name": "things/status", "singularName": "", "namespaced": true, "kind": "Thing", "verbs": ["get"]},
            {"name": "lost/status", "kind": "Lost", "verbs": ["get"]},
            {"name": "../../../api/v1/secrets", "kind": "Secret", "verbs": ["list"]},
            {"name": "..", "kind": "Dots", "verbs": 3},
        ]});
        let kind = json!({"group": "", "version": "", "kind": "Thing"});
        let thing = json!({"resource": "things", "responseKind": kind, "scope": "Namespaced", "singularResource": "thing",
            "verbs": ["get", "list"], "shortNames": ["th"],
            "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["get"]}]});
        assert_eq!(of_list(&plain), std::slice::from_ref(&thing));
        let version = |name: &str, resources: Value| json!({"version": name, "resources": resources});
        let group = |name: &str, versions: Value| json!({"metadata": {"name": name}, "versions": versions});
        let aggregated = json!({"kind": "APIGroupDiscoveryList", "items": [
            group("y", json!([version("v1", json!([{"resource": "others"}]))])),
            group("x", json!([version("v2", json!([])), version("v1", json!([thing, {"resource": 7}]))])),
        ]});
        assert_eq!(of_groups(&aggregated, "x", "v1"), [thing]);
        assert!(of_groups(&aggregated, "z", "v1").is_empty() && of_groups(&json!({"items": 1}), "x", "v1").is_empty());
    }
}
