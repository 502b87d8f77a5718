use std::net::IpAddr;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};

use super::*;
use crate::endpoints::Slices;

fn path(kind: &str, path: &str, service: &str) -> Value {
    let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
    json!({ "pathType": kind, "path": path, "backend": backend })
}

fn ingress(spec: Value) -> Arc<Ingress> {
    Arc::new(serde_json::from_value(json!({ "metadata": { "namespace": "ns" }, "spec": spec })).expect("ingress"))
}

fn table(served: &[Arc<Ingress>]) -> Table {
    table_with(Ownership::Admission, served)
}

/// Each Service has one pod, at port 8000 and its number.
fn table_with(ownership: Ownership, served: &[Arc<Ingress>]) -> Table {
    let served: Vec<_> = served.iter().map(|one| Arc::new(CompiledIngress::new(Arc::clone(one)))).collect();
    let slices: Vec<Arc<EndpointSlice>> = (0..10)
        .map(|number| {
            let slice = json!({ "addressType": "IPv4",
                "metadata": { "namespace": "ns", "labels": { "kubernetes.io/service-name": format!("s{number}") } },
                "ports": [{ "name": "", "port": 8000 + number }], "endpoints": [{ "addresses": ["10.0.0.1"] }] });
            Arc::new(serde_json::from_value(slice).expect("slice"))
        })
        .collect();
    let find = |key: &Key| {
        let service =
            json!({ "metadata": { "namespace": "ns", "name": key.name }, "spec": { "ports": [{ "port": 80 }] } });
        Some(Arc::new(serde_json::from_value(service).expect("service")))
    };
    Table::build(&served, ownership, &mut Backends::new(find, &Slices::of(&slices), ("w1", "")))
}

const DENIED: Option<u16> = Some(403);

/// The number of the selected Service, or [`DENIED`].
fn answers(table: &Table, host: &str, path: &str) -> Option<u16> {
    match table.find(host, path) {
        Ok(route) if route.ingress.is_closed() => DENIED,
        Ok(route) => route.backend.in_turn(IpAddr::from([192, 0, 2, 1]), None).next().map(|pod| pod.port() - 8000),
        Err(NoRoute::NotFound) => None,
        Err(NoRoute::Closed | NoRoute::Ambiguous) => DENIED,
    }
}

#[test]
fn the_longest_path_of_the_most_precise_host_decides() {
    let table = table(&[ingress(json!({ "rules": [
        { "host": "a.example.com", "http": { "paths": [path("Prefix", "/", "s0"), path("Prefix", "/foo/", "s1"), path("Exact", "/foo", "s2")] } },
        { "host": "*.Example.com", "http": { "paths": [path("ImplementationSpecific", "/only", "s3")] } },
        { "http": { "paths": [path("Exact", "/all", "s4"), path("Prefix", "/aaa/bbb", "s5")] } },
    ] }))]);
    for (host, path, service) in [
        ("a.example.com", "/", Some(0)),
        ("a.example.com", "/foo", Some(2)),
        ("a.example.com", "/foo/", Some(1)),
        ("a.example.com", "/foo/bar", Some(1)),
        ("a.example.com", "/foobar", Some(0)),
        ("b.example.com", "/only/this", Some(3)),
        ("b.example.com", "/all", Some(4)),
        ("b.example.com", "/all/", None),
        ("b.b.example.com", "/only", None),
        ("example.com", "/only", None),
        ("", "/aaa/bbb/ccc", Some(5)),
        ("", "/aaa/bbbccc", None),
        ("a.example.com", "/foo/../secret", Some(0)),
        ("a.example.com", "/x/%2e%2E/%66oo/a", Some(1)),
    ] {
        assert_eq!(answers(&table, host, path), service, "{host}{path}");
    }
}

#[test]
fn the_older_ingress_keeps_what_it_has() {
    let of = |service: &str, default: &str| {
        let default = json!({ "service": { "name": default, "port": { "number": 80 } } });
        let rule = json!({ "host": "a", "http": { "paths": [path("Prefix", "/p", service)] } });
        ingress(json!({ "rules": [rule], "defaultBackend": default }))
    };
    let table = table(&[of("s1", "s2"), of("s3", "s4")]);
    assert_eq!(["/p", "/q"].map(|path| answers(&table, "a", path)), [Some(1), Some(2)]);
    assert_eq!(answers(&table, "b", "/p"), Some(2));
}

/// Adds annotations. A name without a prefix gets that of ingress-nginx.
fn annotated(annotations: &[(&str, &str)], spec: Value) -> Arc<Ingress> {
    let key =
        |name: &str| if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") };
    let mut ingress = Arc::unwrap_or_clone(ingress(spec));
    ingress.metadata.annotations =
        Some(annotations.iter().map(|(name, value)| (key(name), (*value).to_owned())).collect());
    Arc::new(ingress)
}

/// An Ingress that is closed, because `x` is no valid value.
fn restricted(annotation: &str, spec: Value) -> Arc<Ingress> {
    annotated(&[(annotation, "x")], spec)
}

fn in_namespace(namespace: &str, ingress: Arc<Ingress>) -> Arc<Ingress> {
    let mut ingress = Arc::unwrap_or_clone(ingress);
    ingress.metadata.namespace = Some(namespace.to_owned());
    Arc::new(ingress)
}

fn rules(host: &str, paths: &[Value]) -> Value {
    json!({ "rules": [{ "host": host, "http": { "paths": paths } }] })
}

#[test]
fn restricted_paths_do_not_fall_through_to_a_broader_rule() {
    let open = [path("Prefix", "/", "s0"), path("Prefix", "/admin/Public", "s1"), path("Prefix", "/same", "s2")];
    let closed = [
        path("Prefix", "/admin", "s0"),
        path("Prefix", "/same", "s0"),
        path("Exact", "/metrics", "s0"),
        path("ImplementationSpecific", "/debug", "s0"),
        path("ImplementationSpecific", "/api(/|$)(.*)", "s0"),
    ];
    let table = table(&[ingress(rules("a", &open)), restricted("auth-url", rules("a", &closed))]);
    for path in ["/admin", "/admin/x", "/ADMIN", "//admin", "/admin%2Fx", "/x/../%61dmin", "/x%2F..%2Fadmin"] {
        assert_eq!(answers(&table, "a", path), DENIED, "{path}");
    }
    for path in ["/same", "/metrics", "/debugger", "/api", "/api/users"] {
        assert_eq!(answers(&table, "a", path), DENIED, "{path}");
    }
    for (path, service) in [("/", 0), ("/administrator", 0), ("/a%2Fb//c", 0), ("/admin/Public/a%20b", 1)] {
        assert_eq!(answers(&table, "a", path), Some(service), "{path}");
    }
}

#[test]
fn restricted_hosts_do_not_fall_through_to_a_broader_host_or_default() {
    let backend = json!({ "service": { "name": "s0", "port": { "number": 80 } } });
    let all = [path("Prefix", "/", "s1")];
    let table = table(&[
        ingress(json!({ "defaultBackend": backend })),
        ingress(rules("*.x", &all)),
        ingress(rules("mtls.x", &all)),
        restricted("auth-type", rules("a.x", &[path("Prefix", "/admin", "s1")])),
        restricted("auth-type", json!({ "rules": [{ "host": "b.x" }], "defaultBackend": backend })),
        restricted("auth-tls-secret", rules("mtls.x", &[path("Prefix", "/admin", "s1")])),
        restricted("whitelist-source-range", rules("", &[path("Prefix", "/private", "s0")])),
    ]);
    for (host, path) in [("a.x", "/admin"), ("a.x", "/"), ("b.x", "/"), ("mtls.x", "/"), ("other", "/private")] {
        assert_eq!(answers(&table, host, path), DENIED, "{host}{path}");
    }
    assert_eq!([answers(&table, "c.x", "/"), answers(&table, "other", "/")], [Some(1), Some(0)]);
}

#[test]
fn a_restricted_ingress_does_not_take_a_path_from_another_namespace() {
    let all = rules("a", &[path("Prefix", "/", "s1")]);
    let foreign = in_namespace("other", restricted("auth-url", all.clone()));
    assert_eq!(answers(&table(&[ingress(all), foreign]), "a", "/"), Some(1));
}

const OFFICE: (&str, &str) = ("whitelist-source-range", "10.0.0.0/8");

#[test]
fn other_spellings_of_a_guarded_path_reach_its_guard() {
    let table = table(&[
        ingress(rules("a", &[path("Prefix", "/", "s0"), path("Prefix", "/same", "s0")])),
        annotated(&[OFFICE], rules("a", &[path("Prefix", "/admin", "s1"), path("Prefix", "/same", "s1")])),
        annotated(&[OFFICE], rules("a", &[path("Prefix", "/staff", "s2")])),
    ]);
    for path in
        ["/admin", "/ADMIN", "//admin", "/admin%2Fx", "/x/../%61dmin", "/x%2F..%2Fadmin", "/same", "/admin/..%2Fx"]
    {
        assert_eq!(answers(&table, "a", path), Some(1), "{path}");
    }
    assert_eq!(table.find("a", "/staff/..%2Fadmin").err(), Some(NoRoute::Ambiguous));
    assert_eq!(answers(&table, "a", "/administrator"), Some(0));
}

#[test]
fn a_guarded_path_with_percent_encoding_covers_its_decoded_spelling() {
    let pattern = path("ImplementationSpecific", "/m%C3%BC%2C[0-9]+", "s2");
    let table = table(&[
        ingress(rules("a", &[path("Prefix", "/", "s0")])),
        annotated(&[OFFICE], rules("a", &[path("Prefix", "/caf%C3%A9", "s1"), path("Exact", "/a%2Cb,c", "s1")])),
        annotated(&[OFFICE, ("use-regex", "true")], rules("a", &[pattern])),
    ]);
    for path in ["/caf%C3%A9/x", "/café/x", "/caf%c3%a9", "/a,b,c", "/a,b%2Cc"] {
        assert_eq!(answers(&table, "a", path), Some(1), "{path}");
    }
    for path in ["/m%C3%BC%2C1", "/mü,1", "/m%C3%BC,1"] {
        assert_eq!(answers(&table, "a", path), Some(2), "{path}");
    }
    assert_eq!(answers(&table, "a", "/mü,x"), Some(0));
}

#[test]
fn a_guard_applies_however_the_backend_normalises_the_path() {
    let table = table(&[
        ingress(rules("a", &[path("Prefix", "/", "s0")])),
        ingress(rules("open", &[path("Prefix", "/", "s0")])),
        annotated(&[OFFICE], rules("a", &[path("Prefix", "/admin", "s1")])),
    ]);
    for path in [
        "//admin/%252e%252e/../x", // decoded once
        "/%2561dmin",              // decoded twice
        "/admin/../x",             // dots not resolved
        "/x/../admin/%2e%2e/y",    // dots resolved before decoding
        "/x/..//admin//../y",      // dots resolved before merging slashes
        "/admin;a=b/x",
        "/x/..;/admin",
        "/x\\..\\admin",
        "//host/admin/x",
        "/\\host/admin",
        "/admin%3Fx",
        "/admin%00",
    ] {
        assert_eq!(answers(&table, "a", path), Some(1), "{path}");
    }
    for path in ["/a%20b;c=d", "/img/https%253A%252F%252Fb.example%252Fadmin%253Fx", "/.well-known//x", "/%zz%ff%4"] {
        assert_eq!(answers(&table, "a", path), Some(0), "{path}");
    }

    let nested = format!("/%{}61dmin", "25".repeat(500));
    assert_eq!(table.find("a", &nested).err(), Some(NoRoute::Ambiguous));
    assert_eq!(answers(&table, "open", &nested), Some(0));
}

#[test]
fn patterns_ignore_case_and_are_anchored_at_the_start() {
    let pattern = |text: &str, service: &str| path("ImplementationSpecific", text, service);
    let paths = [pattern("/v[0-9]+/", "s1"), pattern("/plain", "s2"), pattern("/(?!lookahead)", "s3")];
    let table = table(&[annotated(&[("use-regex", "true")], rules("a", &paths))]);
    let found = ["/V12/x", "/x/v1/", "/PLAINER", "/(?!lookahead)"].map(|path| answers(&table, "a", path));
    assert_eq!(found, [Some(1), None, Some(2), None]);
}

#[test]
fn a_canary_joins_the_main_rule_of_its_namespace_and_serves_nothing_alone() {
    let canary = |paths: &[Value]| annotated(&[("canary", "true")], rules("a", paths));
    let table = table(&[
        in_namespace("other", canary(&[path("Prefix", "/app", "s3")])),
        canary(&[path("Prefix", "/app/", "s2"), path("Prefix", "/alone", "s2")]),
        ingress(rules("a", &[path("Prefix", "/app", "s1")])),
    ]);
    assert_eq!([answers(&table, "a", "/app"), answers(&table, "a", "/alone")], [Some(1), None]);
    let canary = table.find("a", "/app").expect("a route").canary.as_ref().expect("a canary");
    assert_eq!(canary.ingress.key.namespace, "ns");
}

#[test]
fn with_strict_ownership_broad_rules_of_other_namespaces_get_no_requests_for_an_owned_host() {
    let backend = json!({ "service": { "name": "s0", "port": { "number": 80 } } });
    let namespace_at = |ownership, shared_with: &str, host: &str, target: &str| {
        let own =
            annotated(&[("pintle.io/share-hosts-with", shared_with)], rules("a.x", &[path("Prefix", "/app", "s0")]));
        let foreign = [
            rules("", &[path("Prefix", "/any", "s0")]),
            rules("*.x", &[path("Prefix", "/wild", "s0")]),
            json!({ "defaultBackend": backend }),
        ];
        let served: Vec<_> =
            foreign.into_iter().map(|spec| in_namespace("other", ingress(spec))).chain([own]).collect();
        table_with(ownership, &served).find(host, target).ok().map(|route| route.ingress.key.namespace.clone())
    };
    for target in ["/any", "/wild", "/default"] {
        assert_eq!(namespace_at(Ownership::Strict, "", "a.x", target), None, "{target}");
        assert_eq!(namespace_at(Ownership::Strict, "other", "a.x", target).as_deref(), Some("other"), "{target}");
        assert_eq!(namespace_at(Ownership::Strict, "", "b.x", target).as_deref(), Some("other"), "{target}");
        assert_eq!(namespace_at(Ownership::Admission, "", "a.x", target).as_deref(), Some("other"), "{target}");
    }
    assert_eq!(namespace_at(Ownership::Strict, "", "a.x", "/app").as_deref(), Some("ns"));
}

#[test]
fn a_backend_may_name_its_port() {
    let slice = json!({ "addressType": "IPv4",
        "metadata": { "namespace": "ns", "labels": { "kubernetes.io/service-name": "s" } },
        "ports": [{ "name": "a", "port": 8001 }, { "name": "b", "port": 8002 }], "endpoints": [{ "addresses": ["10.0.0.1"] }] });
    let slices: [Arc<EndpointSlice>; 1] = [Arc::new(serde_json::from_value(slice).expect("slice"))];
    for (port, want) in [(json!({ "name": "b" }), 2), (json!({ "number": 80 }), 1)] {
        let find = |_: &Key| {
            let ports = json!([{ "name": "a", "port": 80 }, { "name": "b", "port": 81 }]);
            let service = json!({ "metadata": { "namespace": "ns", "name": "s" }, "spec": { "ports": ports } });
            Some(Arc::new(serde_json::from_value(service).expect("service")))
        };
        let spec = json!({ "defaultBackend": { "service": { "name": "s", "port": port } } });
        let served = [Arc::new(CompiledIngress::new(ingress(spec)))];
        let table =
            Table::build(&served, Ownership::Admission, &mut Backends::new(find, &Slices::of(&slices), ("w1", "")));
        assert_eq!(answers(&table, "a", "/"), Some(want), "{port}");
    }
}
