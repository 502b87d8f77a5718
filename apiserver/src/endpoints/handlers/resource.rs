//! Resource requests: looks up the kind, checks the verb, calls the registry and encodes the response.

use std::sync::Arc;

use futures::StreamExt;
use http::StatusCode;
use pintle_api::codec::{self, Encoding};
use pintle_api::kinds::{Kind, Kinds, Subresource};
use pintle_api::meta::CHANGED_HEADER;
use pintle_api::selector::Fields;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::table::Include;
use serde_json::Value;

use super::omitted::Omitted;
use super::window::Window;
use super::{Handler, body, connection, delete, scale};
use crate::auth::{audit, authz};
use crate::endpoints::call::Call;
use crate::endpoints::encode::Form;
use crate::endpoints::flow_control::Held;
use crate::endpoints::health::components;
use crate::endpoints::watch;
use crate::limits;
use crate::protocol::negotiate::{self, Accepted, Format};
use crate::protocol::request::Query;
use crate::registry::{self, ListOptions, Patch, PatchKind, Target, WriteOptions, Written};
use crate::types::{Body, Decision, Operation, Response, VirtualCall};

/// The kind, namespace and name that a request addresses, validated against the served kinds.
pub(super) struct ResourcePath {
    pub kind: Arc<Kind>,
    pub namespace: String,
    pub name: String,
}

pub(super) async fn serve(handler: &Arc<Handler>, call: Call) -> Result<Response, Status> {
    let info = &call.info;
    let kinds = handler.ctx.registry.kinds();
    let find = |kinds: &Kinds| kinds.by_resource(&info.api_group, &info.version, &info.resource).cloned();
    let kind = match find(&kinds) {
        Some(kind) => kind,
        // The client may have just created a CRD or APIService through another server.
        None if info.api_group.contains('.') => {
            let found = find(&*handler.ctx.registry.newest_kinds().await?);
            if let Some(route) = handler.ctx.aggregation.route(&handler.ctx.cache, info) {
                return Ok(Box::pin(handler.proxy_aggregated(&route, call)).await);
            }
            found.ok_or_else(Status::no_such_path)?
        }
        None => return Err(Status::no_such_path()),
    };
    let kind = &kind;
    let resource_path = resource_path(&call, kind)?;
    if !call.info.subresource.is_empty() {
        let sub = kind.subresource(&call.info.subresource).ok_or_else(Status::no_such_path)?;
        return Box::pin(subresource(handler, call, resource_path, sub)).await;
    }
    if !kind.allows(&call.info.verb) {
        return Err(Status::method_not_allowed());
    }
    match kind.rules() {
        Some(_) => custom(handler, call, resource_path).await,
        None => {
            let mut response = verb(handler, call, resource_path).await?;
            negotiate::add_warnings(&mut response, deprecation(kind).iter());
            Ok(response)
        }
    }
}

fn deprecation(kind: &Kind) -> Option<String> {
    match (kind.group(), kind.kind()) {
        ("", "Endpoints") => Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice".into()),
        ("", "ComponentStatus") => Some("v1 ComponentStatus is deprecated in v1.19+".into()),
        _ => None,
    }
}

/// Dispatches by verb. Each future is boxed: that of a write is many times larger than that of a read, and every
/// request would carry it.
async fn verb(handler: &Arc<Handler>, call: Call, resource_path: ResourcePath) -> Result<Response, Status> {
    match call.info.verb.as_str() {
        "create" if !resource_path.kind.is_stored() => {
            let kind = Arc::clone(&resource_path.kind);
            Box::pin(virtual_create(handler, call, resource_path, &kind)).await
        }
        "create" => Box::pin(create(handler, call, resource_path)).await,
        "get" => Box::pin(get(handler, &call, &resource_path)).await,
        "list" => Box::pin(list(handler, &call, &resource_path)).await,
        "watch" => Box::pin(watch(handler, &call, &resource_path)).await,
        "update" => Box::pin(update(handler, &call, &resource_path, "")).await,
        "patch" => Box::pin(patch(handler, &call, &resource_path, "")).await,
        "delete" => Box::pin(delete::one(handler, &call, &resource_path)).await,
        "deletecollection" => Box::pin(delete::collection(handler, &call, &resource_path)).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// Serves a custom resource. Also rejects creates while the CRD is terminating, and warns about a deprecated version.
async fn custom(handler: &Arc<Handler>, call: Call, resource_path: ResourcePath) -> Result<Response, Status> {
    let served = handler.ctx.registry.served();
    let definition = served.definition(&resource_path.kind);
    if call.info.verb == "create" && definition.is_some_and(|definition| definition.deleting) {
        let message = "create not allowed while custom resource definition is terminating".into();
        return Err(Status {
            message,
            ..Status::method_not_supported(resource_path.kind.group(), resource_path.kind.resource(), "create")
        });
    }
    let warning = definition.and_then(|one| one.version(resource_path.kind.version())?.deprecation.clone());
    let mut response = verb(handler, call, resource_path).await?;
    negotiate::add_warnings(&mut response, warning.iter());
    Ok(response)
}

/// Checks the namespace and name in the path against the kind's scope.
fn resource_path(call: &Call, kind: &Arc<Kind>) -> Result<ResourcePath, Status> {
    let info = &call.info;
    if !info.parts.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_path());
    }
    // Only paths with the prefix `watch/` get here with a subresource or with another method.
    if info.verb == "watch" && !info.subresource.is_empty() {
        return Err(Status::no_such_path());
    }
    if info.verb == "watch" && !matches!(call.parts.method, http::Method::GET | http::Method::HEAD) {
        return Err(Status::method_not_allowed());
    }

    // `/namespaces/x` is an object of a cluster-scoped kind, not something inside a namespace.
    let namespace =
        if kind.resource() == "namespaces" && kind.group().is_empty() { "" } else { info.namespace.as_str() };
    let named = matches!(info.verb.as_str(), "get" | "update" | "patch" | "delete") || !info.subresource.is_empty();
    let name = if named || info.verb == "create" { info.name.as_str() } else { "" };
    match (kind.namespaced, namespace.is_empty()) {
        (false, false) => return Err(Status::no_such_path()),
        (true, true) if named => return Err(Status::no_such_path()),
        (true, true) if info.verb == "create" && kind.is_stored() => return Err(Status::method_not_allowed()),
        // Only reads span namespaces: a client whose namespace is empty by mistake must not delete in all of them.
        (true, true) if info.verb == "deletecollection" => return Err(Status::method_not_allowed()),
        _ => (),
    }
    if named && name.is_empty() {
        return Err(Status::method_not_allowed());
    }
    // Bindings and reviews are only ever posted, so no path names one.
    if named && !kind.is_stored() && !kind.allows("get") {
        return Err(Status::no_such_path());
    }
    if info.verb == "create" && info.subresource.is_empty() && !name.is_empty() && kind.is_stored() {
        return Err(Status::method_not_allowed());
    }
    Ok(ResourcePath { kind: Arc::clone(kind), namespace: namespace.to_owned(), name: name.to_owned() })
}

/// Negotiates the response format from `Accept` and the query.
pub(super) fn form(call: &Call, kind: &Arc<Kind>) -> Result<Form, Status> {
    let pretty = call.query.flag("pretty");
    let accepted = match kind.rules() {
        Some(_) => Accepted::of_custom(call.headers(), pretty)?,
        None => Accepted::of(call.headers(), pretty)?,
    };
    let include = call.query.text("includeObject");
    let include = Include::parse(include).ok_or_else(|| {
        let path = Path::new("includeObject");
        let error = FieldError::invalid(&path, include, "must be 'Metadata', 'Object', 'None', or empty");
        Status::invalid("meta.k8s.io", "TableOptions", "", &[error])
    })?;
    Ok(Form { kind: Arc::clone(kind), accepted, include, now: registry::now() })
}

pub(super) fn options(call: &Call) -> Result<WriteOptions, Status> {
    let kind = match call.info.verb.as_str() {
        "update" => "UpdateOptions",
        "patch" => "PatchOptions",
        "delete" | "deletecollection" => "DeleteOptions",
        _ => "CreateOptions",
    };
    WriteOptions::of_request(call.user.clone(), kind, &call.query, call.headers())
}

pub(super) fn written(form: &Form, written: &Written, warnings: &[String]) -> Response {
    let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = negotiate::bytes_response(code, form.accepted.format.media_type(), form.object(&written.object));
    negotiate::add_warnings(&mut response, warnings.iter().chain(&written.warnings));
    response
}

pub(super) fn value_response(
    call: &Call,
    kind: &Arc<Kind>,
    code: StatusCode,
    value: &Value,
) -> Result<Response, Status> {
    let form = form(call, kind)?;
    Ok(negotiate::bytes_response(code, form.accepted.format.media_type(), form.value(value)))
}

async fn create(handler: &Arc<Handler>, call: Call, resource_path: ResourcePath) -> Result<Response, Status> {
    let (form, options) = (form(&call, &resource_path.kind)?, options(&call)?);
    let (object, warnings) = body::object(&call, &resource_path.kind).await?;
    let result = handler.ctx.registry.create(&resource_path.kind, &resource_path.namespace, object, &options).await?;
    Ok(written(&form, &result, &warnings))
}

async fn get(handler: &Arc<Handler>, call: &Call, resource_path: &ResourcePath) -> Result<Response, Status> {
    let form = form(call, &resource_path.kind)?;
    let version = call.query.text("resourceVersion");
    let object = match resource_path.kind.is_stored() {
        true => {
            handler
                .ctx
                .registry
                .get_at(&resource_path.kind, &resource_path.namespace, &resource_path.name, version)
                .await?
        }
        false => components::get(&handler.ctx, &resource_path.name).await?,
    };

    // A node's access depends on the Secret's content, and the read may have waited for a version that the cache lacked.
    if call.info.resource == "secrets"
        && authz::node::node_name(&call.user).is_some()
        && let Decision::Deny { reason } = handler.ctx.hooks().authz.authorize(&call.user, &call.info)
    {
        return Err(authz::forbidden(&call.user, &authz::action_of(&call.info), &reason));
    }
    Ok(negotiate::bytes_response(StatusCode::OK, form.accepted.format.media_type(), form.object(&object)))
}

/// Returns the options of a list or watch. If the request was authorized for one name, it is restricted to that name.
fn selection(call: &Call, resource_path: &ResourcePath, watching: bool) -> Result<ListOptions, Status> {
    let mut list = ListOptions::of_query(&resource_path.kind, &resource_path.namespace, &call.query, watching)?;
    let name = call.info.name.as_str();
    if !name.is_empty() {
        if list.fields.is_everything() {
            list.fields = Fields::named(name);
        } else if list.fields.exact("metadata.name") != Some(name) {
            return Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"));
        }
    }
    Ok(list)
}

async fn list(handler: &Arc<Handler>, call: &Call, resource_path: &ResourcePath) -> Result<Response, Status> {
    let form = form(call, &resource_path.kind)?;
    let mut options = selection(call, resource_path, false)?;
    let window = Window::take(&call.query, &mut options)?;
    let omitted = Omitted::of(&handler.ctx.cache, call, &resource_path.kind, &options, true);
    let mut page = match resource_path.kind.is_stored() {
        true => handler.ctx.registry.list(&resource_path.kind, &options).await?,
        // ComponentStatus is the only listable kind that is computed on request.
        false => components::list(&handler.ctx, &options).await?,
    };
    if let Some(omitted) = omitted {
        omitted.check()?;
    }
    if let Some(window) = window {
        window.cut(&mut page);
    }
    // Refuse a large list before it is encoded, not after. The response itself is charged once its size is known.
    let bytes: usize = page.objects.iter().map(|object| object.size()).sum();
    let held = if form.lists_in_pieces() { Held::Objects(bytes) } else { Held::Encoded(bytes) };
    let _encoding =
        (bytes >= limits::LONG_LIST_BYTES).then(|| handler.throttle.charge_read(&call.user, held)).transpose()?;
    let mut response = super::list::serve(form, page).await?;
    negotiate::add_warnings(&mut response, &handler.ctx.registry.unreadable_warnings(&resource_path.kind, &options));
    if let Some(changed) = handler.ctx.cache.changed_at(&resource_path.kind) {
        response.headers_mut().insert(CHANGED_HEADER, changed.into());
    }
    Ok(response)
}

async fn watch(handler: &Arc<Handler>, call: &Call, resource_path: &ResourcePath) -> Result<Response, Status> {
    let mut form = form(call, &resource_path.kind)?;
    if form.accepted.format == Format::Yaml {
        form.accepted.format = Format::Json;
    }
    let list = selection(call, resource_path, true)?;
    let options = watch::WatchOptions::of_query(&call.query, &list)?;
    let ctx = &handler.ctx;
    let stop = handler.stop.clone();
    let media_type = http::HeaderValue::from_static(form.stream_media_type());
    let is_list = options.send_initial.unwrap_or(list.version()? == 0);
    let is_json = form.accepted.format == Format::Json;
    let omitted = Omitted::of(&ctx.cache, call, &resource_path.kind, &list, is_list);
    let mut session =
        watch::Session::open(&ctx.registry, &ctx.cache, &resource_path.kind, list, options, form, stop).await?;
    if handler.throttle.meters_streams(&call.user) {
        session.charge_snapshot(|bytes| handler.throttle.charge_read(&call.user, Held::Objects(bytes)))?;
    }

    let body = match omitted.map_or(Ok(None), Omitted::check)? {
        Some(event) if is_json => Body::from_stream(futures::stream::iter([Ok(event)]).chain(session.into_stream())),
        _ => Body::from_stream(session.into_stream()),
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(http::header::CONTENT_TYPE, media_type);
    response.headers_mut().insert(http::header::CACHE_CONTROL, http::HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

async fn update(
    handler: &Arc<Handler>,
    call: &Call,
    resource_path: &ResourcePath,
    sub: &str,
) -> Result<Response, Status> {
    let (form, options) = (form(call, &resource_path.kind)?, options(call)?);
    let (object, warnings) = body::object(call, &resource_path.kind).await?;
    let registry = &handler.ctx.registry;
    let result = registry
        .update(&resource_path.kind, &resource_path.namespace, &resource_path.name, sub, object, &options)
        .await?;
    Ok(written(&form, &result, &warnings))
}

async fn patch(
    handler: &Arc<Handler>,
    call: &Call,
    resource_path: &ResourcePath,
    sub: &str,
) -> Result<Response, Status> {
    let (form, options) = (form(call, &resource_path.kind)?, options(call)?);
    let (patch, validation) = (patch_body(call).await?, body::validation(&call.query)?);
    if patch.kind == PatchKind::Strategic && resource_path.kind.rules().is_some() {
        return Err(Status::unsupported_media_type(&PatchKind::WITHOUT_TABLES));
    }
    let target = Target {
        kind: &resource_path.kind,
        namespace: &resource_path.namespace,
        name: &resource_path.name,
        subresource: sub,
    };
    let result = handler.ctx.registry.patch(target, patch, validation, &options).await?;
    Ok(written(&form, &result, &[]))
}

/// Parses the patch in the request body. The content type gives the patch type.
pub(super) async fn patch_body(call: &Call) -> Result<Patch, Status> {
    let kind = PatchKind::of_media_type(&negotiate::content_type(call.headers()))?;
    check_apply_options(kind, &call.query)?;
    let bytes = body::read(call).await?;
    let encoding = if kind == PatchKind::Apply { Encoding::Yaml } else { Encoding::Json };
    let (body, mut notes) = codec::parse_noting(encoding, &bytes)?;
    if kind == PatchKind::Json {
        notes.iter_mut().for_each(|note| note.insert_str(0, "json patch "));
    }
    let body = Arc::new(body);
    audit::patched(&body);
    Ok(Patch { kind, body, notes: notes.into(), bytes: bytes.len(), force: call.query.flag("force") })
}

fn check_apply_options(kind: PatchKind, query: &Query) -> Result<(), Status> {
    let error = match (kind == PatchKind::Apply, query.text("fieldManager").is_empty(), query.get("force").is_some()) {
        (true, true, _) => FieldError::required(&Path::new("fieldManager"), "is required for apply patch"),
        (false, _, true) => FieldError::forbidden(&Path::new("force"), "may not be specified for non-apply patch"),
        _ => return Ok(()),
    };
    Err(Status::invalid("meta.k8s.io", "PatchOptions", "", &[error]))
}

async fn subresource(
    handler: &Arc<Handler>,
    call: Call,
    resource_path: ResourcePath,
    sub: &'static Subresource,
) -> Result<Response, Status> {
    let verb = call.info.verb.clone();
    let streamed = matches!(sub.name, "log" | "exec" | "attach" | "portforward" | "proxy");
    // OPTIONS maps to no verb, but the proxy passes it to the backend like any other request.
    let is_options = sub.name == "proxy" && call.parts.method == http::Method::OPTIONS;
    if !sub.allows(&verb) && !is_options {
        return Err(Status::method_not_allowed());
    }
    match (sub.name, verb.as_str()) {
        _ if streamed => {
            connection::admit(handler, &call, &resource_path.kind, sub).await?;
            Ok(handler.ctx.hooks().streams.connect(resource_path.kind, call.into_request()).await)
        }
        ("scale", _) => scale::serve(handler, call, resource_path).await,
        ("status" | "finalize" | "approval" | "ephemeralcontainers" | "resize", "get") => {
            get(handler, &call, &resource_path).await
        }
        ("status" | "finalize" | "approval" | "ephemeralcontainers" | "resize", "update") => {
            update(handler, &call, &resource_path, sub.name).await
        }
        ("status" | "finalize" | "approval" | "ephemeralcontainers" | "resize", "patch") => {
            patch(handler, &call, &resource_path, sub.name).await
        }
        (_, "create") => {
            let body_kind = resource_path.kind.body_of(sub).ok_or_else(Status::no_such_path)?;
            virtual_create(handler, call, resource_path, &body_kind).await
        }
        _ => Err(Status::method_not_allowed()),
    }
}

/// Handles a POST to a virtual resource, which returns an object without storing it.
async fn virtual_create(
    handler: &Arc<Handler>,
    call: Call,
    resource_path: ResourcePath,
    body_kind: &Arc<Kind>,
) -> Result<Response, Status> {
    let options = options(&call)?;
    Accepted::without_table(call.headers(), false)?;
    let (object, mut warnings) = body::object(&call, body_kind).await?;
    let registry = &handler.ctx.registry;
    let (object, said) =
        registry.admit_call(Operation::Create, &resource_path.kind, &call.info, &options, object).await?;
    warnings.extend(said);
    let virtual_call = VirtualCall {
        kind: Arc::clone(&resource_path.kind),
        user: call.user.clone(),
        info: call.info.clone(),
        dry_run: options.dry_run,
        body: object,
        fence: options.fence,
    };
    let (code, value) = handler.ctx.hooks().virtuals.create(virtual_call).await?;
    let mut response = value_response(&call, body_kind, code, &value)?;
    negotiate::add_warnings(&mut response, &warnings);
    Ok(response)
}
