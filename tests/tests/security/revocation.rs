//! Users, tokens, nodes and servers are revoked while they have connections open.

use std::time::{Duration, Instant};

use pintle_base::assert_speed;
use pintle_base::testing::skip;
use pintle_tests::{Cluster, can_run_containers, pintle, ran};

use super::connections::{Connection, Credential};
use crate::operations::backups::until_recorded;
use crate::operations::credentials::store;
use crate::operations::servers::{Servers, contains, now, refused};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const MASTERS: &str = "system:masters";
const SERVERS: &str = "system:pintle:servers";

#[test]
fn revoked_user_loses_open_connections_on_every_server() {
    let servers = Servers::found("abc", "");
    let name = "https://login.example#ann";
    let ann = Credential::issue(&servers, name, MASTERS);
    let bob = Credential::issue(&servers, "bob", MASTERS);
    let open = |user| {
        [
            Connection::api_watch(&servers, 'a', user, SECRETS),
            Connection::api_watch(&servers, 'b', user, SECRETS),
            Connection::store_watch(&servers, 'b', user),
            Connection::store_websocket(&servers, 'c', user),
        ]
    };
    let of_ann = open(&ann);
    let mut of_bob = open(&bob);

    let revoked = Instant::now();
    servers.at('a', &format!("user revoke {name}")).ok();
    for connection in of_ann {
        connection.assert_closed(revoked);
    }
    assert_eq!(ann.status(&servers, "GET /version"), 401);
    assert!(!ann.reads_store(&servers) && bob.reads_store(&servers));
    of_bob.iter_mut().for_each(Connection::assert_open);

    servers.stop("c");
    servers.create('a', "quorum");
    contains(&servers.at('a', "user revoke bob").stderr, "server c has not confirmed the revocation");
}

#[test]
fn revoking_the_last_administrator_names_the_way_back() {
    let servers = Servers::found("a", "");
    servers.write("ann", &servers.at('a', "user add ann --role cluster-admin").ok());
    contains(&servers.at('a', "user revoke pintle-admin").ok(), "pintle renew --for 0");
    contains(&servers.run("user revoke ann --kubeconfig ann").ok(), "If no administrator is left");
    contains(&servers.kubectl_as("ann", "get --raw /version").fails(), "logged in");

    servers.run("renew --directory a --for 0").ok();
    servers.until("ann's binding is deleted", || !servers.at('a', "user list").ok().contains("cluster-admin"));
    refused(servers.at('a', "user revoke system:node:w"), 2, "pintle node remove w");
    refused(servers.at('a', "user revoke system:serviceaccount:x:y"), 2, "kubectl -n x delete serviceaccount y");
    refused(servers.at('a', "node remove nobody"), 3, "there is no node \"nobody\"");
    refused(servers.at('a', "token revoke abcdef"), 3, "there is no token abcdef");
}

fn create_account(servers: &Servers, name: &str) {
    servers.kubectl('a', &format!("create serviceaccount {name}")).ok();
    let binding = format!("create rolebinding {name} --clusterrole cluster-admin --serviceaccount default:{name}");
    servers.kubectl('a', &binding).ok();
}

#[test]
fn revoked_token_loses_its_open_requests() {
    let servers = Servers::found("a", "");
    create_account(&servers, "stays");
    create_account(&servers, "goes");
    servers.kubectl('a', "create secret generic anchor").ok();
    servers.apply(
        'a',
        "{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token, \
         metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: stays}}}",
    );
    let legacy = || servers.kubectl('a', "get secret legacy -o go-template={{.data.token|base64decode}}");
    servers.until("the Secret has a token", || legacy().code == 0);
    let join_token = servers.at('a', "token create").ok();

    let watch = |token| Connection::api_watch(&servers, 'a', &token, SECRETS);
    let mut unaffected = watch(Credential::of_account(&servers, "stays"));
    let doomed = [
        watch(Credential::of_account(&servers, "goes")),
        watch(Credential::of_account(&servers, "stays --bound-object-kind Secret --bound-object-name anchor")),
        watch(Credential::Token(legacy().ok())),
    ];

    let joining = Connection::api_watch(&servers, 'a', &Credential::of_join_token(&join_token), CSRS);
    let revoked = Instant::now();
    servers.at('a', &format!("token revoke {join_token}")).ok();
    joining.assert_closed(revoked);

    let revoked = Instant::now();
    servers.kubectl('a', "delete serviceaccount/goes secret/anchor secret/legacy").ok();
    for connection in doomed {
        connection.assert_closed(revoked);
    }
    servers.kubectl('a', "create secret generic afterwards").ok();
    unaffected.assert_receives("afterwards");

    servers.at('a', "rotate service-account-key --grace 0").ok();
    unaffected.assert_closed(Instant::now());
}

#[test]
fn no_restore_revives_a_revoked_join_token_or_binding() {
    let servers = Servers::found("a", "");
    let [revoked, rotated] = [(); 2].map(|()| servers.at('a', "token create").ok());
    let status = |token: &str| Credential::of_join_token(token).status(&servers, &format!("GET {CSRS}"));
    servers.at('a', "user add ann --role view --namespace kube-system").ok();
    servers.at('a', "backup save before.backup").ok();
    let moment = now();

    servers.at('a', &format!("token revoke {revoked}")).ok();
    servers.at('a', "user revoke ann").ok();
    contains(&servers.at('a', &format!("restore --namespace kube-system --to {moment}")).ok(), "it was revoked");
    assert_eq!([status(&revoked), status(&rotated)], [401, 200]);
    contains(&servers.kubectl('a', "-n kube-system get rolebinding pintle:user:ann:view").fails(), "not found");

    servers.at('a', "rotate all --grace 0").ok();
    servers.stop("a");
    servers.run("restore before.backup --directory a").ok();
    servers.start("a");
    assert_eq!([status(&revoked), status(&rotated)], [401, 401]);
}

#[test]
fn failing_webhook_does_not_keep_a_join_token_valid() {
    let servers = Servers::found("a", "");
    let token = servers.at('a', "token create").ok();
    servers.apply(
        'a',
        "{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: down}, \
         webhooks: [{name: down.example.com, sideEffects: None, admissionReviewVersions: [v1], \
         clientConfig: {service: {name: absent, namespace: default}}, \
         rules: [{apiGroups: [''], apiVersions: [v1], operations: [DELETE], resources: [secrets]}]}]}",
    );
    let dry_run = "-n kube-system delete secrets --all --dry-run=server";
    servers.until("the webhook applies", || servers.kubectl('a', dry_run).code != 0);

    contains(&servers.at('a', &format!("token revoke {token}")).fails(), "the token is revoked, but");
    assert_eq!(Credential::of_join_token(&token).status(&servers, &format!("GET {CSRS}")), 401);
}

#[test]
fn user_gets_no_certificate_that_is_already_revoked() {
    let servers = Servers::found("a", "");
    store(&servers, 'a', "a/admin.kubeconfig", "put /pintle/cluster/revoked/ann 99999999999999").ok();
    servers.until("the server knows of it", || servers.at('a', "user list").ok().contains("ann"));
    refused(servers.at('a', "user add ann --role view"), 4, "a time in the future");
}

fn passes_review(servers: &Servers, credential: &Credential) -> bool {
    let Credential::Token(token) = credential else { panic!("only tokens are reviewed") };
    servers
        .write("review", &format!("apiVersion: authentication.k8s.io/v1\nkind: TokenReview\nspec: {{token: {token}}}"));
    servers.kubectl('a', "create -f review -o jsonpath={.status.authenticated}").ok() == "true"
}

#[test]
fn retired_ca_takes_its_join_tokens_with_it() {
    let servers = Servers::found("a", "");
    let create = || Credential::of_join_token(&servers.at('a', "token create").ok());
    let old = create();
    servers.at('a', "backup save before.backup").ok();
    servers.at('a', "rotate ca --keep-old").ok();
    let new = create();
    let status = |token: &Credential| token.status(&servers, &format!("GET {CSRS}"));
    assert_eq!([&old, &new].map(status), [200, 200]);

    servers.at('a', "rotate ca").ok();
    assert_eq!([&old, &new].map(status), [401, 200]);

    servers.stop("a");
    servers.run("restore before.backup --directory a").ok();
    servers.start("a");
    assert_eq!(status(&old), 401);
}

#[test]
fn retired_ca_takes_restored_join_tokens_with_it() {
    let servers = Servers::found("a", "");
    servers.at('a', "backup save").ok();
    let token = Credential::of_join_token(&servers.at('a', "token create").ok());
    servers.at('a', "rotate ca --keep-old").ok();
    until_recorded(&servers, 'a');
    servers.stop("a");

    // The token then comes from the recorded changes.
    servers.shell("rm -f a/data/backups/*-rotation-*").ok();
    servers.run("restore --to latest --directory a").ok();
    servers.start("a");
    assert!(passes_review(&servers, &token));
    servers.at('a', "rotate ca").ok();
    assert!(!passes_review(&servers, &token));
}

#[test]
fn reused_name_loses_its_join_token_although_its_node_is_deleted() {
    let servers = Servers::found("a", "");
    servers.at('a', "node remove w --force").ok();
    let token = Credential::of_join_token(&servers.at('a', "token create").ok());
    servers.add_node('w', 'a');
    servers.kill("w");
    servers.kubectl('a', "delete node w").ok();
    assert!(passes_review(&servers, &token));

    servers.at('a', "node remove w").ok();
    assert!(!passes_review(&servers, &token));
}

#[test]
fn kubelet_port_refuses_a_token_as_soon_as_the_servers_do() {
    let servers = Servers::found("a", "");
    let address = servers.address('w');
    servers.add_node('w', 'a');
    servers.kill("w");
    servers.write("w.yaml", &servers.read("w.yaml").replacen('{', "{kubelet-port: 20250, ", 1));
    servers.start_node('w', 'a');

    servers.kubectl('a', "create serviceaccount scraper").ok();
    servers.kubectl('a', "create clusterrole scraper --verb get --resource nodes/proxy").ok();
    servers
        .kubectl('a', "create clusterrolebinding scraper --clusterrole scraper --serviceaccount default:scraper")
        .ok();
    let token = servers.kubectl('a', "create token scraper").ok().trim().to_owned();
    let curl = format!(
        "curl -sk --noproxy '*' -m 10 -o pods -w '%{{http_code}}' --oauth2-bearer {token} https://{address}:20250/pods"
    );
    servers.until("the port serves the token", || servers.shell(&curl).stdout == "200");
    assert_eq!(servers.shell(&curl).ok(), "200");

    servers.kubectl('a', "delete serviceaccount scraper").ok();
    let credential = Credential::Token(token);
    servers.until("the server refuses the token", || !passes_review(&servers, &credential));
    assert_eq!(servers.shell(&curl).ok(), "401");
}

#[test]
fn removed_node_cannot_read_renew_or_rejoin() {
    let servers = Servers::found("a", "");
    let old_token = Credential::of_join_token(&servers.at('a', "token create").ok());
    servers.add_node('w', 'a');
    create_account(&servers, "app");
    servers.apply(
        'a',
        "{apiVersion: v1, kind: Pod, metadata: {name: app, finalizers: [example.com/hold]}, \
         spec: {nodeName: w, serviceAccountName: app, containers: [{name: c, image: app}]}}",
    );
    let node = Credential::of_node(&servers, 'w');
    let pod = Credential::of_account(&servers, "app --bound-object-kind Pod --bound-object-name app");
    let open = [
        Connection::api_watch(&servers, 'a', &node, "/api/v1/services"),
        Connection::api_watch(&servers, 'a', &pod, SECRETS),
    ];
    servers.at('a', "backup save before.backup").ok();
    assert!(passes_review(&servers, &pod));

    refused(servers.at('a', "node remove w"), 4, "such as default/app");
    assert_eq!(node.status(&servers, "GET /api/v1/nodes/w"), 200);
    let revoked = Instant::now();
    contains(&servers.at('a', "node remove w --force").ok(), "Revoked the join tokens");
    for connection in open {
        connection.assert_closed(revoked);
    }

    let assert_refused = || {
        for credential in [&node, &pod, &old_token] {
            assert_eq!(credential.status(&servers, &format!("GET {CSRS}")), 401);
        }
        assert!(!passes_review(&servers, &pod) && !passes_review(&servers, &old_token));
    };
    assert_refused();
    contains(&servers.kubectl('a', "get node w").fails(), "not found");
    servers.until("the agent says why", || servers.read("w.log").contains("If the node was removed"));
    servers.at('a', "node remove w").ok();

    // Another machine can have the name at once.
    servers.kill("w");
    servers.shell("rm -r w/pki").ok();
    servers.add_node('w', 'a');
    assert_refused();

    servers.kill("w");
    servers.stop("a");
    servers.run("restore before.backup --directory a").ok();
    servers.start("a");
    assert_refused();
}

#[test]
fn removed_server_loses_its_connections_and_can_join_again() {
    let servers = Servers::found("abc", "");
    let of_c = Credential::issue(&servers, "system:pintle:server:c", SERVERS);
    let of_b = Credential::issue(&servers, "system:pintle:server:b", SERVERS);
    let open =
        [Connection::peer(&servers, 'a', &of_c).expect("admitted"), Connection::store_watch(&servers, 'a', &of_c)];
    let mut unaffected = Connection::peer(&servers, 'a', &of_b).expect("admitted");

    contains(&servers.at('c', "member remove c").ok(), "pintle rotate all");
    let revoked = Instant::now();
    for connection in open {
        connection.assert_closed(revoked);
    }
    assert!(!of_c.reads_store(&servers));
    unaffected.assert_open();

    servers.exits('c');
    contains(&servers.read("c.log"), "permanently removed");
    servers.join('c', 'a');
    servers.create('c', "rejoined");
}

#[test]
fn revocation_ends_exec_sessions() {
    if let Err(reason) = can_run_containers() {
        return skip(&reason);
    }
    let cluster = Cluster::up_steady("revoke-exec", &["--servers", "1", "--agents", "1"]);
    let kubectl = |line: &str| cluster.kubectl_retrying(&line.split(' ').collect::<Vec<_>>());
    let user = |line: &str| ran(cluster.command(&pintle()).arg("user").args(line.split(' '))).ok();
    kubectl("run shell --image pintle.local/busybox:1 --command -- sleep 3600");
    kubectl("wait --for condition=Ready pod/shell");
    kubectl("create serviceaccount robot");
    kubectl("create rolebinding robot --clusterrole cluster-admin --serviceaccount default:robot");

    let kubeconfig = user("add ann --role cluster-admin");
    let ann = cluster.file("ann", kubeconfig.as_bytes()).display().to_string();
    let robot = cluster.file("robot", kubeconfig.as_bytes()).display().to_string();
    let token = kubectl("create token robot");
    kubectl(&format!("--kubeconfig {robot} config set-credentials robot --token {}", token.trim()));
    kubectl(&format!("--kubeconfig {robot} config set-context --current --user robot"));

    let script = "echo begun; sleep 60; echo survived";
    let sessions = [ann, robot]
        .map(|file| cluster.kubectl_follow(&["--kubeconfig", &file, "exec", "shell", "--", "sh", "-c", script]));
    sessions.iter().for_each(|session| session.until_prints("begun", 120));

    let revoked = Instant::now();
    kubectl("delete serviceaccount robot");
    user("revoke ann");
    for mut session in sessions {
        session.succeeds();
        assert!(!session.output().contains("survived"));
        assert_speed!(revoked.elapsed() < Duration::from_secs(5), "ended after {:?}", revoked.elapsed());
    }
}

#[test]
fn local_cluster_resumes_without_a_removed_node() {
    let arguments = ["--port", "0", "--servers", "1", "--agents", "2", "--runtime", "simulated"];
    let cluster = Cluster::named("removed");
    let resume = || {
        cluster.pintle(&["cluster", "down", "--keep"]).ok();
        cluster.bring_up(&arguments);
        cluster.kubectl(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"]).ok()
    };
    cluster.bring_up(&arguments);

    let remove = ["node", "remove", "w2", "--force", "--cluster", cluster.name()];
    ran(cluster.command(&pintle()).args(remove)).ok();
    assert_eq!(resume(), "w1");

    std::fs::remove_dir_all(cluster.path("w2/data/pki")).expect("remove");
    assert_eq!(resume(), "w1 w2");
}
