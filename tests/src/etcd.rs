//! A single-member etcd, either the real one or pintle invoked as `etcd`, with the real etcdctl as its client. It is
//! killed on drop.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::{Ran, free_ports, pintle, ran, tool, tools};

const DEADLINE: Duration = Duration::from_secs(120);
/// The timeout of a command.
const COMMAND_SECONDS: &str = "300";

/// Returns the directory of the real etcd and its tools, or the reason why they are missing. It is etcd 3.5, unless
/// `PINTLE_ETCD_DIR` names another one.
pub fn real() -> Result<PathBuf, String> {
    let path = std::env::var_os("PINTLE_ETCD_DIR").map_or_else(|| tools().join("sid/usr/bin"), PathBuf::from);
    let missing = ["etcd", "etcdctl", "etcdutl"].into_iter().find(|name| !path.join(name).exists());
    missing
        .map_or(Ok(path.clone()), |name| Err(format!("{name} is not in {}: `make setup` fetches it", path.display())))
}

/// Builds a command with a timeout and without the caller's `ETCD*` environment variables.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new("timeout");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
        command.env_remove(name);
    }
    command.args(["--kill-after=5", COMMAND_SECONDS]).arg(program).stdin(Stdio::null());
    command
}

pub struct Etcd {
    child: Child,
    directory: PathBuf,
    pub address: String,
    pub peer: String,
}

/// A member's directory and ports, chosen before it starts so that restored data can refer to them.
pub struct MemberConfig {
    pub directory: PathBuf,
    pub address: String,
    pub peer: String,
}

impl MemberConfig {
    pub fn new(directory: &Path) -> Self {
        std::fs::create_dir_all(directory).expect("make a directory");
        let ports = free_ports(2);
        let (address, peer) = (format!("127.0.0.1:{}", ports[0]), format!("127.0.0.1:{}", ports[1]));
        Self { directory: directory.to_owned(), address, peer }
    }

    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Starts `program`, which is etcd or pintle invoked as `etcd`, and waits until it serves.
    pub fn start(self, program: &Path) -> Etcd {
        let log = std::fs::File::create(self.directory.join("log")).expect("create a log");
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
            command.env_remove(name);
        }
        let child = command
            .arg("--name=m")
            .arg(format!("--data-dir={}", self.data().display()))
            .args([format!("--listen-peer-urls=http://{}", self.peer)])
            .args([format!("--initial-advertise-peer-urls=http://{}", self.peer)])
            .args([format!("--listen-client-urls=http://{}", self.address)])
            .args([format!("--advertise-client-urls=http://{}", self.address)])
            .args([format!("--initial-cluster=m=http://{}", self.peer)])
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("share the log"))
            .stderr(log)
            .spawn()
            .expect("start a server");
        let etcd = Etcd { child, directory: self.directory, address: self.address, peer: self.peer };
        let began = Instant::now();
        while !etcd.log().contains("ready to serve client requests") {
            assert!(began.elapsed() < DEADLINE, "it does not serve: {}", etcd.log());
            std::thread::park_timeout(Duration::from_millis(20));
        }
        etcd
    }
}

impl Etcd {
    /// Starts the real etcd.
    pub fn real(directory: &Path, programs: &Path) -> Self {
        MemberConfig::new(directory).start(&programs.join("etcd"))
    }

    /// Starts pintle as `etcd`.
    pub fn pintle(directory: &Path) -> Self {
        let config = MemberConfig::new(directory);
        let program = directory.join("etcd");
        std::os::unix::fs::symlink(pintle(), &program).expect("link");
        config.start(&program)
    }

    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Runs the real etcdctl.
    #[track_caller]
    pub fn ctl(&self, arguments: &[&str]) -> Ran {
        let mut command = command(&tool("sid", "etcdctl"));
        ran(command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", self.address)).args(arguments))
    }

    /// Opens a gRPC channel to the member.
    pub async fn channel(&self) -> tonic::transport::Channel {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", self.address)).expect("an address");
        endpoint.connect().await.expect("connect")
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill(); // it may have exited
        let _ = self.child.wait();
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}
