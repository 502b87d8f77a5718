//! A network with a machine that runs real containers, for [`Servers`] to join.
//!
//! A local cluster builds both and takes them away again. Its own server and agent are stopped.

use std::path::Path;

use pintle_tests::Cluster;

use crate::operations::backups::LEDGER;
use crate::operations::servers::Servers;

/// The agent, among the processes of [`Servers`].
const AGENT: char = 'w';

pub struct Site {
    /// First, so that the agent has ended before the machine is taken away.
    pub servers: Servers,
    host: Cluster,
}

impl Site {
    /// Prepares an address for each of `names`: in a namespace of its own, or on this machine.
    pub fn new(name: &str, names: &str, has_namespaces: bool) -> Self {
        let host = Cluster::up(name, &["--port", "0", "--servers", "1", "--agents", "1"]);
        for member in ["w1", "s1"] {
            host.pintle(&["cluster", "kill", member]).ok();
        }
        let state = host.state();
        let (bridge, octet) = (state["network"]["bridge"].as_str().expect("bridge"), &state["network"]["octet"]);
        let node = state["agents"][0]["address"].as_str().expect("address");
        let first = format!("{}.21", node.rsplit_once('.').expect("IPv4").0).parse().expect("address");
        let servers = Servers::in_network(first, has_namespaces);
        // The directory itself stays: where the root mount is private, the killed agent has left it as a mount point.
        servers.shell(&format!("find {} -mindepth 1 -delete", host.path("w1/data").display())).ok();
        for name in names.chars() {
            let (address, holder) = (servers.address(name), name.to_ascii_uppercase());
            if !has_namespaces {
                servers.shell(&format!("ip address add {address}/24 dev {bridge}")).ok();
                continue;
            }
            servers.write("hold", "echo >> held-$1; exec sleep 3600");
            servers.spawn_with(holder, Path::new("unshare"), &format!("--net sh hold {name}"));
            servers.until("the namespace exists", || !servers.read(&format!("held-{name}")).is_empty());
            let pid = servers.pid(holder);
            servers
                .shell(&format!(
                    "ip link add name site{octet}{name} master {bridge} up type veth peer name eth0 netns {pid}
                    nsenter --target {pid} --net sh -ec \
                        'ip link set lo up; ip link set eth0 up; ip address add {address}/24 dev eth0'"
                ))
                .ok();
        }
        Self { servers, host }
    }

    /// A free address of the network.
    pub fn spare_address(&self) -> String {
        self.servers.address('z')
    }

    /// Joins the machine to the servers `names`, and starts a StatefulSet there that has a file in its volume.
    pub fn run_workload(&self, names: &str) {
        let (servers, first) = (&self.servers, names.chars().next().expect("a server"));
        let own = std::fs::read_to_string(self.host.path("w1/config.yaml")).expect("the worker's configuration");
        let kept = ["data-dir:", "node-ip:", "runtime-endpoint:", "cni-conf-dir:", "log-dir:"];
        let kept: Vec<&str> = own.lines().filter(|line| kept.iter().any(|key| line.starts_with(key))).collect();
        let (apis, token) = (names.chars().map(|name| servers.api(name)), servers.at(first, "token create").ok());
        let (kept, apis) = (kept.join("\n"), apis.collect::<Vec<_>>());
        // The disk of the machine that runs the test may be nearly full.
        let disk =
            "eviction-hard: {nodefs.available: '0', imagefs.available: '0'}\nimage-gc-high-threshold-percent: 100";
        servers.write("w.yaml", &format!("{kept}\nname: w1\nservers: {apis:?}\n{disk}\ntoken: {token}"));
        self.restart_agent();
        let container =
            "image: 'pintle.local/busybox:1', command: [sleep, '3600'], volumeMounts: [{name: data, mountPath: /data}]";
        servers.apply(first, &LEDGER.replace("image: 'pintle.local/busybox:1'", container));
        self.exec(first, "echo 42 > /data/balance");
    }

    /// With the installed program.
    pub fn restart_agent(&self) {
        self.servers.kill(&AGENT.to_string());
        let namespace = self.host.state()["agents"][0]["namespace"].as_str().expect("namespace").to_owned();
        let line = format!("--net=/run/netns/{namespace} {} agent --config w.yaml", self.servers.program().display());
        self.servers.spawn_with(AGENT, Path::new("nsenter"), &line);
    }

    /// Runs `script` in the StatefulSet's container, as soon as that works through server `name`.
    #[track_caller]
    pub fn exec(&self, name: char, script: &str) -> String {
        let mut output = None;
        self.servers.until("exec works", || {
            let line = format!("--kubeconfig {name}/admin.kubeconfig exec ledger-0 -- sh -c");
            let ran = pintle_tests::ran(self.servers.command(&pintle_tests::tool("sid", "kubectl"), &line).arg(script));
            output = (ran.code == 0).then_some(ran.stdout);
            output.is_some()
        });
        output.unwrap_or_default()
    }

    /// The file in the volume, and when the container started.
    #[track_caller]
    pub fn workload(&self, name: char) -> String {
        self.exec(name, "cat /data/balance; cut -d' ' -f22 /proc/1/stat")
    }
}
