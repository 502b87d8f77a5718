//! Servers, agents and `pintle status` tell the histories of a cluster apart: an empty one under the same keys, a
//! restored one, and the one that a restore has left behind.

use crate::operations::servers::{Servers, contains, refused};

const WAITS: &str = "waits for another server of its cluster";
const REFUSED_SERVER: &str = "refused a server of another history";

/// Grows a cluster from `a` to three servers. The file of `a` lists only itself.
fn grown() -> Servers {
    let servers = Servers::found("a", "");
    servers.join('b', 'a');
    servers.join('c', 'a');
    servers.create('a', "ledger");
    servers.until("a has recorded c", || servers.read("a/pki/member-a.json").contains("\"c\""));
    servers
}

/// Starts `name`, and checks that it waits instead of serving.
#[track_caller]
fn spawn_and_see_it_wait(servers: &Servers, name: char) {
    let log = format!("{name}.log");
    servers.write(&log, "");
    servers.spawn(name);
    servers.until("the empty server waits", || servers.read(&log).contains(WAITS));
    servers.kubectl(name, "create configmap written-to-nowhere --request-timeout 2s").fails();
}

fn node_field(servers: &Servers, node: char, field: &str) -> String {
    servers.kubectl('a', &format!("get node {node} -o jsonpath={{{field}}}")).stdout
}

#[track_caller]
fn wait_for_heartbeat(servers: &Servers, node: char) {
    let line = format!("-n kube-node-lease get lease {node} -o jsonpath={{.spec.renewTime}}");
    let before = servers.kubectl('a', &line).stdout;
    servers.until("the node renews its Lease", || servers.kubectl('a', &line).stdout > before);
    servers.kubectl('a', &format!("wait --for=condition=Ready node/{node} --timeout 120s")).ok();
}

#[test]
fn first_server_without_its_data_waits_for_the_others_and_rejoins() {
    let servers = grown();
    servers.kill("abc");
    servers.shell("mv a/data a/unmounted").ok();
    spawn_and_see_it_wait(&servers, 'a');

    // The disk is mounted late.
    servers.shell("mv a/unmounted/raft a/data/").ok();
    contains(&servers.exits('a'), "data has appeared");
    servers.shell("rm -r a/data a/unmounted").ok();

    // With one other server, it claims its directory and cannot catch up. That is no reason to found a cluster later.
    servers.spawn('b');
    servers.spawn('a');
    servers.until("a begins to rejoin", || servers.read("a.log").contains("joining the cluster"));
    servers.kill("ab");
    spawn_and_see_it_wait(&servers, 'a');

    servers.start("bc");
    servers.until("a is ready", || servers.kubectl('a', "get --raw /readyz --request-timeout 5s").code == 0);
    assert_eq!(servers.config_maps('a'), "ledger");
}

#[test]
fn disk_that_is_mounted_after_its_server_has_rejoined_is_refused() {
    let servers = grown();
    servers.stop("c");
    servers.shell("mv c/data c/unmounted").ok();
    servers.start("c");
    servers.until("c has recorded it", || servers.read("c/pki/member-c.json").contains("\"generation\": 1"));

    servers.kill("c");
    servers.shell("rm -r c/data; mv c/unmounted c/data").ok();
    servers.spawn('c');
    contains(&servers.exits('c'), "has run on other data");

    servers.shell("rm -r c/data/raft c/data/state").ok();
    servers.start("c");
    assert_eq!(servers.config_maps('c'), "ledger");
    servers.stop("c");
    servers.start("c");
}

#[test]
fn removed_first_server_that_boots_empty_founds_nothing_and_can_join_again() {
    let servers = grown();
    servers.kill("a");
    servers.create('b', "later");
    servers.at('b', "member remove a").ok();
    servers.kill("bc");
    servers.shell("rm -r a/data").ok();
    spawn_and_see_it_wait(&servers, 'a');

    servers.start("bc");
    contains(&servers.exits('a'), "is not a member of the running cluster");
    servers.join('a', 'b');
    assert_eq!(servers.config_maps('a'), "later ledger");
}

#[test]
fn two_of_three_founders_without_their_data_found_nothing() {
    let servers = Servers::found("abc", "");
    for name in "ab".chars() {
        servers.until("it has a record", || servers.path(&format!("{name}/pki/member-{name}.json")).exists());
    }
    servers.kill("abc");
    servers.shell("rm -r a/data b/data").ok();
    spawn_and_see_it_wait(&servers, 'a');
    spawn_and_see_it_wait(&servers, 'b');
}

#[test]
fn status_names_a_server_that_cannot_record_its_membership() {
    let servers = Servers::new();
    servers.init("a", "");
    // The file is written under this name first. Permissions would not stop root.
    servers.shell("mkdir a/pki/member-a.json.new").ok();
    servers.start("a");
    let warns = || servers.at('a', "status").stdout.contains("a cannot write to its pki-dir");
    servers.until("the log and the status warn", || warns() && servers.read("a.log").contains("is not recorded"));

    servers.shell("rmdir a/pki/member-a.json.new").ok();
    servers.until("the record is written", || servers.path("a/pki/member-a.json").exists());
    assert!(!warns());
}

#[test]
fn agent_ignores_an_empty_cluster_with_the_same_keys_until_it_is_moved() {
    let servers = Servers::found("a", "");
    servers.add_node('w', 'a');
    servers.until("the pod is created", || servers.kubectl('a', "run web --image=none").code == 0);
    servers.kubectl('a', "wait --for=condition=Ready pod/web --timeout 120s").ok();
    let container = || servers.kubectl('a', "get pod web -o jsonpath={..containerID}{..podIP}").ok();
    let before = container();

    servers.kill("a");
    servers.shell("mv a/data real").ok();
    refused(servers.run("server --config a/server.yaml"), 2, "mount its disk, or run `pintle restore`");
    servers.shell("rm a/pki/member-a.json").ok();
    servers.start("a");
    servers.until("the agent refuses it", || servers.read("w.log").contains(REFUSED_SERVER));
    contains(&servers.read("w.log"), "another cluster with the same keys");

    servers.kill("a");
    servers.shell("mv a/data empty; mv real a/data").ok();
    servers.start("a");
    wait_for_heartbeat(&servers, 'w');
    assert_eq!(container(), before);

    // An agent that starts registers its Node at once, so this one has not used the server.
    servers.kill("aw");
    servers.shell("rm -r a/data w.log; mv empty a/data").ok();
    servers.start("a");
    servers.spawn_with('w', &pintle_tests::pintle(), "agent --config w.yaml");
    servers.until("the restarted agent refuses it", || servers.read("w.log").contains(REFUSED_SERVER));
    assert_eq!(servers.kubectl('a', "get nodes -o name").ok(), "");

    servers.kill("w");
    servers.shell("rm w/checkpoint/history.ckpt").ok();
    servers.start_node('w', 'a');
}

#[test]
fn nodes_follow_restores_and_later_ones_register_again_unless_deleted() {
    let servers = Servers::found("a", "");
    servers.add_node('u', 'a');
    servers.at('a', "backup save early.backup").ok();
    "vwx".chars().for_each(|node| servers.add_node(node, 'a'));
    let is_deleted = |node| servers.read(&format!("{node}.log")).contains("the node object was deleted");
    servers.kubectl('a', "delete node v").ok();
    servers.until("v notices its deletion", || is_deleted('v'));

    // The nodes miss the first of two restores.
    let signal = |signal: &str| {
        let pids: Vec<String> = "uvwx".chars().map(|node| servers.pid(node).to_string()).collect();
        servers.shell(&format!("kill -{signal} {}", pids.join(" "))).ok();
    };
    signal("STOP");
    servers.stop("a");
    servers.shell("cp -a a/data abandoned").ok();
    for _ in 0..2 {
        servers.kill("a");
        servers.run("restore early.backup --directory a").ok();
        servers.start("a");
    }
    signal("CONT");

    for node in "uwx".chars() {
        servers.until("the node has a pod CIDR", || !node_field(&servers, node, ".spec.podCIDR").is_empty());
        wait_for_heartbeat(&servers, node);
    }
    let [u, w, x] = ['u', 'w', 'x'].map(|node| node_field(&servers, node, ".spec.podCIDR"));
    assert!(u != w && w != x && u != x, "{u} {w} {x}");
    servers.until("v follows the restore", || servers.read("v.log").contains("the cluster was restored"));

    servers.kubectl('a', "delete node x").ok();
    servers.until("x notices its deletion", || is_deleted('x'));
    wait_for_heartbeat(&servers, 'u');
    assert_eq!(servers.kubectl('a', "get nodes -o jsonpath={.items[*].metadata.name}").ok(), "u w");

    servers.kill("a");
    servers.shell("rm -r a/data; mv abandoned a/data").ok();
    servers.start("a");
    servers.until("u refuses the old data", || servers.read("u.log").contains("this cluster from before a restore"));
}

#[test]
fn status_does_not_count_a_server_of_another_history() {
    let servers = grown();
    servers.kill("abc");
    servers.run("restore a/data --directory a").ok();
    servers.start("a");
    servers.start("bc");

    let line = "a serves a later restore of this cluster";
    servers.until("b tells a apart", || {
        let status = servers.at('b', "status");
        status.code == 5 && status.stdout.starts_with("2/3 servers up") && status.stdout.contains(line)
    });
    let list = servers.at('b', "member list");
    assert!(list.stdout.lines().any(|row| row.starts_with("a ") && row.contains(" foreign ")), "{list:?}");
    contains(&list.stderr, line);
    assert!(servers.members('b')[0]["revision"].is_null(), "earlier command lines show it as down");

    let history = |name| {
        let status: serde_json::Value = serde_json::from_str(&servers.at(name, "status -o json").stdout).expect("JSON");
        status["history"]["id"].as_str().expect("an id").to_owned()
    };
    assert_eq!(history('b'), history('c'));
    assert_ne!(history('a'), history('b'));
    contains(&servers.at('a', "status").stdout, &format!("History {}", history('a')));
}
