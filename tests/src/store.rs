//! A standalone store, run as `etcd` with etcd's flags and accessed with the real etcdctl. Its members are killed and
//! their data is removed on drop.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::testing::asserts_speed;
use serde_json::Value;
use tempfile::TempDir;

use crate::{Ran, STEADY_ETCDCTL, free_ports, home, pintle, ran, tool};

/// The timeout of every wait.
const DEADLINE: Duration = Duration::from_secs(120);
/// The election timeout of a [steady](Store::steady) store with several members.
pub const STEADY_ELECTION: Duration = Duration::from_millis(2500);

pub struct Store {
    pub home: TempDir,
    pub members: Vec<Member>,
    /// The number of initial members; the others are added later.
    pub founders: usize,
    /// The binary to run: `pintle` invoked as `etcd`, unless a test replaces it with a real etcd.
    pub program: PathBuf,
    is_steady: bool,
}

pub struct Member {
    pub name: String,
    pub peer: u16,
    pub client: u16,
    child: Option<Child>,
}

impl Store {
    pub fn new(members: usize) -> Self {
        let home = home();
        std::os::unix::fs::symlink(pintle(), home.path().join("etcd")).expect("link");
        let ports = free_ports(2 * members);
        let members = ports.chunks(2).enumerate().map(|(at, ports)| Member {
            name: format!("m{at}"),
            peer: ports[0],
            client: ports[1],
            child: None,
        });
        let members: Vec<Member> = members.collect();
        Self { founders: members.len(), members, program: home.path().join("etcd"), home, is_steady: false }
    }

    /// Creates a store with one initial member; the others are added later.
    pub fn growing(members: usize) -> Self {
        let mut store = Self::new(members);
        store.founders = 1;
        store
    }

    /// Uses timeouts with which a busy machine causes no election. A run that asserts speed keeps the defaults.
    pub fn steady(mut self) -> Self {
        self.is_steady = !asserts_speed();
        self
    }

    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(self.home.path().join(format!("m{at}.log"))).unwrap_or_default()
    }

    pub fn flags(&self, at: usize) -> Vec<String> {
        let member = &self.members[at];
        let known = if at < self.founders { self.founders } else { at + 1 };
        let cluster: Vec<String> = self.members[..known]
            .iter()
            .map(|other| format!("{}=http://127.0.0.1:{}", other.name, other.peer))
            .collect();
        vec![
            format!("--name={}", member.name),
            format!("--data-dir={}", self.home.path().join(&member.name).display()),
            format!("--listen-peer-urls=http://127.0.0.1:{}", member.peer),
            format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", member.peer),
            format!("--listen-client-urls=http://127.0.0.1:{}", member.client),
            format!("--advertise-client-urls=http://127.0.0.1:{}", member.client),
            format!("--initial-cluster={}", cluster.join(",")),
            "--initial-cluster-token=test".to_owned(),
            format!("--initial-cluster-state={}", if at < self.founders { "new" } else { "existing" }),
            "--snapshot-count=10000".to_owned(),
            "--logger=zap".to_owned(),
        ]
    }

    pub fn start(&mut self, at: usize, more: &[&str]) {
        self.start_with_env(at, more, &[]);
    }

    /// Starts a member with additional environment variables.
    pub fn start_with_env(&mut self, at: usize, more: &[&str], variables: &[(&str, &str)]) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.home.path().join(format!("m{at}.log")))
            .expect("open a log");
        let mut flags = self.flags(at);
        if self.is_steady && self.members.len() > 1 {
            flags.push(format!("--election-timeout={}", STEADY_ELECTION.as_millis()));
        }
        let child = Command::new(&self.program)
            .args(flags)
            .args(more)
            .env_remove("ETCD_NAME")
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("share the log"))
            .stderr(log)
            .spawn()
            .expect("start a member");
        self.members[at].child = Some(child);
    }

    pub fn start_all(&mut self) {
        (0..self.members.len()).for_each(|at| self.start(at, &[]));
        self.until_all_ready();
    }

    /// One successful request shows only a quorum. A founder that started late refuses clients until it has the log.
    pub fn until_all_ready(&self) {
        for at in 0..self.members.len() {
            self.until("a member serves", || self.log(at).contains("ready to serve client requests"));
        }
    }

    /// Returns the PID of a running member.
    pub fn pid(&self, at: usize) -> u32 {
        self.members[at].child.as_ref().expect("it runs").id()
    }

    pub fn signal(&self, at: usize, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.pid(at)).expect("a pid")), signal).expect("signal a member");
    }

    /// Waits until the member has exited, and returns its exit code.
    pub fn ended(&mut self, at: usize) -> Option<i32> {
        let mut child = self.members[at].child.take().expect("it runs");
        let began = Instant::now();
        loop {
            if let Some(status) = child.try_wait().expect("wait for a member") {
                return status.code();
            }
            assert!(began.elapsed() < DEADLINE, "a member does not end: {}", self.log(at));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[track_caller]
    pub fn until(&self, what: &str, mut test: impl FnMut() -> bool) {
        let began = Instant::now();
        while !test() {
            let logs: Vec<String> = (0..self.members.len()).map(|at| self.log(at)).collect();
            assert!(began.elapsed() < DEADLINE, "{what}: not in time\n{}", logs.join("\n"));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns `None` while the member runs, and then its exit code, which is absent if it was killed.
    pub fn try_wait(&mut self, at: usize) -> Option<Option<i32>> {
        let status = self.members[at].child.as_mut()?.try_wait().expect("wait for a member")?;
        self.members[at].child = None;
        Some(status.code())
    }

    /// Like [`Self::until`], for a condition that needs mutable access.
    #[track_caller]
    pub fn until_mut(&mut self, what: &str, mut test: impl FnMut(&mut Self) -> bool) {
        let began = Instant::now();
        while !test(self) {
            assert!(began.elapsed() < DEADLINE, "{what}: not in time\n{}", self.log(0));
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn etcdctl_of(&self, members: &[usize], arguments: &[&str]) -> Ran {
        let endpoints: Vec<String> =
            members.iter().map(|at| format!("http://127.0.0.1:{}", self.members[*at].client)).collect();
        let mut command = Command::new("timeout");
        command.args(["--kill-after=5", "90"]).arg(tool("sid", "etcdctl")).env("ETCDCTL_API", "3");
        if self.is_steady {
            command.args(STEADY_ETCDCTL);
        }
        ran(command.arg(format!("--endpoints={}", endpoints.join(","))).args(arguments))
    }

    pub fn etcdctl(&self, arguments: &[&str]) -> Ran {
        let all: Vec<usize> = (0..self.members.len()).collect();
        self.etcdctl_of(&all, arguments)
    }

    /// Creates the user `root` with the password `secret`, and enables authentication.
    #[track_caller]
    pub fn enable_auth(&self) {
        for arguments in [
            &["user", "add", "root:secret"][..],
            &["role", "add", "root"],
            &["user", "grant-role", "root", "root"],
            &["auth", "enable"],
        ] {
            self.etcdctl(arguments).ok();
        }
    }

    pub fn json(&self, arguments: &[&str]) -> Value {
        let all: Vec<usize> = (0..self.members.len()).collect();
        self.json_of(&all, arguments)
    }

    pub fn json_of(&self, members: &[usize], arguments: &[&str]) -> Value {
        let text = self.etcdctl_of(members, &[arguments, &["-w", "json"]].concat()).ok();
        serde_json::from_str(&text).expect("JSON")
    }

    /// Waits for a leader, and returns its index.
    pub fn leader(&self) -> usize {
        let mut leader = None;
        self.until("a leader", || {
            leader = self.current_leader();
            leader.is_some()
        });
        leader.expect("a leader")
    }

    fn current_leader(&self) -> Option<usize> {
        let status = self.json(&["endpoint", "status"]);
        let leads = |one: &Value| one["Status"]["leader"] == one["Status"]["header"]["member_id"];
        let leader = status.as_array().expect("a list").iter().find(|one| leads(one))?;
        let endpoint = leader["Endpoint"].as_str().expect("an endpoint");
        let port = endpoint.rsplit(':').next().expect("a port");
        Some(self.members.iter().position(|member| member.client.to_string() == port).expect("one of ours"))
    }
}

impl Store {
    /// Kills all members with SIGKILL.
    pub fn kill_all(&mut self) {
        for member in &mut self.members {
            if let Some(child) = &mut member.child {
                let _ = child.kill(); // it may have exited
                let _ = child.wait();
            }
            member.child = None;
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.kill_all();
    }
}
