//! What a proxy must change in the headers that it passes on (RFC 9110, section 7.6). No I/O.
//!
//! Invariant: forwarding headers state what this node or a trusted proxy observed, whatever the client sent.

use std::net::IpAddr;

use http::Request;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Hop-by-hop headers.
pub const HOPS: [HeaderName; 8] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    HeaderName::from_static("http2-settings"),
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
    header::PROXY_AUTHORIZATION,
];

/// Besides `X-Forwarded-*`, the headers that applications trust because a proxy sets them.
const SET_BY_PROXIES: [&str; 3] = ["forwarded", "x-real-ip", "x-scheme"];

/// How a client reached this node, or the trusted proxy before it.
pub struct Arrival<'a> {
    pub client: IpAddr,
    /// As the client sent it.
    pub host: &'a HeaderValue,
    pub scheme: &'static str,
    pub port: u16,
}

/// Returns the requested host and port, from the URI or the `Host` header. Several `Host` headers are an error (RFC
/// 9112, section 3.2).
pub fn host_of<B>(request: &Request<B>) -> Option<HeaderValue> {
    let mut headers = request.headers().get_all(header::HOST).iter();
    match (request.uri().authority(), headers.next(), headers.next()) {
        (Some(authority), _, None) => HeaderValue::from_str(authority.as_str()).ok(),
        (None, header, None) => header.cloned(),
        _ => None,
    }
    .filter(|host| host.as_bytes().iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:[]".contains(byte)))
}

/// Returns the host in lower case, without its port.
pub fn name_of(host: &HeaderValue) -> String {
    let text = String::from_utf8_lossy(host.as_bytes());
    let name = match text.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => &text,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

pub fn port_of(host: &HeaderValue) -> Option<u16> {
    host.to_str().ok()?.rsplit_once(':')?.1.parse().ok()
}

/// Returns the protocol that the client wants to switch to. Never h2c: the requests on such a connection would pass no
/// rule and no access control.
pub fn upgrade_of(headers: &HeaderMap) -> Option<&HeaderValue> {
    let protocol = headers.get(header::UPGRADE)?;
    let is_http2 = |name: &str| ["h2", "http/2"].iter().any(|start| name.to_ascii_lowercase().starts_with(start));
    let is_wanted = listed(headers, header::CONNECTION).any(|name| name.eq_ignore_ascii_case("upgrade"));
    (is_wanted && protocol.to_str().is_ok() && !listed(headers, header::UPGRADE).any(is_http2)).then_some(protocol)
}

pub fn remove_hop_headers(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = listed(headers, header::CONNECTION).filter_map(|name| name.parse().ok()).collect();
    for name in named.iter().chain(&HOPS) {
        headers.remove(name);
    }
    // gRPC needs `TE: trailers` to pass.
    if headers.get(header::TE).is_some_and(|te| te != "trailers") {
        headers.remove(header::TE);
    }
}

/// Removes the headers whose names pass `test`, which gets them with `-` for `_`: CGI, PHP and WSGI give both spellings
/// the same variable.
pub fn remove_matching(headers: &mut HeaderMap, test: impl Fn(&str) -> bool) {
    let matches = |name: &str| if name.contains('_') { test(&name.replace('_', "-")) } else { test(name) };
    let found: Vec<HeaderName> = headers.keys().filter(|name| matches(name.as_str())).cloned().collect();
    for name in found {
        headers.remove(name);
    }
}

/// Turns the headers of a client's request into those for a pod.
pub fn prepare_request(headers: &mut HeaderMap, arrival: &Arrival<'_>) {
    remove_hop_headers(headers);
    remove_matching(headers, |name| name.starts_with("x-forwarded-") || SET_BY_PROXIES.contains(&name));
    join_cookies(headers);
    if let Ok(client) = HeaderValue::try_from(arrival.client.to_canonical().to_string()) {
        headers.insert(HeaderName::from_static("x-forwarded-for"), client.clone());
        headers.insert(HeaderName::from_static("x-real-ip"), client);
    }
    headers.insert(HeaderName::from_static("x-forwarded-host"), arrival.host.clone());
    headers.insert(HeaderName::from_static("x-forwarded-port"), arrival.port.into());
    headers.insert(HeaderName::from_static("x-forwarded-proto"), HeaderValue::from_static(arrival.scheme));
    headers.insert(header::HOST, arrival.host.clone());
}

/// Replaces all values of a header. If `value` is not valid in a header, the header is only removed.
pub fn set(headers: &mut HeaderMap, name: &'static str, value: &str) {
    // `from_str` rejects UTF-8, which a URL or a realm may have.
    match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(value) => headers.insert(HeaderName::from_static(name), value),
        Err(_) => headers.remove(name),
    };
}

/// HTTP/2 clients may send each cookie as a field of its own; HTTP/1.1 allows only one (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE);
    if cookies.iter().nth(1).is_none() {
        return;
    }
    let joined = cookies.iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b"; "[..]);
    if let Ok(joined) = HeaderValue::from_bytes(&joined) {
        headers.insert(header::COOKIE, joined);
    }
}

/// The comma-separated items of all headers with this name.
fn listed(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn a_header_is_set_to_utf8_and_removed_for_a_line_break() {
        let mut headers = HeaderMap::new();

        set(&mut headers, "x-original-uri", "/café");
        assert_eq!(headers["x-original-uri"].as_bytes(), "/café".as_bytes());

        set(&mut headers, "x-original-uri", "/a\r\nb: c");
        assert!(headers.is_empty());
    }

    #[test]
    fn hosts_are_compared_without_port_and_case() {
        for (host, name) in [
            ("A.example.com:8080", "a.example.com"),
            ("a.example.com.", "a.example.com"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(name_of(&HeaderValue::from_static(host)), name);
        }
    }

    #[test]
    fn a_request_needs_one_valid_host() {
        let host = |values: &[&'static str]| {
            let mut request = Request::new(());
            *request.headers_mut() = headers(&values.iter().map(|value| ("host", *value)).collect::<Vec<_>>());
            host_of(&request)
        };
        assert_eq!(host(&["a.org:80"]), Some(HeaderValue::from_static("a.org:80")));
        assert_eq!([host(&[]), host(&["a", "b"]), host(&["evil.org/.a.org"]), host(&["a@b"])], [const { None }; 4]);
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut all = headers(&[
            ("connection", "close, X-Own"),
            ("x-own", "1"),
            ("te", "trailers"),
            ("transfer-encoding", "chunked"),
            ("accept", "a"),
        ]);
        remove_hop_headers(&mut all);
        assert_eq!(all, headers(&[("te", "trailers"), ("accept", "a")]));
    }

    #[test]
    fn a_connection_never_becomes_h2c() {
        let upgrades =
            |connection, protocol| upgrade_of(&headers(&[("connection", connection), ("upgrade", protocol)])).is_some();
        assert!(upgrades("keep-alive, Upgrade", "websocket") && upgrades("upgrade", "SPDY/3.1"));
        assert!(!upgrades("keep-alive", "websocket"));
        assert!(!upgrades("Upgrade, HTTP2-Settings", "h2c") && !upgrades("upgrade", "websocket, H2C"));
    }

    #[test]
    fn clients_cannot_forge_forwarding_headers() {
        let forged = [
            "x-forwarded-for",
            "x_forwarded_for",
            "forwarded",
            "x-forwarded-prefix",
            "x-forwarded-scheme",
            "x_real-ip",
        ];
        let mut all = headers(&forged.map(|name| (name, "forged")));
        let host = &HeaderValue::from_static("a.org:444");
        prepare_request(&mut all, &Arrival { client: [192, 0, 2, 7].into(), host, scheme: "https", port: 443 });
        let expected = headers(&[
            ("x-forwarded-for", "192.0.2.7"),
            ("x-real-ip", "192.0.2.7"),
            ("x-forwarded-host", "a.org:444"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-proto", "https"),
            ("host", "a.org:444"),
        ]);
        assert_eq!(all, expected);
    }
}
