//! Reports each stored object that does not decode in a Warning Event, and again when that Event has expired.

use std::collections::HashMap;

use pintle_api::kinds::{self, Kind};
use pintle_api::meta::format_time;
use pintle_api::status::Status;
use pintle_base::clock::{self, Instant};
use serde_json::{Value, json};

use crate::context::Ctx;
use crate::limits;
use crate::registry::{WriteOptions, describe_unreadable, now};
use crate::storage::keys;
use crate::storage::watch_cache::UnreadableObject;

/// Runs until dropped.
pub(crate) async fn run(ctx: &Ctx) {
    let mut reported: HashMap<String, Instant> = HashMap::new();
    loop {
        reported.retain(|_, at| at.elapsed() < limits::EVENT_TTL);

        let due = ctx.cache.unreadable(|object| !reported.contains_key(&object.store_key));
        for object in due.into_iter().take(limits::UNREADABLE_REPORTS) {
            if let Err(status) = report(ctx, &object).await {
                tracing::warn!(key = object.store_key, error = %status, "cannot create the Event for an unreadable object");
                // A rejection would only repeat, and keep the other objects from their turn.
                if status.code >= 500 || status.code == 429 {
                    continue;
                }
            }
            reported.insert(object.store_key, clock::now());
        }
        clock::sleep(limits::UNREADABLE_CHECK).await;
    }
}

async fn report(ctx: &Ctx, object: &UnreadableObject) -> Result<(), Status> {
    let events = kinds::by_resource("", "v1", "events").ok_or_else(Status::no_such_path)?;
    let served = ctx.registry.kinds();
    let kind = served.all().find(|kind| keys::slot(kind) == Some(object.slot)).ok_or_else(Status::no_such_path)?;
    let namespace = if object.namespace.is_empty() { "default" } else { &object.namespace };

    // Admission rejects new objects in a terminating namespace, whose deletion this object may be blocking.
    let options = WriteOptions { admitted: true, ..WriteOptions::internal() };
    ctx.registry.create(events, namespace, event(kind, object), &options).await.map(drop)
}

fn event(kind: &Kind, object: &UnreadableObject) -> Value {
    let time = format_time(now());
    json!({
        "kind": "Event",
        "apiVersion": "v1",
        "metadata": {"generateName": "unreadable-"},
        "involvedObject": {
            "kind": kind.kind(),
            "namespace": object.namespace,
            "name": object.name,
            "apiVersion": kind.api_version(),
        },
        "reason": "Unreadable",
        "message": describe_unreadable(&object.store_key),
        "source": {"component": "apiserver"},
        "firstTimestamp": time,
        "lastTimestamp": time,
        "count": 1,
        "type": "Warning",
    })
}
