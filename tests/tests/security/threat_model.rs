//! The lines of `docs/security/threat-model.md` that no other module tests.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::json;

use super::connections::{Connection, Credential};
use crate::operations::servers::{Servers, contains, now};

const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Every route of the administration API but those of upgrades, with its verb and resource in `pintle.io`.
const ADMINISTRATION: [(&str, &str, &str, &str); 20] = [
    ("GET", "", "get", "status"),
    ("GET", "/backups", "list", "backups"),
    ("GET", "/restorable", "list", "backups"),
    ("POST", "/users", "create", "users"),
    ("POST", "/kubeadm", "create", "kubeadm"),
    ("GET", "/backups/any", "administer", "backups"),
    ("POST", "/backups", "administer", "backups"),
    ("POST", "/backup-verifications", "administer", "backups"),
    ("POST", "/members", "administer", "keys"),
    ("POST", "/tokens", "administer", "keys"),
    ("POST", "/backup-secret", "administer", "keys"),
    ("DELETE", "/members/any", "administer", "members"),
    ("DELETE", "/nodes/any", "administer", "nodes"),
    ("PUT", "/renewal", "administer", "renewal"),
    ("POST", "/restores", "administer", "restores"),
    ("POST", "/rotations", "administer", "rotations"),
    ("POST", "/certificate", "administer", "rotations"),
    ("PUT", "/settings", "administer", "settings"),
    ("POST", "/upgrade", "administer", "upgrade"),
    ("DELETE", "/users/any", "administer", "users"),
];

fn administer(servers: &Servers, credential: &Credential, method: &str, route: &str) -> u16 {
    let body = if method == "GET" { String::new() } else { json!({"time": now()}).to_string() };
    credential.status_with(servers, &format!("{method} /pintle/v1/cluster{route}"), &body)
}

/// `credential` reaches no Secret of another, no administration, and neither of the internal ports.
#[track_caller]
fn assert_unprivileged(servers: &Servers, credential: &Credential) {
    assert_eq!(credential.status(servers, "GET /api/v1/namespaces/kube-system/secrets"), 403);
    assert_eq!(credential.status(servers, "GET /metrics"), 403);

    let routes = ADMINISTRATION.iter().map(|(method, route, ..)| (*method, *route));
    for (method, route) in routes.chain([("POST", "/rollouts"), ("DELETE", "/tokens/abcdef")]) {
        let code = administer(servers, credential, method, route);
        assert!(matches!(code, 401 | 403), "{method} {route}: {code}");
    }

    assert!(!credential.reads_store(servers));
    assert!(Connection::peer(servers, 'a', credential).is_none());
}

#[test]
fn anonymous_client_reads_only_health_and_version() {
    let servers = Servers::found("a", "");
    for (path, code) in [("/readyz", 200), ("/version", 200), ("/api", 403), ("/openapi/v3", 403)] {
        assert_eq!(Credential::None.status(&servers, &format!("GET {path}")), code, "{path}");
    }
    assert_unprivileged(&servers, &Credential::None);
}

#[test]
fn pod_token_reads_only_discovery() {
    let servers = Servers::found("a", "");
    servers.apply('a', "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}");
    let pod = Credential::of_account(&servers, "default --bound-object-kind Pod --bound-object-name p");

    assert_eq!(pod.status(&servers, "GET /apis"), 200);
    assert_eq!(pod.status(&servers, "GET /api/v1/namespaces/default/pods/p"), 403);
    assert_unprivileged(&servers, &pod);
}

#[test]
fn tenant_stays_in_its_namespace_if_pod_security_is_enforced() {
    let servers = Servers::found("a", "");
    servers.kubectl('a', "create namespace shop").ok();
    servers.write("ann", &servers.at('a', "user add ann --role admin --namespace shop").ok());
    let privileged = || servers.kubectl_as("ann", "run root --image i --privileged --dry-run=server");
    servers.until("a privileged pod is admitted by default", || privileged().code == 0);

    servers.kubectl('a', "label namespace shop pod-security.kubernetes.io/enforce=baseline").ok();
    servers.until("Pod Security refuses it", || privileged().stderr.contains("violates PodSecurity"));
    for line in [
        "label namespace shop pod-security.kubernetes.io/enforce-",
        "-n default get pods",
        "get nodes",
        "create rolebinding more --clusterrole cluster-admin --user ann",
    ] {
        contains(&servers.kubectl_as("ann", line).fails(), "forbidden");
    }
    assert_unprivileged(&servers, &Credential::issue(&servers, "ann", "tenants"));
}

#[test]
fn node_reads_only_the_secrets_of_its_pods() {
    let servers = Servers::found("a", "");
    servers.add_node('w', 'a');
    for node in ["w", "other"] {
        servers.kubectl('a', &format!("create secret generic {node}")).ok();
        let container = json!({"name": "c", "image": "i", "envFrom": [{"secretRef": {"name": node}}]});
        let spec = json!({"nodeName": node, "containers": [container]});
        servers.apply(
            'a',
            &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node}, "spec": spec}).to_string(),
        );
    }

    let node = Credential::of_node(&servers, 'w');
    let read = |object: &str| node.status(&servers, &format!("GET /api/v1/namespaces/default/{object}"));
    servers.until("it reads its pod's Secret", || read("secrets/w") == 200);
    assert_eq!([read("secrets/other"), read("pods/other"), read("services")], [403, 403, 200]);
    assert_eq!(node.status(&servers, "GET /api/v1/nodes"), 200);
    assert_eq!(node.status_with(&servers, "POST /api/v1/nodes", r#"{"metadata": {"name": "other"}}"#), 403);
    assert_unprivileged(&servers, &node);
}

fn node_csr(node: &str) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    let request = params
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"))
        .expect("CSR")
        .pem()
        .expect("PEM");

    let spec = json!({
        "request": BASE64_STANDARD.encode(request),
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"],
    });
    json!({"metadata": {"name": node}, "spec": spec}).to_string()
}

#[test]
fn join_token_adds_only_a_new_node() {
    let servers = Servers::found("a", "");
    servers.add_node('w', 'a');
    let token = Credential::of_join_token(&servers.at('a', "token create").ok());
    for node in ["w", "new"] {
        servers
            .until("the CSR is filed", || token.status_with(&servers, &format!("POST {CSRS}"), &node_csr(node)) == 201);
    }

    let certificate =
        |node: &str| servers.kubectl('a', &format!("get csr {node} -o jsonpath={{.status.certificate}}")).ok();
    servers.until("the new name is signed", || !certificate("new").is_empty());
    servers.until("the other waits", || servers.read("a.log").contains("needs manual approval"));
    assert_eq!(certificate("w"), "");
    assert_unprivileged(&servers, &token);
}

#[test]
fn each_administration_route_needs_exactly_its_permission() {
    let servers = Servers::found("a", "");
    let mut permissions: Vec<_> = ADMINISTRATION.iter().map(|(_, _, verb, resource)| (*verb, *resource)).collect();
    permissions.dedup();

    for (verb, resource) in permissions {
        let name = format!("{verb}-{resource}");
        let rule = json!({"apiGroups": ["pintle.io"], "resources": [resource], "verbs": [verb]});
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}, "rules": [rule]});
        servers.apply('a', &role.to_string());
        servers.kubectl('a', &format!("create clusterrolebinding {name} --clusterrole {name} --user {name}")).ok();

        let user = Credential::issue(&servers, &name, "operators");
        let (own, others): (Vec<_>, Vec<_>) =
            ADMINISTRATION.into_iter().partition(|row| (row.2, row.3) == (verb, resource));
        // The route of kubeadm also needs the permissions for the objects that it creates.
        for (method, route, ..) in own.into_iter().filter(|row| row.3 != "kubeadm") {
            servers.until(&format!("{name} may use {route}"), || administer(&servers, &user, method, route) != 403);
        }
        for (method, route, ..) in others {
            assert_eq!(administer(&servers, &user, method, route), 403, "{name}: {method} {route}");
        }
    }

    servers.write("ann", &servers.at('a', "user add ann --role view").ok());
    let refusal = servers.run("node remove w --kubeconfig ann").fails();
    contains(&refusal, r#"cannot administer resource "nodes" in API group "pintle.io""#);
}
