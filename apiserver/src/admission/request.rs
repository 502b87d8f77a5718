//! Builds the `request` of an AdmissionReview, which webhooks and CEL expressions see.

use std::sync::Arc;

use pintle_api::kinds::Kind;
use serde_json::{Map, Value, json};

use crate::registry::Propagation;
use crate::storage::lister::name_of;
use crate::types::{Operation, Review};

pub(super) fn operation(review: &Review<'_>) -> &'static str {
    match review.operation {
        Operation::Create => "CREATE",
        Operation::Update => "UPDATE",
        Operation::Delete => "DELETE",
        Operation::Connect => "CONNECT",
    }
}

pub(super) fn is_namespace(review: &Review<'_>) -> bool {
    review.kind.is("", "Namespace")
}

/// Returns the request's namespace. For a Namespace object, that is its own name.
pub(super) fn namespace<'a>(review: &'a Review<'_>) -> &'a str {
    match is_namespace(review) {
        true if review.name.is_empty() => name_of(&review.object),
        true => review.name,
        false => review.namespace,
    }
}

/// Returns the kind of the request body, which may differ for a subresource.
pub(super) fn body_of(kind: &Arc<Kind>, subresource: &str) -> Arc<Kind> {
    let body = kind.subresource(subresource).and_then(|subresource| kind.body_of(subresource));
    body.unwrap_or_else(|| Arc::clone(kind))
}

/// The request of an AdmissionReview without its uid and its objects, as it is sent and as expressions see it.
pub(super) fn about(review: &Review<'_>, kind: &Arc<Kind>) -> Value {
    let kind_of = |kind: &Kind| json!({"group": kind.group(), "version": kind.version(), "kind": kind.kind()});
    let resource = |kind: &Kind| json!({"group": kind.group(), "version": kind.version(), "resource": kind.resource()});
    let mut about = Map::new();
    let mut add = |key: &str, value: Value| {
        if value != "" {
            about.insert(key.to_owned(), value);
        }
    };
    add("kind", kind_of(&body_of(kind, review.subresource)));
    add("resource", resource(kind));
    add("subResource", review.subresource.into());
    add("requestKind", kind_of(&body_of(review.kind, review.subresource)));
    add("requestResource", resource(review.kind));
    add("requestSubResource", review.subresource.into());
    add("name", review.name.into());
    add("namespace", namespace(review).into());
    add("operation", operation(review).into());
    add("userInfo", user(review));
    add("dryRun", review.dry_run.into());
    add("options", options(review));
    Value::Object(about)
}

fn user(review: &Review<'_>) -> Value {
    let mut user = json!({"username": review.user.name});
    if !review.user.uid.is_empty() {
        user["uid"] = json!(review.user.uid);
    }
    if !review.user.groups.is_empty() {
        user["groups"] = json!(review.user.groups);
    }
    if !review.user.extra.is_empty() {
        user["extra"] = json!(review.user.extra);
    }
    user
}

/// The options of the request. Connections have none.
fn options(review: &Review<'_>) -> Value {
    let kind = match review.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if review.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    let Some(deletion) = review.deletion else {
        if !review.field_manager.is_empty() && review.operation != Operation::Delete {
            options["fieldManager"] = review.field_manager.into();
        }
        return options;
    };
    if let Some(grace) = deletion.grace {
        options["gracePeriodSeconds"] = grace.into();
    }
    if let Some(propagation) = deletion.propagation {
        options["propagationPolicy"] = match propagation {
            Propagation::Orphan => "Orphan",
            Propagation::Background => "Background",
            Propagation::Foreground => "Foreground",
        }
        .into();
    }
    for (key, value) in [("uid", &deletion.uid), ("resourceVersion", &deletion.resource_version)] {
        if let Some(value) = value {
            options["preconditions"][key] = json!(value);
        }
    }
    options
}
