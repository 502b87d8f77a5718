//! The members under test: local processes started with etcd's flags, or external members that the user's own commands
//! kill and start.
//!
//! Always holds: every process started here is recorded ([`crate::guard`]), so that it ends even if the harness is
//! killed. Only processes started here are signalled, by id.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::task::Group;
use pintle_base::{clock, ports};

use crate::clocks::{self, Clock};
use crate::disks::Disk;
use crate::guard::{Cure, Guard};
use crate::hosts::{self, Host, Hosts};
use crate::links::Links;
use crate::login::{LOGIN_TIMEOUT, Login, LoginSession};
use crate::objects::Access;
use crate::wire::{Client, Security};

#[doc(hidden)]
pub use crate::compat::nodes::*;

/// A binary that takes etcd's flags.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: &'static str,
    pub path: PathBuf,
    /// Arguments before the flags.
    pub arguments: &'static [&'static str],
}

impl Program {
    pub fn pintle(path: PathBuf) -> Self {
        Self { name: "pintle", path, arguments: &["store", "serve"] }
    }

    pub fn etcd(path: PathBuf) -> Self {
        Self { name: "etcd", path, arguments: &[] }
    }

    /// Its name and version.
    ///
    /// # Errors
    /// If it cannot be run.
    pub fn version(&self) -> Result<String> {
        let output = Command::new(&self.path).arg("--version").stdin(Stdio::null()).output();
        let output = output.with_context(|| format!("run {}", self.path.display()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let first = text.lines().next().unwrap_or_default().trim();
        if !output.status.success() || first.is_empty() {
            bail!("{} --version says nothing", self.path.display());
        }
        let version = first.rsplit(' ').next().unwrap_or(first);
        Ok(format!("{} {version}", self.name))
    }
}

/// A member that does not respond for this long counts as silent.
const SILENT: Duration = Duration::from_secs(1);

/// External members, which the harness did not start.
#[derive(Clone, Debug)]
pub struct Elsewhere {
    /// `host:port` of each.
    pub endpoints: Vec<String>,
    pub security: Security,
    /// Shell commands for one member, whose number is in `MEMBER` and whose address in `ENDPOINT`.
    pub kill: Option<String>,
    pub start: Option<String>,
    /// `kill` sends the signal whose name is in `SIGNAL`: KILL, TERM, STOP or CONT. Otherwise it always kills.
    pub signals: bool,
    /// The Kubernetes API on top of the store, if it is tested too.
    pub api: Option<Access>,
}

/// The kinds of faults that the members support.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    pub members: usize,
    /// They can be ended and started.
    pub ends: bool,
    /// They can be sent other signals, too.
    pub signals: bool,
    /// The harness owns their processes and links.
    pub own: bool,
    /// They are on hosts of their own, with links of packets.
    pub hosts: bool,
    /// They have disks of their own.
    pub disks: bool,
    /// They have clocks of their own.
    pub clocks: bool,
}

pub struct Nodes {
    members: Vec<Node>,
    pub links: Links,
    security: Security,
    /// One for each member, which all its clients share. Empty without a login.
    sessions: Vec<Arc<LoginSession>>,
    pub able: Capabilities,
}

struct Node {
    client: String,
    runs: Runs,
}

enum Runs {
    Here(Box<Process>),
    Elsewhere(Box<Foreign>),
}

/// An external member.
struct Foreign {
    member: usize,
    kill: Option<String>,
    start: Option<String>,
    down: bool,
    paused: bool,
    guard: Option<Guard>,
}

struct Process {
    program: Program,
    flags: Vec<String>,
    log: PathBuf,
    host: Option<Host>,
    disk: Option<Disk>,
    clock: Option<Clock>,
    guard: Guard,
    child: Option<Child>,
    paused: bool,
}

/// How members are placed on this machine.
pub struct Layout<'a> {
    pub members: usize,
    /// Milliseconds, as etcd's flags have them.
    pub timing: (u64, u64),
    pub dir: &'a Path,
    /// If set, each member gets its own host, and this seed decides which packets are lost.
    pub hosts: Option<u64>,
    /// Each on a disk of its own.
    pub disks: bool,
    /// Each with a clock of its own.
    pub clocks: bool,
}

impl Nodes {
    /// Sets up members on this machine, without starting them.
    ///
    /// # Errors
    /// If there are no free ports, or their directories cannot be created.
    pub async fn place(program: &Program, layout: &Layout<'_>, guard: &Guard, group: &Group) -> Result<Self> {
        let Layout { members, timing, dir, hosts, disks, clocks } = *layout;
        let ports = ports::several(3 * members).context("no free ports")?;
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let links = Links::new(members);
        let hosts = hosts.map(|seed| Hosts::make(&links, seed, group)).transpose()?;
        let advertised = |member: usize| match &hosts {
            Some(hosts) => hosts.of(member).peers(),
            None => at(ports[3 * member]),
        };
        let peers: Vec<String> =
            (0..members).map(|member| format!("m{member}=http://{}", advertised(member))).collect();
        let able =
            Capabilities { members, ends: true, signals: true, own: true, hosts: hosts.is_some(), disks, clocks };
        let mut nodes = Self { members: Vec::new(), links, security: Security::default(), sessions: Vec::new(), able };
        for member in 0..members {
            let (mut peer, client) = (at(ports[3 * member + 1]), at(ports[3 * member + 2]));
            let mut serves = client;
            if let Some(hosts) = &hosts {
                (peer, serves) = (advertised(member), hosts.of(member).clients());
                hosts.serve(member, client, &nodes.links, group).await?;
            } else {
                nodes.links.serve(member, advertised(member), peer, group).await?;
            }
            let home = dir.join(format!("m{member}"));
            fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
            let disk = if disks {
                guard.mount(&home)?;
                Some(Disk::make(dir.join(format!("m{member}.img")), home.clone())?)
            } else {
                None
            };
            let flags = vec![
                format!("--name=m{member}"),
                format!("--data-dir={}", home.join("data").display()),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{}", advertised(member)),
                format!("--listen-client-urls=http://{serves}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--initial-cluster={}", peers.join(",")),
                format!("--heartbeat-interval={}", timing.0),
                format!("--election-timeout={}", timing.1),
                // Low, so that snapshots happen during a run.
                "--snapshot-count=1000".to_owned(),
            ];
            // Not on the member's disk, because the log must record that disk's failures.
            let log = dir.join(format!("m{member}.log"));
            let clock = clocks.then(|| Clock::new(&dir.join(format!("m{member}-clock")))).transpose()?;
            let (program, guard) = (program.clone(), guard.clone());
            let host = hosts.as_ref().map(|hosts| hosts.of(member).clone());
            let process = Process { program, flags, log, host, disk, clock, guard, child: None, paused: false };
            nodes.members.push(Node { client: client.to_string(), runs: Runs::Here(Box::new(process)) });
        }
        Ok(nodes)
    }

    /// Uses external members that are already running. If the harness is killed, `guard` restores them.
    pub fn elsewhere(members: &Elsewhere, guard: Option<&Guard>) -> Self {
        let node = |(member, client): (usize, &String)| {
            let (kill, start, guard) = (members.kill.clone(), members.start.clone(), guard.cloned());
            let foreign = Foreign { member, kill, start, down: false, paused: false, guard };
            Node { client: client.clone(), runs: Runs::Elsewhere(Box::new(foreign)) }
        };
        let count = members.endpoints.len();
        let ends = members.kill.is_some() && members.start.is_some();
        Self {
            members: members.endpoints.iter().enumerate().map(node).collect(),
            links: Links::new(count),
            security: members.security.clone(),
            sessions: Vec::new(),
            able: Capabilities { members: count, ends, signals: members.signals, ..Capabilities::default() },
        }
    }

    pub(crate) fn with_login(self, login: Option<&Login>) -> Self {
        let sessions = self.members.iter().filter_map(|_| login.map(Login::session)).collect();
        Self { sessions, ..self }
    }

    /// # Errors
    /// If an address is invalid.
    pub fn clients(&self) -> Result<Vec<Client>> {
        (0..self.count()).map(|member| self.client(member)).collect()
    }

    /// A client with a new connection.
    fn client(&self, member: usize) -> Result<Client> {
        Ok(Client::new(&self.members[member].client, &self.security)?.with_session(self.sessions.get(member).cloned()))
    }

    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.clone()).collect()
    }

    pub fn count(&self) -> usize {
        self.members.len()
    }

    fn here(&self, member: usize) -> Option<&Process> {
        match &self.members[member].runs {
            Runs::Here(process) => Some(process),
            Runs::Elsewhere(_) => None,
        }
    }

    fn here_mut(&mut self, member: usize) -> Result<&mut Process> {
        match &mut self.members[member].runs {
            Runs::Here(process) => Ok(process),
            Runs::Elsewhere(_) => bail!("m{member} is no process of this program"),
        }
    }

    /// The log file of a local member.
    pub fn log(&self, member: usize) -> Option<&Path> {
        self.here(member).map(|process| process.log.as_path())
    }

    pub fn is_down(&self, member: usize) -> bool {
        match &self.members[member].runs {
            Runs::Here(process) => process.child.is_none(),
            Runs::Elsewhere(foreign) => foreign.down,
        }
    }

    /// Starts a member that does not run.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub async fn start(&mut self, member: usize) -> Result<()> {
        let endpoint = self.members[member].client.clone();
        let process = match &mut self.members[member].runs {
            Runs::Here(process) => process.start()?,
            Runs::Elsewhere(foreign) => return foreign.start(&endpoint).await,
        };
        self.links.runs_as(member, Some(process));
        Ok(())
    }

    /// The exit status of a member that has exited by itself.
    ///
    /// # Errors
    /// If the process cannot be queried.
    pub fn has_ended(&mut self, member: usize) -> Result<Option<ExitStatus>> {
        match &mut self.members[member].runs {
            Runs::Here(process) => process.has_ended(),
            Runs::Elsewhere(_) => Ok(None),
        }
    }

    /// Stops a member with a signal or the user's command, and waits until it is gone. Returns the evidence.
    ///
    /// # Errors
    /// If it does not run or does not end within `limit`.
    pub async fn end(&mut self, member: usize, signal: Signal, limit: Duration) -> Result<String> {
        let endpoint = self.members[member].client.clone();
        match &mut self.members[member].runs {
            Runs::Here(process) => {
                let id = process.end(signal, limit).await.with_context(|| format!("end m{member}"))?;
                self.links.runs_as(member, None);
                Ok(format!("pid {id} is gone"))
            }
            Runs::Elsewhere(foreign) => {
                foreign.end(&endpoint, signal).await?;
                falls_silent(&endpoint, &self.client(member)?, limit).await
            }
        }
    }

    /// Wipes a stopped member, so that it joins the existing cluster at its next start. Returns its peer URL.
    ///
    /// # Errors
    /// If its data cannot be removed.
    pub fn renew(&mut self, member: usize) -> Result<String> {
        let process = self.here_mut(member)?;
        let flag = |name: &str| process.flags.iter().find_map(|flag| flag.strip_prefix(name)).map(str::to_owned);
        let (data, peer) = (flag("--data-dir="), flag("--initial-advertise-peer-urls="));
        let (data, peer) = (data.context("a member has a directory")?, peer.context("a member has an address")?);
        fs::remove_dir_all(&data).with_context(|| format!("remove {data}"))?;
        let joins = "--initial-cluster-state=existing";
        if !process.flags.iter().any(|flag| flag == joins) {
            process.flags.push(joins.to_owned());
        }
        Ok(peer)
    }

    /// Forgets the process of a member that exited by itself, so that it can be started again.
    pub fn forget(&mut self, member: usize) {
        if let Ok(process) = self.here_mut(member) {
            (process.child, process.paused) = (None, false);
        }
        self.links.runs_as(member, None);
    }

    /// Sends SIGSTOP without waiting. System calls in progress finish, but the process never sees their results.
    ///
    /// # Errors
    /// If it does not run here.
    pub fn halt(&mut self, member: usize) -> Result<()> {
        let process = self.here_mut(member)?;
        process.paused = true;
        process.signal(Signal::SIGSTOP).map(drop)
    }

    /// Pauses a member's process until [`Nodes::resume`]. Returns the evidence.
    ///
    /// # Errors
    /// If it does not run or does not stop within `limit`.
    pub async fn pause(&mut self, member: usize, limit: Duration) -> Result<String> {
        let endpoint = self.members[member].client.clone();
        match &mut self.members[member].runs {
            Runs::Here(process) => process.pause(limit).await,
            Runs::Elsewhere(foreign) => {
                foreign.pause(&endpoint).await?;
                falls_silent(&endpoint, &self.client(member)?, limit).await
            }
        }
    }

    /// Lets a paused member go on.
    ///
    /// # Errors
    /// If it does not run.
    pub async fn resume(&mut self, member: usize) -> Result<()> {
        let endpoint = self.members[member].client.clone();
        match &mut self.members[member].runs {
            Runs::Here(process) if process.paused => {
                process.paused = false;
                process.signal(Signal::SIGCONT).map(drop)
            }
            Runs::Elsewhere(foreign) if foreign.paused => foreign.resume(&endpoint).await,
            _ => Ok(()),
        }
    }

    /// The disk of a member.
    ///
    /// # Errors
    /// If it has none of its own.
    pub fn disk(&self, member: usize) -> Result<&Disk> {
        self.here(member)
            .and_then(|process| process.disk.as_ref())
            .with_context(|| format!("m{member} has no disk of its own"))
    }

    /// Shifts a member's clock by `seconds`. Returns the evidence.
    ///
    /// # Errors
    /// If it has no clock of its own, or does not report the shifted time.
    pub async fn set_clock(&self, member: usize, seconds: i64) -> Result<String> {
        let clock = self.here(member).and_then(|process| process.clock.as_ref());
        clock.with_context(|| format!("m{member} has no clock of its own"))?.set(seconds)?;
        clocks::tells(&self.members[member].client, seconds).await
    }

    /// Resets all clocks.
    ///
    /// # Errors
    /// If a clock file cannot be written.
    pub fn set_clocks_right(&self) -> Result<()> {
        let clocks = (0..self.count()).filter_map(|member| self.here(member)?.clock.as_ref());
        clocks.into_iter().try_for_each(|clock| clock.set(0))
    }

    /// Waits until a member responds and knows a leader.
    ///
    /// # Errors
    /// If it exits or takes longer than `limit`. The error has the last line of its log.
    pub async fn serves(&mut self, member: usize, limit: Duration) -> Result<()> {
        let client = self.client(member)?;
        let deadline = clock::now() + limit;
        loop {
            if let Some(status) = self.has_ended(member)? {
                bail!("m{member} ended ({status}): {}", self.last_words(member));
            }
            let status = client.status(if self.sessions.is_empty() { SILENT } else { LOGIN_TIMEOUT }).await;
            if status.as_ref().is_ok_and(|member| member.leader != 0) {
                return Ok(());
            }
            if clock::now() > deadline {
                let why = status.err().map(|error| error.root_cause().to_string()).unwrap_or_default();
                bail!("m{member} does not serve within {} s: {why} {}", limit.as_secs(), self.last_words(member));
            }
            clock::sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn last_words(&self, member: usize) -> String {
        let log = self.log(member).and_then(|log| fs::read(log).ok()).unwrap_or_default();
        let end = String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]).into_owned();
        end.trim().lines().last().unwrap_or_default().chars().take(300).collect()
    }
}

impl Process {
    fn start(&mut self) -> Result<u32> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("open {}", self.log.display()))?;
        let mut command = Command::new(&self.program.path);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
            command.env_remove(name);
        }
        command.envs(self.clock.iter().flat_map(Clock::environment));
        command.args(self.program.arguments).args(&self.flags).stdin(Stdio::null());
        command.stdout(log.try_clone().context("share a log")?).stderr(log);
        // Ctrl-C must reach only the harness, which stops its members cleanly.
        command.process_group(0);
        let child = match &self.host {
            Some(host) => host.spawn(&mut command),
            None => hosts::start(&mut command, || Ok(())),
        };
        let child = child.with_context(|| format!("start {}", self.program.path.display()))?;
        let process = child.id();
        (self.child, self.paused) = (Some(child), false);
        self.guard.process(process)?;
        Ok(process)
    }

    fn has_ended(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        child.try_wait().context("look at a member")
    }

    fn signal(&self, signal: Signal) -> Result<u32> {
        let process = self.child.as_ref().map(Child::id).context("it does not run")?;
        kill(Pid::from_raw(i32::try_from(process)?), signal).with_context(|| format!("send {signal}"))?;
        Ok(process)
    }

    async fn pause(&mut self, limit: Duration) -> Result<String> {
        let process = self.signal(Signal::SIGSTOP)?;
        self.paused = true;
        let deadline = clock::now() + limit;
        // Its threads stop one after the other.
        while state(process) != Some('T') {
            if clock::now() > deadline {
                bail!("pid {process} is not stopped");
            }
            clock::sleep(Duration::from_millis(1)).await;
        }
        Ok(format!("pid {process} is stopped"))
    }

    async fn end(&mut self, signal: Signal, limit: Duration) -> Result<u32> {
        let process = self.signal(signal)?;
        if self.paused {
            self.signal(Signal::SIGCONT)?;
        }
        let deadline = clock::now() + limit;
        while self.has_ended()?.is_none() {
            if clock::now() > deadline {
                bail!("pid {process} does not end within {} s", limit.as_secs());
            }
            clock::sleep(Duration::from_millis(2)).await;
        }
        (self.child, self.paused) = (None, false);
        Ok(process)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have ended by itself; what matters is that it is gone.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Foreign {
    /// Binds the user's command to this member and a signal.
    fn cure(&self, endpoint: &str, command: Option<&String>, signal: Signal) -> Result<Cure> {
        let command = command.context("--kill and --start are missing")?.clone();
        let signal = signal.as_str().trim_start_matches("SIG").to_owned();
        Ok(Cure { member: self.member, endpoint: endpoint.to_owned(), signal, command })
    }

    fn harm(&self, cure: &Cure) -> Result<()> {
        self.guard.iter().try_for_each(|guard| guard.harm(cure))
    }

    fn healed(&self) -> Result<()> {
        self.guard.iter().try_for_each(|guard| guard.healed(self.member))
    }

    async fn start(&mut self, endpoint: &str) -> Result<()> {
        self.cure(endpoint, self.start.as_ref(), Signal::SIGCONT)?.run().await?;
        self.down = false;
        self.healed()
    }

    async fn end(&mut self, endpoint: &str, signal: Signal) -> Result<()> {
        self.harm(&self.cure(endpoint, self.start.as_ref(), Signal::SIGCONT)?)?;
        self.cure(endpoint, self.kill.as_ref(), signal)?.run().await?;
        self.down = true;
        Ok(())
    }

    async fn pause(&mut self, endpoint: &str) -> Result<()> {
        self.harm(&self.cure(endpoint, self.kill.as_ref(), Signal::SIGCONT)?)?;
        self.cure(endpoint, self.kill.as_ref(), Signal::SIGSTOP)?.run().await?;
        self.paused = true;
        Ok(())
    }

    async fn resume(&mut self, endpoint: &str) -> Result<()> {
        self.cure(endpoint, self.kill.as_ref(), Signal::SIGCONT)?.run().await?;
        self.paused = false;
        self.healed()
    }
}

/// The state of a process as Linux has it: `T` is stopped.
fn state(process: u32) -> Option<char> {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    text.rsplit(')').next()?.trim_start().chars().next()
}

/// Waits until an external member stops responding. Returns the evidence.
async fn falls_silent(endpoint: &str, client: &Client, limit: Duration) -> Result<String> {
    let deadline = clock::now() + limit;
    while client.status(SILENT).await.is_ok() {
        if clock::now() > deadline {
            bail!("{endpoint} still answers {} s after the command that should stop that", limit.as_secs());
        }
        clock::sleep(Duration::from_millis(20)).await;
    }
    Ok(format!("{endpoint} does not answer"))
}
