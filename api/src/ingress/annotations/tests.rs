use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::ingress::settings::{AuthServer, BackendProtocol};

/// Reads annotations whose names lack the prefix of ingress-nginx, unless they have another.
fn read_with(annotations: &[(&str, &str)], paths: &[&str]) -> Annotations {
    let key = |name: &str| if name.contains('/') { name.to_owned() } else { format!("{NGINX}{name}") };
    let full: Vec<_> = annotations.iter().map(|(name, value)| (key(name), *value)).collect();
    Annotations::read("ns", full.iter().map(|(key, value)| (key.as_str(), *value)), paths.iter().copied())
}

fn read(annotations: &[(&str, &str)]) -> Annotations {
    read_with(annotations, &[])
}

#[track_caller]
fn settings(annotations: &[(&str, &str)]) -> Settings {
    let read = read(annotations);
    assert_eq!((read.restrictions, read.ignored), (None, Vec::new()));
    read.settings
}

#[test]
fn proxy_settings_have_the_units_of_nginx() {
    let read = settings(&[("proxy-body-size", "8M"), ("proxy-read-timeout", " 120\n"), ("backend-protocol", "grpc")]);
    assert_eq!(read.body_size, Some(8 << 20));
    assert_eq!(read.timeouts.read, Some(Duration::from_secs(120)));
    assert_eq!(read.backend_protocol, Some(BackendProtocol::Grpc));
    let off = [("proxy-body-size", "0"), ("ssl-redirect", "false"), ("proxy-buffering", "off"), ("auth-url", "")];
    assert_eq!(settings(&off), Settings::default());
    assert_eq!(settings(&[("cert-manager.io/issuer", "a"), ("example.com/auth-type", "basic")]), Settings::default());
}

#[test]
fn what_has_no_effect_is_reported() {
    for (name, value, reason) in [
        ("proxy-body-size", "8Mi", "must be a size such as"),
        ("proxy-read-timeout", "60s", "without a unit"),
        ("backend-protocol", "FCGI", "must be HTTP or HTTPS or GRPC or GRPCS"),
        ("rewrite-target", "/$http_x", "the variable $http_x is not supported"),
        ("limit-rps", "5", "not supported"),
        ("cors-max-age", "5", "needs another one"),
        ("proxy-buffering", "on", "not supported"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web", "not supported"),
    ] {
        let read = read(&[(name, value)]);
        assert_eq!((&read.settings, &read.restrictions), (&Settings::default(), &None), "{name}");
        assert!(matches!(&read.ignored[..], [text] if text.contains(name) && text.contains(reason)), "{read:?}");
    }
    let names: Vec<String> = (0..100).map(|number| format!("unknown-{number}")).collect();
    let many = read(&names.iter().map(|name| (name.as_str(), "x")).collect::<Vec<_>>());
    assert_eq!(many.ignored.last().map(String::as_str), Some("90 more annotations or paths have no effect"));
}

#[test]
fn access_control_that_cannot_be_enforced_closes_the_ingress() {
    let (basic, url) = (("auth-type", "basic"), ("auth-url", "https://login.example.com/check"));
    let long = "10.0.0.1,".repeat(2000);
    for (annotations, reason) in [
        (&[("auth-type", "digest"), ("auth-secret", "users")][..], "must be basic"),
        (&[basic], "needs a valid auth-secret"),
        (&[("auth-secret", "users")], "auth-secret"),
        (&[basic, ("auth-secret", "other/users")], "namespace of the Ingress"),
        (&[basic, ("auth-secret", "?watch=true")], "name of a Secret"),
        (&[("auth-url", "http://$http_x_server/check")], "must be an http or https URL"),
        (&[("auth-url", "http://auth.$host/check")], "must be an http or https URL"),
        (&[("auth-url", "http://a@b/check")], "must be an http or https URL"),
        (&[url, ("auth-snippet", "proxy_set_header X-Group admins;")], "auth-snippet"),
        (&[url, ("auth-response-headers", "X-User X-Email")], "not a valid name"),
        (&[("whitelist-source-range", "10.0.0.0/8, office")], r#""office" is not an IP address"#),
        (&[("denylist-source-range", &long)], "at most 16384 bytes"),
        (&[("auth-tls-secret", "ns/ca")], "auth-tls-secret"),
        (&[("canary", "true"), ("konghq.com/plugins", "key-auth")], "plugins"),
    ] {
        let message = read(annotations).restrictions.map(|found| found.to_string()).unwrap_or_default();
        assert!(message.contains(reason), "{annotations:?}: {message}");
    }
}

#[test]
fn denied_ranges_go_before_allowed_ones() {
    let sources =
        settings(&[("whitelist-source-range", "10.0.0.7/8, 2001:db8::1"), ("denylist-source-range", "10.1.0.0/16")])
            .sources;
    let allows = |address: &str| sources.allows(address.parse().expect("an address"));
    assert_eq!(["10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1"].map(allows), [true; 3]);
    assert_eq!(["10.1.0.1", "11.0.0.1", "2001:db8::2"].map(allows), [false; 3]);
    assert!(!settings(&[("whitelist-source-range", "0.0.0.0/0")]).restricts_access());
    assert!(!settings(&[("allowlist-source-range", ",")]).sources.allows([10, 0, 0, 1].into()));
}

#[test]
fn the_server_of_an_auth_url_is_classified() {
    let server = |url: &str| settings(&[("auth-url", url)]).external_auth.expect("external auth").server;
    assert_eq!(server("https://$host/oauth2/auth"), AuthServer::SameHost);
    let AuthServer::Service { namespace, name, origin } = server("http://proxy.auth.svc.cluster.local:4180/x") else {
        panic!("not a Service");
    };
    assert_eq!((namespace.as_str(), name.as_str(), origin.port), ("auth", "proxy", 4180));
    for (url, host, port) in
        [("https://Login.example.com?x", "login.example.com", 443), ("http://[fd00::1]/", "fd00::1", 80)]
    {
        assert!(
            matches!(server(url), AuthServer::Remote(origin) if origin.host == host && origin.port == port),
            "{url}"
        );
    }
}

#[test]
fn agents_may_read_only_the_secret_that_basic_auth_uses() {
    let secret = |kind: &'static str, name: &'static str| {
        auth_secret("ns", |key| Some(if key.ends_with("auth-type") { kind } else { name }))
    };
    assert_eq!([secret("basic", "users"), secret("basic", "ns/users")], [Some("users"); 2]);
    assert_eq!([secret("digest", "users"), secret("basic", "other/users")], [None; 2]);
}

#[test]
fn an_invalid_cors_value_allows_less_and_never_more() {
    let cors = |name: &str, value: &str| read(&[("enable-cors", "true"), (name, value)]).settings.cors.expect("CORS");
    assert!(cors("cors-max-age", "1").allows("https://any.example"));
    assert!(!cors("cors-allow-origin", "example.com").allows("https://any.example"));
    assert!(!cors("cors-allow-credentials", "no").credentials);
    let some = cors("cors-allow-origin", "https://*.example.com, http://B.org:81");
    assert_eq!(["https://a.example.com", "http://b.org:81"].map(|origin| some.allows(origin)), [true; 2]);
    for origin in ["https://example.com", "https://a.b.example.com", "https://a.example.com.evil", "http://b.org"] {
        assert!(!some.allows(origin), "{origin}");
    }
}

#[test]
fn only_paths_with_operators_are_compiled() {
    let read = read_with(&[("rewrite-target", "/$2")], &["/plain", "/api(/|$)(.*)", "/(?!x)"]);
    assert_eq!(read.patterns.keys().collect::<Vec<_>>(), ["/api(/|$)(.*)"]);
    assert!(read.patterns["/api(/|$)(.*)"].is_match("/API/x") && !read.patterns["/api(/|$)(.*)"].is_match("/x/api"));
    assert!(matches!(&read.ignored[..], [text] if text.contains("/(?!x)")), "{read:?}");
    assert!(read_with(&[], &["/a(.*)"]).patterns.is_empty());
    assert!(!settings(&[("rewrite-target", "/")]).is_pattern("/"), "a common annotation that changes nothing");
    let guarded = read_with(&[("use-regex", "true"), ("denylist-source-range", "10.0.0.1")], &["/(?!x)"]);
    assert!(guarded.restrictions.is_some());
}

#[test]
fn the_patterns_of_an_ingress_are_bounded() {
    let paths: Vec<String> = (0..10 * INGRESS_PATTERNS_MAX).map(|number| format!("/{number}/[^/]+/(.*)")).collect();
    let read = read_with(&[("use-regex", "true")], &paths.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(read.patterns.len(), INGRESS_PATTERNS_MAX);
    assert!(read.ignored[0].contains("at most 128 regular expressions"), "{:?}", read.ignored);
    let costly = read_with(&[("use-regex", "true")], &[&r"\p{Any}".repeat(1400)]);
    assert!(costly.ignored[0].contains("expression too large"), "{:?}", costly.ignored);
}

#[test]
fn alternatives_with_a_large_common_prefix_fit_the_limit() {
    let branches = ["orders", "users/(?P<id>[0-9]+)", "carts(/|$)(.*)", "items"];
    for prefix in ["/t/[^/]{1,63}", "/t/[a-z0-9-]{1,63}/[a-z]{0,63}", r"/t/\pL+"] {
        let path = branches.map(|branch| format!("{prefix}/{branch}")).join("|");
        let read = read_with(&[("use-regex", "true")], &[&path]);
        assert_eq!(read.ignored, [""; 0]);

        let pattern = &read.patterns[&path];
        let base = if prefix.contains("{0,63}") { "/T/shop/eu" } else { "/T/shop" };
        assert_eq!(&pattern.captures(&format!("{base}/users/42")).expect("a match")["id"], "42");
        assert_eq!(&pattern.captures(&format!("{base}/carts/7")).expect("a match")[3], "7");
        assert!(!pattern.is_match(&format!("{base}/other")) && !pattern.is_match(&format!("/x{base}/items")));
    }

    let optional = "/t/[^/]{1,63}/v(?:[0-9]+)?/a|/t/[^/]{1,63}/b|/t/[^/]{1,63}/c";
    assert!(read_with(&[("use-regex", "true")], &[optional]).patterns[optional].is_match("/t/x/v/a"));

    let unrelated = read_with(&[("use-regex", "true")], &["/a[^/]{1,63}|/b[^/]{1,63}|/c[^/]{1,63}"]);
    assert!(unrelated.ignored[0].contains("expression too large"), "{:?}", unrelated.ignored);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_value_makes_a_protective_annotation_vanish(value in r"(https?://)?[a-c$/:.\[\]{},0-9 é\n-]{1,24}") {
        prop_assume!(!value.trim().is_empty() && value.contains(|c: char| c != ',' && !c.is_whitespace()));
        for name in ["auth-url", "auth-type", "auth-secret", "whitelist-source-range", "denylist-source-range"] {
            let read = read(&[(name, &value)]);
            prop_assert!(read.restrictions.is_some() || read.settings.restricts_access(), "{name}");
        }
    }
}
