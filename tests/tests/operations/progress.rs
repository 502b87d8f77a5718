//! A leader with an informer that cannot catch up, because it lacks the encryption key of an object. The servers use
//! their real timeouts.

use std::time::{Duration, Instant};

use crate::operations::credentials::store;
use crate::operations::servers::{ENCRYPTION, Servers};

const KEY: &str = "/registry/controllerrevisions/default/alien";
const HANDS_OVER: &str = "keeps failing; transferring leadership";
/// A leader needs six minutes to notice the stall and to look for a successor.
const DEADLINE: Duration = Duration::from_secs(900);

#[test]
#[ignore = "takes seven minutes; `make operations` runs it"]
fn stalled_leader_hands_over_to_a_server_that_works() {
    let servers = start();
    let stalled = servers.names('a', "leader").chars().next().expect("a leader");
    let others: Vec<char> = "abc".chars().filter(|name| *name != stalled).collect();

    // An operator adds a key, and forgets the leader.
    for name in &others {
        let file = format!("{name}.keys");
        let new_key = "keys: [{name: two, secret: YW5vdGhlciAxNiBieXRlcw==}, ";
        servers.write(&file, &servers.read(&file).replace("keys: [", new_key));
    }
    wait_for_log(&servers, "reloaded the encryption configuration", 2);
    servers.kubectl(others[0], "create serviceaccount new").ok();

    wait_for_log(&servers, HANDS_OVER, 1);
    servers.until("another server leads", || servers.names(others[0], "leader").contains(others.as_slice()));
    assert_controllers_act(&servers, others[0]);
    // Only a leader that can read ServiceAccounts sees this deletion.
    servers.kubectl(others[0], "delete serviceaccount default --wait=false").ok();
    servers.until("it is created again", || servers.kubectl(others[0], "get serviceaccount default").code == 0);
    assert_eq!(logged(&servers, HANDS_OVER), 1);
}

#[test]
#[ignore = "takes seven minutes; `make operations` runs it"]
fn stall_on_every_server_is_reported_and_keeps_the_leader() {
    let servers = start();
    store(&servers, 'a', "a/admin.kubeconfig", &format!("put {KEY} k8s:enc:aesgcm:v1:lost:xyz")).ok();

    wait_for_log(&servers, "keeping leadership", 1);
    assert_eq!(logged(&servers, HANDS_OVER), 0);
    for name in "abc".chars() {
        servers.create(name, &format!("through-{name}"));
        for command in ["status", "why", "alerts"] {
            servers.until(&format!("`pintle {command}` at {name} names the stall"), || {
                let ran = servers.at(name, command);
                ran.code == 5 && ran.stdout.contains("the caches have not caught up: ControllerRevision")
            });
        }
    }

    store(&servers, 'a', "a/admin.kubeconfig", &format!("del {KEY}")).ok();
    servers.until("the cluster is healthy", || servers.at('a', "status").code == 0);
    assert_controllers_act(&servers, 'a');
}

#[test]
fn new_leader_runs_the_controllers_that_do_not_read_an_undecryptable_kind() {
    let servers = start();
    let leader = servers.names('a', "leader");
    let other = "abc".chars().find(|name| !leader.contains(*name)).expect("a follower");
    store(&servers, 'a', "a/admin.kubeconfig", &format!("put {KEY} k8s:enc:aesgcm:v1:lost:xyz")).ok();

    servers.kill(&leader);
    servers.until("a write succeeds", || servers.kubectl(other, "label namespace default a=b --overwrite").code == 0);
    assert_controllers_act(&servers, other);
    let is_attempted = "wait pod -l app=web --for=condition=PodScheduled=false --timeout=240s";
    servers.kubectl(other, is_attempted).ok();
}

/// Starts three servers that encrypt ServiceAccounts, each with the keys in its own `NAME.keys`.
fn start() -> Servers {
    let servers = Servers::new();
    servers.init("abc", "");
    for name in "abc".chars() {
        servers.write(&format!("{name}.keys"), &ENCRYPTION.replace("[secrets]", "[serviceaccounts]"));
        let reload = "encryption-provider-config-automatic-reload: true";
        servers.append(name, &format!("security: {{encryption-provider-config: HOME/{name}.keys, {reload}}}"));
        // A busy machine must not elect another leader.
        servers.edit(name, "election-min-ms: 400", "election-min-ms: 1500");
        servers.edit(name, "election-max-ms: 800", "election-max-ms: 3000");
    }
    servers.start("abc");
    for name in "abc".chars() {
        servers.until("the server is warm", || servers.kubectl(name, "get --raw /pintle/v1/warm").code == 0);
    }
    servers
}

fn assert_controllers_act(servers: &Servers, through: char) {
    servers.kubectl(through, "create deployment web --image=web").ok();
    servers.kubectl(through, "wait deployment/web --for=jsonpath={.status.replicas}=1 --timeout=240s").ok();
}

fn wait_for_log(servers: &Servers, text: &str, count: usize) {
    let began = Instant::now();
    while logged(servers, text) < count {
        assert!(began.elapsed() < DEADLINE, "not logged: {text}\n{}", servers.shell("tail -n 12 *.log").stdout);
        std::thread::park_timeout(Duration::from_secs(1));
    }
}

fn logged(servers: &Servers, text: &str) -> usize {
    "abc".chars().map(|name| servers.read(&format!("{name}.log")).matches(text).count()).sum()
}
