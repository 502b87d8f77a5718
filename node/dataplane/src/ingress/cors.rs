//! Cross-origin resource sharing for an Ingress. No I/O.

use http::header::{self, HeaderMap, HeaderValue};
use pintle_api::ingress::settings::Cors;

use super::head::RequestHead;
use super::headers;

/// Returns the request's origin if it is allowed.
pub fn allowed_origin(cors: &Cors, head: &RequestHead<'_>) -> Option<String> {
    head.header("origin").filter(|origin| cors.allows(origin)).map(str::to_owned)
}

/// Sets the CORS headers of a response. `origin` is the result of [`allowed_origin`].
pub fn apply(cors: &Cors, origin: Option<&str>, response: &mut HeaderMap) {
    // Without this, a cache would serve one origin's response to the next.
    response.append(header::VARY, HeaderValue::from_static("Origin"));
    let Some(origin) = origin else { return };
    // Browsers send no credentials to `*`. Repeating the origin instead would let every site act as the logged-in user.
    let origin = if cors.allows_any_origin() { "*" } else { origin };
    headers::set(response, "access-control-allow-origin", origin);
    headers::set(response, "access-control-allow-methods", &cors.methods);
    headers::set(response, "access-control-allow-headers", &cors.headers);
    headers::set(response, "access-control-max-age", &cors.max_age.to_string());
    if cors.credentials {
        headers::set(response, "access-control-allow-credentials", "true");
    }
    if let Some(exposed) = &cors.expose_headers {
        headers::set(response, "access-control-expose-headers", exposed);
    }
}
