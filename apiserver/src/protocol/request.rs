//! Resolves method, path and query into a [`RequestInfo`], like upstream's `RequestInfoFactory`.
//!
//! This runs before authentication, and authorization and the handlers use the same result. No segment of a resolved
//! path is empty (except for one trailing slash), is `.` or `..`, or contains `/` or NUL. Only the part after the
//! `proxy` subresource keeps its escapes, for the backend.

use std::borrow::Cow;
use std::time::Duration;

use http::{Method, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use pintle_api::codec::parse_duration;
use pintle_api::kinds::Kinds;
use pintle_api::selector::Fields;
use pintle_api::status::Status;

use crate::limits;
use crate::types::RequestInfo;

/// Query parameters, decoded, in order. Lookups take the first of a name, as upstream does.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(raw: Option<&str>) -> Self {
        let Some(raw) = raw else { return Self::default() };
        let pairs = raw.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (form_decode(name), form_decode(value))
        });
        Self(pairs.collect())
    }

    /// Names and values, in their order.
    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.0
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value, or an empty string if the parameter is absent.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or("")
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// As upstream, present and neither `false` nor `0` is true. `f` is false too, as it is in releases.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !matches!(value, "false" | "0" | "False" | "FALSE" | "f" | "F"))
    }

    /// Returns the `timeout` parameter; `None` if it is absent or not positive.
    ///
    /// # Errors
    /// 400 if it is not a duration.
    pub fn timeout(&self) -> Result<Option<Duration>, Status> {
        let text = self.text("timeout");
        if text.is_empty() {
            return Ok(None);
        }
        let nanos = parse_duration(text)
            .map_err(|error| Status::bad_request(format!("invalid timeout specified in the request URL - {error}")))?;
        Ok(u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos))
    }

    /// # Errors
    /// 400 if the value is not a whole number.
    pub fn number(&self, name: &str) -> Result<Option<i64>, Status> {
        match self.text(name) {
            "" => Ok(None),
            text => text.parse().map(Some).map_err(|_| {
                Status::bad_request(format!(
                    "strconv.ParseInt: parsing {}: invalid syntax",
                    crate::protocol::negotiate::quoted(text)
                ))
            }),
        }
    }
}

fn form_decode(text: &str) -> String {
    let plus = text.replace('+', " ");
    let bytes = percent_decode(&plus).unwrap_or_else(|| plus.as_bytes().to_vec());
    String::from_utf8_lossy(&bytes).into_owned()
}

/// `None` on a malformed escape.
fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let high = (bytes.next()? as char).to_digit(16)?;
        let low = (bytes.next()? as char).to_digit(16)?;
        out.push(u8::try_from(high * 16 + low).ok()?);
    }
    Some(out)
}

/// Decodes a path into its segments.
///
/// # Errors
/// 400 for what cannot be a path (bad escapes, NUL, not UTF-8, an escaped slash), 404 for dot segments.
fn segments(path: &str) -> Result<Vec<String>, Status> {
    let mut out = Vec::new();
    let trimmed = path.strip_prefix('/').unwrap_or(path);
    let trimmed = trimmed.strip_suffix('/').unwrap_or(trimmed);
    if trimmed.is_empty() {
        return Ok(out);
    }
    for raw in trimmed.split('/') {
        let text: Cow<'_, str> = if raw.contains('%') {
            let bytes = percent_decode(raw).ok_or_else(|| Status::bad_request("invalid URL escape in the path"))?;
            String::from_utf8(bytes).map_err(|_| Status::bad_request("the path is not valid UTF-8"))?.into()
        } else {
            raw.into()
        };
        if text.contains('/') || text.chars().any(char::is_control) {
            return Err(Status::bad_request("the path contains a character that is not allowed"));
        }
        if matches!(&*text, "." | ".." | "") {
            return Err(Status::no_such_path());
        }
        out.push(text.into_owned());
    }
    Ok(out)
}

/// Returns the offset in `path` at which the `proxy` subresource ends, if it is a proxy path. The rest belongs to the
/// backend.
fn proxied(path: &str) -> Option<usize> {
    let mut segments = path.split('/').skip(1).map(|raw| percent_decode_str(raw).decode_utf8_lossy());
    if segments.next()? != "api" || segments.next()? != "v1" {
        return None;
    }
    let own_segments = match &*segments.next()? {
        "nodes" => 5,
        "namespaces" if matches!(segments.nth(1).as_deref(), Some("pods" | "services")) => 7,
        _ => return None,
    };
    if segments.nth(1)? != "proxy" {
        return None;
    }
    Some(path.match_indices('/').nth(own_segments).map_or(path.len(), |(offset, _)| offset))
}

/// The path without empty and dot segments, however those are written; a slash at the end stays.
pub(crate) fn clean(path: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment.to_ascii_lowercase().replace("%2e", ".").as_str() {
            "" | "." => (),
            ".." => {
                kept.pop();
            }
            _ => kept.push(segment),
        }
    }
    let end = if path.ends_with('/') && !kept.is_empty() { "/" } else { "" };
    format!("/{}{end}", kept.join("/"))
}

/// Returns a resolved path as a URL has it, in two parts: this server's own, and what follows the `proxy` subresource.
pub(crate) fn escaped_path(info: &RequestInfo) -> (String, &str) {
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'%')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'[')
        .add(b'\\')
        .add(b']')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');

    let end = if info.subresource == "proxy" { proxied(&info.path) } else { None };
    let (own, backend) = info.path.split_at(end.unwrap_or(info.path.len()));
    (utf8_percent_encode(own, ESCAPED).to_string(), backend)
}

/// Replaces the path of `uri` with the resolved one. Mounts, peers and aggregated API servers route by the URI, and must
/// not find another reading in the client's spelling.
///
/// # Errors
/// 400 if the URI gets too long.
pub(crate) fn canonicalize(uri: &mut Uri, info: &RequestInfo) -> Result<(), Status> {
    if uri.path() == info.path {
        return Ok(());
    }
    let invalid = || Status::bad_request("the URL is not valid");
    let (own, backend) = escaped_path(info);
    // A mount's relative links depend on the trailing slash.
    let slash = if uri.path().ends_with('/') && !info.path.ends_with('/') { "/" } else { "" };
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{own}{backend}{slash}{query}").parse().map_err(|_| invalid())?);
    *uri = Uri::from_parts(parts).map_err(|_| invalid())?;
    Ok(())
}

/// Resolves what `method` on `path` asks for.
///
/// # Errors
/// See [`segments`]; 400 for a path longer than [`limits::URI_BYTES`].
pub fn resolve(kinds: &Kinds, method: &Method, path: &str, query: &Query) -> Result<RequestInfo, Status> {
    if path.len() > limits::URI_BYTES {
        return Err(Status::bad_request("the path is too long"));
    }
    let (own, rest) = path.split_at(proxied(path).unwrap_or(path.len()));
    let parts = segments(own)?;
    let backend = if rest.is_empty() { String::new() } else { clean(rest) };
    let mut info = RequestInfo {
        verb: method.as_str().to_ascii_lowercase(),
        path: format!("/{}{backend}", parts.join("/")),
        ..RequestInfo::default()
    };
    let decoded = percent_decode_str(&backend).decode_utf8_lossy();
    info.parts = decoded.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect();
    let mut rest = parts.as_slice();
    let group_parts = match rest.first().map(String::as_str) {
        Some("api") if rest.len() >= 3 => 1,
        Some("apis") if rest.len() >= 4 => 2,
        _ => return Ok(info),
    };
    info.is_resource = true;
    info.api_prefix = rest[0].clone();
    if group_parts == 2 {
        info.api_group = rest[1].clone();
    }
    info.version = rest[group_parts].clone();
    rest = &rest[group_parts + 1..];

    info.verb = verb(method).to_owned();
    let mut legacy_watch = false;
    if rest.len() > 1 && rest[0] == "watch" {
        legacy_watch = true;
        rest = &rest[1..];
    }
    if rest[0] == "namespaces" && rest.len() > 1 {
        info.namespace = rest[1].clone();
        if rest.len() > 2 && !matches!(rest[2].as_str(), "status" | "finalize") {
            rest = &rest[2..];
            // This would be authorized within one namespace, but address all Namespaces.
            if info.api_group.is_empty() && rest[0] == "namespaces" {
                return Err(Status::no_such_path());
            }
        }
    }
    info.resource = rest[0].clone();
    info.name = rest.get(1).cloned().unwrap_or_default();
    info.subresource = rest.get(2).cloned().unwrap_or_default();
    info.parts.extend(rest.get(3..).unwrap_or_default().iter().cloned());
    collection_verb(kinds, &mut info, query, legacy_watch);
    Ok(info)
}

fn verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        "GET" | "HEAD" => "get",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    }
}

/// Adjusts the verb of a request for a collection. A list or watch with a `metadata.name` field selector gets that
/// name.
fn collection_verb(kinds: &Kinds, info: &mut RequestInfo, query: &Query, legacy_watch: bool) {
    // An aggregated API server reads the path like this too: whatever the method, and without selectors.
    if legacy_watch {
        info.verb = "watch".to_owned();
        return;
    }
    // Unlike for `Query::flag`, `f` is true: an aggregated API server would serve a watch that was authorized as a list.
    let is_true = |value: &str| value != "0" && !value.eq_ignore_ascii_case("false");
    if info.name.is_empty() {
        match info.verb.as_str() {
            "get" if query.get("watch").is_some_and(is_true) => info.verb = "watch".to_owned(),
            "get" => info.verb = "list".to_owned(),
            "delete" => info.verb = "deletecollection".to_owned(),
            _ => (),
        }
        info.field_selector = query.text("fieldSelector").to_owned();
        info.label_selector = query.text("labelSelector").to_owned();
        if matches!(info.verb.as_str(), "list" | "watch")
            && let Some(name) = selected_name(kinds, info)
        {
            info.name = name;
        }
    }
}

/// Returns the name that the field selector requires. It uses the same parser as the list, so that authorization and
/// selection agree. As upstream, a deletecollection never gets a name.
fn selected_name(kinds: &Kinds, info: &RequestInfo) -> Option<String> {
    let name = match kinds.by_resource(&info.api_group, &info.version, &info.resource) {
        Some(kind) => Fields::parse(kind, &info.field_selector).ok()?.exact("metadata.name")?.to_owned(),
        None => unambiguous_name(&info.field_selector)?.to_owned(),
    };
    let is_segment = !matches!(name.as_str(), "" | "." | "..") && !name.contains(['/', '%']);
    is_segment.then_some(name)
}

/// Returns the name in a field selector that an aggregated API server will parse, if it has only one reading.
fn unambiguous_name(selector: &str) -> Option<&str> {
    // A backslash escapes a comma. Go drops a parameter with a semicolon or a bad escape, and would list everything.
    if selector.contains(['\\', ';', '%']) {
        return None;
    }
    let mut values = selector.split(',').filter_map(|term| term.strip_prefix("metadata.name="));
    let value = values.next()?;
    values.next().is_none().then_some(value.strip_prefix('=').unwrap_or(value))
}

/// Returns true if a path, as the client spelled it, resolves to a probe endpoint.
pub(crate) fn resolves_to_probe(path: &str) -> bool {
    segments(path).is_ok_and(|parts| probe(&parts.join("/")).is_some())
}

/// Returns the probe endpoint that `path` belongs to, if any.
pub fn probe(path: &str) -> Option<&'static str> {
    let first = path.trim_start_matches('/').split('/').next().unwrap_or("");
    ["/healthz", "/livez", "/readyz"].into_iter().find(|probe| &probe[1..] == first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(request: &str, want: &str) {
        let (method, uri) = request.split_once(' ').expect("method and uri");
        let (path, query) = uri.split_once('?').map_or((uri, None), |(p, q)| (p, Some(q)));
        let method = Method::from_bytes(method.as_bytes()).expect("method");
        let got = match resolve(Kinds::built_in(), &method, path, &Query::parse(query)) {
            Err(status) => status.code.to_string(),
            Ok(info) if !info.is_resource => format!("{} {}", info.verb, info.path),
            Ok(i) => {
                let mut text = format!("{} g={} v={} r={}", i.verb, i.api_group, i.version, i.resource);
                for (tag, value) in [("ns", &i.namespace), ("n", &i.name), ("sub", &i.subresource)] {
                    if !value.is_empty() {
                        text += &format!(" {tag}={value}");
                    }
                }
                text + &if i.parts.is_empty() { String::new() } else { format!(" +{}", i.parts.join("/")) }
            }
        };
        assert_eq!(got, want, "{request}");
    }

    #[test]
    fn resource_paths_resolve_like_upstream() {
        check("GET /api/v1/pods", "list g= v=v1 r=pods");
        check("GET /api/v1/pods/", "list g= v=v1 r=pods");
        check("GET /api/v1/pods?watch=true", "watch g= v=v1 r=pods");
        check("DELETE /api/v1/watch/nodes/n", "watch g= v=v1 r=nodes n=n");
        check("GET /api/v1/watch/pods", "watch g= v=v1 r=pods");
        check("GET /api/v1/namespaces/a/pods/p", "get g= v=v1 r=pods ns=a n=p");
        check("GET /api/v1/namespaces/a", "get g= v=v1 r=namespaces ns=a n=a");
        check("PUT /api/v1/namespaces/a/finalize", "update g= v=v1 r=namespaces ns=a n=a sub=finalize");
        check(
            "PATCH /apis/apps/v1/namespaces/a/deployments/d/scale",
            "patch g=apps v=v1 r=deployments ns=a n=d sub=scale",
        );
        check("DELETE /api/v1/namespaces/a/pods", "deletecollection g= v=v1 r=pods ns=a");
        check("GET /api/v1/pods?fieldSelector=metadata.name%3Dx", "list g= v=v1 r=pods n=x");
        check("GET /api/v1/watch/namespaces/a/pods/p", "watch g= v=v1 r=pods ns=a n=p");
        check("GET /api/v1/nodes/n/proxy/metrics/x", "get g= v=v1 r=nodes n=n sub=proxy +metrics/x");
        check(
            "PUT /api/v1/namespaces/a/pods/https:p:443/proxy/x//%2e./y%2fz/",
            "update g= v=v1 r=pods ns=a n=https:p:443 sub=proxy +y/z",
        );
        check("GET /api/v1/namespaces/proxy/services/s/proxy", "get g= v=v1 r=services ns=proxy n=s sub=proxy");
        check("GET /api/v1", "get /api/v1");
        check("GET /healthz/", "get /healthz");
        check("GET /api/v1/nodes/n/%70roxy/x/../%61dmin", "get g= v=v1 r=nodes n=n sub=proxy +admin");
    }

    #[test]
    fn field_selector_sets_name_only_if_it_selects_one_object() {
        check("GET /api/v1/secrets?watch=1&fieldSelector=metadata.name%3D%3Dx,type%3Dy", "watch g= v=v1 r=secrets n=x");
        for selector in [
            "type!%3Dy%5C,metadata.name%3Dx", // one term, about the type
            "metadata.name!%3Dx",
            "metadata.name%3D",
            "metadata.name%3D..",
            "metadata.name%3Dx,spec.none%3Dy",
        ] {
            check(&format!("GET /api/v1/secrets?fieldSelector={selector}"), "list g= v=v1 r=secrets");
        }
        check("DELETE /api/v1/secrets?fieldSelector=metadata.name%3Dx", "deletecollection g= v=v1 r=secrets");
    }

    #[test]
    fn malicious_paths_are_rejected() {
        check("GET /api/v1/namespaces/a/pods/..", "404");
        check("GET /api/v1/namespaces/a/pods/%2e%2e", "404");
        check("GET /api/v1//pods", "404");
        check("GET /api/v1/namespaces/a%2fb/pods", "400");
        check("GET /api/v1/pods/%00", "400");
        check("GET /api/v1/pods/%zz", "400");
        check("GET /api/v1/pods/%ff", "400");
        check("GET /api/v1/namespaces/../pods/p/proxy/x", "404");
        check("GET /api/v1/namespaces/a/secrets/s/proxy/..", "404");
        check("GET /apis/v1/nodes/n/proxy/..", "404");
    }

    #[test]
    fn namespaces_are_not_served_as_namespaced_resource() {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            for rest in ["namespaces", "namespaces/a", "namespaces/b", "%6eamespaces/b", "namespaces/b/finalize"] {
                check(&format!("{method} /api/v1/namespaces/a/{rest}"), "404");
                check(&format!("{method} /api/v1/watch/namespaces/a/{rest}"), "404");
            }
        }
        check("GET /api/v1/namespaces/namespaces", "get g= v=v1 r=namespaces ns=namespaces n=namespaces");
        check("GET /apis/x.io/v1/namespaces/a/namespaces/b", "get g=x.io v=v1 r=namespaces ns=a n=b");
    }

    #[test]
    fn queries_are_decoded() {
        let query = Query::parse(Some("a=1&b=x+y%3Dz&watch&c=%zz&a=2"));
        assert_eq!(
            (query.text("a"), query.text("b"), query.flag("watch"), query.text("c")),
            ("1", "x y=z", true, "%zz")
        );
        assert!(!Query::parse(Some("watch=0")).flag("watch"));
        assert!(Query::parse(Some("limit=x")).number("limit").is_err());
        let timeout = |text| Query::parse(Some(text)).timeout().map_err(|status| status.message);
        assert_eq!(timeout("timeout=1m30s"), Ok(Some(Duration::from_secs(90))));
        assert_eq!((timeout(""), timeout("timeout=0s"), timeout("timeout=-3s")), (Ok(None), Ok(None), Ok(None)));
        let why = r#"invalid timeout specified in the request URL - time: invalid duration "soon""#;
        assert_eq!(timeout("timeout=soon"), Err(why.to_owned()));
    }

    #[test]
    fn canonical_uri_resolves_to_same_request() {
        let resolved =
            |uri: &Uri| resolve(Kinds::built_in(), &Method::GET, uri.path(), &Query::default()).expect("valid");
        for (given, want) in [
            ("https://api/%75i/?a=%62", "https://api/ui/?a=%62"),
            ("/ui/%2561%3f", "/ui/%2561%3F"),
            ("/api/v1/nodes/n%3A1/%70roxy", "/api/v1/nodes/n:1/proxy"),
            ("/api/v1/nodes/n/%2570roxy/%2561", "/api/v1/nodes/n/%2570roxy/%2561"),
            ("/api/v1/namespaces/a/pods/p/proxy/x/..//y%2fz/", "/api/v1/namespaces/a/pods/p/proxy/y%2fz/"),
        ] {
            let mut uri = Uri::from_static(given);
            let info = resolved(&uri);
            canonicalize(&mut uri, &info).expect("valid");
            assert_eq!(uri.to_string(), want);
            assert_eq!(resolved(&uri), info);
        }
    }

    #[test]
    fn field_selector_sets_name_for_aggregated_api() {
        for (selector, name) in [
            ("metadata.name=x", " n=x"),
            ("spec.colour=red,metadata.name==x", " n=x"),
            ("metadata.name!=x", ""),
            ("metadata.name=x,metadata.name=a", ""),
            ("a!=b%5C,metadata.name=x", ""),
            ("metadata.name=x,a!=;", ""),
            ("metadata.name=x,a!=%zz", ""),
        ] {
            let want = format!("list g=x.io v=v1 r=things{name}");
            check(&format!("GET /apis/x.io/v1/things?fieldSelector={selector}"), &want);
        }
    }

    #[test]
    fn probes_are_recognized_by_resolved_path() {
        for (path, want) in [("/%72eadyz", true), ("/livez/ping/", true), ("/readyz/../api", false), ("/", false)] {
            assert_eq!(resolves_to_probe(path), want, "{path}");
        }
    }
}
