//! Servers join, leave and move while the cluster runs.

use crate::operations::servers::{Servers, address, contains, refused};

const ENCRYPTED: &str = "security: {encryption-provider-config: HOME/encryption.yaml}";

#[test]
fn one_server_grows_to_three_and_a_dead_one_is_replaced() {
    let servers = Servers::found("a", ENCRYPTED);
    servers.create('a', "first");
    servers.kubectl('a', "create secret generic db --from-literal=password=hunter2").ok();
    refused(servers.at('a', "member remove a"), 4, "the last server with an API");
    servers.join('b', 'a');
    contains(&servers.at('b', "member list").stderr, "2 voters tolerate no more failures than 1");
    servers.join('c', 'b');
    contains(&servers.kubectl('c', "get secret db -o jsonpath={.data.password}").ok(), "aHVudGVyMg==");

    servers.kill("a");
    servers.create('b', "second");
    refused(servers.at('b', "member remove c"), 4, "would have no quorum");
    refused(servers.at('b', "status"), 5, "not healthy");
    servers.at('b', "member remove a").ok();
    servers.join('d', 'c');
    assert_eq!(servers.voters('d'), "bcd");
    assert!(servers.at('d', "status").ok().starts_with("3/3 servers up"));

    // The founder's file still names it as the only server.
    servers.spawn('a');
    servers.exits('a');
    contains(&servers.read("a.log"), "permanently removed");
    contains(&servers.run(&servers.join_line('a', 'b')).stderr, "The old data is in");
    servers.start("a");
    servers.until("a votes again", || servers.voters('a') == "abcd");

    let leader = servers.names('a', "leader").chars().next().expect("a leader");
    servers.at(leader, &format!("member remove {leader}")).ok();
    servers.exits(leader);
    let other = if leader == 'a' { 'b' } else { 'a' };
    servers.create(other, "third");
    assert_eq!(servers.config_maps(other), "first second third");

    // A joined server that loses its disk needs no new token.
    let wiped = if leader == 'd' { 'c' } else { 'd' };
    servers.stop(&wiped.to_string());
    let log = servers.read(&format!("{wiped}.log"));
    let errors: Vec<&str> = log.lines().filter(|line| line.contains("RaftCore")).collect();
    assert!(errors.is_empty(), "a clean stop logs no error: {errors:#?}");
    servers.shell(&format!("rm -r {wiped}/data")).ok();
    servers.start(&wiped.to_string());
    assert_eq!(servers.config_maps(wiped), "first second third");
}

#[test]
fn removal_right_after_a_crash_keeps_the_quorum() {
    let servers = Servers::found("abc", "");
    let mut leader = None;
    servers.until("a server leads", || {
        leader = servers.names('a', "leader").chars().next();
        leader.is_some()
    });
    let leader = leader.expect("a leader");
    let followers: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();

    servers.kill(&followers[0].to_string());
    refused(servers.at(leader, &format!("member remove {}", followers[1])), 4, "would have no quorum");
    servers.create(leader, "still-writes");
    assert_eq!(servers.voters(leader), "abc");
}

#[test]
fn removed_server_stops_without_its_peers_and_asks_not_to_be_restarted() {
    let servers = Servers::found("abc", "");
    servers.at('a', "member remove c").ok();
    servers.exits('c');
    servers.kill("ab");

    let unit = std::fs::read_to_string(pintle_tests::root().join("tools/package/systemd/pintle-server.service"));
    let unit = unit.expect("the unit");
    let setting = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).expect("it is set");
    let (variable, value) = setting("Environment=").split_once('=').expect("a variable");
    let code = setting("RestartPreventExitStatus=").parse().expect("a number");

    let mut server = servers.command(&pintle_tests::pintle(), "server --config c/server.yaml");
    refused(pintle_tests::ran(server.env(variable, value)), code, "was removed from its cluster");
}

#[test]
fn a_bad_or_abandoned_join_leaves_the_quorum_alone() {
    let (servers, foreign) = (Servers::found("a", ""), Servers::found("a", ""));
    let line = servers.join_line('b', 'a');
    let (command, token) = line.rsplit_once(' ').expect("ends with the token");
    let with = |token: &str| servers.run(&format!("{command} {token}"));
    let (rest, proof) = token.rsplit_once('.').expect("ends with the proof");
    let of_node = servers.at('a', "token create").ok();
    refused(with(&of_node), 2, "this is a node's token");
    refused(
        with(&format!("{}.{proof}", of_node.trim().replace("pintle1.", "pintle1-server."))),
        2,
        "not a token for servers",
    );
    // This is all that someone who may read the Secrets of kube-system can learn.
    refused(with(&format!("{rest}.{}", "0".repeat(64))), 2, "not a token for servers");
    refused(with(rest), 2, "incomplete or mistyped");
    refused(with(&foreign.at('a', "token create --server").ok()), 2, "for another cluster");
    refused(servers.run(&line.replace(&address('b'), "192.0.2.77")), 2, "not an address of this machine");
    refused(servers.run(&line.replace("--name b", "--name a")), 4, "has a server a already");
    servers.write("late.json", r#"{"time": "2026-01-01T00:00:00Z"}"#);
    contains(&servers.kubectl('a', "create --raw /pintle/v1/cluster/members -f late.json").fails(), "minutes behind");
    assert!(!servers.path("b/pki").exists() && servers.members('a').len() == 1, "nothing has changed");

    // Two at once, and neither starts.
    let second = servers.join_line('c', 'a');
    let joins = [&line, &second].map(|line| {
        servers.command(&pintle_tests::pintle(), line).stdout(std::process::Stdio::null()).spawn().expect("start")
    });
    assert!(joins.map(|mut join| join.wait().expect("wait").success()) == [true; 2]);
    servers.run(&line).ok();
    assert_eq!((servers.members('a').len(), servers.voters('a')), (3, "a".to_owned()));
    servers.create('a', "still-writes");
    contains(&servers.at('a', "status").stdout, "b has not finished joining");
    servers.at('a', "member remove b").ok();
    servers.spawn('b');
    contains(&servers.exits('b'), "is not a member of the running cluster");

    servers.at('a', &format!("token revoke {token}")).ok();
    refused(servers.run(&line), 2, "wrong, expired or revoked");
}

#[test]
fn a_server_with_other_shared_settings_is_refused_and_other_keys_raise_an_alert() {
    let servers = Servers::found("abc", &format!("{ENCRYPTED}\nalerts: {{after: 1s}}"));
    servers.until("all have reported", || servers.members('c').iter().all(|member| member["version"] != ""));
    servers.stop("c");
    let original = servers.read("c/server.yaml");
    servers.edit('c', "cluster-domain: cluster.local", "cluster-domain: k8s.test");
    servers.spawn('c');
    contains(&servers.exits('c'), "server c has cluster-domain k8s.test, and the cluster has cluster.local");

    refused(servers.at('a', "member settings cluster-domain=Not_A_Name"), 2, "write a name in lower case");
    servers.at('a', "member settings cluster-domain=k8s.test").ok();
    servers.start("c");
    servers.stop("c");
    servers.at('a', "member settings cluster-domain=cluster.local").ok();

    servers.write("c/server.yaml", &original);
    servers.edit('c', "security:", "# security:");
    servers.spawn('c');
    contains(&servers.exits('c'), "server c has no encryption keys");

    servers.write("c/server.yaml", &original);
    servers.shell("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out c/pki/sa.key").ok();
    servers.start("c");
    let alerts = || servers.kubectl('a', "get --raw /pintle/v1/alerts").stdout;
    servers.until("the alert fires", || alerts().contains("a lacks the service account key that c uses"));
}

#[test]
fn a_disabled_controller_does_not_act_and_servers_that_differ_are_reported() {
    let servers = Servers::found("ab", "controllers: ['*', -replicaset]");
    servers.kubectl('a', "create deployment web --image=none").ok();
    let names = |resource: &str| servers.kubectl('a', &format!("get {resource} -o name")).stdout;
    servers.until("the Deployment controller acts", || names("replicasets").contains("web"));
    let reports = |text: &str| servers.at('a', "status").stdout.contains(text);
    servers.until("status names it", || reports("Turned off by the configuration: replicaset-controller."));
    assert_eq!(names("pods"), "");

    servers.stop("b");
    servers.edit('b', "-replicaset", "-replicas");
    servers.spawn('b');
    contains(&servers.exits('b'), "is not in the list of known controllers");

    servers.edit('b', "-replicas", "replicaset");
    servers.start("b");
    servers.until("status names the difference", || reports("b runs replicaset-controller"));

    servers.stop("a");
    servers.edit('a', "-replicaset", "replicaset");
    servers.start("a");
    servers.until("the ReplicaSet controller acts", || names("pods").contains("web"));
}

#[test]
fn servers_move_to_new_addresses_alone_and_all_at_once() {
    let servers = Servers::found("abc", "");
    servers.create('a', "before");
    let relocate = |name: char, old: &str, new: &str| {
        servers.shell(&format!("sed -i 's/{old}/{new}/' {name}/server.yaml {name}/admin.kubeconfig")).ok();
    };
    let addresses = || serde_json::to_string(&servers.members('a')).expect("JSON");
    servers.stop("c");
    relocate('c', "127.0.0.13", "127.0.0.23");
    servers.start("c");
    servers
        .until("the old address is gone", || addresses().contains("127.0.0.23") && !addresses().contains("127.0.0.13"));

    servers.kill("abc");
    for name in "abc".chars() {
        relocate(name, "127.0.0.13", "127.0.0.23");
        relocate(name, "127.0.0.\\([12][123]:\\)", "127.0.1.\\1");
    }
    servers.start("abc");
    servers.create('c', "after");
    servers
        .until("all addresses are recorded", || addresses().contains("127.0.1.") && !addresses().contains("127.0.0."));
    assert_eq!(servers.config_maps('b'), "after before");
}

#[test]
fn two_servers_and_a_witness_survive_the_loss_of_any_one() {
    let servers = Servers::found("a", "alerts: {after: 1s}");
    servers.join('b', 'a');
    servers.run(&format!("{} --witness", servers.join_line('c', 'a'))).ok();
    servers.spawn('c');
    servers.until("the witness votes", || servers.voters('a') == "abc");
    assert!(std::net::TcpStream::connect(servers.api('c')).is_err(), "a witness serves no API");
    contains(&servers.at('a', "status").ok(), "witness");

    // b misses a write, so only the witness can win the next election.
    servers.kill("b");
    servers.create('a', "missed");
    servers.kill("a");
    servers.start("b");
    servers.kubectl('b', "create namespace later").ok();
    servers.until("controllers run at b", || servers.kubectl('b', "-n later get serviceaccount default").code == 0);
    assert_eq!((servers.names('b', "leader"), servers.config_maps('b')), ("b".to_owned(), "missed".to_owned()));

    servers.start("a");
    let alerts = || servers.kubectl('a', "get --raw /pintle/v1/alerts").stdout;
    servers.until("no alert is left", || alerts().contains("\"c\"") && !alerts().contains("ServerDown"));
    servers.kill("c");
    servers.create('a', "without-the-witness");
    servers.until("the witness is missed", || alerts().contains("Unreachable or cut off from the leader: c."));
}

#[test]
fn listing_a_server_does_not_add_it_and_both_sides_say_so() {
    let servers = Servers::found("a", "");
    servers.stop("a");
    servers.shell("rm a/server.yaml a/admin.kubeconfig").ok();
    servers.init("abc", "");
    servers.start("a");
    servers.spawn('b');
    contains(&servers.exits('b'), "listing it in `members` does not add it");
    contains(&servers.read("a.log"), "lists a server that is not in the cluster");
    servers.join('b', 'a');
}
