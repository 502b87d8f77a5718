//! Applies HTTPRoute filters (header modifiers, redirects, URL rewrites) to requests and responses. No I/O.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::{StatusCode, header};
use pintle_rules::gateways::api::{self, Filter, PathChange};

use super::head::RequestHead;
use super::headers::HOPS;
use super::paths::below;

#[derive(Debug, Default)]
pub struct Changes {
    request: Headers,
    response: Headers,
    redirect: Option<api::Redirect>,
    rewrite: Option<api::Rewrite>,
}

#[derive(Debug, Default)]
struct Headers {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

/// The rewritten host and path of a request. `None` leaves that part unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    pub host: Option<HeaderValue>,
    /// Includes the query string.
    pub path: Option<String>,
}

impl Headers {
    fn take(&mut self, spec: &api::HeaderChanges) {
        // A route that could change framing headers would allow request smuggling.
        let name = |name: &String| {
            name.parse::<HeaderName>().ok().filter(|name| !HOPS.contains(name) && name != header::CONTENT_LENGTH)
        };
        let pair = |header: &api::Header| {
            let value = HeaderValue::from_bytes(header.value.as_bytes()).ok()?;
            Some((name(&header.name)?, value))
        };
        self.set.extend(spec.set.iter().filter_map(pair));
        self.add.extend(spec.add.iter().filter_map(pair));
        self.remove.extend(spec.remove.iter().filter_map(name));
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
        for name in &self.remove {
            headers.remove(name);
        }
    }
}

impl Changes {
    pub fn of(filters: &[Filter]) -> Self {
        let mut changes = Self::default();
        for filter in filters {
            if let Some(spec) = &filter.request_header_modifier {
                changes.request.take(spec);
            }
            if let Some(spec) = &filter.response_header_modifier {
                changes.response.take(spec);
            }
            changes.redirect = changes.redirect.or_else(|| filter.request_redirect.clone());
            changes.rewrite = changes.rewrite.or_else(|| filter.url_rewrite.clone());
        }
        changes
    }

    pub fn change_request(&self, headers: &mut HeaderMap) {
        self.request.apply(headers);
    }

    pub fn change_response(&self, headers: &mut HeaderMap) {
        self.response.apply(headers);
    }

    /// Applies the URL rewrite to a request for `path` that matched `prefix`.
    pub fn target(&self, head: &RequestHead<'_>, path: &str, prefix: &str) -> Target {
        let Some(rewrite) = &self.rewrite else { return Target::default() };
        let host = rewrite.hostname.as_deref().and_then(|host| host.parse().ok());
        let path = rewrite.path.as_ref().map(|change| with_query(&changed(change, path, prefix), head.query));
        Target { host, path }
    }

    /// Returns the status and location of the redirect, if there is one. `port` is the listener's port.
    pub fn redirect(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        prefix: &str,
        port: u16,
    ) -> Option<(StatusCode, String)> {
        let api::Redirect { scheme, hostname, path: change, port: to, status_code } = self.redirect.as_ref()?;
        let own = if head.is_tls { "https" } else { "http" };
        let scheme_now = scheme.as_deref().unwrap_or(own);
        let usual = if scheme_now == "https" { 443 } else { 80 };
        let port = to.unwrap_or(if scheme.is_some() { usual } else { port });
        let port = if port == usual { String::new() } else { format!(":{port}") };
        let path = change.as_ref().map_or_else(|| head.path.to_owned(), |change| changed(change, path, prefix));
        let host = hostname.as_deref().unwrap_or(head.host);
        let status = status_code.and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or(StatusCode::FOUND);
        Some((status, format!("{scheme_now}://{host}{port}{}", with_query(&path, head.query))))
    }
}

fn with_query(path: &str, query: &str) -> String {
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Applies a path modifier. `prefix` is the prefix that `path` matched.
fn changed(change: &PathChange, path: &str, prefix: &str) -> String {
    let new = match (&change.replace_full_path, &change.replace_prefix_match) {
        (Some(full), _) => full.clone(),
        (None, Some(instead)) => {
            format!("{}{}", instead.trim_end_matches('/'), below(path, prefix).unwrap_or_default())
        }
        (None, None) => path.to_owned(),
    };
    if new.starts_with('/') { new } else { format!("/{new}") }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use serde_json::{Value, json};

    use super::*;

    fn changes(filter: Value) -> Changes {
        Changes::of(&[serde_json::from_value(filter).expect("a filter")])
    }

    fn head<'r>(path: &'r str, is_tls: bool, headers: &'r HeaderMap) -> RequestHead<'r> {
        let (host, method) = ("a.org", &Method::GET);
        RequestHead { host, server_name: None, is_tls, path, query: "q=1", method, headers }
    }

    #[test]
    fn utf8_value_replaces_the_clients_header() {
        let spec = serde_json::from_value(json!({ "set": [{ "name": "team", "value": "café" }] })).expect("changes");
        let mut changes = Headers::default();
        changes.take(&spec);
        let mut headers = HeaderMap::new();
        headers.insert("team", HeaderValue::from_static("other"));

        changes.apply(&mut headers);

        assert_eq!(headers["team"].as_bytes(), "café".as_bytes());
    }

    #[test]
    fn redirects_name_a_port_only_if_it_is_unusual() {
        let headers = HeaderMap::new();
        for (redirect, is_tls, port, expected) in [
            (json!({ "hostname": "b.org" }), false, 80, "http://b.org/x?q=1"),
            (json!({}), false, 8080, "http://a.org:8080/x?q=1"),
            (json!({ "port": 80 }), false, 8080, "http://a.org/x?q=1"),
            (json!({ "scheme": "https" }), false, 8080, "https://a.org/x?q=1"),
            (json!({ "scheme": "https", "port": 8443 }), false, 80, "https://a.org:8443/x?q=1"),
            (json!({}), true, 443, "https://a.org/x?q=1"),
            (json!({ "scheme": "http" }), true, 443, "http://a.org/x?q=1"),
        ] {
            let changes = changes(json!({ "type": "RequestRedirect", "requestRedirect": redirect }));
            let found = changes.redirect(&head("/x", is_tls, &headers), "/x", "", port);
            assert_eq!(found, Some((StatusCode::FOUND, expected.to_owned())), "{redirect}");
        }
    }

    #[test]
    fn paths_are_rewritten_behind_their_prefix() {
        let headers = HeaderMap::new();
        for (change, path, prefix, expected) in [
            (json!({ "replacePrefixMatch": "/one" }), "/prefix/one/two", "/prefix/one", "/one/two?q=1"),
            (json!({ "replacePrefixMatch": "/" }), "/strip/three", "/strip", "/three?q=1"),
            (json!({ "replacePrefixMatch": "/" }), "/strip", "/strip", "/?q=1"),
            (json!({ "replacePrefixMatch": "/a/" }), "/x", "", "/a/x?q=1"),
            (json!({ "replaceFullPath": "/full" }), "/x/y", "/x", "/full?q=1"),
        ] {
            let changes =
                changes(json!({ "type": "URLRewrite", "urlRewrite": { "path": change, "hostname": "b.org" } }));
            let target = changes.target(&head(path, false, &headers), path, prefix);
            assert_eq!(
                target,
                Target { host: Some(HeaderValue::from_static("b.org")), path: Some(expected.to_owned()) }
            );
        }
    }

    #[test]
    fn headers_are_set_added_and_removed() {
        let spec = json!({ "set": [{ "name": "X-Set", "value": "1" }], "add": [{ "name": "X-Add", "value": "2" }],
            "remove": ["X-Remove", "not a name"] });
        let changes = changes(json!({ "type": "RequestHeaderModifier", "requestHeaderModifier": spec }));
        let mut headers = HeaderMap::new();
        for name in ["x-set", "x-add", "x-remove"] {
            headers.insert(name, HeaderValue::from_static("0"));
        }
        changes.change_request(&mut headers);
        let all = |name: &str| headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect::<Vec<_>>();
        assert_eq!([all("x-set"), all("x-add"), all("x-remove")], [vec!["1"], vec!["0", "2"], vec![]]);
        let before = headers.clone();
        changes.change_response(&mut headers);
        assert_eq!(headers, before);
    }

    #[test]
    fn a_route_cannot_change_how_a_message_is_framed() {
        let set = ["Transfer-Encoding", "Connection", "Content-Length", "X-Fine"]
            .map(|name| serde_json::json!({ "name": name, "value": "1" }));
        let (mut changes, mut headers) = (Headers::default(), HeaderMap::new());
        changes.take(&serde_json::from_value(serde_json::json!({ "set": set, "add": set })).expect("changes"));
        changes.apply(&mut headers);
        assert_eq!(headers.keys().collect::<Vec<_>>(), ["x-fine"]);
    }
}
