//! `pintle rotate`: what stops working with the old key, what continues, and what a later join or restore gets.

use crate::operations::backups::until_recorded;
use crate::operations::credentials::store;
use crate::operations::servers::{Servers, address, contains, now, refused};

const TOKEN_SECRET: &str = "{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token, \
    metadata: {name: robot, annotations: {kubernetes.io/service-account.name: default}}}";

fn is_refused(servers: &Servers, kubeconfig: &str) -> bool {
    servers.kubectl_as(kubeconfig, "get --raw /version").stderr.contains("logged in")
}

/// A cluster of the server `a` whose keyring has no encryption key, as in one that an earlier release has founded.
pub fn found_unencrypted(settings: &str) -> Servers {
    let servers = Servers::new();
    servers.init("a", settings);
    servers.write("a/pki/keyring.json", "{}");
    servers.start("a");
    servers
}

fn stored(servers: &Servers, name: char, secret: &str) -> String {
    store(servers, name, &format!("{name}/admin.kubeconfig"), &format!("get /registry/secrets/default/{secret}")).ok()
}

#[test]
fn a_rotated_ca_ends_old_certificates_and_keeps_nodes_joins_and_backups() {
    let servers = Servers::found("abc", "");
    servers.add_node('w', 'a');
    servers.write("ann", &servers.at('a', "user add ann --role view").ok());
    servers.write("secret", &servers.at('a', "backup secret").ok());
    servers.shell("cp a/admin.kubeconfig leaked; cp a/admin.kubeconfig laptop; cp a/pki/ca.crt old.crt").ok();
    servers.create('a', "before");
    let (moment, old_join) = (now(), servers.join_line('d', 'a'));

    servers.kill("c");
    refused(servers.at('a', "rotate ca"), 4, "server c does not respond");
    servers.start("c");
    refused(servers.run("rotate ca --kubeconfig ann"), 2, "cannot administer");
    contains(&servers.run("rotate ca --keep-old --kubeconfig laptop").ok(), "To retire the old one");
    assert!(!is_refused(&servers, "ann"));
    contains(&servers.at('b', "status").ok(), "Finish it: pintle rotate ca");
    refused(servers.at('a', "rotate encryption-key"), 4, "first run `pintle rotate ca`");

    // A server that is down holds the last phase up, and applies it when it returns.
    servers.kill("c");
    refused(servers.run("rotate ca --timeout 3s --kubeconfig laptop"), 5, "still waiting for server c");
    servers.start("c");
    servers.run("rotate ca --kubeconfig laptop").ok();
    assert!(is_refused(&servers, "ann") && is_refused(&servers, "leaked"));
    store(&servers, 'a', "leaked", "get x").fails();
    servers.kubectl_as("laptop", "get nodes").ok();
    for name in "abc".chars() {
        assert_eq!(servers.read(&format!("{name}/pki/ca.crt")), servers.read("w/pki/ca.crt"));
        servers.kubectl(name, "get nodes").ok();
    }
    assert_eq!(servers.read("a/pki/ca.crt").matches("BEGIN").count(), 1);
    let anchors = || servers.kubectl('a', "get clustertrustbundles -o jsonpath={..trustBundle}").stdout;
    servers.until("only the new CA is published", || anchors().trim() == servers.read("a/pki/ca.crt").trim());
    // OpenSSL follows the cross certificate too.
    servers.shell(&format!("curl -fsS --noproxy '*' --cacert old.crt https://{}/readyz", servers.api('b'))).ok();

    servers.kill("w");
    servers.start_node('w', 'b');
    refused(servers.run(&old_join), 2, "another cluster");
    servers.join('d', 'b');
    assert_eq!(servers.at('d', "backup secret").ok(), servers.read("secret"));

    // Going back to before the rotation, on a new machine, does not bring the old CA back.
    servers.create('a', "after");
    until_recorded(&servers, 'a');
    servers.kill("abcdw");
    servers.shell("mv a/data/backups backups; rm -r a").ok();
    let machine = format!("--name a --address {} --directory a --data-dir a/data", address('a'));
    servers.run(&format!("restore backups --to {moment} --secret-file secret {machine}")).ok();
    servers.start("a");
    assert_eq!(servers.config_maps('a'), "before");
    assert!(is_refused(&servers, "leaked"));
    servers.start_node('w', 'a');
    servers.join('b', 'a');
    servers.at('b', "rotate ca").ok();
}

#[test]
fn a_rotated_service_account_key_ends_old_tokens_and_can_skip_a_dead_node() {
    let servers = Servers::found("a", "");
    servers.join('b', 'a');
    servers.add_node('w', 'a');
    servers.apply('a', TOKEN_SECRET);
    let in_secret = || servers.kubectl('a', "get secret robot -o go-template={{.data.token|base64decode}}").stdout;
    servers.until("the Secret has a token", || in_secret().starts_with("ey"));
    let old = [in_secret(), servers.kubectl('a', "create token default").ok()];
    let is_accepted = |token: &String| {
        let line =
            format!("-s https://{} --certificate-authority b/pki/ca.crt --token {token} auth whoami", servers.api('b'));
        servers.kubectl_as("/dev/null", &line).code == 0
    };

    servers.kill("w");
    servers.until("the node is NotReady", || servers.kubectl('a', "get nodes").stdout.contains("NotReady"));
    refused(servers.at('a', "rotate service-account-key"), 4, "would keep the old credentials: w");
    contains(&servers.at('a', "rotate service-account-key --force --keep-old").stderr, "node w keeps its old");
    let new = servers.kubectl('a', "create token default").ok();
    assert!(old.iter().chain([&new]).all(is_accepted));

    servers.start_node('w', 'a');
    contains(&servers.at('b', "rotate service-account-key --grace 0").stderr, "Secret default/robot gets a new token");
    assert!(is_accepted(&new) && !old.iter().any(is_accepted));
    servers.until("the Secret has a valid token again", || is_accepted(&in_secret()));
}

/// Restores the only server, starts it, and returns the output of the restore.
fn restore(servers: &Servers, arguments: &str) -> String {
    servers.stop("a");
    let restored = servers.run(&format!("restore {arguments} --directory a"));
    let output = restored.stderr.clone() + &restored.ok();
    servers.start("a");
    output
}

#[test]
fn restore_to_before_an_unfinished_ca_rotation_keeps_it_unfinished() {
    let servers = Servers::found("a", "");
    servers.create('a', "before");
    until_recorded(&servers, 'a');
    let moment = now();
    servers.shell("cp a/admin.kubeconfig old").ok();
    servers.at('a', "rotate ca --keep-old").ok();
    servers.write("new", &servers.at('a', "user add ann --role view").ok());

    contains(&restore(&servers, &format!("--to {moment}")), "finish a rotation with `pintle rotate ca`");
    contains(&servers.at('a', "status").stdout, "Finish it: pintle rotate ca");

    servers.at('a', "rotate ca").ok();
    assert!(is_refused(&servers, "old"));
    servers.kubectl_as("new", "auth whoami").ok();
}

#[test]
fn token_secrets_restored_from_before_a_rotation_are_renewed_with_the_current_key() {
    let servers = Servers::found("a", "");
    servers.apply('a', TOKEN_SECRET);
    let is_token_accepted = || {
        let token = servers.kubectl('a', "get secret robot -o go-template={{.data.token|base64decode}}").stdout;
        let server = format!("-s https://{} --certificate-authority a/pki/ca.crt", servers.api('a'));
        token.starts_with("ey")
            && servers.kubectl_as("/dev/null", &format!("{server} --token {token} auth whoami")).code == 0
    };
    servers.until("the Secret has a token", is_token_accepted);
    servers.at('a', "backup save early.backup").ok();
    until_recorded(&servers, 'a');
    let moment = now();
    servers.at('a', "rotate service-account-key --grace 0").ok();
    let key = servers.read("a/pki/sa.key");

    contains(&restore(&servers, &format!("--to {moment}")), "token Secrets are signed with an earlier key");
    contains(&servers.at('a', "status").stdout, "Finish it: pintle rotate service-account-key");
    servers.at('a', "rotate service-account-key").ok();
    servers.until("the Secret has a valid token again", is_token_accepted);
    assert!(servers.read("a/pki/sa.key") == key, "the rotation has made another key");

    // The server's own key records say what was rotated after a single file.
    contains(&restore(&servers, "early.backup"), "token Secrets are signed with an earlier key");
    servers.at('a', "rotate service-account-key --grace 0").ok();
    servers.until("the Secret has a valid token once more", is_token_accepted);
}

#[test]
fn a_rotated_encryption_key_rewrites_secrets_and_reaches_every_server() {
    let servers = Servers::found("a", "security: {encryption-provider-config: HOME/encryption.yaml}");
    servers.run(&(servers.join_line('b', 'a') + " --witness")).ok();
    servers.spawn('b');
    servers.until("the witness votes", || servers.voters('a') == "ab");
    let secret = |number| {
        format!(
            r#"{{"apiVersion":"v1","kind":"Secret","metadata":{{"name":"s{number}"}},"stringData":{{"key":"value"}}}}"#
        )
    };
    servers.write("many.json", &(0..250).map(secret).collect::<String>());
    servers.kubectl('a', "create --validate=false -f many.json").ok();
    contains(&stored(&servers, 'a', "s0"), "k8s:enc:aesgcm:v1:one:");
    refused(servers.at('a', "rotate encryption-key --keep-old"), 2, "do not apply");

    let mut keys = Vec::new();
    for _ in 0..2 {
        servers.at('a', "rotate encryption-key").ok();
        let all = stored(&servers, 'a', " --prefix");
        let key = all.split("k8s:enc:secretbox:v1:").nth(1).expect("a rotated key")[..16].to_owned();
        assert_eq!(all.matches(&key).count(), 250);
        keys.push(key);
    }
    assert_ne!(keys[0], keys[1]);
    servers.join('c', 'a');
    servers.stop("a");
    servers.start("a");
    for name in "ac".chars() {
        let values = servers.kubectl(name, "get secrets -o jsonpath={..data.key}").ok();
        assert_eq!(values.matches("dmFsdWU=").count(), 250);
    }
    servers.until("the status is healthy", || servers.at('a', "status").code == 0);
    servers.at('a', "support-bundle support.tar.gz").ok();
    let key: serde_json::Value = serde_json::from_str(&servers.read("a/pki/keyring.json")).expect("JSON");
    let key = key["encryption"]["keys"][2]["secret"].as_str().expect("a key");
    servers
        .shell(&format!("! {{ tar -xzOf support.tar.gz; cat *.log; }} | grep -qF {key}; ! grep -rqF {key} a/data"))
        .ok();
}

#[test]
fn encryption_is_turned_on_by_a_rotation_and_an_unreadable_object_raises_an_alert() {
    let servers = found_unencrypted("alerts: {after: 1s}");
    servers.kubectl('a', "create secret generic one --from-literal key=value").ok();
    contains(&stored(&servers, 'a', "one"), "dmFsdWU=");
    store(&servers, 'a', "a/admin.kubeconfig", "put /registry/secrets/default/alien k8s:enc:aesgcm:v1:lost:xyz").ok();
    store(&servers, 'a', "a/admin.kubeconfig", "put /registry/configmaps/default/broken {").ok();
    contains(&servers.at('a', "rotate encryption-key").stderr, "default/alien cannot be decrypted");
    assert!(!stored(&servers, 'a', "one").contains("dmFsdWU="));

    let alerts = || servers.kubectl('a', "get --raw /pintle/v1/alerts").stdout;
    servers.until("the alert names both", || {
        ["ObjectsUnreadable", "alien", "broken"].iter().all(|it| alerts().contains(it))
    });
    for key in ["secrets/default/alien", "configmaps/default/broken"] {
        store(&servers, 'a', "a/admin.kubeconfig", &format!("del /registry/{key}")).ok();
    }
    servers.until("the alert ends", || !alerts().contains("default/"));
}
