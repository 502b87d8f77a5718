//! Internal. A fuzz target for the path matching of Ingresses: whatever a reference backend resolves to a protected path
//! must have passed the guard of that path.

mod reference;

use std::sync::{Arc, LazyLock};

use http::uri::PathAndQuery;
use pintle_api::ingress::hosts::Ownership;
use pintle_client::Key;
use serde_json::json;

use super::backends::Backends;
use super::compiled::CompiledIngress;
use super::table::Table;
use crate::endpoints::Slices;

/// The name of a target, its function, and its seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

pub const TARGETS: [Target; 1] = [("ingress-paths", paths, || SEEDS.map(|seed| seed.as_bytes().to_vec()).into())];

const SEEDS: [&str; 7] = [
    "//admin/%252e%252e/../x",
    "/admin/public/..;a/x",
    "/x/%2e%2e%2fstatus%00",
    "/v1\\internal",
    "//x/a,b/.",
    "/%00/../%2e%2e/status%3f/..",
    "/x/%2e%2e/admin/%70ublic",
];

/// Most interesting paths consist of these, so the input is also read as a sequence of them.
const TOKENS: [&str; 32] = [
    "/",
    "/",
    "/",
    "/..",
    "/..",
    "/.",
    "/x",
    "/admin",
    "/admin",
    "/public",
    "/status",
    "/v1",
    "/internal",
    "/a,b",
    "/%61dmin",
    "/%70ublic",
    "/%2e%2e",
    "/%252e%252e",
    "admin",
    "ADMIN",
    ".",
    "%2e",
    "%2f",
    "%252f",
    "\\",
    "%5c",
    ";",
    "%3b",
    "%00",
    "%3f",
    "%",
    "%32",
];

const HOST: &str = "a.example";

/// The name, path type and path of each Ingress. All lead to one application, and all but `open` have a guard.
const INGRESSES: [(&str, &str, &str); 6] = [
    ("open", "Prefix", "/"),
    ("open", "Prefix", "/admin/public"),
    ("prefix", "Prefix", "/admin"),
    ("exact", "Exact", "/status"),
    ("encoded", "Prefix", "/a%2Cb"),
    ("regex", "ImplementationSpecific", "/v[0-9]/internal(/|$)"),
];

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let served = INGRESSES.map(|(name, path_type, path)| {
        let annotations = json!({
            "nginx.ingress.kubernetes.io/allowlist-source-range": if name == "open" { "" } else { "192.0.2.1" },
            "nginx.ingress.kubernetes.io/use-regex": (name == "regex").to_string(),
        });
        let paths = json!([{ "path": path, "pathType": path_type, "backend": {} }]);
        let ingress = json!({
            "metadata": { "namespace": "fuzz", "name": name, "annotations": annotations },
            "spec": { "rules": [{ "host": HOST, "http": { "paths": paths } }] },
        });
        Arc::new(CompiledIngress::new(Arc::new(serde_json::from_value(ingress).expect("an Ingress"))))
    });
    Table::build(&served, Ownership::Strict, &mut Backends::new(|_: &Key| None, &Slices::of(&[]), ("", "")))
});

fn paths(data: &[u8]) {
    for target in [data, from_tokens(data).as_bytes()] {
        if let Ok(target) = PathAndQuery::try_from(target)
            && target.path().starts_with('/')
        {
            assert_eq!(bypass(target.path(), route), None);
        }
    }
}

fn from_tokens(data: &[u8]) -> String {
    data.iter().map(|byte| TOKENS[usize::from(*byte) % TOKENS.len()]).collect()
}

/// The Ingress that a request passes; `None` if the proxy refuses it.
fn route(path: &str) -> Option<&'static str> {
    TABLE.find(HOST, path).ok().map(|route| route.ingress.key.name.as_str())
}

/// Describes how `path` reaches a protected resource without its guard, in one server or in one behind another.
fn bypass(path: &str, route: fn(&str) -> Option<&'static str>) -> Option<String> {
    let passed = route(path)?;
    for (front_name, front) in reference::SERVERS {
        let forwarded = front(path.as_bytes());
        for (back_name, back) in reference::SERVERS {
            let resource = back(&forwarded);
            if guard_of(&resource).is_some_and(|guard| guard != passed) {
                let resource = resource.escape_ascii();
                return Some(format!(
                    "{path} passes {passed}, but is {resource} to a {back_name} behind a {front_name}"
                ));
            }
        }
    }
    None
}

/// The Ingress that is meant to protect a resource of the application, which ignores case.
fn guard_of(resource: &[u8]) -> Option<&'static str> {
    let resource = resource.to_ascii_lowercase();
    let segments: Vec<&[u8]> = resource.split(|byte| *byte == b'/').skip(1).collect();
    match segments[..] {
        [b"admin", b"public", ..] => None,
        [b"admin", ..] => Some("prefix"),
        [b"status"] => Some("exact"),
        [b"a,b", ..] => Some("encoded"),
        [[b'v', b'0'..=b'9'], b"internal", ..] => Some("regex"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ring::digest;

    use super::*;

    /// The same inputs in every run. `PINTLE_PATH_CASES` sets their number.
    fn inputs() -> impl Iterator<Item = Vec<u8>> {
        let count = std::env::var("PINTLE_PATH_CASES").map_or(20_000, |text| text.parse().expect("a number"));
        (0..count)
            .map(|seed: usize| digest::digest(&digest::SHA256, &seed.to_le_bytes()).as_ref()[..2 + seed % 7].to_vec())
    }

    #[test]
    fn no_path_reaches_a_protected_resource_without_its_guard() {
        assert_eq!(["/x", "/admin/public/x", "/admin/x"].map(route), ["open", "open", "prefix"].map(Some));
        SEEDS.iter().for_each(|seed| paths(seed.as_bytes()));
        inputs().for_each(|input| paths(&input));
    }

    #[test]
    fn proxy_that_normalises_only_once_is_caught() {
        let naive = |path: &str| guard_of(crate::ingress::paths::plain(path).as_bytes()).or(Some("open"));
        assert!(bypass(SEEDS[0], naive).is_some());
        assert!(inputs().any(|input| bypass(&from_tokens(&input), naive).is_some()));
    }
}
