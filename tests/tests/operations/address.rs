//! `api-address` on three servers in network namespaces, with a client on the switch between them.

use std::path::Path;
use std::time::{Duration, Instant};

use pintle_base::testing::skip;
use pintle_tests::{Ran, pintle, tool};

use crate::operations::servers::{Servers, is_long_run, refused};

/// The process `n`: a bridge with the client's addresses, and a namespace for each server.
///
/// The bridge has a fixed MAC address. It would otherwise take the lowest of its ports, so a partition could change the
/// client's, and IPv6 neighbours need up to 50 s to notice that.
const NETWORK: &str = "mount -t tmpfs tmpfs /run; mount -t sysfs sysfs /sys; ip link set lo up
    ip link add switch address 02:00:00:00:00:09 type bridge forward_delay 0; ip link set switch up
    ip address add 192.168.77.9/24 dev switch; ip address add fd77::9/64 dev switch nodad
    n=1; for name in a b c; do
        ip netns add $name; ip link add name to-$name master switch up type veth peer name eth0 netns $name
        ip -n $name link set lo up; ip -n $name link set eth0 up
        ip -n $name address add 192.168.77.$n/24 dev eth0; ip -n $name address add fd77::$n/64 dev eth0 nodad
        n=$((n + 1))
    done
    echo $$ > network.pid; exec sleep 900";
/// A neighbour that hears no announcement keeps the old holder for longer than this. `make operations` demands 2 s.
const GATE_PAUSE: Duration = Duration::from_secs(12);

pub fn longest_pause() -> Duration {
    if is_long_run() { Duration::from_secs(2) } else { GATE_PAUSE }
}

struct Network<'a> {
    servers: &'a Servers,
    enter: String,
}

impl Network<'_> {
    /// Runs a script on the switch.
    fn run(&self, script: &str) -> Ran {
        self.servers.write("script", script);
        self.servers.shell(&format!("nsenter {} sh -e script", self.enter))
    }

    fn start(&self, name: char) {
        let line = format!(
            "{} nsenter --net=/run/netns/{name} {} server --config {name}/server.yaml",
            self.enter,
            pintle().display()
        );
        self.servers.spawn_with(name, Path::new("nsenter"), &line);
    }

    /// The servers that have the address.
    fn holders(&self, address: &str) -> String {
        self.run(&format!("for name in a b c; do ! ip -n $name address | grep -qF ' {address}/' || printf $name; done"))
            .ok()
    }

    /// Writes through the kubeconfig's address until that succeeds, and returns how long it took.
    fn write(&self) -> Duration {
        let (began, kubectl) = (Instant::now(), tool("sid", "kubectl"));
        let request = "create --raw /api/v1/namespaces/default/configmaps -f object.json --request-timeout 700ms";
        let line = format!("{} --kubeconfig a/admin.kubeconfig {request}", kubectl.display());
        self.servers.until("a write succeeds", || self.run(&line).code == 0);
        began.elapsed()
    }
}

fn fails_over(address: &str, listen: &str) {
    if !nix::unistd::geteuid().is_root() {
        return skip("namespaces need root");
    }
    let servers = Servers::new();
    servers.write("network", NETWORK);
    servers.write("object.json", r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "w-"}}"#);
    servers.spawn_with('n', Path::new("unshare"), "--net --mount sh -e network");
    servers.until("the network is up", || servers.read("network.pid").ends_with('\n'));
    let network = Network {
        servers: &servers,
        enter: format!("--target {} --mount --net --wd", servers.read("network.pid").trim()),
    };
    let founders = "--server a=192.168.77.1 --server b=192.168.77.2 --server c=192.168.77.3";
    refused(
        servers.run(&format!("init --name a --directory a {founders} --api-address 192.168.77.2")),
        2,
        "belongs to server b",
    );
    for name in "abc".chars() {
        servers.shell(&format!("[ {name} = a ] || {{ mkdir {name}; cp -a a/pki {name}; }}")).ok();
        servers
            .run(&format!(
                "init --name {name} --directory {name} --data-dir {name}/data {founders} --api-address {address}"
            ))
            .ok();
        assert!(servers.read(&format!("{name}/server.yaml")).contains(listen));
        network.start(name);
    }
    let holder = || {
        let mut holders = String::new();
        servers.until("one server has the address", || {
            holders = network.holders(address);
            holders.len() == 1
        });
        network.write();
        holders.chars().next().expect("one")
    };
    let check = |fault: &str| {
        let pause = network.write();
        println!("{address}: after {fault}, the next write took {pause:?}");
        assert!(pause < longest_pause(), "{fault}: {pause:?}");
    };

    let first = holder();
    servers.kill(&first.to_string());
    check("a crash");
    let second = holder();
    assert_ne!(first, second, "the dead server's lease has ended");
    network.start(first);
    let ready = format!(
        "{} --kubeconfig a/admin.kubeconfig --context pintle-{first} get --raw /readyz",
        tool("sid", "kubectl").display()
    );
    servers.until("the first holder is back", || network.run(&ready).code == 0);

    let cut_off = holder();
    network.run(&format!("ip link set to-{cut_off} nomaster")).ok();
    check("a partition");
    assert_ne!(holder(), cut_off, "a server without a quorum gives it up");
}

#[test]
fn an_ipv4_address_follows_the_leader() {
    fails_over("192.168.77.100", "0.0.0.0:6443");
}

#[test]
fn an_ipv6_address_follows_the_leader() {
    fails_over("fd77::100", "[::]:6443");
}
