//! Discovery, OpenAPI, health, version.

use super::{ask, check};

const V2: &str = "accept=application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
const V2BETA1: &str =
    "accept=application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

#[test]
fn statusz_names_the_version() {
    let page = ask("GET /statusz", "");
    assert!(String::from_utf8_lossy(&page.body).contains("Binary version: v1."));
}

#[test]
fn binding_has_no_path_of_its_own() {
    check("GET /api/v1/namespaces/default/bindings/a", "", &["/reason"], "404 NotFound");
    check("GET /api/v1/namespaces/default/bindings", "", &["/reason"], "405 MethodNotAllowed");
}

#[test]
fn aggregated_discovery_uses_requested_version() {
    check(
        &format!("GET /apis {V2}"),
        "",
        &["/kind", "/apiVersion"],
        "200 APIGroupDiscoveryList apidiscovery.k8s.io/v2",
    );
    check(
        &format!("GET /api {V2BETA1}"),
        "",
        &["/kind", "/apiVersion"],
        "200 APIGroupDiscoveryList apidiscovery.k8s.io/v2beta1",
    );
    let first = ask(&format!("GET /apis {V2}"), "");
    let tag = first.headers["etag"].to_str().expect("tag").to_owned();
    let again = ask(&format!("GET /apis {V2} if-none-match={tag}"), "");
    assert_eq!((again.code, again.body.len()), (304, 0));
}

#[test]
fn legacy_discovery_is_fallback() {
    check("GET /api", "", &["/kind", "/versions/0"], "200 APIVersions v1");
    check("GET /apis", "", &["/kind"], "200 APIGroupList");
    check("GET /apis/apps", "", &["/kind", "/preferredVersion/groupVersion"], "200 APIGroup apps/v1");
    check("GET /apis/apps/v1/", "", &["/kind", "/groupVersion"], "200 APIResourceList apps/v1");
    check("GET /api/v1", "", &["/kind"], "200 APIResourceList");
    check("GET /apis/none", "", &["/reason"], "404 NotFound");
}

#[test]
fn openapi_is_served_by_hash() {
    let index = check("GET /openapi/v3", "", &[], "200");
    let url = index.json()["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().expect("url").to_owned();
    let document = check(&format!("GET {url}"), "", &["/openapi"], "200 3.0.0");
    let tag = document.headers["etag"].to_str().expect("tag").to_owned();
    assert!(url.ends_with(tag.trim_matches('"')));
    assert_eq!(ask(&format!("GET {url} if-none-match={tag}"), "").code, 304);
    check("GET /openapi/v2", "", &["/swagger"], "200 2.0");
    let protobuf = "accept=application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    assert_eq!(ask(&format!("GET /openapi/v2 {protobuf}"), "").code, 200);
    check("GET /openapi/v3/apis/none/v1", "", &["/reason"], "404 NotFound");
}

#[test]
fn health_and_version_endpoints_respond() {
    // This server runs no controllers, so its cluster is not bootstrapped.
    let early = ask("GET /readyz", "");
    assert!(String::from_utf8_lossy(&early.body).contains("[-]poststarthook/rbac/bootstrap-roles failed"));
    assert_eq!([early.code, ask("GET /livez", "").code], [500, 200]);
    let last_bootstrap_object = r#"{"metadata":{"name":"kubernetes"},"spec":{"cidrs":["10.96.0.0/16"]}}"#;
    assert_eq!(ask("POST /apis/networking.k8s.io/v1/servicecidrs", last_bootstrap_object).code, 201);
    super::eventually("the server is ready", || ask("GET /readyz", "").code == 200);
    for path in ["/healthz", "/livez", "/readyz", "/readyz/etcd"] {
        assert_eq!(&ask(&format!("GET {path}"), "").body[..], b"ok", "{path}");
    }
    for probe in ["healthz", "livez", "readyz"] {
        let verbose = ask(&format!("GET /{probe}?verbose=1&exclude=log&exclude=none"), "");
        let text = String::from_utf8_lossy(&verbose.body).into_owned();
        for line in [
            "[+]ping ok",
            "[+]log excluded: ok",
            "[+]etcd ok",
            "[+]poststarthook/start-apiextensions-controllers ok",
            "[+]autoregister-completion ok",
            "warn: some health checks cannot be excluded: no matches for \"none\"",
            &format!("{probe} check passed"),
        ] {
            assert!(text.lines().any(|one| one == line), "{line}: {text}");
        }
        assert_eq!(text.contains("[+]informer-sync ok"), probe == "readyz", "{text}");
    }
    check("GET /readyz/none", "", &["/reason"], "404 NotFound");
    let slis = ask("GET /metrics/slis", "");
    assert!(String::from_utf8_lossy(&slis.body).contains(r#"kubernetes_healthcheck{name="ping",type="readyz"} 1"#));
    check("GET /version/", "", &["/major", "/minor", "/gitVersion"], "200 1 37 v1.37.0+pintle.0.2.0");
    let metrics = ask("GET /metrics", "");
    assert!(String::from_utf8_lossy(&metrics.body).contains("apiserver_request_total{"));
}
