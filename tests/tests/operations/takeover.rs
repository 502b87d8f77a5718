//! A restore either replaces a cluster that is gone, or is a rehearsal that touches nothing outside itself.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::testing::skip;
use pintle_tests::{Ran, pintle, tool};
use serde_json::Value;

use crate::operations::backups::until_recorded;
use crate::operations::servers::{Servers, contains, refused};

/// The flags for a new machine at the address of `name`, with the cluster's backup secret.
fn new_machine(servers: &Servers, name: char) -> String {
    let address = servers.address(name);
    format!("--secret-file secret --name {name} --address {address} --directory {name} --data-dir {name}/data")
}

fn save_secret(servers: &Servers) {
    servers.write("secret", &servers.at('a', "backup secret").ok());
}

fn checksums(servers: &Servers, directory: &str) -> String {
    servers.shell(&format!("find {directory} -type f ! -name lock -exec sha256sum {{}} + | sort")).ok()
}

fn history(servers: &Servers, name: char) -> Value {
    let status: Value = serde_json::from_str(&servers.at(name, "status -o json").stdout).expect("JSON");
    status["history"].clone()
}

#[test]
fn takeover_finds_the_servers_that_joined_later() {
    let servers = Servers::found("a", "");
    save_secret(&servers);
    servers.at('a', "backup save alone.backup").ok();
    servers.join('b', 'a');
    servers.join('c', 'a');
    servers.create('a', "kept");
    until_recorded(&servers, 'a');
    servers.at('a', "backup save grown.backup").ok();
    let parent = history(&servers, 'a')["id"].clone();
    servers.kill("a");

    let before = checksums(&servers, "a");
    let on_new_machine = new_machine(&servers, 'd');
    for line in [
        // Only this server's own files know the others.
        "alone.backup --directory a".to_owned(),
        "a/data --directory a".to_owned(),
        format!("grown.backup {on_new_machine}"),
        format!("grown.backup {on_new_machine} --assume-stopped"),
        format!("a/data/backups {on_new_machine}"),
        format!("a/data --new-keys {on_new_machine}"),
    ] {
        let restore = servers.run(&format!("restore {line}"));
        contains(&restore.stderr, "--rehearsal");
        refused(restore, 4, "other servers still run (b, c)");
    }
    assert_eq!((checksums(&servers, "a"), checksums(&servers, "d")), (before, String::new()));

    // Only the record beside the keys is left.
    servers.shell("mkdir e; cp -a a/pki e").ok();
    refused(servers.run(&format!("restore alone.backup {}", new_machine(&servers, 'e'))), 4, "still run (b, c)");

    servers.kill("c");
    kill(Pid::from_raw(servers.pid('b').try_into().expect("a pid")), Signal::SIGSTOP).expect("stopped");
    refused(servers.run("restore grown.backup --directory a"), 4, "may be stuck");

    // Another cluster has the address of an old server.
    servers.kill("b");
    servers.shell("rm -r b").ok();
    servers.init("b", "");
    servers.start("b");
    servers.run(&format!("restore grown.backup {on_new_machine}")).ok();
    servers.start("d");
    assert_eq!(servers.config_maps('d'), "kept");

    let restored = history(&servers, 'd');
    assert!(parent.is_string() && restored["id"] != parent, "{restored}");
    assert_eq!((&restored["branch"]["parent"], &restored["branch"]["isRehearsal"]), (&parent, &Value::Bool(false)));
}

#[test]
fn backups_may_lie_in_the_data_directory() {
    let servers = Servers::found("a", "");
    save_secret(&servers);
    servers.create('a', "kept");
    until_recorded(&servers, 'a');
    servers.stop("a");
    servers.shell("mkdir -p d/data; cp -a a/data/backups d/data/restore").ok();

    let before = checksums(&servers, "d/data/restore");
    servers.run(&format!("restore d/data/restore {}", new_machine(&servers, 'd'))).ok();
    assert_eq!(checksums(&servers, "d/data/restore"), before);
    servers.start("d");
    assert_eq!(servers.config_maps('d'), "kept");
}

#[test]
fn unreachable_server_that_writes_backups_is_not_gone() {
    if !nix::unistd::geteuid().is_root() {
        return skip("a network namespace needs root");
    }
    let servers = Servers::found("a", "backup: {directory: HOME/shared, interval: 3s, keep: 100}");
    save_secret(&servers);
    servers.create('a', "kept");
    servers.at('a', "backup save saved.backup").ok();
    let restore_elsewhere = |flags: &str| {
        let network = format!("ip link set lo up; ip route add table local unreachable {}", servers.address('a'));
        // Only the settings in the backup name the shared directory.
        let restore = format!("restore saved.backup {} {flags}", new_machine(&servers, 'd'));
        servers.shell(&format!("unshare --net sh -ec '{network}; {} {restore}'", pintle().display()))
    };

    refused(restore_elsewhere(""), 4, "server a still runs: it has written");
    assert_eq!(checksums(&servers, "d"), "");

    servers.kill("a");
    let restored = restore_elsewhere("--assume-stopped");
    contains(&restored.stderr, "cannot be reached");
    restored.ok();
    servers.start("d");
    assert_eq!(servers.config_maps('d'), "kept");
}

/// The address in the kubeconfig of `name`. A rehearsal has ports of its own.
fn api_of(servers: &Servers, name: char) -> String {
    let url = servers.kubectl(name, "config view --minify -o jsonpath={.clusters[0].cluster.server}").ok();
    url.trim_start_matches("https://").to_owned()
}

const PRODUCTION: &str =
    "backup: {directory: HOME/shared}\nsecurity: {encryption-provider-config: HOME/encryption.yaml}";

/// Starts the rehearsal `r` of the running cluster `a`.
fn rehearse(servers: &Servers) -> Ran {
    save_secret(servers);
    servers.shell("rm -f saved.backup").ok();
    servers.at('a', "backup save saved.backup").ok();
    let restored = servers.run(&format!("restore saved.backup --rehearsal {}", new_machine(servers, 'r')));
    assert_eq!(restored.code, 0, "{restored:?}");
    servers.start("r");
    restored
}

#[test]
fn rehearsal_has_the_data_and_touches_nothing_outside() {
    let servers = Servers::found("a", PRODUCTION);
    let webhook = TcpListener::bind("127.0.0.1:0").expect("a port");
    webhook.set_nonblocking(true).expect("non-blocking");
    servers.apply(
        'a',
        &format!(
            "{{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {{name: w}}, \
             webhooks: [{{name: w.example.test, clientConfig: {{url: 'https://{}/'}}, sideEffects: None, \
             admissionReviewVersions: [v1], rules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], \
             resources: [resourcequotas]}}]}}]}}",
            webhook.local_addr().expect("an address")
        ),
    );
    servers.kubectl('a', "create secret generic db --from-literal password=hunter2").ok();
    let production_token = servers.kubectl('a', "create token default").ok();

    let restored = rehearse(&servers);
    contains(&restored.stdout, "The rehearsal is ready");
    contains(&restored.stderr, "without these settings: backup.directory");
    contains(&servers.read("r.log"), "this server is part of a rehearsal");
    contains(&servers.at('r', "status").stdout, "rehearsal");
    assert_eq!(servers.kubectl('r', "get secret db -o jsonpath={.data.password}").ok(), "aHVudGVyMg==");

    // Neither accepts the credentials of the other.
    let rehearsal_token = servers.kubectl('r', "create token default").ok();
    for (name, other, token) in [('a', 'r', &rehearsal_token), ('r', 'a', &production_token)] {
        let server = format!("-s https://{}", api_of(&servers, name));
        contains(&servers.kubectl(other, &format!("{server} get namespaces")).fails(), "certificate");
        let as_account = format!("{server} --certificate-authority {name}/pki/ca.crt --token {token} get --raw /api");
        contains(&servers.kubectl_as("/dev/null", &as_account).fails(), "logged in");
    }
    contains(
        &servers.kubectl('r', "--as system:node:w --as-group system:nodes get services").fails(),
        "admits no nodes",
    );

    servers.kubectl('r', "create quota without-webhooks").ok();
    servers.kill("r");
    servers.edit('r', "- ValidatingAdmissionWebhook\n", "");
    servers.start("r");
    contains(&servers.kubectl('r', "create quota with-webhooks").fails(), "connects to nothing outside itself");
    assert_eq!(webhook.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    servers.create('r', "only-in-rehearsal");
    until_recorded(&servers, 'r');
    let cluster_ids = servers.shell("ls shared/*.backup | cut -d- -f3 | sort -u").ok();
    assert_eq!(cluster_ids.lines().count(), 1, "{cluster_ids}");
    assert_eq!(servers.shell("find shared -name '*-r[._]*'").ok(), "");
    assert_eq!(servers.config_maps('a'), "");
}

#[test]
fn rehearsal_stays_one_and_replaces_nothing_real() {
    let servers = Servers::found("a", PRODUCTION);
    rehearse(&servers);
    assert_ne!(api_of(&servers, 'r'), servers.api('r'), "the cluster's ports stay free");
    let join = servers.join_line('s', 'r').replace(&servers.api('r'), &api_of(&servers, 'r'));
    refused(servers.run(&join.replace("--data-dir s/data", "--data-dir a/data")), 4, "may belong to a real server");
    servers.run(&join).ok();
    servers.start("s");
    contains(&servers.read("s.log"), "this server is part of a rehearsal");
    servers.create('r', "only-in-rehearsal");
    servers.at('r', "backup save rehearsal.backup").ok();
    servers.write("rehearsal-secret", &servers.at('r', "backup secret").ok());
    servers.kill("rs");

    // Production runs all the while, and is not taken for the cluster that this restore replaces.
    contains(&servers.run("restore rehearsal.backup --directory r").ok(), "The rehearsal is ready");
    servers.start("r");
    assert_eq!(history(&servers, 'r')["branch"]["isRehearsal"], true);
    servers.kill("r");

    let config = servers.read("r/server.yaml");
    servers.append('r', "acme: {agree-to-terms: true, directory: 'https://127.0.0.1:1/'}");
    servers.spawn('r');
    contains(&servers.exits('r'), "a rehearsal touches nothing outside itself; remove acme");
    servers.write("r/server.yaml", &config.replace("rehearsal: true\n", ""));
    servers.spawn('r');
    contains(&servers.exits('r'), "never becomes a real cluster");
    servers.write("r/server.yaml", &config);

    // The next rehearsal replaces this one.
    rehearse(&servers);
    assert_eq!(servers.config_maps('r'), "");
    servers.kill("ar");

    let before = checksums(&servers, "a");
    for (line, wanted) in [
        ("saved.backup --rehearsal --directory a", "may belong to a real server"),
        (
            "saved.backup --rehearsal --secret-file secret --directory e --data-dir a/data",
            "may belong to a real server",
        ),
        ("rehearsal.backup --secret-file rehearsal-secret --directory a", "the data of a rehearsal"),
        ("r/data --directory a", "the data of a rehearsal"),
        ("saved.backup --secret-file secret --directory r", "holds a rehearsal"),
    ] {
        refused(servers.run(&format!("restore {line}")), 4, wanted);
    }
    assert_eq!(checksums(&servers, "a"), before);

    // On a server's own machine, its ports stay free for it.
    let beside = format!("--name t --address {} --directory t --data-dir t/data", servers.address('a'));
    servers.run(&format!("restore saved.backup --rehearsal --secret-file secret {beside}")).ok();
    servers.start("ta");
}

/// Follows the command's instructions for the node `w`, which has the old CA.
fn rejoin_node(servers: &Servers) {
    let config = servers.read("w.yaml");
    let (settings, _) = config.split_once("token:").expect("a token");
    servers.write("w.yaml", &format!("{settings}token: {}}}", servers.at('a', "token create").ok().trim()));
    servers.shell("mv w/pki w/old-pki").ok();
    servers.spawn_with('w', &pintle(), "agent --config w.yaml");

    servers.until("the node has a new certificate", || {
        for request in servers.kubectl('a', "get csr -o name").stdout.lines() {
            servers.kubectl('a', &format!("certificate approve {request}"));
        }
        servers.path("w/pki/client.pem").exists()
    });
    servers.kill("w");
    servers.start_node('w', 'a');
}

#[test]
fn data_directory_is_restored_under_new_keys() {
    let servers = Servers::found("a", "");
    servers.create('a', "kept");
    servers.kubectl('a', "wait --for=create configmap/kube-root-ca.crt -n kube-system --timeout 120s").ok();
    servers.add_node('w', 'a');
    until_recorded(&servers, 'a');
    servers.kill("aw");
    refused(servers.run("restore a/data --directory a --new-keys"), 2, "has the cluster's keys");

    servers.shell("cp a/admin.kubeconfig old-admin; rm a/pki/ca.key").ok();
    refused(servers.run("restore a/data --directory a"), 1, "--new-keys");
    contains(&servers.run("restore a/data --directory a --new-keys").ok(), "join it with a new token");
    servers.start("a");
    assert_eq!(servers.config_maps('a'), "kept");
    contains(&servers.kubectl_as("old-admin", "get namespaces").fails(), "certificate");
    rejoin_node(&servers);
    contains(&servers.at('a', "backup list").ok(), "needs another backup secret");
    until_recorded(&servers, 'a');
    servers.stop("a");
    servers.run("restore --to latest --directory a").ok();
    servers.start("a");
    servers.join('b', 'a');

    // Only a disk is left.
    servers.kill("abw");
    let machine = format!("--name d --address {} --directory d --data-dir d/data", servers.address('d'));
    refused(servers.run(&format!("restore b/data {machine}")), 2, "--new-keys");
    servers.run(&format!("restore b/data {machine} --new-keys")).ok();
    servers.edit('d', "0.0.0.0:", &format!("{}:", servers.address('d')));
    servers.start("d");
    assert_eq!(servers.config_maps('d'), "kept");

    servers.kubectl('d', "create secret generic db --from-literal password=hunter2").ok();
    servers.kill("d");
    servers.shell("rm d/pki/ca.key").ok();
    servers.run("restore d/data --directory d --new-keys").ok();
    servers.start("d");
    contains(&servers.kubectl('d', "get secret db -o yaml").ok(), "aHVudGVyMg==");

    servers.kill("d");
    servers.shell("rm -r d/pki").ok();
    refused(servers.run("restore d/data --directory d --new-keys"), 4, "are encrypted");
    servers.run("restore d/data --directory d --new-keys --allow-undecryptable").ok();
    servers.start("d");
    assert_eq!(servers.config_maps('d'), "kept");
}

const API_ADDRESS: &str = "192.168.77.100";

/// Runs `script` in the network namespace of `name`.
fn on_machine(servers: &Servers, name: char, script: &str) -> Ran {
    servers.write("script", script);
    servers.shell(&format!("nsenter --target {} --net sh -e script", servers.pid(name.to_ascii_uppercase())))
}

/// The machines `a` and `b` in one segment. The switch is in the namespace `n`.
fn two_machines() -> Servers {
    let servers = Servers::in_network([192, 168, 77, 1].into(), true);
    servers.write("hold", "ip link set lo up; echo >> held-$1; exec sleep 3600");
    for name in "nab".chars() {
        servers.spawn_with(name.to_ascii_uppercase(), Path::new("unshare"), &format!("--net sh -e hold {name}"));
        servers.until("the namespace exists", || !servers.read(&format!("held-{name}")).is_empty());
    }

    on_machine(&servers, 'n', "ip link add switch type bridge forward_delay 0; ip link set switch up").ok();
    for name in "ab".chars() {
        let holder = servers.pid(name.to_ascii_uppercase());
        let cable = format!("ip link add name to-{name} master switch up type veth peer name eth0 netns {holder}");
        on_machine(&servers, 'n', &cable).ok();
        on_machine(
            &servers,
            name,
            &format!("ip link set eth0 up; ip address add {}/24 dev eth0", servers.address(name)),
        )
        .ok();
    }
    servers
}

#[test]
fn old_history_leaves_the_api_address_to_the_restored_one() {
    if !nix::unistd::geteuid().is_root() {
        return skip("network namespaces need root");
    }
    let servers = two_machines();
    let holders = || {
        let has_address = |name: &char| on_machine(&servers, *name, "ip address").ok().contains(API_ADDRESS);
        "ab".chars().filter(has_address).collect::<String>()
    };
    let pintle_on = |name: char, line: &str| {
        on_machine(&servers, name, &format!("KUBECONFIG={name}/admin.kubeconfig {} {line}", pintle().display()))
    };
    let reports = || servers.read("a.log").matches("another history answers at the API address").count();

    servers.init("a", &format!("api-address: {API_ADDRESS}"));
    servers.spawn('a');
    let ready = format!("{} --kubeconfig a/admin.kubeconfig get --raw /readyz", tool("sid", "kubectl").display());
    servers.until("a is ready", || holders() == "a" && on_machine(&servers, 'a', &ready).code == 0);
    servers.write("secret", &pintle_on('a', "backup secret").ok());
    pintle_on('a', "backup save saved.backup").ok();

    // The old server can be reached at the API address only.
    let restore = format!("restore saved.backup {}", new_machine(&servers, 'b'));
    on_machine(&servers, 'b', &format!("ip route add unreachable {}", servers.address('a'))).ok();
    refused(pintle_on('b', &restore), 4, &format!("still run (a), at {API_ADDRESS}"));

    // A machine that is cut off looks like a lost one.
    on_machine(&servers, 'n', "ip link set to-a nomaster").ok();
    pintle_on('b', &restore).ok();
    servers.spawn('b');
    servers.until("both have the address", || holders() == "ab");
    on_machine(&servers, 'n', "ip link set to-a master switch").ok();
    on_machine(&servers, 'b', &format!("ip route del unreachable {}", servers.address('a'))).ok();
    servers.until("the old history gives way", || reports() > 0 && holders() == "b");

    servers.kill("a");
    let (reported, taken) = (reports(), servers.read("a.log").matches("taking the API address").count());
    servers.spawn('a');
    servers.until("the old server reports the other history again", || reports() > reported);
    servers
        .until("its status says so", || pintle_on('a', "status").stdout.contains("api-address (server b of history"));
    assert_eq!(servers.read("a.log").matches("taking the API address").count(), taken);

    servers.kill("b");
    servers.until("the address is free again", || holders() == "a");
}
