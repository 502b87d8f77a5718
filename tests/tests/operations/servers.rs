//! Servers as `pintle init` and `pintle join` make them, each with a loopback address and a directory of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_tests::{KillOnDrop, Ran, free_ports, home, pintle, ran, tool};
use serde_json::Value;
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(180);
const FIRST_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Upstream takes a file that begins with a brace for JSON.
pub const ENCRYPTION: &str = "---\n{apiVersion: apiserver.config.k8s.io/v1, kind: EncryptionConfiguration, resources: [\
    {resources: [secrets], providers: [{aesgcm: {keys: [{name: one, secret: c2l4dGVlbiBieXRlIGtleQ==}]}}, {identity: {}}]}]}";

/// Servers are named by one letter; `a` is at 127.0.0.11, `b` at 127.0.0.12. Commands run in the home directory, where
/// `a/` has the configuration of `a`, and `a/data` its data.
pub struct Servers {
    /// Dropped, and so killed, before their directories go.
    processes: RefCell<BTreeMap<char, KillOnDrop>>,
    home: TempDir,
    ports: Vec<u16>,
    /// The address of `a`.
    first: Ipv4Addr,
    /// Each server runs in the network namespace of the process with its name in capitals.
    has_namespaces: bool,
    /// The binary that `init`, `server` and `agent` run.
    program: RefCell<PathBuf>,
}

/// The address of `name` among servers on loopback.
pub fn address(name: char) -> String {
    counted_from(FIRST_LOOPBACK, name)
}

/// Whether this is `make operations`, which has the machine to itself.
pub fn is_long_run() -> bool {
    std::env::var_os("PINTLE_KILLS").is_some()
}

fn counted_from(first: Ipv4Addr, name: char) -> String {
    Ipv4Addr::from_bits(first.to_bits() + u32::from(name) - u32::from('a')).to_string()
}

impl Servers {
    /// Founds a cluster of `names`. `settings` is added to each configuration, with `HOME` replaced by the home
    /// directory.
    pub fn found(names: &str, settings: &str) -> Self {
        let servers = Self::new();
        servers.init(names, settings);
        servers.start(names);
        servers
    }

    pub fn new() -> Self {
        Self::in_network(FIRST_LOOPBACK, false)
    }

    /// The caller provides the addresses, and with `has_namespaces` the namespaces.
    pub fn in_network(first: Ipv4Addr, has_namespaces: bool) -> Self {
        let (processes, program) = (RefCell::default(), RefCell::new(pintle()));
        let servers = Self { processes, home: home(), ports: free_ports(3), first, has_namespaces, program };
        servers.write("encryption.yaml", ENCRYPTION);
        servers
    }

    /// From now on, servers are initialized and started with this binary.
    pub fn install(&self, program: &Path) {
        *self.program.borrow_mut() = program.to_owned();
    }

    pub fn program(&self) -> PathBuf {
        self.program.borrow().clone()
    }

    pub fn address(&self, name: char) -> String {
        counted_from(self.first, name)
    }

    pub fn pid(&self, name: char) -> u32 {
        self.processes.borrow()[&name].0.id()
    }

    /// Program and arguments that run `pintle LINE` on the machine of `name`.
    fn on_machine(&self, name: char, line: &str) -> (PathBuf, String) {
        match self.has_namespaces {
            true => {
                let holder = self.pid(name.to_ascii_uppercase());
                ("nsenter".into(), format!("--target {holder} --net {} {line}", self.program().display()))
            }
            false => (self.program(), line.to_owned()),
        }
    }

    fn run_on(&self, name: char, line: &str) -> Ran {
        let (program, line) = self.on_machine(name, line);
        ran(&mut self.command(&program, &line))
    }

    pub fn init(&self, names: &str, settings: &str) {
        let founders: String = names.chars().map(|name| format!(" --server {name}={}", self.address(name))).collect();
        for name in names.chars() {
            if let Some(first) = names.chars().next().filter(|first| *first != name) {
                self.shell(&format!("mkdir -p {name}; cp -a {first}/pki {name}/")).ok();
            }
            self.run_on(name, &format!("init --name {name} --directory {name} --data-dir {name}/data{founders}")).ok();
            self.use_own_ports(name);
            self.append(name, settings);
        }
    }

    /// Moves a server from the default ports to this cluster's. Under `make test`, also sets timeouts for a loaded
    /// machine.
    pub fn use_own_ports(&self, name: char) {
        for (usual, port) in [":6443", ":2379", ":2380"].into_iter().zip(&self.ports) {
            // A free port may begin with the digits of a usual one.
            self.shell(&format!("sed -i -E 's/{usual}\\b/:{port}/' {name}/server.yaml {name}/admin.kubeconfig")).ok();
        }
        if !self.has_namespaces {
            self.edit(name, "0.0.0.0:", &format!("{}:", self.address(name)));
        }
        if !(self.has_namespaces && is_long_run()) {
            self.edit(name, "election-min-ms: 160", "election-min-ms: 400");
            self.edit(name, "election-max-ms: 320", "election-max-ms: 800");
        }
    }

    pub fn path(&self, file: &str) -> PathBuf {
        self.home.path().join(file)
    }

    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap_or_default()
    }

    pub fn write(&self, file: &str, content: &str) {
        fs::write(self.path(file), content).expect("write");
    }

    #[track_caller]
    pub fn edit(&self, name: char, old: &str, new: &str) {
        let (file, text) = (format!("{name}/server.yaml"), self.read(&format!("{name}/server.yaml")));
        assert!(text.contains(old), "{old} is not in {text}");
        self.write(&file, &text.replace(old, new));
    }

    pub fn append(&self, name: char, settings: &str) {
        let (file, settings) =
            (format!("{name}/server.yaml"), settings.replace("HOME", &self.home.path().to_string_lossy()));
        self.write(&file, &format!("{}{settings}\n", self.read(&file)));
    }

    pub fn api(&self, name: char) -> String {
        self.api_at(&self.address(name))
    }

    pub fn api_at(&self, host: &str) -> String {
        format!("{host}:{}", self.ports[0])
    }

    pub fn store_at(&self, host: &str) -> String {
        format!("{host}:{}", self.ports[1])
    }

    pub fn client_url(&self, name: char) -> String {
        format!("https://{}", self.store_at(&self.address(name)))
    }

    /// A command in the home directory, without a deadline.
    pub fn bare(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.home.path()).env("HOME", self.home.path()).env("PINTLE_HOME", self.path("local"));
        command.env("KUBECONFIG", self.path("none")).stdin(Stdio::null());
        command
    }

    pub fn command(&self, program: &Path, line: &str) -> Command {
        let mut command = self.bare(Path::new("timeout"));
        command.args(["--kill-after=5", "300"]).arg(program).args(line.split_whitespace());
        command
    }

    pub fn shell(&self, script: &str) -> Ran {
        ran(self.command(Path::new("sh"), "-ec").arg(script))
    }

    /// `pintle LINE`, without a kubeconfig.
    pub fn run(&self, line: &str) -> Ran {
        ran(&mut self.command(&pintle(), line))
    }

    /// `pintle LINE` as the administrator, at server `name`.
    pub fn at(&self, name: char, line: &str) -> Ran {
        ran(self.command(&pintle(), line).env("KUBECONFIG", self.path(&format!("{name}/admin.kubeconfig"))))
    }

    pub fn kubectl(&self, name: char, line: &str) -> Ran {
        self.kubectl_as(&format!("{name}/admin.kubeconfig"), line)
    }

    pub fn kubectl_as(&self, kubeconfig: &str, line: &str) -> Ran {
        ran(&mut self.command(&tool("sid", "kubectl"), &format!("--kubeconfig {kubeconfig} {line}")))
    }

    /// Creates or changes the objects in `manifest`.
    pub fn apply(&self, name: char, manifest: &str) {
        self.write("manifest.yaml", manifest);
        self.until("the manifest is applied", || {
            self.kubectl(name, "apply --validate=false -f manifest.yaml").code == 0
        });
    }

    /// The command line with which `name` joins through `through`, with a new token.
    pub fn join_line(&self, name: char, through: char) -> String {
        let token = self.at(through, "token create --server").ok();
        let machine =
            format!("--name {name} --address {} --directory {name} --data-dir {name}/data", self.address(name));
        format!("join {} {machine} --token {}", self.api(through), token.trim())
    }

    /// Joins and starts `name`, and waits until it votes.
    pub fn join(&self, name: char, through: char) {
        self.run_on(name, &self.join_line(name, through)).ok();
        self.start(&name.to_string());
        self.until("the new server votes", || self.voters(through).contains(name));
    }

    pub fn spawn(&self, name: char) {
        let (program, line) = self.on_machine(name, &format!("server --config {name}/server.yaml"));
        self.spawn_with(name, &program, &line);
    }

    /// Starts any program as the process `name`, with its output in `NAME.log`.
    pub fn spawn_with(&self, name: char, program: &Path, line: &str) {
        let log = fs::File::options().create(true).append(true).open(self.path(&format!("{name}.log"))).expect("log");
        let mut command = self.bare(program);
        command.args(line.split_whitespace()).stdout(log.try_clone().expect("log")).stderr(log);
        self.processes.borrow_mut().insert(name, KillOnDrop(command.spawn().expect("start")));
    }

    /// Starts the servers, and waits until each is ready.
    #[track_caller]
    pub fn start(&self, names: &str) {
        names.chars().for_each(|name| self.spawn(name));
        for name in names.chars() {
            // In a namespace, the kubeconfig has the shared API address, which any of the servers may hold.
            let server = if self.has_namespaces { format!("-s https://{}", self.api(name)) } else { String::new() };
            let line = format!("{server} get --raw /readyz --request-timeout 5s");
            self.until("the server is ready", || self.kubectl(name, &line).code == 0);
        }
    }

    /// Starts the simulated node `name` in the directory of that name, and waits until it is Ready.
    pub fn add_node(&self, name: char, through: char) {
        let (api, data, token) =
            (self.api(through), self.path(&name.to_string()), self.at(through, "token create").ok());
        let node = format!("name: {name}, runtime: simulated, node-ip: {}, ingress-port: 0", self.address(name));
        let config = format!("{{{node}, servers: ['{api}'], data-dir: {}, token: {}}}", data.display(), token.trim());
        self.write(&format!("{name}.yaml"), &config);
        self.start_node(name, through);
    }

    pub fn start_node(&self, name: char, through: char) {
        let heartbeat = || {
            self.kubectl(through, &format!("-n kube-node-lease get lease {name} -o jsonpath={{.spec.renewTime}}"))
                .stdout
        };
        let before = heartbeat();
        self.spawn_with(name, &pintle(), &format!("agent --config {name}.yaml"));
        self.until("the node is Ready", || {
            heartbeat() > before
                && self.kubectl(through, &format!("wait --for=condition=Ready node/{name} --timeout 5s")).code == 0
        });
    }

    pub fn kill(&self, names: &str) {
        self.processes.borrow_mut().retain(|name, _| !names.contains(*name));
    }

    pub fn stop(&self, names: &str) {
        for name in names.chars() {
            let pid = i32::try_from(self.pid(name)).expect("pid");
            kill(Pid::from_raw(pid), Signal::SIGTERM).expect("signal");
            self.exits(name);
        }
    }

    /// Waits until the process has exited, and returns the last line of its log.
    #[track_caller]
    pub fn exits(&self, name: char) -> String {
        self.until("the process exits", || {
            self.processes.borrow_mut().get_mut(&name).expect("started").0.try_wait().expect("wait").is_some()
        });
        self.read(&format!("{name}.log")).lines().last().unwrap_or_default().to_owned()
    }

    /// `pintle member list` at `name`; empty if that fails.
    pub fn members(&self, name: char) -> Vec<Value> {
        let status: Value = serde_json::from_str(&self.at(name, "member list -o json").stdout).unwrap_or_default();
        status["members"].as_array().cloned().unwrap_or_default()
    }

    /// The names of the members for which `field` is true, in order.
    pub fn names(&self, at: char, field: &str) -> String {
        let members = self.members(at);
        members.iter().filter(|it| it[field] == true).filter_map(|it| it["member"]["name"].as_str()).collect()
    }

    pub fn voters(&self, at: char) -> String {
        self.names(at, "voter")
    }

    /// Creates a ConfigMap at `name`, also across an election.
    #[track_caller]
    pub fn create(&self, name: char, config_map: &str) {
        self.until("a write succeeds", || {
            let Ran { code, stderr, .. } =
                self.kubectl(name, &format!("create configmap {config_map} --request-timeout 5s"));
            code == 0 || stderr.contains("already exists")
        });
    }

    /// The ConfigMaps that tests have created, in order.
    #[track_caller]
    pub fn config_maps(&self, name: char) -> String {
        let all = self.kubectl(name, "get configmaps -o jsonpath={..metadata.name}").ok();
        all.split_whitespace().filter(|name| *name != "kube-root-ca.crt").collect::<Vec<_>>().join(" ")
    }

    /// Only `DiskFilling` may still fire, because it depends on the host's free space.
    #[track_caller]
    pub fn wait_until_alerts_resolve(&self, name: char) {
        self.until("the alerts are resolved", || {
            let listed = self.at(name, "alerts");
            let rows: Vec<&str> = listed.stdout.lines().skip(1).collect();
            let is_only_disk_filling = matches!(rows[..], [row] if row.starts_with("DiskFilling "));
            listed.code == 0 || (listed.code == 5 && is_only_disk_filling)
        });
    }

    #[track_caller]
    pub fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let deadline = Instant::now() + DEADLINE;
        while !holds() {
            assert!(Instant::now() < deadline, "timed out: {what}\n{}", self.shell("tail -n 12 *.log").stdout);
            std::thread::park_timeout(Duration::from_millis(100));
        }
    }
}

/// The command has failed with this exit code, and its last line contains `wanted`.
#[track_caller]
pub fn refused(ran: Ran, code: i32, wanted: &str) {
    let error = ran.stderr.lines().last().unwrap_or_default();
    assert!(ran.code == code && error.contains(wanted), "wanted {code} and {wanted:?}: {ran:?}");
}

#[track_caller]
pub fn contains(text: &str, wanted: &str) {
    assert!(text.contains(wanted), "{wanted:?} is not in:\n{text}");
}

/// Now, as `--to` takes it.
pub fn now() -> String {
    k8s_openapi::jiff::Timestamp::now().to_string()
}
