//! Requests that upstream's API server misread, or passed to the wrong place.

use std::fs;
use std::net::SocketAddr;

use pintle_tests::Cluster;
use serde_json::json;

use super::{SERVER_ONLY, WAIT_SECONDS, assert_response, create, kubectl, object, patch, post, run_cases};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[test]
fn requests_reach_only_what_they_name() {
    let cluster = Cluster::up_steady("adv-req", &SERVER_ONLY);
    run_cases(
        &cluster,
        &[
            custom_resources_are_served_only_at_their_own_path,
            object_names_cannot_leave_their_store_prefix,
            only_the_verified_leaf_certificate_names_the_user,
            header_name_with_trailing_space_is_rejected,
            expanding_and_deeply_nested_bodies_are_rejected,
            requests_cannot_create_metric_labels,
            node_address_cannot_lead_the_proxy_to_the_api_server,
        ],
    );
}

/// CVE-2019-11247, CVE-2022-3162.
fn custom_resources_are_served_only_at_their_own_path(cluster: &Cluster) {
    const API: &str = "/apis/example.com/v1";
    for (kind, plural, scope) in [("Global", "globals", "Cluster"), ("Local", "locals", "Namespaced")] {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let spec = json!({
            "group": "example.com", "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        });
        let name = format!("{plural}.example.com");
        create(cluster, &object("apiextensions.k8s.io/v1", "CustomResourceDefinition", &name, json!({"spec": spec})))
            .ok();
        let path = format!("{API}/{plural}");
        cluster.until("the CRD is served", WAIT_SECONDS, || (cluster.curl(&path, &[]).0 == 200).then_some(()));
    }
    let global = object("example.com/v1", "Global", "marker", json!({}));
    assert_response(post(cluster, &format!("{API}/globals"), &global), 201, "marker");

    // Even an administrator is refused, so no role can open these paths.
    for (method, path, code) in [
        ("GET", "default/globals", 404),
        ("GET", "default/globals/marker", 404),
        ("DELETE", "default/globals/marker", 404),
        ("GET", "../locals", 404),
        ("GET", "%2e%2e/locals", 404),
        ("GET", "..%2fglobals/locals", 400),
    ] {
        let response = cluster.curl(&format!("{API}/namespaces/{path}"), &["-X", method]);
        assert_eq!(response.0, code, "{method} {path}: {response:?}");
    }
    assert_response(cluster.curl(&format!("{API}/globals/marker"), &[]), 200, "marker");
}

/// CVE-2015-5305. Roles have the most permissive rule for names.
fn object_names_cannot_leave_their_store_prefix(cluster: &Cluster) {
    for path in [CONFIG_MAPS, "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles"] {
        for name in ["..", "../other/marker", "..%2fmarker"] {
            assert_response(post(cluster, path, &json!({"metadata": {"name": name}})), 422, "metadata.name");
        }
    }
}

/// CVE-2016-7075.
fn only_the_verified_leaf_certificate_names_the_user(cluster: &Cluster) {
    const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    // This also writes the administrator's files.
    assert_response(post(cluster, REVIEWS, &json!({})), 201, "username");
    let read = |name: &str| fs::read_to_string(cluster.kubeconfig().with_file_name(name)).expect("read");

    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key");
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "marker");
    let self_signed = params.self_signed(&key).expect("certificate").pem();
    let review = |parts: [&str; 3]| {
        let file = cluster.file("chain.pem", parts.join("\n").as_bytes());
        let file = file.to_str().expect("path");
        cluster.curl_anonymous(REVIEWS, &["--cert", file, "-H", "Content-Type: application/json", "-d", "{}"])
    };

    assert_response(review([&self_signed, &read("admin.crt"), &key.serialize_pem()]), 401, "Unauthorized");
    let (code, user) = review([&read("admin.crt"), &self_signed, &read("admin.key")]);
    assert!(code == 201 && !user.contains("marker"), "{code} {user}");
}

/// CVE-2019-16276.
fn header_name_with_trailing_space_is_rejected(cluster: &Cluster) {
    let code = |header| cluster.curl("/version", &["--http1.1", "-H", header]).0;
    assert_eq!([code("X-Marker: a"), code("X-Marker : a")], [200, 400]);
}

/// CVE-2019-11253, CVE-2019-11254. The bodies are small enough to be harmless without the limits.
fn expanding_and_deeply_nested_bodies_are_rejected(cluster: &Cluster) {
    let send = |format: &str, body: String| {
        let file = format!("@{}", cluster.file("body", body.as_bytes()).display());
        let header = format!("Content-Type: application/{format}");
        cluster.curl(&format!("{CONFIG_MAPS}?dryRun=All"), &["-H", &header, "--data-binary", &file]).0
    };

    let aliases = |levels: usize| {
        let level = |at: usize| format!("a{at}: &a{at} [{}]\n", format!("*a{}, ", at - 1).repeat(8));
        format!("metadata: {{name: a}}\na0: &a0 x\n{}", String::from_iter((1..=levels).map(level)))
    };
    assert_eq!([send("yaml", aliases(1)), send("yaml", aliases(7))], [201, 400]);

    let nested = |depth| format!(r#"{{"metadata": {{"name": "a"}}, "x": {}{}}}"#, "[".repeat(depth), "]".repeat(depth));
    for format in ["json", "yaml"] {
        assert_eq!([send(format, nested(5)), send(format, nested(1000))], [201, 400], "{format}");
    }
}

/// CVE-2020-8552.
fn requests_cannot_create_metric_labels(cluster: &Cluster) {
    for path in ["/xyzzy", "/healthz/xyzzy", "/apis/xyzzy/v1/xyzzy", "/api/v1/nodes/xyzzy/xyzzy?dryRun=xyzzy"] {
        for method in ["GET", "XYZZY"] {
            let (code, _) = cluster.curl(path, &["-X", method, "-A", "xyzzy", "-H", "Content-Type: text/xyzzy"]);
            assert!((400..500).contains(&code), "{method} {path}: {code}");
        }
    }

    let metrics = kubectl(cluster, "get --raw /metrics").ok().to_lowercase();
    assert!(metrics.contains(r#"verb="other""#), "the requests were not counted");
    assert_eq!(metrics.lines().find(|line| line.contains("xyzzy")), None);
}

/// CVE-2022-3294, CVE-2020-8562. The Node claims to be a kubelet at the address of this cluster's API.
fn node_address_cannot_lead_the_proxy_to_the_api_server(cluster: &Cluster) {
    let api: SocketAddr = cluster.status()["api"].as_str().expect("api").parse().expect("address");
    let report = |address: &str, port: u16| {
        let status = json!({
            "addresses": [{"type": "InternalIP", "address": address}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
            "nodeInfo": {"kubeletVersion": "v1.37.0"},
        });
        patch(cluster, "node/n1 --subresource=status", &json!({"status": status})).ok();
    };
    // The proxy reads the Node from a cache.
    let until_refused = |node: &str, wanted: &str| {
        cluster.until(wanted, WAIT_SECONDS, || {
            let (code, body) = cluster.curl(&format!("/api/v1/nodes/{node}/proxy/version"), &[]);
            assert_ne!(code, 200, "{body}");
            body.contains(wanted).then_some(())
        });
    };
    create(cluster, &object("v1", "Node", "n1", json!({}))).ok();

    report(&api.ip().to_string(), api.port());
    until_refused("n1", "the certificate was issued to");

    report("localhost", 0);
    until_refused(&format!("https:n1:{}", api.port()), "address not allowed");
}
