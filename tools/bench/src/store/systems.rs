//! The two stores under comparison, started as a user would start them: with the same flags, the same disk and plain
//! loopback connections. Each is backed up with its own tools.
//!
//! Dropping a [`Cluster`] removes its processes and data. Only processes started here are killed, by pid.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::{clock, ports};
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use super::requests;
use crate::directory::size;
use crate::usage;

/// The startup timeout. A database of many GB has much to read before it accepts writes.
const READY: Duration = Duration::from_secs(300);
/// A member that was asked to end is killed after this time.
const STOP: Duration = Duration::from_secs(30);
/// The polling interval.
const POLL: Duration = Duration::from_millis(5);
/// The interval between reads while waiting for a cluster to start.
const READ_POLL: Duration = Duration::from_millis(25);
/// A backend quota that no benchmark reaches. etcd's default is 2 GB.
const QUOTA: u64 = 64 << 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct System {
    pub name: &'static str,
    program: PathBuf,
    /// The arguments before etcd's flags.
    arguments: &'static [&'static str],
}

impl System {
    /// This binary.
    pub fn pintle() -> Result<Self> {
        let program = std::env::current_exe().context("find this binary")?;
        Ok(Self { name: "pintle", program, arguments: &["store", "serve"] })
    }

    /// The etcd at a path, or found by name in PATH. Its tools are expected next to it.
    pub fn etcd(program: &Path) -> Self {
        Self { name: "etcd", program: program.to_owned(), arguments: &[] }
    }

    fn is_pintle(&self) -> bool {
        !self.arguments.is_empty()
    }

    /// Returns the version that the binary reports.
    pub fn version(&self) -> Result<String> {
        let output =
            plain(&self.program).args(self.arguments).arg("--version").output().with_context(|| {
                format!("run {}; --against names the binary to compare with", self.program.display())
            })?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(text.lines().next().unwrap_or_default().to_owned())
    }

    /// A cluster of `members` members with its data below `dir`, none of them started.
    pub fn new_cluster(&self, members: usize, dir: &Path) -> Result<Cluster> {
        let ports = ports::several(2 * members).context("no free ports")?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peers: Vec<String> = (0..members).map(|at| format!("m{at}={}", url(ports[2 * at]))).collect();
        let mut cluster = Cluster { system: self.clone(), members: Vec::new(), leader: 0, dir: dir.to_owned() };
        for at in 0..members {
            let home = dir.join(format!("m{at}"));
            fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
            let (peer, client) = (url(ports[2 * at]), url(ports[2 * at + 1]));
            let bootstrap = vec![
                format!("--name=m{at}"),
                format!("--data-dir={}", home.join(DATA).display()),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster={}", peers.join(",")),
            ];
            let serving = vec![
                format!("--listen-peer-urls={peer}"),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--quota-backend-bytes={QUOTA}"),
                "--log-level=warn".to_owned(),
            ];
            let address = format!("127.0.0.1:{}", ports[2 * at + 1]);
            cluster.members.push(Member { home, address, bootstrap, serving, child: None });
        }
        Ok(cluster)
    }

    /// Returns the system's command-line tool for saving or restoring a snapshot.
    fn tool(&self, restoring: bool) -> tokio::process::Command {
        let beside = |name: &str| self.program.with_file_name(name);
        // Before 3.5 etcdctl restored, too.
        let has_utility = beside("etcdutl").exists() || !self.program.is_absolute();
        let mut command = match (self.is_pintle(), restoring && has_utility) {
            (true, _) => plain(&self.program),
            (false, true) => plain(&beside("etcdutl")),
            (false, false) => plain(&beside("etcdctl")),
        };
        if self.is_pintle() {
            command.arg("store");
        }
        command.env("ETCDCTL_API", "3");
        command.into()
    }

    /// Checks that the tools for [`Cluster::save`] and [`Cluster::restore`] are installed.
    pub async fn check_tools(&self) -> Result<()> {
        let version = if self.is_pintle() { "--help" } else { "version" };
        for restoring in [false, true] {
            run(self.tool(restoring).arg(version)).await.context("backups need etcdctl and etcdutl beside the etcd")?;
        }
        Ok(())
    }
}

/// The data directory within a member's directory, next to its log.
const DATA: &str = "data";

/// Builds a command without the user's `ETCD*` environment variables.
fn plain(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
        command.env_remove(name);
    }
    command.stdin(Stdio::null());
    command
}

async fn run(command: &mut tokio::process::Command) -> Result<()> {
    let output = command.kill_on_drop(true).output().await.with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

struct Member {
    home: PathBuf,
    address: String,
    /// The bootstrap flags, which a restore needs too.
    bootstrap: Vec<String>,
    serving: Vec<String>,
    child: Option<Child>,
}

/// A cluster of one system, running or not.
pub struct Cluster {
    pub system: System,
    members: Vec<Member>,
    leader: usize,
    dir: PathBuf,
}

/// The combined resource usage of all members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub cpu_seconds: f64,
    /// The proportional set size (PSS).
    pub memory_bytes: u64,
    /// The anonymous part of that, which the kernel cannot reclaim.
    pub anonymous_bytes: u64,
    pub disk_bytes: u64,
}

impl Cluster {
    /// Starts all members that do not run, and waits until each takes a write.
    pub async fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait().await
    }

    /// Adds flags for the members' next start. Both systems must support them.
    pub fn add_flags(&mut self, flags: &[String]) {
        self.members.iter_mut().for_each(|member| member.serving.extend_from_slice(flags));
    }

    /// Kills the leader as [`Self::addresses`] last found it. The process is still to be waited for.
    pub fn kill_leader(&mut self) -> Result<Child> {
        let mut child = self.members[self.leader].child.take().context("the leader does not run")?;
        child.kill().context("kill the leader")?;
        Ok(child)
    }

    fn spawn(&mut self) -> Result<()> {
        for member in self.members.iter_mut().filter(|member| member.child.is_none()) {
            let log = fs::OpenOptions::new().create(true).append(true).open(member.home.join("log"));
            let log = log.context("create a log")?;
            let child = plain(&self.system.program)
                .args(self.system.arguments)
                .args(&member.bootstrap)
                .args(&member.serving)
                .stdout(log.try_clone().context("share a log")?)
                .stderr(log)
                .spawn()
                .with_context(|| format!("start {}", self.system.program.display()))?;
            member.child = Some(child);
        }
        Ok(())
    }

    async fn wait(&mut self) -> Result<()> {
        let deadline = clock::now() + READY;
        for at in 0..self.members.len() {
            loop {
                self.all_run()?;
                let address = &self.members[at].address;
                if takes_a_write(address).await.is_ok() {
                    break;
                }
                if clock::now() > deadline {
                    bail!("{} at {address} takes no write within {} s", self.system.name, READY.as_secs());
                }
                clock::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    fn all_run(&mut self) -> Result<()> {
        for member in &mut self.members {
            if let Some(ended) = member.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) {
                let log = fs::read(member.home.join("log")).unwrap_or_default();
                let tail = String::from_utf8_lossy(&log[log.len().saturating_sub(1000)..]).into_owned();
                bail!("a member of {} ended ({ended}): {tail}", self.system.name);
            }
        }
        Ok(())
    }

    /// Starts all members, and returns the time until one of them served a linearizable read. All serve when this
    /// returns.
    pub async fn restart(&mut self) -> Result<Duration> {
        let began = clock::now();
        self.spawn()?;
        let mut reads = JoinSet::new();
        for member in &self.members {
            reads.spawn(first_read(member.address.clone()));
        }
        loop {
            let read = clock::timeout(Duration::from_millis(200), reads.join_next()).await;
            if let Ok(Some(read)) = read {
                read.context("a reader panicked")??;
                break;
            }
            self.all_run()?;
            if began.elapsed() > READY {
                bail!("{} answers no read within {} s", self.system.name, READY.as_secs());
            }
        }
        let took = began.elapsed();
        reads.shutdown().await;
        self.wait().await?;
        Ok(took)
    }

    /// Ends all members, all at once, with a signal.
    pub async fn stop(&mut self, signal: Signal) -> Result<()> {
        for child in self.members.iter().filter_map(|member| member.child.as_ref()) {
            kill(Pid::from_raw(i32::try_from(child.id())?), signal).context("end a member")?;
        }
        let deadline = clock::now() + STOP;
        for member in &mut self.members {
            let Some(mut child) = member.child.take() else { continue };
            while child.try_wait().context("wait for a member")?.is_none() {
                if clock::now() > deadline {
                    child.kill().and_then(|()| child.wait()).context("kill a member")?;
                    bail!("a member of {} does not end", self.system.name);
                }
                clock::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Returns the client addresses, the leader's first, so that a single client talks to the leader in both systems.
    pub async fn addresses(&mut self) -> Result<Vec<String>> {
        for at in 0..self.members.len() {
            let mut client = MaintenanceClient::new(connect(&self.members[at].address).await?);
            let status = client.status(StatusRequest::default()).await.context("find the leader")?.into_inner();
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                self.leader = at;
            }
        }
        let (before, from) = self.members.split_at(self.leader);
        Ok(from.iter().chain(before).map(|member| member.address.clone()).collect())
    }

    /// A channel to the leader as [`Self::addresses`] last found it.
    pub async fn channel(&self) -> Result<Channel> {
        connect(&self.members[self.leader].address).await
    }

    /// Saves a snapshot of the first member with the system's own tool.
    pub async fn save(&self, file: &Path) -> Result<()> {
        let endpoint = format!("--endpoints=http://{}", self.members[0].address);
        run(self.system.tool(false).arg(endpoint).args(["snapshot", "save"]).arg(file)).await
    }

    /// Restores the first member's data from a snapshot with the system's own tool.
    pub async fn restore(&self, file: &Path) -> Result<()> {
        let mut command = self.system.tool(true);
        run(command.args(["snapshot", "restore"]).arg(file).args(&self.members[0].bootstrap)).await
    }

    /// Reads one metric from each member. Both systems use etcd's metric names.
    ///
    /// # Errors
    /// A member does not respond, or lacks the metric.
    pub async fn each(&self, name: &str) -> Result<Vec<f64>> {
        let mut values = Vec::new();
        for Member { address, .. } in &self.members {
            let text = metrics(address).await.with_context(|| format!("read the metrics of {address}"))?;
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            values.push(line.with_context(|| format!("{address} has no {name}"))?.trim().parse()?);
        }
        Ok(values)
    }

    /// Returns the total number of log fsyncs that the members report.
    pub async fn syncs(&self) -> Result<f64> {
        Ok(self.each("etcd_disk_wal_fsync_duration_seconds_count").await?.iter().sum())
    }

    pub fn usage(&self) -> Usage {
        let mut sum = Usage::default();
        for member in &self.members {
            sum.disk_bytes += size(&member.home.join(DATA));
            let Some(pid) = member.child.as_ref().and_then(|child| i32::try_from(child.id()).ok()) else { continue };
            sum.cpu_seconds += usage::seconds(pid);
            let (all, anonymous) = usage::share_of_memory(pid).unwrap_or_default();
            sum.memory_bytes += all;
            sum.anonymous_bytes += anonymous;
        }
        sum
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.members.iter_mut().filter_map(|member| member.child.as_mut()) {
            // It may have ended by itself; what matters is that it is gone.
            let _ = child.kill();
            let _ = child.wait();
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            tracing::warn!(%error, dir = %self.dir.display(), "benchmark data was not removed");
        }
    }
}

async fn connect(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(Duration::from_secs(1));
    endpoint.connect().await.with_context(|| format!("connect to {address}"))
}

/// Repeats a linearizable read until one succeeds. Attempts overlap, because a starting member may be slow to fail.
async fn first_read(address: String) -> Result<()> {
    let channel = loop {
        match connect(&address).await {
            Ok(channel) => break channel,
            Err(_) => clock::sleep(POLL).await,
        }
    };
    let mut reads = JoinSet::new();
    loop {
        let mut client = KvClient::new(channel.clone());
        reads.spawn(async move {
            let read = RangeRequest { key: requests::key(0), ..RangeRequest::default() };
            let reply = client.range(read).await.ok()?;
            Some(reply.into_inner().kvs.len())
        });
        if let Ok(Some(Ok(Some(found)))) = clock::timeout(READ_POLL, reads.join_next()).await {
            return if found == 1 { Ok(()) } else { bail!("after a restart a key is missing") };
        }
        clock::sleep(POLL).await;
    }
}

/// Fetches a member's `/metrics` on a new connection.
async fn metrics(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
    let mut reply = String::new();
    clock::timeout(READY, stream.read_to_string(&mut reply)).await??;
    Ok(reply)
}

async fn takes_a_write(address: &str) -> Result<()> {
    let mut client = KvClient::new(connect(address).await?);
    let request = PutRequest { key: "ready".into(), ..PutRequest::default() };
    clock::timeout(Duration::from_secs(2), client.put(request)).await??;
    Ok(())
}
