//! The scale subresource: `autoscaling/v1 Scale` as a view of any kind that has replicas.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::StatusCode;
use pintle_api::codec::{self, FieldValidation};
use pintle_api::kinds::{self, Kind};
use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::strategy::{scale_of, set_scale};
use pintle_api::tree;
use serde_json::{Value, json};

use super::resource::{ResourcePath, options, patch_body, value_response};
use super::{Handler, body};
use crate::cpu_queue;
use crate::endpoints::call::Call;
use crate::registry::{Changed, Old, Patch, PatchKind, Target, Writer, at_once};
use crate::types::Response;

pub(super) async fn serve(handler: &Arc<Handler>, call: Call, resource_path: ResourcePath) -> Result<Response, Status> {
    let scale_kind = kinds::by_gvk("autoscaling", "v1", "Scale").ok_or_else(Status::no_such_path)?;
    let registry = &handler.ctx.registry;
    let target = Target {
        kind: &resource_path.kind,
        namespace: &resource_path.namespace,
        name: &resource_path.name,
        subresource: "scale",
    };
    let object = match call.info.verb.as_str() {
        "get" => {
            let version = call.query.text("resourceVersion");
            let object =
                registry.get_at(&resource_path.kind, &resource_path.namespace, &resource_path.name, version).await?;
            check_replicas(&resource_path.kind, &object.tree())?;
            object
        }
        "update" => {
            let options = options(&call)?;
            let (scale, _) = body::object(&call, scale_kind).await?;
            let mut change = at_once(|old| set_replicas(&resource_path.kind, old, &scale));
            registry.modify(target, &mut change, &options, crate::limits::UPDATE_RETRIES).await?.object
        }
        _ => {
            let options = options(&call)?;
            let patch = patch_body(&call).await?;
            let writer = Writer::new(registry, target, &options);
            let mut change = |old: Old| -> BoxFuture<'static, Result<Changed, Status>> {
                let (patch, writer) = (patch.clone(), writer.clone());
                let (user, bytes) = (options.user.clone(), old.object.size() + patch.bytes);
                Box::pin(async move {
                    let run = || {
                        let (patch, writer, old) = (patch.clone(), writer.clone(), old.clone());
                        cpu_queue::run_patch(&user, bytes, move || patched(scale_kind, &writer, &old, &patch))
                    };
                    writer.converting(run).await
                })
            };
            registry.modify(target, &mut change, &options, crate::limits::PATCH_RETRIES).await?.object
        }
    };
    value_response(&call, scale_kind, StatusCode::OK, &scale_of(&resource_path.kind, &object.tree()))
}

/// Applies a patch for the Scale to the parent object.
fn patched(scale_kind: &Arc<Kind>, writer: &Writer, old: &Old, patch: &Patch) -> Result<Changed, Status> {
    let kind = writer.kind();
    if patch.kind == PatchKind::Apply {
        codec::conform(scale_kind, Value::clone(&patch.body), FieldValidation::Strict)?;
        return writer.apply(Some(old), &configuration(kind, &old.tree, &patch.body), patch.force);
    }
    let patched = patch.kind.apply(scale_kind, scale_of(kind, &old.tree), &patch.body)?;
    let decoded = codec::conform(scale_kind, patched, FieldValidation::Ignore)?;
    set_replicas(kind, &old.tree, &decoded.object).map(Changed::from)
}

/// Fails if a custom resource lacks the `specReplicasPath` field that its CRD names.
fn check_replicas(kind: &Kind, object: &Value) -> Result<(), Status> {
    match kind.rules().and_then(|rules| rules.scale()) {
        Some(paths) if tree::int(object, &paths.wanted).is_none() => {
            let field = paths.wanted.replace('/', ".");
            Err(Status::internal(format!("the spec replicas field {field:?} does not exist")))
        }
        _ => Ok(()),
    }
}

/// Translates an applied Scale into an apply configuration for the parent object.
fn configuration(kind: &Kind, old: &Value, scale: &Value) -> Value {
    let meta = Meta::of(old);
    let mut object = json!({
        "apiVersion": kind.api_version(),
        "kind": kind.kind(),
        "metadata": {"name": meta.name(), "namespace": meta.namespace()},
    });
    if tree::int(scale, "/spec/replicas").is_some() {
        set_scale(kind, &mut object, scale);
    }
    object
}

fn set_replicas(kind: &Kind, old: &Value, scale: &Value) -> Result<Value, Status> {
    let replicas = tree::int(scale, "/spec/replicas").unwrap_or(0);
    if replicas < 0 {
        let path = Path::new("spec").child("replicas");
        let error = FieldError::invalid(&path, replicas, "must be greater than or equal to 0");
        return Err(Status::invalid("autoscaling", "Scale", Meta::of(old).name(), &[error]));
    }
    let uid = Meta::of(scale).uid();
    if !uid.is_empty() && uid != Meta::of(old).uid() {
        let (group, resource, name) = (kind.group(), kind.resource(), Meta::of(old).name());
        return Err(Status::precondition_failed(group, resource, name, "UID", uid, Meta::of(old).uid()));
    }
    let mut object = old.clone();
    MetaMut::of(&mut object).clear("resourceVersion");
    set_scale(kind, &mut object, scale);
    Ok(object)
}
