//! Users are added and revoked, certificates expire, and the CA certificate is renewed.

use std::time::{Duration, SystemTime};

use pintle_tests::{Ran, pintle};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};

use crate::operations::servers::{Servers, contains, now, refused};

/// `pintle store LINE` at the client port of `name`, with the certificate in `kubeconfig`.
pub fn store(servers: &Servers, name: char, kubeconfig: &str, line: &str) -> Ran {
    for part in ["certificate", "key"] {
        let encoded =
            servers.kubectl_as(kubeconfig, &format!("config view --raw -o jsonpath={{..client-{part}-data}}")).ok();
        servers.shell(&format!("echo {encoded} | base64 -d > client.{part}")).ok();
    }
    let tls = format!("--cacert {name}/pki/ca.crt --cert client.certificate --key client.key");
    servers.run(&format!("store --endpoints {} {tls} {line}", servers.client_url(name)))
}

#[test]
fn users_get_their_role_and_lose_everything_when_revoked() {
    let servers = Servers::found("a", "");
    servers.join('b', 'a');
    servers.kubectl('a', "create namespace shop").ok();
    refused(servers.at('a', "user add ann --role viewer"), 3, "there is no ClusterRole");
    refused(servers.at('a', "user add system:node:w --role view"), 2, "does not begin with system:");
    let add = || servers.write("ann", &servers.at('b', "user add ann --role view --namespace shop").ok());
    add();
    servers.until("ann may read shop", || servers.kubectl_as("ann", "get pods").code == 0);
    contains(&servers.kubectl_as("ann", "-n default get pods").fails(), "Forbidden");
    for line in ["member list", "backup secret", "token create --server", "user add ann --role cluster-admin"] {
        refused(servers.run(&format!("{line} --kubeconfig ann")), 2, "cannot");
    }
    contains(&servers.at('a', "user list").ok(), "view in shop");

    refused(servers.at('a', "user revoke Ann"), 3, "did you mean ann, whose access is unchanged?");
    refused(servers.at('a', "user revoke Ann"), 3, "did you mean ann");
    servers.at('a', "user revoke Ann --force").ok();
    servers.kubectl_as("ann", "get pods").ok();
    let unbound = servers.at('a', "user revoke group-member");
    assert!(unbound.code == 0 && unbound.stderr.contains("no user or binding"), "{unbound:?}");
    contains(&servers.at('a', "user list").ok(), "group-member");

    for _ in 0..2 {
        let revoked = servers.at('a', "user revoke ann");
        assert!(revoked.code == 0 && revoked.stderr.is_empty(), "{revoked:?}");
    }
    let is_refused =
        |kubeconfig: &str| servers.kubectl_as(kubeconfig, "get --raw /version").stderr.contains("logged in");
    servers.until("b refuses ann", || is_refused("ann"));
    servers.shell("mv ann old-ann").ok();
    add();
    assert!(is_refused("old-ann") && !is_refused("ann"), "only the new kubeconfig works");

    servers.shell("cp a/admin.kubeconfig leaked").ok();
    store(&servers, 'a', "leaked", "get x").ok();
    servers.at('a', "user revoke pintle-admin").ok();
    assert!(is_refused("leaked"));
    store(&servers, 'a', "leaked", "get x").fails();
    servers.run("renew --directory a --for 0").ok();
    servers.stop("a");
    servers.start("a");
    assert!(is_refused("leaked"), "also after a restart");
    contains(&servers.kubectl('a', "config get-contexts -o name").ok(), "pintle-b");

    servers.at('a', "support-bundle support.tar.gz").ok();
    let all = servers.shell("tar -xzOf support.tar.gz").ok();
    assert!(all.contains("caExpires") && all.contains("apiserver_request_total") && !all.contains("PRIVATE KEY"));
}

#[test]
fn emptied_server_never_accepts_a_revoked_certificate() {
    let servers = Servers::found("abc", "");
    servers.shell("cp c/admin.kubeconfig leaked").ok();
    servers.at('c', "user revoke pintle-admin").ok();
    servers.kill("abc");
    // Without the record of its membership, it opens its ports before it has found the others.
    servers.shell("rm -rf c/data c.log c/pki/member-c.json").ok();

    servers.spawn('c');
    servers.until("c waits for the others", || servers.read("c.log").contains("waiting for a quorum"));
    let version = || servers.kubectl_as("leaked", "get --raw /version --request-timeout 2s");
    version().fails();
    store(&servers, 'c', "leaked", "endpoint status").fails();

    servers.spawn('a');
    servers.spawn('b');
    servers.until("c knows of the revocation", || version().fails().contains("logged in"));
}

/// Binds the user ann to a new ClusterRole, and waits until she may do what `probe` names.
fn grant(servers: &Servers, role: &str, rules: &str, probe: &str) {
    let head = "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole";
    servers.apply('a', &format!("{head}\nmetadata: {{name: {role}}}\nrules: [{rules}]\n"));
    servers.kubectl('a', &format!("create clusterrolebinding {role} --clusterrole {role} --user ann")).ok();
    servers.until("the role takes effect", || servers.kubectl_as("ann", &format!("auth can-i {probe}")).code == 0);
}

#[test]
fn rules_for_all_urls_and_all_reads_yield_no_keys_and_no_other_identity() {
    let servers = Servers::found("a", "");
    servers.kubectl('a', "create namespace shop").ok();
    servers.write("ann", &servers.at('a', "user add ann --role admin --namespace shop").ok());
    let broad = "{nonResourceURLs: ['*'], verbs: ['*']}, {apiGroups: ['*'], resources: ['*'], verbs: [get, list]}";
    grant(&servers, "broad", broad, "list nodes");

    servers.write("body", &format!(r#"{{"proof": "", "time": "{}"}}"#, now()));
    let call = |verb: &str, route: &str| servers.kubectl_as("ann", &format!("{verb} --raw /pintle/v1/cluster{route}"));
    call("get", "").ok();
    contains(&call("create -f body", "/members").fails(), "cannot administer resource \"keys\"");
    for (verb, routes) in [
        ("create -f body", "/tokens /backups /backup-secret /restores /rotations /certificate /upgrade"),
        ("replace --validate=false -f body", "/settings /renewal"),
        ("get", "/backups/any /users"),
        ("delete", "/members/a /users/bob"),
    ] {
        for route in routes.split(' ') {
            contains(&call(verb, route).fails(), "cannot administer");
        }
    }

    let add = |name: &str| servers.run(&format!("user add {name} --role view --namespace shop --kubeconfig ann"));
    let only_bob = "{apiGroups: [''], resources: [users], resourceNames: [bob], verbs: [impersonate]}";
    grant(&servers, "only-bob", only_bob, "impersonate users/bob");
    add("bob").ok();
    refused(add("boss"), 2, "cannot impersonate");
    assert!(!servers.at('a', "user list").ok().contains("boss"));

    servers.write("ann", &servers.at('a', "user add ann --role cluster-admin").ok());
    servers.until("cluster-admin gets the keys", || call("create -f body", "/members").code == 0);
    call("create -f body", "/backup-secret").ok();
}

/// A certificate of the cluster's CA that expired a year ago, and its key.
fn expired(servers: &Servers, user: &str, group: &str) -> (String, String) {
    let ca_key = KeyPair::from_pem(&servers.read("a/pki/ca.key")).expect("ca.key");
    let issuer = Issuer::from_ca_cert_pem(&servers.read("a/pki/ca.crt"), ca_key).expect("ca.crt");
    let (mut params, key, year) = (
        CertificateParams::default(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key"),
        Duration::from_secs(365 * 86_400),
    );
    params.distinguished_name.push(DnType::OrganizationName, group);
    params.distinguished_name.push(DnType::CommonName, user);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    (params.not_before, params.not_after) = ((SystemTime::now() - year * 2).into(), (SystemTime::now() - year).into());
    (params.signed_by(&key, &issuer).expect("signed").pem(), key.serialize_pem())
}

#[test]
fn after_two_years_and_a_renewed_ca_one_command_brings_everything_back() {
    let servers = Servers::found("a", "");
    servers.join('b', 'a');
    let agent = |credential: &str| {
        let (api, data) = (servers.api('a'), servers.path("w"));
        let node = "name: w, runtime: simulated, node-ip: 127.0.0.50, ingress-port: 0";
        servers.write(
            "agent.yaml",
            &format!("{{{node}, servers: ['{api}'], data-dir: {}, {credential}}}", data.display()),
        );
        servers.spawn_with('w', &pintle(), "agent --config agent.yaml");
    };
    let heartbeat = || servers.kubectl('a', "-n kube-node-lease get lease w -o jsonpath={.spec.renewTime}").stdout;
    agent(&format!("token: {}", servers.at('a', "token create").ok().trim()));
    servers.until("the node has joined", || !heartbeat().is_empty());
    servers.kill("w");
    let last = heartbeat();
    servers.kill("ab");

    let (certificate, key) = expired(&servers, "system:node:w", "system:nodes");
    servers.write("w/pki/client.pem", &(certificate + &key));
    let (certificate, key) = expired(&servers, "pintle-admin", "system:masters");
    servers.write("admin.pem", &(certificate + &key));
    servers
        .kubectl(
            'a',
            "config set-credentials pintle --client-certificate admin.pem --client-key admin.pem --embed-certs",
        )
        .ok();
    // The command in docs/operate/keys.md.
    servers.shell("openssl x509 -in a/pki/ca.crt -key a/pki/ca.key -days 3650 -out new.crt; cp new.crt a/pki/ca.crt; cp new.crt b/pki/ca.crt").ok();

    servers.spawn('a');
    servers.start("b");
    agent(&format!("ca-file: {}", servers.path("new.crt").display()));
    servers.until("the agent names the cure", || servers.read("w.log").matches("Run `pintle renew`").count() > 1);
    servers.until("the old kubeconfig is refused", || servers.kubectl('a', "get nodes").stderr.contains("logged in"));
    servers
        .shell("cp a/admin.kubeconfig expired-admin; cp w/pki/client.pem node.pem; cp expired-admin expired-node")
        .ok();
    servers
        .kubectl_as("expired-node", "config set-credentials pintle --client-certificate node.pem --client-key node.pem")
        .ok();
    servers.run("renew --directory a").ok();
    servers.until("the node is back", || heartbeat() > last);
    let csrs = "get --raw /apis/certificates.k8s.io/v1/certificatesigningrequests";
    contains(&servers.kubectl_as("expired-admin", csrs).fails(), "logged in");
    contains(&servers.kubectl_as("expired-node", "get --raw /api/v1/nodes/w").fails(), "logged in");

    // An empty server learns the cluster's id from the others, not from the certificate.
    servers.join('c', 'b');
}
