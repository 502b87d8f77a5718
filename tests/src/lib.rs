//! Tests that span several crates: the layer test, clusters of real processes, and real clients.
//!
//! This library is their support code. [`Cluster`] is a local cluster of the built `pintle` with its own home,
//! kubeconfig and name. It is removed, with all its processes, when the test ends or panics.

mod build;
pub mod driver;
pub mod etcd;
pub mod gateways;
pub mod store;

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use pintle_base::ports;
use pintle_base::task::Group;
use pintle_base::testing::{asserts_speed, skip};
use pintle_harness::writers::{self, Log};
use serde_json::Value;
use tempfile::TempDir;

/// The timeout of a command; one that exceeds it is killed and fails the test.
const COMMAND_SECONDS: u64 = 300;

/// The election timeouts of a [steady](Cluster::steady) cluster, like etcd's defaults.
pub const STEADY_ELECTIONS: [(&str, &str); 2] =
    [("PINTLE_ELECTION_MIN_MS", "1000"), ("PINTLE_ELECTION_MAX_MS", "2000")];
/// etcdctl's timeouts for a steady cluster or store. A later flag overrides them.
const STEADY_ETCDCTL: [&str; 2] = ["--dial-timeout=20s", "--command-timeout=20s"];

/// The binary under test: the one that `PINTLE_BINARY` names, as `scripts/test` sets it. Otherwise cargo builds it.
pub fn pintle() -> PathBuf {
    let Some(path) = std::env::var_os("PINTLE_BINARY").map(PathBuf::from) else {
        return build::pintle().to_owned();
    };
    assert!(path.exists(), "PINTLE_BINARY names {}, which does not exist", path.display());
    path
}

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Creates a temporary directory. Its name lets `scripts/run-test` clean up after a killed test.
pub fn home() -> TempDir {
    let prefix = format!("pintle-test-{}-", std::process::id());
    tempfile::Builder::new().prefix(&prefix).tempdir().expect("make a home")
}

/// Returns unused ports that no other caller gets.
pub fn free_ports(count: usize) -> Vec<u16> {
    ports::several(count).expect("free ports")
}

/// Returns the directory where `make setup` unpacks packages, with a subdirectory for each Debian suite.
pub fn tools() -> PathBuf {
    std::env::var_os("PINTLE_TOOLS").map(PathBuf::from).unwrap_or_else(|| {
        let home = PathBuf::from(std::env::var_os("HOME").expect("HOME is set"));
        let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
        cache.join("pintle/tools")
    })
}

/// Returns a binary that `make setup` unpacked from a Debian suite, or the reason why it is missing.
pub fn unpacked(suite: &str, program: &str) -> Result<PathBuf, String> {
    let path = tools().join(suite).join("usr/bin").join(program);
    if path.exists() { Ok(path) } else { Err(format!("{} is missing; `make setup` fetches it", path.display())) }
}

/// Returns a client binary in the version of a Debian suite.
///
/// If it is missing, as on other distributions, returns the installed version and records a partial skip.
pub fn tool(suite: &str, program: &str) -> PathBuf {
    unpacked(suite, program).unwrap_or_else(|missing| {
        let own = installed(program).unwrap_or_else(|| panic!("{missing}"));
        skip(format!("in part, uses this machine's {program} instead of the version in Debian {suite}"));
        own
    })
}

fn installed(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/usr/bin"].map(PathBuf::from));
    directories.map(|directory| directory.join(program)).find(|file| file.is_file())
}

/// Whether real containers can run here; the error is the reason for skipping a test.
pub fn can_run_containers() -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("real containers need root".to_owned());
    }
    installed("containerd").map(drop).ok_or_else(|| "real containers need containerd; run `make setup`".to_owned())
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct Ran {
    /// After a signal, its number negated.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
    /// Standard output of a command that must succeed.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "failed\nstdout: {}\nstderr: {}", shorten(&self.stdout), self.stderr);
        self.stdout
    }

    /// Standard error of a command that must fail.
    #[track_caller]
    pub fn fails(self) -> String {
        assert_ne!(self.code, 0, "succeeded\nstdout: {}\nstderr: {}", shorten(&self.stdout), self.stderr);
        self.stderr
    }
}

/// Truncates output for a failure message.
fn shorten(text: &str) -> String {
    text.chars().take(2000).collect()
}

/// A local cluster of real processes. It is isolated: its nodes and pods reach nothing beyond this machine.
pub struct Cluster {
    name: String,
    home: TempDir,
    is_steady: bool,
}

impl Cluster {
    /// Brings up `name` with the arguments of `cluster up`, and waits until it is Ready.
    pub fn up(name: &str, arguments: &[&str]) -> Self {
        let cluster = Self::named(name);
        cluster.bring_up(arguments);
        cluster
    }

    /// Creates the cluster's name and home, without starting it.
    pub fn named(name: &str) -> Self {
        let home = home();
        // The name is part of interface and socket names, so each test process needs its own.
        Self { name: format!("{name}-{}", std::process::id() % 100_000), home, is_steady: false }
    }

    /// Like [`Self::up`], for a [steady](Self::steady) cluster.
    pub fn up_steady(name: &str, arguments: &[&str]) -> Self {
        let cluster = Self::named(name).steady();
        cluster.bring_up(arguments);
        cluster
    }

    /// Uses timeouts with which a busy machine causes no election. A run that asserts speed keeps the defaults.
    pub fn steady(mut self) -> Self {
        self.is_steady = !asserts_speed();
        self
    }

    /// Runs `cluster up`, to start or restart the cluster.
    #[track_caller]
    pub fn bring_up(&self, arguments: &[&str]) {
        let up = self.pintle(&[&["cluster", "up", "--wait", "240"], arguments].concat());
        assert_eq!(up.code, 0, "cluster up: {}\n{}", up.stderr, self.logs());
    }

    /// Builds a command that has a timeout and uses the cluster's home and kubeconfig.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("timeout");
        command
            .args(["--kill-after=5", &COMMAND_SECONDS.to_string()])
            .arg(program)
            .env("PINTLE_HOME", self.home.path())
            .env("KUBECONFIG", self.kubeconfig())
            // Unlike the flag, the variable also suits a released binary, whose clusters are always isolated.
            .env("PINTLE_CLUSTER_ISOLATED", "true")
            .env("HOME", self.home.path())
            .stdin(Stdio::null());
        if self.is_steady {
            // The servers inherit them from the command that starts them.
            command.envs(STEADY_ELECTIONS);
        }
        command
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.home.path().join("kubeconfig")
    }

    /// Runs `pintle ARGUMENTS --name NAME`.
    pub fn pintle(&self, arguments: &[&str]) -> Ran {
        ran(self.command(&pintle()).args(arguments).args(["--name", &self.name]))
    }

    /// Runs the newest kubectl.
    pub fn kubectl(&self, arguments: &[&str]) -> Ran {
        ran(self.command(&tool("sid", "kubectl")).args(arguments))
    }

    /// Runs an older kubectl.
    pub fn old_kubectl(&self, arguments: &[&str]) -> Ran {
        ran(self.command(&tool("trixie", "kubectl")).args(arguments))
    }

    /// Runs kubectl with `input` on standard input.
    pub fn kubectl_with(&self, arguments: &[&str], input: &str) -> Ran {
        use std::io::Write;
        let mut command = self.command(&tool("sid", "kubectl"));
        let mut child = command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start kubectl");
        child.stdin.take().expect("stdin").write_all(input.as_bytes()).expect("write to kubectl");
        result(child.wait_with_output().expect("wait for kubectl"))
    }

    /// Repeats an idempotent kubectl command until it succeeds, as a client must during a failover. Returns its output.
    #[track_caller]
    pub fn kubectl_retrying(&self, arguments: &[&str]) -> String {
        self.until(&format!("kubectl {}", arguments.join(" ")), 120, || {
            let ran = self.kubectl(arguments);
            eprint!("{}", ran.stderr);
            (ran.code == 0).then_some(ran.stdout)
        })
    }

    /// Starts kubectl in the background, and captures its output.
    pub fn kubectl_follow(&self, arguments: &[&str]) -> Background<'_> {
        let mut command = self.command(&tool("sid", "kubectl"));
        Background::start(self, command.args(arguments))
    }

    /// Runs etcdctl against all servers, as the cluster's administrator.
    pub fn etcdctl(&self, arguments: &[&str]) -> Ran {
        let (certificate, key) = self.admin_files();
        self.etcdctl_as(Some((&certificate, &key)), arguments)
    }

    /// Runs etcdctl with the given client certificate and key, or with none.
    pub fn etcdctl_as(&self, identity: Option<(&Path, &Path)>, arguments: &[&str]) -> Ran {
        ran(self.etcdctl_command(identity).args(arguments))
    }

    /// Starts etcdctl in the background as administrator.
    pub fn etcdctl_follow(&self, arguments: &[&str]) -> Background<'_> {
        let (certificate, key) = self.admin_files();
        Background::start(self, self.etcdctl_command(Some((&certificate, &key))).args(arguments))
    }

    fn etcdctl_command(&self, identity: Option<(&Path, &Path)>) -> Command {
        let status = self.status();
        let clients = status["servers"].as_array().expect("servers").iter();
        let endpoints: Vec<String> =
            clients.map(|s| format!("https://{}", s["client"].as_str().expect("address"))).collect();
        let mut command = self.command(&tool("sid", "etcdctl"));
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", endpoints.join(",")));
        command.arg(format!("--cacert={}", self.path("pki/ca.crt").display()));
        if self.is_steady {
            command.args(STEADY_ETCDCTL);
        }
        if let Some((certificate, key)) = identity {
            command.arg(format!("--cert={}", certificate.display())).arg(format!("--key={}", key.display()));
        }
        command
    }

    /// Writes a file into the cluster's home, and returns its path.
    pub fn file(&self, name: &str, content: &[u8]) -> PathBuf {
        let path = self.home.path().join(name);
        std::fs::write(&path, content).expect("write a file");
        path
    }

    /// Sends an API request with curl as administrator, without normalizing the path. Returns the status code and body.
    pub fn curl(&self, path: &str, arguments: &[&str]) -> (u16, String) {
        let (certificate, key) = self.admin_files();
        let identity = ["--cert", certificate.to_str().expect("path"), "--key", key.to_str().expect("path")];
        self.curl_anonymous(path, &[&identity[..], arguments].concat())
    }

    /// Like [`Self::curl`], but without a client certificate.
    pub fn curl_anonymous(&self, path: &str, arguments: &[&str]) -> (u16, String) {
        let api = self.status()["api"].as_str().expect("api").to_owned();
        let ran = ran(self
            .command(Path::new("curl"))
            .args(["-s", "--path-as-is", "-w", "\n%{http_code}", "--cacert"])
            .arg(self.home.path().join(&self.name).join("pki/ca.crt"))
            .args(arguments)
            .arg(format!("https://{api}{path}")));
        let (body, code) = ran.stdout.rsplit_once('\n').unwrap_or_else(|| panic!("curl: {ran:?}"));
        (code.parse().unwrap_or(0), body.to_owned())
    }

    /// The administrator's certificate and key as files.
    fn admin_files(&self) -> (PathBuf, PathBuf) {
        let (certificate, key) = (self.home.path().join("admin.crt"), self.home.path().join("admin.key"));
        if !key.exists() {
            let view = |field: &str| {
                let path = format!("jsonpath={{.users[0].user.{field}}}");
                let text = self.kubectl(&["config", "view", "--raw", "-o", &path]).ok();
                ran_with(Command::new("base64").arg("-d"), &text)
            };
            std::fs::write(&certificate, view("client-certificate-data")).expect("write certificate");
            std::fs::write(&key, view("client-key-data")).expect("write key");
        }
        (certificate, key)
    }

    /// Returns the output of `pintle cluster status -o json`, even if the cluster is unhealthy.
    pub fn status(&self) -> Value {
        let ran = self.pintle(&["cluster", "status", "-o", "json"]);
        serde_json::from_str(&ran.stdout).unwrap_or_else(|error| panic!("status: {error}: {ran:?}"))
    }

    /// Waits for a leader, and returns its name.
    pub fn leader(&self) -> String {
        self.until("a leader", 60, || {
            let status = self.status();
            let servers = status["servers"].as_array()?.clone();
            let leader = servers.iter().find(|server| server["role"] == "leader")?;
            Some(leader["name"].as_str()?.to_owned())
        })
    }

    /// Polls `check` until it returns a value. Panics after `seconds`.
    #[track_caller]
    pub fn until<T>(&self, what: &str, seconds: u64, mut check: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        loop {
            if let Some(value) = check() {
                return value;
            }
            assert!(Instant::now() < deadline, "{what}: not within {seconds} s\n{}", self.logs());
            std::thread::yield_now();
            std::thread::park_timeout(Duration::from_millis(100));
        }
    }

    /// Waits until an object such as `service/web` has a value at a JSONPath, and returns it split at spaces.
    #[track_caller]
    pub fn fields(&self, object: &str, path: &str) -> Vec<String> {
        self.until(&format!("{object} has {path}"), 60, || {
            let text = self.kubectl(&["get", object, "-o", &format!("jsonpath={{{path}}}")]).stdout;
            (!text.is_empty()).then(|| text.split(' ').map(str::to_owned).collect())
        })
    }

    /// Runs a command in a node's network namespace.
    pub fn on_node(&self, node: &str, program: &[&str]) -> Ran {
        let state = self.state();
        let agent = state["agents"].as_array().expect("agents").iter().find(|agent| agent["name"] == node);
        let namespace = agent.expect("a worker")["namespace"].as_str().expect("a namespace").to_owned();
        let entered = format!("--net=/run/netns/{namespace}");
        ran(self.command(Path::new("nsenter")).arg(entered).arg("--").args(program))
    }

    /// Returns the whole log of a server or agent.
    pub fn log(&self, member: &str) -> String {
        let path = self.home.path().join(&self.name).join(member).join("log");
        String::from_utf8_lossy(&std::fs::read(&path).expect("read a log")).into_owned()
    }

    /// Returns the `cluster.json` that `cluster up` saved.
    pub fn state(&self) -> Value {
        let text = std::fs::read(self.path("cluster.json")).expect("read the state");
        serde_json::from_slice(&text).expect("the state is JSON")
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, file: &str) -> PathBuf {
        self.home.path().join(&self.name).join(file)
    }

    /// Returns a handle to this cluster for `pintle-jepsen`.
    pub fn jepsen_handle(&self) -> pintle_harness::cluster::Cluster {
        // Fails harmlessly if another test of this process has already installed it.
        let _ = pintle_wire::tls::crypto_provider().install_default();
        pintle_harness::cluster::Cluster {
            pintle: pintle(),
            name: self.name.clone(),
            home: Some(self.home.path().to_owned()),
        }
    }

    /// Connects an API client, whose connection task runs in `group`.
    pub async fn client(&self, group: &Group) -> kube::Client {
        self.jepsen_handle().client(group).await.expect("a client of the cluster")
    }

    /// Starts clients that create objects in `default`, at a total rate of `per_second`. Each write is retried until it
    /// is acknowledged.
    ///
    /// Call this inside a tokio runtime, but not from one of its tasks.
    pub fn write(&self, clients: u32, per_second: u32, group: &Group) -> Log {
        let (log, handle) = (Log::default(), tokio::runtime::Handle::current());
        for number in 0..clients {
            let client = handle.block_on(self.client(group));
            let period = Duration::from_secs(1) * clients / per_second;
            writers::start(client, "default", &format!("write-{number}"), period, log.clone(), group);
        }
        log
    }

    /// Returns the name and PID of every server and agent.
    pub fn pids(&self) -> Vec<(String, i64)> {
        let status = self.status();
        let members = ["servers", "agents"].into_iter().flat_map(|kind| status[kind].as_array().cloned());
        let pid = |member: &Value| Some((member["name"].as_str()?.to_owned(), member["pid"].as_i64()?));
        members.flatten().filter_map(|member| pid(&member)).collect()
    }

    /// Returns the tail of every process's log, for a failure message.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        let members = std::fs::read_dir(self.home.path().join(&self.name)).into_iter().flatten().filter_map(Result::ok);
        for member in members {
            let Ok(log) = std::fs::read(member.path().join("log")) else { continue };
            let log = String::from_utf8_lossy(&log[log.len().saturating_sub(3000)..]).into_owned();
            text += &format!("--- {}\n{log}\n", member.file_name().to_string_lossy());
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let down = self.pintle(&["cluster", "down"]);
        if down.code != 0 && !std::thread::panicking() {
            panic!("cluster down: {}", down.stderr);
        }
    }
}

/// A background command whose output is captured. It is terminated on drop.
pub struct Background<'a> {
    cluster: &'a Cluster,
    child: Child,
    output: tempfile::NamedTempFile,
}

impl<'a> Background<'a> {
    /// Starts a command from [`Cluster::command`], and captures its standard output and standard error.
    pub fn start(cluster: &'a Cluster, command: &mut Command) -> Self {
        let output = tempfile::NamedTempFile::new_in(cluster.home.path()).expect("make a file");
        // Both handles append, so that neither stream writes over the other.
        let append = std::fs::OpenOptions::new().append(true).open(output.path()).expect("open the output");
        let child = command
            .stdout(append.try_clone().expect("share the output"))
            .stderr(append)
            .spawn()
            .expect("start in the background");
        Self { cluster, child, output }
    }

    /// Returns the output so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.output.path()).expect("read the output")).into_owned()
    }

    /// Waits until the command has exited, and returns whether it succeeded.
    pub fn succeeds(&mut self) -> bool {
        self.child.wait().expect("wait for the command").success()
    }

    /// Waits until the output contains `what`.
    #[track_caller]
    pub fn until_prints(&self, what: &str, seconds: u64) {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while !self.output().contains(what) {
            let late = Instant::now() > deadline;
            assert!(!late, "not printed within {seconds} s: {what:?}\n{}\n{}", self.output(), self.cluster.logs());
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }
}

impl Drop for Background<'_> {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }
        // `timeout` forwards SIGTERM to the command. SIGKILL would leave the command running.
        let pid = i32::try_from(self.child.id()).expect("a pid");
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGTERM);
        let _ = self.child.wait();
    }
}

/// A child process that is killed on drop.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it has usually exited already
        let _ = self.0.wait();
    }
}

/// Runs a command to completion.
pub fn ran(command: &mut Command) -> Ran {
    result(command.output().unwrap_or_else(|error| panic!("run {command:?}: {error}")))
}

fn ran_with(command: &mut Command, input: &str) -> Vec<u8> {
    use std::io::Write;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start");
    child.stdin.take().expect("stdin").write_all(input.as_bytes()).expect("write");
    child.wait_with_output().expect("wait").stdout
}

fn result(output: Output) -> Ran {
    Ran {
        code: output.status.code().unwrap_or_else(|| -output.status.signal().unwrap_or(1)),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
