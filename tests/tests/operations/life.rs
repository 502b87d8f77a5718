//! A cluster's life: an upgrade, changes of all servers, and all key rotations, while containers run and clients write.
//!
//! `PINTLE_PREVIOUS` is the binary of an earlier release. Without it, the cluster is founded by this version.

use std::path::{Path, PathBuf};

use pintle_base::clock::Instant;
use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle};

use crate::operations::address::longest_pause;
use crate::operations::clients::Clients;
use crate::operations::servers::{Servers, contains, refused};
use crate::operations::site::Site;

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

struct Life {
    /// First, so that they end before the servers do.
    clients: Clients,
    site: Site,
}

#[test]
fn a_cluster_is_upgraded_changes_all_servers_and_rotates_all_keys() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let previous = std::env::var_os("PINTLE_PREVIOUS").map(PathBuf::from);
    let site = Site::new("life", "abcdefgh", true);
    site.servers.install(&previous.clone().unwrap_or_else(pintle));
    site.servers.init("abc", "");
    site.servers.start("abc");
    site.run_workload("abc");
    let workload = site.workload('a');
    let life =
        Life { clients: Clients::start(&site.servers, &['a', 'b', 'c'].map(|it| site.servers.api(it)), true), site };
    let (clients, servers, address) = (&life.clients, &life.site.servers, life.site.spare_address());

    clients.checked(servers, &['a', 'b', 'c'].map(|name| servers.address(name)), || {
        previous.iter().for_each(|previous| life.upgrade(previous));
        life.cut_off_the_agents_server();
        for name in "abc".chars() {
            servers.append(name, &format!("api-address: {address}"));
            life.restart(name);
        }
    });
    clients.use_address(&servers.api_at(&address));
    life.wait_for_writes();

    let began = Instant::now();
    clients.checked(servers, &[address], || {
        life.change_servers();
        life.rotate_keys();
    });
    let pause = clients.log.longest_gap(began, Instant::now());
    println!("{} writes; the longest pause at the one address was {pause:?}", clients.log.writes().len());
    assert!(pause < longest_pause(), "{pause:?}");
    assert_eq!(life.site.workload('h'), workload, "the container and its volume");
    servers.until("the status is healthy", || servers.at('h', "status").code == 0);
    life.clients.finish(&life.site.servers);
}

impl Life {
    fn servers(&self) -> &Servers {
        &self.site.servers
    }

    fn wait_for_writes(&self) {
        let written = self.clients.log.writes().len();
        self.servers().until("clients write", || self.clients.log.writes().len() > written + 25);
    }

    fn restart(&self, name: char) {
        self.servers().stop(&name.to_string());
        self.servers().start(&name.to_string());
        self.wait_for_writes();
    }

    fn upgrade(&self, previous: &Path) {
        let (servers, current) = (self.servers(), pintle());
        let roll = |program: &Path, names: &str| {
            servers.install(program);
            names.chars().for_each(|name| self.restart(name));
            self.site.restart_agent();
        };
        let has_current_format = servers.read("a/data/server.json").contains(r#""format":3"#);
        roll(&current, "abc");
        for name in "abc".chars() {
            contains(&servers.at(name, "backup list").ok(), "-upgrade-");
        }
        if has_current_format {
            // There is nothing to confirm, so a rollback stays possible.
            roll(previous, "abc");
            roll(&current, "abc");
            return;
        }

        contains(&servers.at('a', "status").stdout, "can still be undone");
        refused(servers.at('a', "rotate backup-secret"), 4, "pintle upgrade confirm");
        roll(previous, "abc");
        roll(&current, "ab");
        // The store still has the record that c wrote as the new version.
        refused(servers.at('a', "upgrade confirm"), 4, "run an older release: c");
        roll(&current, "c");
        contains(&servers.at('a', "upgrade confirm").ok(), "is confirmed");
        servers.until("c has recorded the format", || servers.read("c/data/server.json").contains(r#""format":3"#));
        servers.stop("c");
        servers.install(previous);
        servers.spawn('c');
        // `db24b0b` knows only the format of Raft's identity file.
        let refusal = servers.exits('c');
        assert!(refusal.contains("is confirmed") || refusal.contains("format 2"), "{refusal}");
        servers.install(&current);
        servers.start("c");
    }

    /// The server still responds to the agent, which must move to one with a quorum.
    fn cut_off_the_agents_server(&self) {
        let servers = self.servers();
        let server = || {
            let log = servers.read("w.log");
            log.rsplit_once(r#""session open","server":""#)
                .and_then(|(_, name)| name.chars().next())
                .expect("a session")
        };
        self.site.workload('a');
        let (lone, began) = (server(), Instant::now());
        let routes = |verb: &str| {
            for other in "abc".chars().filter(|name| *name != lone) {
                let (holder, address) = (servers.pid(lone.to_ascii_uppercase()), servers.address(other));
                servers.shell(&format!("nsenter --target {holder} --net ip route {verb} blackhole {address}")).ok();
            }
        };
        routes("add");
        servers.until("the agent has moved", || server() != lone);
        println!("the agent left a server without a quorum after {:?}", began.elapsed());
        self.site.workload(server());
        routes("delete");
        servers.until("all servers are up", || servers.at(lone, "status").code == 0);
    }

    /// 3 → 5 → 3 → 1 → 3, and a dead server is replaced at a new address. None of the founders is left.
    fn change_servers(&self) {
        let servers = self.servers();
        let join = |name, through| {
            servers.join(name, through);
            self.wait_for_writes();
        };
        let remove = |name: char, through| {
            // The request may be lost with the server that had the address.
            servers.until("the server is removed", || {
                [0, 3].contains(&servers.at(through, &format!("member remove {name}")).code)
            });
            self.wait_for_writes();
        };
        "de".chars().for_each(|name| join(name, 'a'));
        assert_eq!(servers.voters('e'), "abcde");
        remove('a', 'e');
        // Otherwise an agent of `a` would know only servers that are about to be removed.
        contains(
            &servers.kubectl('e', "get endpointslice kubernetes -o jsonpath={..addresses}").ok(),
            &servers.address('e'),
        );
        "bcd".chars().for_each(|name| remove(name, 'e'));
        "abcd".chars().for_each(|name| contains(&servers.exits(name), "server stopped"));
        assert_eq!(servers.voters('e'), "e");
        "fg".chars().for_each(|name| join(name, 'e'));
        servers.until("the agent knows them", || servers.read("w.log").contains(&servers.api('g')));
        // The leader has the address.
        let mut leader = None;
        servers.until("there is a leader", || {
            leader = servers.names('e', "leader").chars().next();
            leader.is_some()
        });
        let dead = leader.expect("a leader");
        let survivor = if dead == 'f' { 'g' } else { 'f' };
        servers.kill(&dead.to_string());
        self.wait_for_writes();
        remove(dead, survivor);
        join('h', survivor);
        assert_eq!(servers.voters('h'), "efgh".replace(dead, ""));
    }

    fn rotate_keys(&self) {
        let servers = self.servers();
        let read = |file: &str| self.site.exec('h', &format!("cat {CREDENTIALS}/{file}"));
        let old_token = read("token");
        servers.write("pod-ca.crt", &read("ca.crt"));
        let is_accepted = |token: &str| {
            let line = format!(
                "-s https://{} --certificate-authority pod-ca.crt --token {token} auth whoami",
                servers.api('h')
            );
            servers.kubectl_as("/dev/null", &line).code == 0
        };

        servers.at('h', "rotate ca --keep-old").ok();
        self.clients.reload_certificate(servers, 'h');
        servers.at('h', "rotate ca").ok();
        assert!(is_accepted(&old_token), "a process that has read ca.crt at its start");
        servers.until("the pod has the new CA", || read("ca.crt") == servers.read("h/pki/ca.crt"));

        servers.at('h', "rotate service-account-key --grace 1s").ok();
        assert!(is_accepted(&read("token")) && !is_accepted(&old_token));

        servers.kubectl('h', "create secret generic one --from-literal key=value").ok();
        servers.at('h', "rotate encryption-key").ok();
        assert_eq!(servers.kubectl('h', "get secret one -o jsonpath={.data.key}").ok(), "dmFsdWU=");
        self.wait_for_writes();
    }
}
