//! The default APF FlowSchemas and priority levels, and the `Dangling` condition of FlowSchemas.

use pintle_api::flow_control;
use pintle_api::meta::{Meta, format_time};
use pintle_api::status::Reason;
use pintle_api::tree;
use serde_json::{Map, Value, json};

use super::reconcile::{Done, ensure_with, ignore, kind_of};
use crate::context::Ctx;
use crate::endpoints::flow_control::fairness::{LEVELS, SCHEMAS};
use crate::registry::{WriteOptions, now};
use crate::storage::lister::{GroupResource, items, name_of};

/// Ensures that the default objects exist.
pub(super) async fn objects(ctx: &Ctx, options: &WriteOptions) -> Done {
    let mut result: Done = Ok(());
    for (res, all) in [(LEVELS, flow_control::levels()), (SCHEMAS, flow_control::schemas())] {
        for object in all {
            result = result.and(ensure(ctx, res, object, options).await);
        }
    }
    result
}

/// Creates the object, and resets its spec unless a user has modified it or turned off `autoupdate-spec`. Mandatory
/// objects are always reset.
async fn ensure(ctx: &Ctx, res: GroupResource, object: Value, options: &WriteOptions) -> Done {
    let wanted = object.clone();
    let change = move |stored: &Value| {
        let ours = match Meta::of(stored).annotation(flow_control::AUTOUPDATE) {
            _ if flow_control::is_mandatory(name_of(stored)) => true,
            Some("true") => true,
            Some("false") => false,
            _ => stored.pointer("/metadata/generation").and_then(Value::as_i64) == Some(1),
        };
        // Administrators own the values of the exempt level.
        let theirs = name_of(stored) == flow_control::EXEMPT && stored.pointer("/spec/exempt").is_some();
        if !ours || theirs || tree::same(stored.get("spec"), wanted.get("spec")) {
            return None;
        }
        let mut changed = stored.clone();
        changed["spec"] = wanted["spec"].clone();
        Some(changed)
    };
    ensure_with(ctx, res, object, change, options).await
}

/// Sets the `Dangling` condition of every FlowSchema. `seen` holds the cache versions of both kinds at the last pass.
pub(super) async fn conditions(ctx: &Ctx, term: u64, seen: &mut Option<[u64; 2]>) -> Done {
    let (schemas, levels) = (kind_of(SCHEMAS)?, kind_of(LEVELS)?);
    let version = [schemas, levels].map(|kind| ctx.cache.version(kind));
    if *seen == Some(version) {
        return Ok(());
    }
    for schema in ctx.cache.list(schemas, "") {
        let schema = schema.tree();
        let level = tree::text(&schema, "/spec/priorityLevelConfiguration/name");
        let wanted = dangling(level, ctx.cache.get(levels, "", level).is_some());
        let same = |condition: &Value| wanted.iter().all(|(key, value)| condition.get(*key) == Some(value));
        if items(&schema, "/status/conditions").any(same) {
            continue;
        }
        let set_condition = |stored: &Value| {
            let mut condition: Map<_, _> =
                wanted.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
            condition.insert("lastTransitionTime".into(), format_time(now()).into());
            let others = items(stored, "/status/conditions").filter(|condition| condition["type"] != "Dangling");
            let conditions: Vec<Value> = others.cloned().chain([condition.into()]).collect();
            let mut changed = stored.clone();
            changed["status"] = json!({ "conditions": conditions });
            Ok(changed)
        };
        let options = WriteOptions::fenced(term);
        let written = ctx.registry.update_with(schemas, "", name_of(&schema), "status", set_condition, &options).await;
        ignore(written.map(|_| ()), Reason::NotFound)?;
    }
    *seen = Some(version);
    Ok(())
}

/// Returns the fields of a FlowSchema's `Dangling` condition.
fn dangling(level: &str, exists: bool) -> [(&'static str, Value); 4] {
    let about = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, text) = match exists {
        true => ("False", "Found", format!("{about} and it exists")),
        false => ("True", "NotFound", format!("{about} but there is no such object")),
    };
    [("type", "Dangling".into()), ("status", status.into()), ("reason", reason.into()), ("message", text.into())]
}
