//! A server of release `db24b0b` is upgraded. [`crate::life`] also goes back, with that release's binary.
//!
//! `tests/data/server-db24b0b.tar.gz` holds the keys and the data directory of such a server, with one ConfigMap.

use crate::servers::{Servers, contains, refused};

fn upgraded(settings: &str) -> Servers {
    let servers = Servers::new();
    servers.shell(&format!("tar -xzf {}/tests/data/server-db24b0b.tar.gz", pintle_tests::root().display())).ok();
    servers.init("a", settings);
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
    contains(&servers.at('b', "upgrade confirm").ok(), "is confirmed");
    contains(&servers.at('a', "upgrade confirm").ok(), "no unconfirmed upgrade");
    servers.until("the release is locked out", || !"abc".chars().any(|name| release_may_open(&servers, name)));
    servers.at('a', "rotate ca").ok();

    servers.stop("c");
    servers.shell(r#"sed -i 's/"format":2/"format":3/' c/data/server.json"#).ok();
    servers.spawn('c');
    contains(&servers.exits('c'), "is confirmed, so");
}

#[test]
fn an_upgrade_is_confirmed_when_the_stated_time_has_passed() {
    let servers = upgraded("confirm-upgrade-after: 2s");
    servers.until("the release is locked out", || !release_may_open(&servers, 'a'));
    servers.at('a', "user revoke ann").ok();
}
