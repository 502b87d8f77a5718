//! CSRF protection. A browser sends its client certificate automatically, whichever site triggers the request. Without
//! this check, any site could open a shell in a container as its visitor.

use http::header::{HOST, ORIGIN, USER_AGENT};
use http::request::Parts;
use pintle_api::status::Status;

use crate::types::PeerCerts;

/// # Errors
/// 403 for a cross-origin browser request over a connection with a client certificate.
pub(super) fn check(parts: &Parts) -> Result<(), Status> {
    if parts.extensions.get::<PeerCerts>().is_none() || !is_cross_origin(parts) {
        return Ok(());
    }
    let message = "a page of another origin may not use this browser's certificate".to_owned();
    Err(Status { message, ..Status::forbidden("", "", "", "") })
}

fn is_cross_origin(parts: &Parts) -> bool {
    let header = |name| parts.headers.get(name).map(http::HeaderValue::as_bytes);
    let Some(origin) = header(ORIGIN.as_str()) else { return false };
    // WebSocket libraries send arbitrary origins, and proxies such as `kubectl proxy` forward the origin of a page that
    // never saw this server. A page cannot forge either header without a CORS preflight, which is rejected here.
    if !header(USER_AGENT.as_str()).is_some_and(|agent| agent.starts_with(b"Mozilla/"))
        || header("x-forwarded-for").is_some()
    {
        return false;
    }
    let host = parts.uri.authority().map(|host| host.as_str().as_bytes()).or_else(|| header(HOST.as_str()));
    origin.strip_prefix(b"https://").is_none_or(|origin| Some(origin) != host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_browser_request_with_other_origin_is_cross_origin() {
        let foreign = |headers: &[(&str, &str)]| {
            let request =
                headers.iter().fold(http::Request::get("/api").header("host", "s1:6443"), |request, (name, value)| {
                    request.header(*name, *value)
                });
            is_cross_origin(&request.body(()).expect("a request").into_parts().0)
        };
        let browser = ("user-agent", "Mozilla/5.0");
        for origin in ["https://evil.example", "null", "http://s1:6443", "https://s1:6443.evil.example", "https://s1"] {
            assert!(foreign(&[browser, ("origin", origin)]), "{origin}");
        }
        assert!(!foreign(&[browser, ("origin", "https://s1:6443")]) && !foreign(&[browser]));
        assert!(!foreign(&[("origin", "http://localhost")]));
        assert!(!foreign(&[browser, ("origin", "http://localhost:8001"), ("x-forwarded-for", "127.0.0.1")]));
    }
}
