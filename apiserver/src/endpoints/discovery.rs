//! API discovery, legacy and aggregated, and the OpenAPI documents.
//!
//! Every document is derived from the served kinds and from cached data of aggregated API servers, so serving one calls
//! no other server. A document keeps its ETag until these inputs change, and the ETag of an OpenAPI document is known
//! without building it. Aggregated discovery responds in exactly the requested version (W1).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use pintle_api::discovery::{Aggregated, Groups};
use pintle_api::kinds::Kinds;
use pintle_api::openapi::Document;
use pintle_api::status::Status;
use pintle_api::{codec, discovery, openapi};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregation::catalog::Catalog;
use crate::context::Ctx;
use crate::endpoints::call::Call;
use crate::endpoints::resource_metrics;
use crate::protocol::compress;
use crate::protocol::negotiate::{self, Accepted, Format, JSON, PROTOBUF};
use crate::registry::crd::documents;
use crate::types::{Body, Response};

/// Cache of the aggregated discovery documents built so far, with their ETags.
#[derive(Default)]
pub struct Documents {
    aggregated: Mutex<Aggregates>,
    custom: Arc<documents::Documents>,
}

/// The documents built from one set of kinds and aggregated APIs.
#[derive(Default)]
struct Aggregates {
    kinds: Arc<Kinds>,
    others: Catalog,
    made: BTreeMap<(bool, &'static str), (String, Bytes)>,
}

pub fn owns(path: &str) -> bool {
    let first = path.trim_start_matches('/').split('/').next().unwrap_or("");
    matches!(first, "" | "api" | "apis" | "openapi")
}

impl Documents {
    /// # Errors
    /// 404 for groups and versions that are not served, 406 if the client accepts no form of the document.
    pub(crate) async fn serve(&self, ctx: &Ctx, path: &str, call: &Call) -> Result<Response, Status> {
        // The client may have just created a CRD through another server.
        ctx.registry.newest_kinds().await?;
        let served = ctx.registry.served();
        let (kinds, others) = (&served.kinds, ctx.aggregation.catalog(&ctx.cache));
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        match parts.as_slice() {
            [] => {
                Ok(negotiate::json_response(StatusCode::OK, &json!({ "paths": root_paths(&groups(kinds, &others)) })))
            }
            ["openapi", "v3"] => {
                let mut index = openapi::v3_index();
                if let Some(paths) = index["paths"].as_object_mut() {
                    paths.extend(served.v3_entries());
                    others.change_v3(paths);
                }
                let body = codec::encode_json(&index);
                let tag = hex::encode_upper(Sha256::digest(&body));
                Ok(tagged(call, JSON, &tag, body))
            }
            ["openapi", "v3", "api", version] => openapi_v3(call, "", version).await,
            ["openapi", "v3", "apis", group, version] => match served.v3_tag(group, version) {
                Some(tag) => {
                    self.custom.retain(&served);
                    let parts = served.parts(&ctx.cache, |kind| (kind.group(), kind.version()) == (*group, *version));
                    let (documents, expected) = (Arc::clone(&self.custom), tag.clone());
                    let (group, version) = ((*group).to_owned(), (*version).to_owned());
                    send(call, JSON, &expected, move || Some(documents.v3(&group, &version, tag, &parts))).await
                }
                None => openapi_v3(call, group, version).await,
            },
            ["openapi", "v2"] => {
                let tags: Vec<String> =
                    served.tag("").into_iter().chain(others.v2().map(|excerpt| excerpt.tag.clone())).collect();
                if tags.is_empty() {
                    self.custom.forget_v2();
                    return openapi_v2(call, None).await;
                }
                let tag = hex::encode_upper(Sha256::digest(tags.join(" ")));
                let more = More {
                    documents: Arc::clone(&self.custom),
                    tag,
                    parts: served.parts(&ctx.cache, |_| true),
                    others,
                };
                openapi_v2(call, Some(more)).await
            }
            ["openapi", ..] => Err(Status::no_such_path()),
            _ => self.discovery(kinds, &others, &parts, call),
        }
    }

    fn discovery(&self, kinds: &Arc<Kinds>, others: &Catalog, parts: &[&str], call: &Call) -> Result<Response, Status> {
        if let (["api"] | ["apis"], Some(form)) = (parts, aggregated(call.headers())) {
            let (tag, body) = self.aggregated(kinds, others, parts == ["api"], form);
            return Ok(tagged(call, form.media_type(), &tag, body));
        }
        let value = match parts {
            ["api"] => discovery::api_versions(&host(call)),
            ["apis"] => discovery::api_group_list(&groups(kinds, others)),
            ["apis", group] => discovery::api_group(&groups(kinds, others), group).ok_or_else(Status::no_such_path)?,
            ["api", version] => discovery::api_resource_list(kinds, "", version).ok_or_else(Status::no_such_path)?,
            ["apis", resource_metrics::GROUP, resource_metrics::VERSION] => resource_metrics::resource_list(),
            ["apis", group, version] => {
                discovery::api_resource_list(kinds, group, version).ok_or_else(Status::no_such_path)?
            }
            _ => return Err(Status::no_such_path()),
        };
        let accepted = Accepted::of(call.headers(), call.query.flag("pretty"))?;
        Ok(plain(accepted, &value))
    }

    fn aggregated(&self, kinds: &Arc<Kinds>, others: &Catalog, core: bool, form: Aggregated) -> (String, Bytes) {
        let mut aggregates = self.aggregated.lock();
        if !(Arc::ptr_eq(&aggregates.kinds, kinds) && aggregates.others.is(others)) {
            *aggregates = Aggregates { kinds: Arc::clone(kinds), others: others.clone(), made: BTreeMap::new() };
        }
        let entry = aggregates.made.entry((core, form.version())).or_insert_with(|| {
            let value = match core {
                true => discovery::aggregated_core(kinds, form),
                false => {
                    let is_routed =
                        others.registrations.route(resource_metrics::GROUP, resource_metrics::VERSION).is_some();
                    let describe = |group: &str, version: &str| match (group, version) {
                        (resource_metrics::GROUP, resource_metrics::VERSION) if !is_routed => {
                            resource_metrics::aggregated_version()
                        }
                        (group, version) => others.version(kinds, group, version),
                    };
                    discovery::aggregated(&groups(kinds, others), form, describe)
                }
            };
            let body = codec::encode_json(&value);
            (hex::encode_upper(Sha256::digest(&body)), body)
        });
        entry.clone()
    }
}

/// Returns all API groups, including the built-in metrics API.
fn groups<'a>(kinds: &'a Kinds, others: &'a Catalog) -> Vec<(&'a str, Vec<&'a str>)> {
    let mut groups = others.groups(kinds);
    match groups.iter_mut().find(|(group, _)| *group == resource_metrics::GROUP) {
        Some((_, versions)) if versions.contains(&resource_metrics::VERSION) => (),
        Some((_, versions)) => versions.push(resource_metrics::VERSION),
        None => groups.push((resource_metrics::GROUP, vec![resource_metrics::VERSION])),
    }
    groups
}

/// Returns the address by which the client reached this server, from the request's authority or `Host` header.
fn host(call: &Call) -> String {
    let authority = call.parts.uri.authority().map(ToString::to_string);
    let header = || call.headers().get(http::header::HOST).and_then(|value| value.to_str().ok()).map(str::to_owned);
    authority.or_else(header).unwrap_or_default()
}

fn plain(accepted: Accepted, value: &Value) -> Response {
    match accepted.format {
        Format::Protobuf => match codec::encode_any_protobuf(value) {
            Some(body) => negotiate::bytes_response(StatusCode::OK, PROTOBUF, body),
            None => negotiate::json_response(StatusCode::OK, value),
        },
        Format::Yaml => negotiate::bytes_response(StatusCode::OK, negotiate::YAML, codec::encode_yaml(value)),
        Format::Json => negotiate::json_response(StatusCode::OK, value),
    }
}

/// Returns the aggregated discovery version that the client prefers to legacy discovery, exactly as it names it (W1).
fn aggregated(headers: &HeaderMap) -> Option<Aggregated> {
    let mut wishes = negotiate::clauses(headers).into_iter().filter_map(|clause| match clause.param("as") {
        "APIGroupDiscoveryList" if clause.param("g") == discovery::AGGREGATED_GROUP => {
            Aggregated::parse(clause.param("v")).map(Some)
        }
        "" if clause.format().is_some() => Some(None),
        _ => None,
    });
    wishes.next().flatten()
}

async fn openapi_v3(call: &Call, group: &str, version: &str) -> Result<Response, Status> {
    let tag = openapi::v3_hash(group, version).ok_or_else(Status::no_such_path)?;
    let (group, version) = (group.to_owned(), version.to_owned());
    send(call, JSON, &tag, move || openapi::v3(&group, &version)).await
}

/// Additions to the OpenAPI v2 document from CRDs and aggregated API servers.
struct More {
    documents: Arc<documents::Documents>,
    /// ETag over all additions.
    tag: String,
    parts: documents::Parts,
    others: Catalog,
}

async fn openapi_v2(call: &Call, more: Option<More>) -> Result<Response, Status> {
    let protobuf = negotiate::clauses(call.headers()).into_iter().find_map(|clause| match clause.media_type.as_str() {
        JSON | "*/*" | "application/*" => Some(false),
        accepted => openapi::V2_PROTOBUF_ASKED.contains(&accepted).then_some(true),
    });
    let build = move |protobuf: bool| match more {
        Some(More { documents, tag, parts, others }) => {
            let others = others.v2().filter_map(|excerpt| serde_json::from_slice(&excerpt.text).ok());
            Some(documents.v2(&tag, &parts, others)[usize::from(protobuf)].clone())
        }
        None if protobuf => Some(openapi::v2_protobuf()),
        None => Some(openapi::v2_json()),
    };
    match protobuf {
        Some(true) => send(call, openapi::V2_PROTOBUF, "", move || build(true)).await,
        Some(false) => send(call, JSON, "", move || build(false)).await,
        None => Err(Status::not_acceptable(&[JSON, openapi::V2_PROTOBUF_ASKED[0]])),
    }
}

/// Sends a document; builds it on a blocking thread unless the client has it already.
async fn send(
    call: &Call,
    media_type: &'static str,
    tag: &str,
    build: impl FnOnce() -> Option<Document> + Send + 'static,
) -> Result<Response, Status> {
    if is_same(call.headers(), tag) {
        return Ok(tagged(call, media_type, tag, Bytes::new()));
    }
    let gzip = compress::accepts_gzip(call.headers());
    let built = tokio::task::spawn_blocking(move || {
        let document = build()?;
        let body = if gzip { document.gzip.clone() } else { document.plain().into() };
        Some((document.hash, body))
    });
    let (tag, body) = built.await.map_err(Status::internal)?.ok_or_else(Status::no_such_path)?;
    let mut response = tagged(call, media_type, &tag, body);
    if gzip && response.status() == StatusCode::OK {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

fn is_same(headers: &HeaderMap, tag: &str) -> bool {
    let tags = headers.get_all(IF_NONE_MATCH).into_iter().filter_map(|value| value.to_str().ok());
    !tag.is_empty()
        && tags
            .flat_map(|text| text.split(','))
            .any(|text| text.trim().trim_start_matches("W/").trim_matches('"') == tag)
}

/// Builds a response with an ETag, or 304 if the client already has this version.
fn tagged(call: &Call, media_type: &'static str, tag: &str, body: Bytes) -> Response {
    let mut response = match is_same(call.headers(), tag) {
        true => Response::new(Body::empty()),
        false => negotiate::bytes_response(StatusCode::OK, media_type, body),
    };
    if !response.headers().contains_key(CONTENT_TYPE) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    let headers = response.headers_mut();
    if let Ok(value) = HeaderValue::from_str(&format!("\"{tag}\"")) {
        headers.insert(ETAG, value);
    }
    headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
    // A document requested by its hash is immutable: a new version has a new URL.
    let cache = match call.query.text("hash") == tag {
        true => "public, max-age=31536000, immutable",
        false => "no-cache, private",
    };
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(cache));
    response
}

fn root_paths(groups: &Groups<'_>) -> Vec<String> {
    let mut paths: Vec<String> = ["/api", "/api/v1", "/apis"].map(str::to_owned).to_vec();
    for (group, versions) in groups {
        paths.push(format!("/apis/{group}"));
        paths.extend(versions.iter().map(|version| format!("/apis/{group}/{version}")));
    }
    for path in ["/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/readyz", "/statusz", "/version"] {
        paths.push(path.to_owned());
    }
    paths.sort();
    paths
}
