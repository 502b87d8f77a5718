//! Proxies requests to aggregated API servers. Responses pass unchanged, and proxy errors use upstream's plain-text
//! messages.

use http::StatusCode;
use http::header::{HeaderName, HeaderValue};
use http_body::Body as _;
use pintle_api::status::Status;

use super::limits;
use super::registrations::Route;
use crate::limits::BODY_BYTES;
use crate::protocol::negotiate;
use crate::subresources::connect::proxy;
use crate::types::{Request, Response, UserInfo};
use crate::webhook::Client;

const TEXT: &str = "text/plain; charset=utf-8";
const CONTENT_TYPE_OPTIONS: HeaderName = HeaderName::from_static("x-content-type-options");

/// Returns true if the request is long-running: an upgrade, or a body of large or unknown length.
pub(crate) fn is_stream(request: &Request) -> bool {
    let longest = request.body().size_hint().upper();
    proxy::is_upgrade(request.headers()) || longest.is_none_or(|bytes| bytes > BODY_BYTES as u64)
}

/// Proxies a request that has been authorized for `user`.
pub(crate) async fn serve(webhooks: &Client, route: &Route, user: &UserInfo, request: Request) -> Response {
    let target = match &route.target {
        _ if !route.is_available => return plain(StatusCode::SERVICE_UNAVAILABLE, "service unavailable"),
        Err(why) => return plain(StatusCode::INTERNAL_SERVER_ERROR, why),
        Ok(target) => target,
    };
    let connection = match webhooks.dial(user, target, limits::DIAL_TIMEOUT).await {
        Ok(connection) => connection,
        Err(why) => {
            tracing::info!(name = route.name, why, "aggregated API server cannot be reached");
            return plain(StatusCode::SERVICE_UNAVAILABLE, &format!("error trying to reach service: {why}"));
        }
    };
    let response = proxy::relay(connection, request, user, &target.authority).await;
    response.unwrap_or_else(|status| refused(&status))
}

fn refused(status: &Status) -> Response {
    let code = match StatusCode::from_u16(status.code) {
        Ok(StatusCode::BAD_GATEWAY) => StatusCode::BAD_GATEWAY,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    plain(code, &status.message)
}

fn plain(code: StatusCode, text: &str) -> Response {
    let mut response = negotiate::bytes_response(code, TEXT, format!("{text}\n"));
    response.headers_mut().insert(CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
