//! `componentstatuses`, computed on request. The API is deprecated but still used.
//!
//! The scheduler and the controller manager are healthy while their Lease is held, and a store member while it is
//! alive.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pintle_api::selector::Fields;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_proto::etcdserverpb::RangeRequest;
use serde_json::{Value, json};

use crate::context::Ctx;
use crate::registry::{ListOptions, Page};
use crate::storage::keys;
use crate::storage::lister::GroupResource;
use crate::storage::transaction::status_of;
use crate::storage::watch_cache::Object;
use crate::subresources::node_session::directory::{SERVERS, SERVERS_END};

const LEASES: GroupResource = GroupResource("coordination.k8s.io", "leases");
/// A kind that, like ComponentStatus, is selectable only by metadata.
const NAMESPACES: GroupResource = GroupResource("", "namespaces");

/// Lists the components that `wanted` selects.
pub(crate) async fn list(ctx: &Ctx, wanted: &ListOptions) -> Result<Page, Status> {
    let revision = ctx.cache.revision();
    let mut parts = vec![
        component("controller-manager", led(ctx, "kube-controller-manager")),
        component("scheduler", led(ctx, "kube-scheduler")),
    ];
    parts.extend(members(ctx).await?);
    parts.sort_by(|left, right| left["metadata"]["name"].as_str().cmp(&right["metadata"]["name"].as_str()));
    let slot = NAMESPACES.kind().and_then(|kind| keys::slot(kind)).ok_or_else(Status::no_such_path)?;
    let object = |part: Value| {
        let name = part["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        Object::from_tree(slot, &name, revision, part).map(Arc::new).map_err(Status::internal)
    };
    let mut objects = parts.into_iter().map(object).collect::<Result<Vec<_>, _>>()?;
    objects.retain(|object| wanted.matches(object));
    Ok(Page { revision, objects, ..Page::default() })
}

/// Returns one component by name.
pub(crate) async fn get(ctx: &Ctx, name: &str) -> Result<Arc<Object>, Status> {
    let wanted = ListOptions { fields: Fields::named(name), ..ListOptions::default() };
    let found = list(ctx, &wanted).await?.objects.into_iter().next();
    found.ok_or_else(|| Status::not_found("", "componentstatuses", name))
}

fn component(name: &str, health: Result<&str, String>) -> Value {
    let condition = match health {
        Ok(message) => json!({ "type": "Healthy", "status": "True", "message": message }),
        Err(error) => json!({ "type": "Healthy", "status": "False", "error": error }),
    };
    json!({ "kind": "ComponentStatus", "apiVersion": "v1", "metadata": { "name": name }, "conditions": [condition] })
}

/// Whether the Lease of this name is held now.
fn led(ctx: &Ctx, lease: &str) -> Result<&'static str, String> {
    let found = LEASES.kind().and_then(|kind| ctx.cache.get(kind, "kube-system", lease));
    let lease = found.ok_or("nobody has taken its lease yet")?.tree();
    let renewed = lease.pointer("/spec/renewTime").and_then(Value::as_str).and_then(|at| at.parse::<Timestamp>().ok());
    let seconds = lease.pointer("/spec/leaseDurationSeconds").and_then(Value::as_u64).unwrap_or_default();
    let now = Timestamp::try_from(clock::wall()).unwrap_or_default();
    let age = renewed.map(|at| Duration::try_from(now.duration_since(at)).unwrap_or_default());
    match age {
        Some(age) if age <= Duration::from_secs(seconds) => Ok("ok"),
        _ => Err("its lease has run out".to_owned()),
    }
}

/// The members of the store, which are the servers: `etcd-0` and so on, by their ids.
async fn members(ctx: &Ctx) -> Result<Vec<Value>, Status> {
    let live = RangeRequest {
        key: SERVERS.into(),
        range_end: SERVERS_END.into(),
        serializable: true,
        keys_only: true,
        ..RangeRequest::default()
    };
    let live = ctx.store.range(live).await.map_err(|error| status_of(&error))?;
    let lives =
        |id: u64| live.kvs.iter().any(|kv| kv.key.strip_prefix(SERVERS.as_bytes()) == Some(id.to_string().as_bytes()));
    let mut peers = (ctx.config.peers)();
    peers.sort_by_key(|peer| peer.id);
    let member = |(at, peer): (usize, &crate::types::PeerServer)| {
        let health = if lives(peer.id) { Ok("ok") } else { Err(format!("server {:?} sends no heartbeat", peer.name)) };
        component(&format!("etcd-{at}"), health)
    };
    Ok(peers.iter().enumerate().map(member).collect())
}
