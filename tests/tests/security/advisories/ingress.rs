//! Ingresses that reconfigured ingress-nginx. These cases use the cluster and the Service `web` of [`super::node`].

use pintle_tests::Cluster;
use serde_json::{Value, json};

use super::{WAIT_SECONDS, create, kubectl, object};
use crate::operations::servers::contains;

/// Would add a response header, if it were pasted into nginx's configuration or into an HTTP message.
const TEXT: &str = "\"; add_header X-Marker 1; #\r\nX-Marker: 1";

pub(super) fn ingress_text_is_never_proxy_configuration(cluster: &Cluster) {
    const AUTH_URL: (&str, &str) = ("auth-url", "http://web.default.svc/");
    let url = format!("{}{TEXT}", AUTH_URL.1);
    let path = format!("/{TEXT}");
    // An unusable annotation is ignored, unless it restricts access.
    let cases: [(&[(&str, &str)], u16); 12] = [
        (&[AUTH_URL], 200),
        (&[("configuration-snippet", "add_header X-Marker 1;")], 200),
        (&[("server-snippet", "add_header X-Marker 1;")], 200),
        (&[("permanent-redirect", &url)], 200),
        (&[("rewrite-target", &path)], 200),
        (&[("mirror-target", &url), ("mirror-host", TEXT)], 200),
        (&[("auth-url", &url)], 403),
        (&[AUTH_URL, ("auth-method", TEXT)], 403),
        (&[AUTH_URL, ("auth-proxy-set-headers", "default/headers")], 403),
        (&[("auth-tls-secret", "default/ca"), ("auth-tls-match-cn", TEXT)], 403),
        (&[("auth-type", "basic"), ("auth-secret", "../marker")], 403),
        // The service responds with 404, and an error page must not turn that into a login.
        (&[("auth-url", "http://web.default.svc/missing"), ("custom-http-errors", "401,403,404")], 500),
    ];
    for (index, (annotations, _)) in cases.iter().enumerate() {
        create(cluster, &ingress(&format!("case-{index}"), "web", &["/"], annotations)).ok();
    }
    create(cluster, &ingress("path", "web", &[&path, "/"], &[])).ok();

    let hosts = cases.iter().enumerate().map(|(index, (_, code))| (format!("case-{index}"), *code));
    for (name, code) in hosts.chain([("path".to_owned(), 200)]) {
        let response = until_status(cluster, &name, "/", code);
        assert!(!response.to_lowercase().contains("x-marker"), "{name}: {response}");
        assert_eq!(response.ends_with("\r\nweb\n"), code == 200, "{name}: {response}");
    }

    // CVE-2018-1002104.
    until_status(cluster, "unknown", "/metrics", 404);
}

/// CVE-2021-25740.
pub(super) fn ingress_does_not_follow_external_name(cluster: &Cluster) {
    kubectl(cluster, "create service externalname alias --external-name=web.default.svc.cluster.local --tcp=80").ok();
    create(cluster, &ingress("alias", "alias", &["/"], &[])).ok();
    contains(&until_status(cluster, "alias", "/", 503), "has the type ExternalName");
}

/// An Ingress for the host `NAME.test`.
fn ingress(name: &str, service: &str, paths: &[&str], annotations: &[(&str, &str)]) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths =
        paths.iter().map(|path| json!({"path": path, "pathType": "ImplementationSpecific", "backend": backend}));
    let annotations = annotations.iter().map(|(key, value)| (format!("nginx.ingress.kubernetes.io/{key}"), *value));
    let fields = json!({
        "metadata": {"annotations": Value::from_iter(annotations)},
        "spec": {"rules": [{"host": format!("{name}.test"), "http": {"paths": Value::from_iter(paths)}}]},
    });
    object("networking.k8s.io/v1", "Ingress", name, fields)
}

/// Waits until the node responds with `code` for the host `NAME.test`. Returns the response with its headers.
fn until_status(cluster: &Cluster, name: &str, path: &str, code: u16) -> String {
    let address = cluster.fields("ingresses", ".items[*].status.loadBalancer.ingress[*].ip").remove(0);
    let url = format!("http://{address}{path}");
    let host = format!("Host: {name}.test");
    cluster.until(&format!("{name} responds with {code}"), WAIT_SECONDS, || {
        let response = cluster.on_node("w1", &["curl", "-si", "--noproxy", "*", "-m", "10", "-H", &host, &url]).stdout;
        response.starts_with(&format!("HTTP/1.1 {code}")).then_some(response)
    })
}
