//! Which nodes get the keys of Ingresses, where `auth-url` may lead, and which ports of the nodes a tenant can take.

use std::path::Path;

use pintle_base::testing::skip;
use pintle_tests::{Cluster, Ran, can_run_containers, ran};
use serde_json::{Value, json};

use crate::operations::servers::{Servers, contains};

const LABEL: &str = "node-restriction.kubernetes.io/ingress";
const NGINX: &str = "nginx.ingress.kubernetes.io";

fn start() -> Servers {
    let servers = Servers::found("a", "");
    servers.until("the IngressClass exists", || servers.kubectl('a', "get ingressclass pintle").code == 0);
    servers
}

fn set_option(servers: &Servers, option: &str) -> Ran {
    servers.kubectl('a', &format!("annotate --overwrite ingressclass pintle pintle.io/{option}"))
}

/// Creates the Node of an agent that has an Ingress port.
fn add_node(servers: &Servers, name: &str, address: &str, version: &str) {
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": name, "annotations": { "pintle.io/ingress-port": "10244" } },
        "status": { "addresses": [{ "type": "InternalIP", "address": address }], "nodeInfo": { "kubeletVersion": version } },
    });
    servers.apply('a', &node.to_string());
}

fn add_secret(servers: &Servers, name: &str, type_: &str, data: &Value) {
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "type": type_, "stringData": data });
    servers.apply('a', &secret.to_string());
}

fn as_node(servers: &Servers, node: &str, line: &str) -> Ran {
    servers.kubectl('a', &format!("--as system:node:{node} --as-group system:nodes {line}"))
}

fn reads(servers: &Servers, node: &str, secret: &str) -> bool {
    // A consistent read brings the authorizer's cache up to date.
    servers.kubectl('a', "get namespace default").ok();
    let read = as_node(servers, node, &format!("get secret {secret}"));
    assert!(read.code == 0 || read.stderr.contains("Forbidden"), "{read:?}");
    read.code == 0
}

#[test]
fn only_serving_nodes_read_the_keys_of_ingresses() {
    let servers = start();
    add_secret(&servers, "site", "kubernetes.io/tls", &json!({ "tls.crt": "marker", "tls.key": "marker" }));
    servers.kubectl('a', "create ingress site --rule=site.example/*=web:80,tls=site").ok();
    add_node(&servers, "edge", "192.0.2.1", "v1.37.0+pintle0.2.0");
    add_node(&servers, "inner", "192.0.2.2", "v1.37.0+pintle0.2.0");
    add_node(&servers, "kubelet", "192.0.2.3", "v1.37.0");
    // An agent with `ingress-port: 0`.
    servers.add_node('w', 'a');
    let check = |want: &[&str]| {
        let mut readers = vec!["edge", "inner", "kubelet", "w", "absent"];
        readers.retain(|node| reads(&servers, node, "site"));
        assert_eq!(readers, want);

        let line =
            "-n kube-system get endpointslices -l kubernetes.io/service-name=pintle-ingress -o jsonpath={..nodeName}";
        servers.until("the same nodes get the traffic", || {
            let listed = servers.kubectl('a', line).stdout;
            listed.split_whitespace().count() == want.len() && want.iter().all(|node| listed.contains(node))
        });
    };
    check(&["edge", "inner"]);

    servers.kubectl('a', &format!("label node edge {LABEL}=true")).ok();
    set_option(&servers, &format!("node-selector={LABEL}=true")).ok();
    contains(&as_node(&servers, "inner", &format!("label node inner {LABEL}=true")).fails(), "not allowed to modify");
    contains(&servers.kubectl('a', "delete ingressclass pintle").fails(), "first remove the annotation");
    check(&["edge"]);

    servers.kubectl('a', "delete node edge").ok();
    check(&[]);
}

#[test]
fn ingress_exposes_no_secret_of_another_type_or_content() {
    let servers = start();
    add_node(&servers, "edge", "192.0.2.1", "v1.37.0+pintle0.2.0");
    let pair = json!({ "tls.crt": "marker", "tls.key": "marker" });
    for (name, is_for_tls, type_, data, is_readable) in [
        ("opaque-pair", true, "Opaque", &pair, true),
        ("other-type", true, "example.com/ca", &pair, false),
        ("password", true, "Opaque", &json!({ "password": "marker" }), false),
        ("pair-as-users", false, "kubernetes.io/tls", &pair, false),
        ("file", false, "Opaque", &json!({ "auth": "# staff\nann:{PLAIN}marker\n" }), true),
        ("emptied-file", false, "Opaque", &json!({ "auth": "" }), true),
        ("login", false, "Opaque", &json!({ "auth": "ann:marker" }), false),
        ("map", false, "Opaque", &json!({ "ann": "{PLAIN}marker" }), true),
        ("mixed", false, "Opaque", &json!({ "ann": "{PLAIN}marker", "token": "marker" }), false),
    ] {
        let usage = if is_for_tls {
            format!(",tls={name}")
        } else {
            format!(" --annotation={NGINX}/auth-type=basic --annotation={NGINX}/auth-secret={name}")
        };
        servers.kubectl('a', &format!("create ingress {name} --rule={name}.example/*=web:80{usage}")).ok();
        add_secret(&servers, name, type_, data);
        assert_eq!(reads(&servers, "edge", name), is_readable, "{name}");
    }
    until_status(&servers, "other-type", |status| status.contains("must have the type kubernetes.io/tls or Opaque"));

    servers.kubectl('a', "delete secret file").ok();
    contains(&as_node(&servers, "edge", "get secret file").fails(), "NotFound");
}

#[track_caller]
fn until_status(servers: &Servers, ingress: &str, holds: impl Fn(&str) -> bool) {
    let line = format!(r"get ingress {ingress} -o jsonpath={{.metadata.annotations.pintle\.io/status}}");
    servers.until("the Ingress has the expected status", || holds(&servers.kubectl('a', &line).ok()));
}

#[test]
fn auth_url_outside_its_namespace_needs_a_permission() {
    let servers = start();
    servers.kubectl('a', "create namespace sso").ok();
    servers.kubectl('a', "-n sso create service clusterip login --tcp=80").ok();
    let create = |name: &str, url: &str| {
        servers.kubectl(
            'a',
            &format!("create ingress {name} --rule={name}.example/*=web:80 --annotation={NGINX}/auth-url={url}"),
        )
    };
    assert_eq!(create("own", "http://login.default.svc/").stderr, "");

    let fix = "requests get 403: Service sso/login must list default in its annotation pintle.io/auth-url-from";
    contains(&create("foreign", "http://login.sso.svc/").stderr, fix);
    until_status(&servers, "foreign", |status| status.contains(fix));
    servers.kubectl('a', "-n sso annotate service login pintle.io/auth-url-from=default").ok();
    until_status(&servers, "foreign", |status| !status.contains("AuthUrl"));

    set_option(&servers, "auth-url-hosts=sso.example").ok();
    assert_eq!(create("listed", "https://sso.example/").stderr, "");
    contains(&create("outside", "https://other.example/").stderr, "list other.example:443 in the annotation");

    // The cluster of an earlier release keeps what it has, and admits nothing more.
    set_option(&servers, "auth-url-policy-").ok();
    until_status(&servers, "outside", |status| status.contains("AuthUrlNeedsPermission"));
    servers.kubectl('a', "label ingress outside edited=true").ok();
    contains(&create("new", "https://other.example/").fails(), "auth-url is not permitted");
    contains(
        &servers.kubectl('a', &format!("annotate ingress outside {NGINX}/auth-method=POST")).fails(),
        "not permitted",
    );
}

#[test]
fn class_options_that_would_protect_nothing_are_rejected() {
    let servers = start();
    for (option, error) in [
        ("node-selector=edge=true", "a node may set on itself"),
        ("node-selector=kubernetes.io/hostname=edge", "a node may set on itself"),
        ("node-selector=!node-role.kubernetes.io/inner", "every new node"),
        ("node-selector=", "every new node"),
        ("auth-url-hosts=*", "must list names"),
        ("auth-url-hosts=https://sso.example", "must list names"),
        ("auth-url-hosts=2001:db8::1:443", "in brackets"),
        ("auth-url-hosts=127.0.0.1", "loopback"),
        ("auth-url-hosts=login.sso.svc", "pintle.io/auth-url-from"),
        ("auth-url-policy=Off", "Enforce or Admission"),
        ("namespace-budget=64", "SIZE or NAMESPACE=SIZE"),
        ("namespace-budget=a=1Mi,a=2Mi", "twice"),
    ] {
        contains(&set_option(&servers, option).fails(), error);
    }
}

#[test]
fn load_balancer_gets_reserved_ports_only_with_permission() {
    let servers = start();
    servers.add_node('w', 'a');
    add_node(&servers, "edge", "192.0.2.1", "v1.37.0+pintle0.2.0");
    servers.kubectl('a', "create service loadbalancer all --tcp=22,80,443,8080").ok();
    let until_ports = |want: &str| {
        let line = "get service all -o jsonpath={.status.loadBalancer.ingress[*].ports[*].port}";
        servers.until(&format!("the Service has the ports {want}"), || servers.kubectl('a', line).stdout == want);
    };
    until_ports("8080");

    servers.kubectl('a', "annotate node w pintle.io/http-namespaces=default pintle.io/reserved-ports=2222").ok();
    until_ports("22 80 443 8080");
    servers.kubectl('a', "annotate --overwrite node w pintle.io/http-namespaces= pintle.io/reserved-ports-").ok();
    until_ports("8080");
}

#[test]
fn deselected_node_drops_its_keys_and_the_address_moves() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let cluster = Cluster::up_steady("edge-nodes", &["--port", "0", "--servers", "1", "--agents", "2"]);
    let kubectl = |line: &str| cluster.kubectl(&line.split(' ').collect::<Vec<_>>()).ok();
    let made = rcgen::generate_simple_self_signed(["site.example".to_owned()]).expect("a certificate");
    let certificate = cluster.file("site.crt", made.cert.pem().as_bytes());
    let key = cluster.file("site.key", made.signing_key.serialize_pem().as_bytes());
    kubectl(&format!(
        "create secret generic site --from-file=tls.crt={} --from-file=tls.key={}",
        certificate.display(),
        key.display()
    ));
    kubectl(&format!("create ingress site --rule=site.example/*=web:80,tls=site --annotation={NGINX}/app-root=/app"));
    let public = cluster.until("the Ingress has an address", 120, || {
        let address = kubectl("get ingress site -o jsonpath={.status.loadBalancer.ingress[*].ip}");
        (!address.is_empty()).then(|| format!("{address}:443"))
    });

    // The status code, and curl's exit code, which is 60 for another certificate.
    let until_response = |scheme: &str, address: &str, want: &str| {
        let mut curl = cluster.command(Path::new("curl"));
        curl.args(["-s", "--noproxy", "*", "-m", "3", "-o", "/dev/null", "-w", "%{http_code} %{exitcode}"]);
        curl.arg("--cacert").arg(&certificate);
        curl.args(["--connect-to", &format!("::{address}"), &format!("{scheme}://site.example/")]);
        cluster.until(&format!("{address} gives {want}"), 120, || (ran(&mut curl).stdout == want).then_some(()));
    };
    let proxy_of = |node: &str| kubectl(&format!("get node {node} -o jsonpath={{.status.addresses[0].address}}:10244"));
    for node in ["w1", "w2"] {
        until_response("https", &proxy_of(node), "302 0");
        kubectl(&format!("label node {node} {LABEL}={node}"));
    }

    for (selected, other) in [("w1", "w2"), ("w2", "w1")] {
        kubectl(&format!("annotate --overwrite ingressclass pintle pintle.io/node-selector={LABEL}={selected}"));
        until_response("http", &proxy_of(other), "421 0");
        until_response("https", &proxy_of(other), "000 60");
        until_response("https", &public, "302 0");
    }

    // The server now refuses the Secret, and the node must not fall back to its copy.
    kubectl(r#"patch secret site -p {"data":{"tls.key":null}}"#);
    until_response("https", &public, "000 60");
}
