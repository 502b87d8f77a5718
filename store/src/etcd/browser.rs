//! CORS, origin and host checks. A browser sends requests for any page that it shows, also to a store on the user's own
//! machine.
//!
//! Always holds: a web page is served only if its origin is this member's own or one of [`StoreOptions::origins`], for
//! JSON, gRPC and websockets alike. Clients other than browsers send no `Origin`.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::options::StoreOptions;
use crate::store::Store;

/// Marks requests that came over TLS, where the certificate proves which host the client reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverTls;

const CORS: [(HeaderName, &str); 2] = [
    (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE"),
    (header::ACCESS_CONTROL_ALLOW_HEADERS, "accept, content-type, authorization"),
];

/// Adds CORS headers for allowed origins, and rejects hosts that are not in the host whitelist.
pub(super) async fn guard(State(store): State<Store>, request: Request, next: Next) -> Response {
    let options = store.options();
    if request.extensions().get::<OverTls>().is_none() && !is_allowed_host(&options.hosts, request.headers()) {
        return (StatusCode::MISDIRECTED_REQUEST, "host is not one of --host-whitelist\n").into_response();
    }
    let origin = request.headers().get(header::ORIGIN).cloned();
    let allowed = origin.filter(|origin| is_listed(&options.origins, origin));
    let preflight = request.method() == Method::OPTIONS;
    let mut response =
        if preflight && !options.origins.is_empty() { StatusCode::OK.into_response() } else { next.run(request).await };
    if let Some(origin) = allowed {
        for (name, value) in CORS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response.headers_mut().append(header::VARY, HeaderValue::from_static("origin"));
    }
    response
}

/// The rejection of a request from a foreign origin; `None` if the request is allowed.
pub(super) fn refusal<B>(options: &StoreOptions, request: &axum::http::Request<B>) -> Option<Response> {
    let origin = request.headers().get(header::ORIGIN)?;
    if is_listed(&options.origins, origin) || is_own(options, origin, request) {
        return None;
    }
    tracing::debug!(?origin, "request of a foreign web page refused");
    let text = "web pages of this origin may not use the store; --cors names those that may\n";
    Some((StatusCode::FORBIDDEN, text).into_response())
}

fn is_listed(origins: &[String], origin: &HeaderValue) -> bool {
    origins.iter().any(|allowed| allowed == "*" || allowed.as_bytes() == origin.as_bytes())
}

/// Whether the origin is the address that the request was sent to. Some websocket libraries send such an origin, too.
///
/// Without TLS that is not enough, because of DNS rebinding: an attacker's host name can be pointed at this member
/// after the page was loaded. An IP address cannot be rebound, and neither can a name that this member was configured
/// with.
fn is_own<B>(options: &StoreOptions, origin: &HeaderValue, request: &axum::http::Request<B>) -> bool {
    let header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()?.parse().ok());
    let Some(requested) = request.uri().authority().cloned().or(header) else { return false };
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://")?.1.parse::<Authority>().ok());
    page.is_some_and(|page| page == requested)
        && (request.extensions().get::<OverTls>().is_some() || is_certain(options, requested.host()))
}

fn is_certain(options: &StoreOptions, host: &str) -> bool {
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let advertised = options.client_urls.iter().filter_map(|url| url.split_once("://")?.1.parse::<Authority>().ok());
    is_address
        || host.eq_ignore_ascii_case("localhost")
        || options.hosts.iter().any(|named| named.eq_ignore_ascii_case(host))
        || advertised.into_iter().any(|own| own.host().eq_ignore_ascii_case(host))
}

/// Whether the requested host is in the whitelist. An empty list allows all. A request without a host does not come
/// from a browser.
fn is_allowed_host(hosts: &[String], headers: &HeaderMap) -> bool {
    if hosts.is_empty() || hosts.iter().any(|host| host == "*") {
        return true;
    }
    let Some(requested) = headers.get(header::HOST) else { return true };
    let requested = requested.to_str().ok().and_then(|text| text.parse::<Authority>().ok());
    requested.is_some_and(|requested| hosts.iter().any(|host| host.eq_ignore_ascii_case(requested.host())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(hosts: &[&str], requested: Option<&str>, want: bool) {
        let mut headers = HeaderMap::new();
        if let Some(requested) = requested {
            headers.insert(header::HOST, requested.parse().unwrap());
        }
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        assert_eq!(is_allowed_host(&hosts, &headers), want, "{hosts:?} {requested:?}");
    }

    #[test]
    fn only_allowed_hosts_are_served() {
        check(&[], Some("evil.example"), true);
        check(&["*"], Some("evil.example:2379"), true);
        check(&["store.example", "127.0.0.1"], Some("store.example:2379"), true);
        check(&["store.example", "127.0.0.1"], Some("STORE.example"), true);
        check(&["store.example"], Some("evil.example"), false);
        check(&["store.example"], Some("store.example.evil.example"), false);
        check(&["store.example"], Some("not a host"), false);
        check(&["store.example"], None, true);
    }

    #[track_caller]
    fn check_page(host: &str, origin: &str, served: bool) {
        let options = StoreOptions {
            origins: vec!["https://ui.example".to_owned()],
            client_urls: vec!["http://store.example:2379".to_owned()],
            ..StoreOptions::default()
        };
        let request = axum::http::Request::post("/v3/kv/put").header("host", host).header("origin", origin);
        let refusal = refusal(&options, &request.body(()).unwrap());
        assert_eq!(refusal.is_none(), served, "{origin} at {host}");
    }

    #[test]
    fn cors_allows_listed_origins_and_own_origin() {
        check_page("127.0.0.1:2379", "https://ui.example", true);
        check_page("127.0.0.1:2379", "http://ui.example", false);
        check_page("127.0.0.1:2379", "https://ui.example.evil.example", false);
        check_page("127.0.0.1:2379", "null", false);
        check_page("127.0.0.1:2379", "", false);
        check_page("127.0.0.1:2379", "http://127.0.0.1:2379", true);
        check_page("[::1]:2379", "http://[::1]:2379", true);
        check_page("localhost:2379", "http://localhost:2379", true);
        check_page("localhost:2379", "http://localhost:8080", false);
        check_page("STORE.example:2379", "http://store.example:2379", true);
        check_page("evil.example:2379", "http://evil.example:2379", false); // the name was pointed here
    }
}
