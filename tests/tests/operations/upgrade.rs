//! Servers of earlier releases are upgraded. [`crate::operations::life`] also goes back, with a release's binary.
//!
//! `tests/data/server-db24b0b.tar.gz` holds the keys and the data directory of such a server, with one ConfigMap.
//! `tests/data/record-server` wrote the sample of `98433dc5`, and describes it.
//!
//! `pintle upgrade apply` changes only machines with systemd, which `scripts/upgrade-apply` has. Its refusals are here.

use std::env::consts::ARCH;

use crate::operations::servers::{Servers, contains, refused};

fn sample(release: &str) -> Servers {
    let servers = Servers::new();
    servers.shell(&format!("tar -xzf {}/tests/data/server-{release}.tar.gz", pintle_tests::root().display())).ok();
    servers
}

fn upgraded(settings: &str) -> Servers {
    let servers = sample("db24b0b");
    servers.init("a", settings);
    // An election would fail a command, so a busy machine must not cause one.
    servers.edit('a', "election-min-ms: 400", "election-min-ms: 1000");
    servers.edit('a', "election-max-ms: 800", "election-max-ms: 2000");
    servers.start("a");
    assert_eq!(servers.config_maps('a'), "old");
    servers
}

/// The first byte of the identity file is its format, and that release opens only format 1.
fn release_may_open(servers: &Servers, name: char) -> bool {
    std::fs::read(servers.path(&format!("{name}/data/raft/identity"))).expect("read")[0] == 1
}

#[test]
fn new_formats_wait_until_all_servers_are_upgraded_and_the_operator_confirms() {
    let servers = upgraded("");
    contains(&servers.at('a', "backup list").ok(), "-upgrade-");
    servers.until("the status names the next step", || servers.at('a', "status").stdout.contains("upgrade confirm"));
    for line in ["rotate ca", "user revoke ann", &(servers.join_line('b', 'a') + " --witness")] {
        refused(servers.at('a', line), 4, "then run `pintle upgrade confirm`");
    }
    servers.join('b', 'a');
    servers.join('c', 'a');
    servers.kill("c");
    servers.create('a', "new");
    refused(servers.at('a', "upgrade confirm"), 4, "down or run an older release: c");
    assert!("abc".chars().all(|name| release_may_open(&servers, name)));

    servers.start("c");
    servers.until("the upgrade is confirmed", || {
        let confirmed = servers.at('b', "upgrade confirm");
        confirmed.code == 0 && confirmed.stdout.contains("is confirmed")
    });
    contains(&servers.at('a', "upgrade confirm").ok(), "no unconfirmed upgrade");
    servers.until("the release is locked out", || !"abc".chars().any(|name| release_may_open(&servers, name)));
    servers.at('a', "rotate ca").ok();

    servers.stop("c");
    edit_stamp(&servers, 'c', r#"s/"format":[0-9]+/"format":99/"#);
    servers.spawn('c');
    contains(&servers.exits('c'), "is confirmed, so");
}

#[test]
fn an_upgrade_is_confirmed_when_the_stated_time_has_passed() {
    let servers = upgraded("confirm-upgrade-after: 2s");
    servers.until("the release is locked out", || !release_may_open(&servers, 'a'));
    servers.at('a', "user revoke ann").ok();
}

fn assert_sample_objects(servers: &Servers) {
    assert_eq!(servers.config_maps('a'), "after-backup before-backup");
    assert_eq!(servers.kubectl('a', "get secret password -o jsonpath={.data.value}").ok(), "c2FtcGxl");
    assert_eq!(servers.kubectl('a', "get deployment web -o jsonpath={.spec.replicas}").ok(), "2");
    servers.until("the custom resource is served", || {
        servers.kubectl('a', "get widget one -o jsonpath={.spec.size}").stdout == "3"
    });
}

fn stamp_another_build(servers: &Servers) {
    edit_stamp(servers, 'a', r#"s/("version":"[0-9.]+)[+][^"]+/\1+20260101000000.0123abcd/"#);
}

/// Also removes the checksum, or the edit would count as damage.
fn edit_stamp(servers: &Servers, name: char, script: &str) {
    servers.shell(&format!(r#"sed -i -E '{script}; s/,"checksum":"[^"]*"//' {name}/data/server.json"#)).ok();
}

fn upgrade_backups(servers: &Servers) -> usize {
    servers.shell("ls a/data/backups").ok().matches("-upgrade-").count()
}

#[test]
fn data_of_98433dc5_opens_and_each_new_build_takes_a_backup() {
    let servers = sample("98433dc5");
    servers.init("a", "records: {age: 36500d}");
    servers.start("a");
    assert_sample_objects(&servers);
    assert_eq!(upgrade_backups(&servers), 1);

    let time: i64 = servers.read("time").trim().parse().expect("seconds");
    let metrics = format!("get --raw /pintle/v1/prometheus/api/v1/query?query=up&time={time}");
    servers
        .until("the old metrics are served", || servers.kubectl('a', &metrics).stdout.contains(r#""__name__":"up""#));
    let moment = |seconds| k8s_openapi::jiff::Timestamp::from_second(seconds).expect("a time");
    let history = format!("logs --changes --since {} --until {}", moment(time - 600), moment(time));
    servers.until("the old logs are served", || servers.at('a', &history).stdout.contains("before-backup"));

    servers.stop("a");
    servers.shell("rm a/data/backups/*-upgrade-*").ok();
    servers.start("a");
    assert_eq!(upgrade_backups(&servers), 0, "a restart is no upgrade");

    servers.stop("a");
    stamp_another_build(&servers);
    servers.start("a");
    assert_eq!(upgrade_backups(&servers), 1, "another commit of the same release is an upgrade");
}

#[test]
fn cluster_of_98433dc5_keeps_its_features_and_format_until_confirmed() {
    let servers = sample("98433dc5");
    servers.init("a", "");
    servers.start("a");
    let has_format = |name: char, format: u32| {
        servers.read(&format!("{name}/data/server.json")).contains(&format!(r#""format":{format}"#))
    };
    servers.at('a', "backup save unconfirmed.backup").ok();
    servers.join('b', 'a');
    servers.until("the new server locks out format 1", || has_format('b', 2) && !release_may_open(&servers, 'b'));

    for line in ["user add ann --role view", "user revoke ann", "rotate encryption-key", "rotate ca"] {
        servers.at('a', line).ok();
    }
    for line in ["rotate backup-secret", "rotate encryption-key --drop-old", "rotate all"] {
        refused(servers.at('a', line), 4, "then run `pintle upgrade confirm`");
    }
    assert!(has_format('a', 2) && has_format('b', 2));

    servers.at('a', "upgrade confirm").ok();
    servers.until("the release is locked out", || has_format('a', 3) && has_format('b', 3));
    servers.at('a', "rotate all --grace 0").ok();
    assert_sample_objects(&servers);

    // The restored data has format 2, and its keys have format 3.
    servers.kill("ab");
    servers.run("restore unconfirmed.backup --directory a").ok();
    servers.start("a");
    assert_sample_objects(&servers);
    servers.until("the release is locked out again", || has_format('a', 3));
}

#[test]
fn a_backup_of_98433dc5_restores_with_its_changes() {
    let servers = sample("98433dc5");
    servers.shell("mv a/data/backups backups; rm -r a/data").ok();
    servers.init("a", "");
    servers.run("restore backups --directory a --secret-file secret").ok();
    servers.start("a");
    assert_sample_objects(&servers);
}

#[test]
fn binary_member_list_and_node_show_the_commit() {
    let servers = Servers::found("a", "");
    let build: serde_json::Value = serde_json::from_str(&servers.run("version -o json").ok()).expect("JSON");
    let version = build["version"].as_str().expect("a version");
    let commit = build["commit"].as_str().expect("a commit");
    contains(version, commit);
    assert_eq!(servers.run("--version").ok().trim(), format!("pintle {version}"));
    contains(&servers.kubectl('a', "get --raw /version").ok(), commit);
    servers.until("the member list shows the build", || servers.at('a', "member list").stdout.contains(version));

    servers.add_node('w', 'a');
    let kubelet_version = servers.kubectl('a', "get node w -o jsonpath={.status.nodeInfo.kubeletVersion}").ok();
    contains(&kubelet_version, commit);
    assert_eq!(kubelet_version.matches('+').count(), 1, "{kubelet_version} is not a semantic version");
    servers.until("the agent's session names the build", || {
        servers.read("a.log").lines().any(|line| line.contains("node session begins") && line.contains(version))
    });
}

#[test]
fn an_upgrade_after_a_crash_backs_up_the_last_writes() {
    // Without recorded changes, only a backup can have the write.
    let servers = Servers::found("a", "backup: {history: 0}");
    let scheduled = || servers.shell("ls a/data/backups/*-scheduled-*.backup").stdout.lines().count();
    servers.until("the first backup is taken", || scheduled() == 1);
    servers.create('a', "last");
    servers.kill("a");
    // Names have a resolution of one second.
    servers
        .shell(
            r#"cd a/data/backups; for old in *.backup; do mv $old $(date -ud -1hour +%Y%m%dT%H%M%SZ)-${old#*-}; done"#,
        )
        .ok();

    stamp_another_build(&servers);
    servers.start("a");
    servers.until("a backup follows the replay of the log", || scheduled() == 2);
    servers.stop("a");

    servers.run("restore --to latest --directory a").ok();
    servers.start("a");
    assert_eq!(servers.config_maps('a'), "last");
}

#[test]
fn restore_warns_of_an_upgrade_backup_without_keys() {
    let servers = Servers::found("a", "");
    servers.kill("a");
    // As after a power cut before the state's first flush: only the Raft log has the writes.
    servers.shell("rm -r a/data/state").ok();
    stamp_another_build(&servers);
    servers.start("a");
    servers.stop("a");

    let backup = servers.shell("ls a/data/backups/*-upgrade-*.backup").ok();
    let restored = servers.run(&format!("restore {} --directory a", backup.trim()));
    contains(&restored.stderr, "warning: this backup has no keys");
}

/// Writes the archive `file`, which describes itself as given. No machine of these tests would run its binary.
pub fn package(servers: &Servers, file: &str, version: &str, format: u32, architecture: &str) {
    let description = serde_json::json!({"version": version, "format": format, "architecture": architecture});
    servers
        .shell("mkdir -p root/usr/bin root/usr/share/pintle; head -c 2500000 /dev/urandom > root/usr/bin/pintle")
        .ok();
    servers.write("root/usr/share/pintle/build.json", &description.to_string());
    servers.shell(&format!("tar -C root -czf {file} usr")).ok();
}

pub fn own_version(servers: &Servers) -> (String, u32) {
    let own: serde_json::Value = serde_json::from_str(&servers.run("upgrade describe").ok()).expect("JSON");
    let format = own["format"].as_u64().and_then(|format| u32::try_from(format).ok()).expect("a format");
    (own["version"].as_str().expect("a version").to_owned(), format)
}

/// A server and a node, once the server has published its version.
fn server_and_node() -> Servers {
    let servers = Servers::found("a", "");
    servers.add_node('w', 'a');
    let (version, _) = own_version(&servers);
    servers.until("the server has a record", || servers.at('a', "member list").stdout.contains(&version));
    servers
}

#[test]
fn apply_refuses_unfit_packages_and_names_machines_without_systemd() {
    let servers = server_and_node();
    let (version, format) = own_version(&servers);
    let next = format!("{version}.next");
    let apply = |line: &str| servers.at('a', &format!("upgrade apply {line}"));

    package(&servers, "next", &next, format, ARCH);
    servers.shell("head -c 2000000 next > cut; cp next flipped").ok();
    servers.shell("printf 12345678 | dd of=flipped bs=1 seek=1000000 conv=notrunc").ok();
    refused(apply("cut"), 2, "damaged");
    refused(apply("flipped"), 2, "damaged");
    refused(apply("a/server.yaml"), 2, "neither a .deb nor");
    refused(apply("missing"), 2, "No such file");
    refused(apply("next --parallel 0"), 2, "--parallel must be");

    package(&servers, "distant", "99.0.0", format, ARCH);
    refused(apply("distant"), 4, "one minor version at a time");
    package(&servers, "older", &next, format - 1, ARCH);
    refused(apply("older"), 4, "only a restore leads back");
    assert!(!servers.path("a/data/packages").exists(), "a refused package is not uploaded");

    package(&servers, "foreign", &next, format, "s390x");
    let foreign = apply("foreign --partial");
    contains(&foreign.stdout, "server a, node w: the package is for s390x");
    refused(foreign, 4, "nothing has changed: no machine can take this package");

    let by_hand = apply("next");
    contains(&by_hand.stdout, "server a, node w: ");
    contains(&by_hand.stdout, "replace its binary and restart it by hand");
    refused(by_hand, 4, "nothing has changed");

    package(&servers, "same", &version, format, ARCH);
    contains(&apply("same").ok(), "2 of 2 servers and nodes run");
}

#[test]
fn configuration_check_finds_what_would_fail_a_start_and_leaves_the_server_running() {
    let servers = Servers::found("a", "");
    let check = || servers.run("server --config a/server.yaml --check-config");
    check().ok();

    let valid = servers.read("a/server.yaml");
    for setting in ["audit-policy-file: /absent", "encryption-provider-config: /absent", "oidc-issuer-url: 'https://x'"]
    {
        servers.write("a/server.yaml", &format!("{valid}security: {{{setting}}}\n"));
        check().fails();
    }
    servers.create('a', "still-running");

    servers.write("agent.yaml", "{servers: ['127.0.0.1:1'], node-ip: 127.0.0.1, runtime: simulated, name: w}");
    servers.run("agent --config agent.yaml --check-config").ok();
    servers.write("agent.yaml", &servers.read("agent.yaml").replace("name: w", "name: w, pod-mtu: 100"));
    contains(&servers.run("agent --config agent.yaml --check-config").fails(), "pod-mtu");
}

#[test]
fn apply_needs_all_permissions() {
    let servers = server_and_node();
    let (version, format) = own_version(&servers);
    package(&servers, "same", &version, format, ARCH);
    servers.apply(
        'a',
        "---\n{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: delegate}, rules: [
            {nonResourceURLs: ['*'], verbs: ['*']},
            {apiGroups: [pintle.io, ''], resources: ['*'], verbs: ['*']},
            {apiGroups: ['*'], resources: ['*'], verbs: [administer, get, list, create, update, patch, delete]}]}",
    );
    for (user, role) in [("bob", "delegate"), ("ann", "cluster-admin")] {
        servers.kubectl('a', &format!("create clusterrolebinding {user} --clusterrole {role} --user {user}")).ok();
        servers.until("the binding applies", || {
            servers.kubectl('a', &format!("auth can-i create pods --as {user}")).code == 0
        });
    }

    servers.write("null", "null");
    let chunk = format!("/pintle/v1/cluster/packages/{}-0", "0".repeat(64));
    let requests = [
        "create -f null --raw /pintle/v1/cluster/rollouts".to_owned(),
        "create -f null --raw /pintle/v1/cluster/rollouts/id".to_owned(),
        format!("replace -f null --raw {chunk}"),
        format!("get --raw {chunk}"),
    ];
    for user in ["--as bob", "--as system:node:w --as-group system:nodes"] {
        for request in &requests {
            contains(&servers.kubectl('a', &format!("{user} {request}")).stderr, "Forbidden");
        }
    }
    let as_ann = servers.kubectl('a', &format!("--as ann {}", requests[2]));
    assert_eq!(as_ann.ok().trim(), "4", "the upload is accepted");

    // The annotation makes the agent ask, and it gets no order.
    servers.kubectl('a', "annotate node w pintle.io/upgrade-check=forged-install").ok();
    let ask = "--as system:node:w --as-group system:nodes create -f null --raw /pintle/v1/cluster/orders";
    assert_eq!(servers.kubectl('a', ask).ok().trim(), "null");
    contains(&servers.at('a', "upgrade apply same").ok(), "2 of 2");
}
