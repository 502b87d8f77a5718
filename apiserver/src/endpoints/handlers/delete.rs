//! DELETE of one object and of a collection.

use std::sync::Arc;

use http::StatusCode;
use pintle_api::codec::{self, FieldValidation};
use pintle_api::kinds;
use pintle_api::meta::Meta;
use pintle_api::status::Status;
use pintle_api::strategy::returns_deleted;
use serde_json::Value;

use super::resource::{ResourcePath, form, options, value_response};
use super::{Handler, body};
use crate::admission::node_restriction;
use crate::auth::audit;
use crate::endpoints::call::Call;
use crate::protocol::negotiate;
use crate::registry::{DeleteOptions, Deleted, ListOptions, Page};
use crate::types::Response;

pub(super) async fn one(handler: &Arc<Handler>, call: &Call, resource_path: &ResourcePath) -> Result<Response, Status> {
    let (form, options) = (form(call, &resource_path.kind)?, options(call)?);
    let how = delete_options(call, resource_path).await?;
    let registry = &handler.ctx.registry;
    let deleted =
        registry.delete(&resource_path.kind, &resource_path.namespace, &resource_path.name, &how, &options).await?;
    let mut response = match &deleted {
        Deleted::Gone(object) if !returns_deleted(&resource_path.kind) => {
            let tree = object.tree();
            let status = Status::success(
                resource_path.kind.group(),
                resource_path.kind.resource(),
                &resource_path.name,
                Meta::of(&tree).uid(),
            );
            value_response(call, &resource_path.kind, StatusCode::OK, &status.to_value())?
        }
        _ => {
            let body = form.object(deleted.object());
            negotiate::bytes_response(StatusCode::OK, form.accepted.format.media_type(), body)
        }
    };
    if resource_path.kind.is("batch", "Job") && how.propagation.is_none() {
        let warning = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to \
                       remove them or set propagationPolicy=Orphan to suppress this warning";
        negotiate::add_warnings(&mut response, [warning.to_owned()].iter());
    }
    Ok(response)
}

pub(super) async fn collection(
    handler: &Arc<Handler>,
    call: &Call,
    resource_path: &ResourcePath,
) -> Result<Response, Status> {
    let (form, options) = (form(call, &resource_path.kind)?, options(call)?);
    let list = ListOptions::of_query(&resource_path.kind, &resource_path.namespace, &call.query, false)?;
    let how = delete_options(call, resource_path).await?;
    node_restriction::check_collection_delete(&call.user, &resource_path.kind)?;

    let reserve = |values| handler.throttle.decoded.reserve_seated(&call.user, values);
    let (revision, objects) =
        handler.ctx.registry.delete_collection_within(&resource_path.kind, &list, &how, &options, reserve).await?;
    let body = form.list(&Page { revision, objects, ..Page::default() });
    Ok(negotiate::bytes_response(StatusCode::OK, form.accepted.format.media_type(), body))
}

/// The options of a delete: a body of kind DeleteOptions, else the query.
async fn delete_options(call: &Call, resource_path: &ResourcePath) -> Result<DeleteOptions, Status> {
    let bytes = body::read(call).await?;
    if bytes.is_empty() {
        return DeleteOptions::parse(&call.query, None);
    }
    let kind = kinds::by_gvk(resource_path.kind.group(), resource_path.kind.version(), "DeleteOptions")
        .ok_or_else(Status::no_such_path)?;
    let content_type = negotiate::content_type(call.headers());
    let decoded = codec::decode(kind, Some(&content_type), &bytes, FieldValidation::Ignore)?;
    let object: Value = decoded.object;
    audit::requested(&object);
    DeleteOptions::parse(&call.query, Some(&object))
}
