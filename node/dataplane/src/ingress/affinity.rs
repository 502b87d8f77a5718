//! Chooses between a route and its canary, and keeps a client with its pod by a cookie. No I/O.

use http::HeaderValue;
use pintle_api::ingress::settings::{Canary, CookieAffinity};
use pintle_base::rng;

use super::head::RequestHead;
use super::table::Route;

/// Returns `route` or its canary. A client whose affinity `cookie` is that of a ready pod stays with that pod.
pub fn choose<'r>(route: &'r Route, head: &RequestHead<'_>, cookie: Option<&str>) -> &'r Route {
    let Some(canary) = route.canary.as_deref() else { return route };
    let Some(rules) = &canary.ingress.settings().canary else { return route };
    let pinned = cookie.and_then(|cookie| [route, canary].into_iter().find(|one| one.backend.knows(cookie)));
    // A canary without pods would only produce errors.
    pinned.unwrap_or_else(|| if canary.backend.has_pods() && selects(rules, head) { canary } else { route })
}

fn selects(canary: &Canary, head: &RequestHead<'_>) -> bool {
    let always_or_never =
        |value: &str| [("always", true), ("never", false)].into_iter().find(|(word, _)| *word == value);
    let by_header =
        canary.header.as_ref().and_then(|name| head.header(name)).and_then(|value| match &canary.header_value {
            Some(wanted) => (wanted == value).then_some(true),
            None => Some(always_or_never(value)?.1),
        });
    let by_cookie = || Some(always_or_never(head.cookie(canary.cookie.as_ref()?)?)?.1);
    by_header.or_else(by_cookie).unwrap_or_else(|| rng::below(canary.weight_total) < canary.weight)
}

/// Builds the `Set-Cookie` header that pins a client.
pub fn set_cookie(affinity: &CookieAffinity, route: &Route, value: &str, is_tls: bool) -> Option<HeaderValue> {
    // A regular expression is no cookie path, and a semicolon would start another attribute.
    let is_usable = route.pattern().is_none() && !route.path.is_empty() && !route.path.contains(';');
    let path = affinity.path.as_deref().unwrap_or(if is_usable { &route.path } else { "/" });
    let attributes = [
        affinity.max_age.map(|seconds| format!("; Max-Age={seconds}")),
        affinity.domain.as_ref().map(|domain| format!("; Domain={domain}")),
        affinity.same_site.as_ref().map(|same_site| format!("; SameSite={same_site}")),
        (affinity.secure || is_tls).then(|| "; Secure".to_owned()),
    ];
    let attributes: String = attributes.into_iter().flatten().collect();
    let cookie = format!("{}={value}; Path={path}; HttpOnly{attributes}", affinity.name);
    HeaderValue::from_bytes(cookie.as_bytes()).ok()
}
