//! The members under test: local processes started with etcd's flags, or external members that the user's own commands
//! kill and start.
//!
//! Always holds: every process started here is recorded ([`crate::guard`]), so that it ends even if the harness is
//! killed. Only processes started here are signalled, by id.

mod foreign;
mod process;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use pintle_base::task::Group;
use pintle_base::{clock, ports};

use self::foreign::Foreign;
use self::process::Process;
use crate::clocks::{self, Clock};
use crate::conditions::Conditions;
use crate::conditions::lookups::with_host_name;
use crate::disks::Disk;
use crate::guard::Guard;
use crate::hosts::Hosts;
use crate::links::{Links, NetworkConditions};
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
    conditions: Conditions,
}

struct Node {
    client: String,
    runs: Runs,
}

enum Runs {
    Here(Box<Process>),
    Elsewhere(Box<Foreign>),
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
        let Layout { members, timing, hosts, disks, clocks, .. } = *layout;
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
        let mut nodes = Self {
            members: Vec::new(),
            links,
            security: Security::default(),
            sessions: Vec::new(),
            conditions: Conditions::default(),
            able,
        };
        for member in 0..members {
            let (mut peer, client) = (at(ports[3 * member + 1]), at(ports[3 * member + 2]));
            let mut serves = client;
            if let Some(hosts) = &hosts {
                (peer, serves) = (advertised(member), hosts.of(member).clients());
                hosts.serve(member, client, &nodes.links, group).await?;
            } else {
                nodes.links.serve(member, advertised(member), peer, group).await?;
            }
            let mut process = Process::new(member, program, layout, guard)?;
            process.host = hosts.as_ref().map(|hosts| hosts.of(member).clone());
            process.flags = vec![
                format!("--name=m{member}"),
                format!("--data-dir={}", process.data.display()),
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
            nodes.members.push(Node { client: client.to_string(), runs: Runs::Here(Box::new(process)) });
        }
        Ok(nodes)
    }

    /// Sets up the stopped servers of a Kubernetes cluster, without starting them. Each has the address of its etcd API
    /// and its configuration file.
    pub(crate) fn servers(
        pintle: &Path,
        servers: &[(String, PathBuf)],
        security: Security,
        layout: &Layout<'_>,
        guard: &Guard,
    ) -> Result<Self> {
        let program = Program { name: "pintle", path: pintle.to_owned(), arguments: &["server"] };
        let node = |(member, (client, config)): (usize, &(String, PathBuf))| {
            let mut process = Process::new(member, &program, layout, guard)?;
            process.set_flag("--config", &config.display().to_string());
            Ok(Node { client: client.clone(), runs: Runs::Here(Box::new(process)) })
        };
        let Layout { members, disks, clocks, .. } = *layout;
        Ok(Self {
            members: servers.iter().enumerate().map(node).collect::<Result<_>>()?,
            links: Links::new(members),
            security,
            sessions: Vec::new(),
            conditions: Conditions::default(),
            able: Capabilities { members, ends: true, signals: true, own: true, hosts: false, disks, clocks },
        })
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
            conditions: Conditions::default(),
            able: Capabilities { members: count, ends, signals: members.signals, ..Capabilities::default() },
        }
    }

    /// Sets the lasting conditions of local members, before their first start.
    pub(crate) fn impose(&mut self, conditions: Conditions, group: &Group) -> Result<()> {
        self.conditions = conditions;
        self.links.set_lasting(conditions.network());
        for member in 0..self.count() {
            self.here_mut(member)?.impose(conditions, group)?;
        }

        // Servers have their peers' addresses in their configuration files instead.
        let has_peer_urls = self.peer_url(0).is_ok();
        if has_peer_urls && !conditions.lookup.is_zero() {
            self.use_host_names()?;
        }
        Ok(())
    }

    fn use_host_names(&mut self) -> Result<()> {
        let all: Vec<usize> = (0..self.count()).collect();
        for member in &all {
            let address = with_host_name(self.peer_url(*member)?.trim_start_matches("http://"))?;
            self.here_mut(*member)?.set_flag("--initial-advertise-peer-urls", &format!("http://{address}"));
        }
        all.iter().try_for_each(|member| self.set_initial_cluster(*member, &all, "new"))
    }

    pub(crate) fn conditions(&self) -> Conditions {
        self.conditions
    }

    /// Fails if members that have served evaded a condition, for example by syncing with `O_DSYNC`.
    pub(crate) fn confirm_conditions(&self) -> Result<()> {
        let processes = || (0..self.count()).filter_map(|member| self.here(member));
        let syncs: u64 = processes().filter_map(|process| Some(process.sync_delay.as_ref()?.count())).sum();
        let lookups: u64 = processes().filter_map(|process| Some(process.name_server.as_ref()?.count())).sum();

        ensure!(syncs > 0 || self.conditions.sync.is_zero(), "no sync was delayed");
        ensure!(lookups > 0 || self.conditions.lookup.is_zero(), "no name lookup was delayed");
        ensure!(
            self.links.has_carried_messages() || self.conditions.network() == NetworkConditions::default(),
            "no message passed a link between members"
        );
        Ok(())
    }

    /// Removes the flags that tune local members.
    pub(crate) fn use_default_settings(&mut self) -> Result<()> {
        for member in 0..self.count() {
            for name in ["--heartbeat-interval", "--election-timeout", "--snapshot-count"] {
                self.here_mut(member)?.remove_flag(name);
            }
        }
        Ok(())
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
        let limit = limit.saturating_add(self.conditions.start_allowance());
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
        self.wipe(member)?;
        self.set_initial_cluster(member, &(0..self.count()).collect::<Vec<_>>(), "existing")?;
        self.peer_url(member)
    }

    fn process(&self, member: usize) -> Result<&Process> {
        self.here(member).with_context(|| format!("m{member} is no process of this program"))
    }

    pub(crate) fn data_dir(&self, member: usize) -> Result<&Path> {
        Ok(&self.process(member)?.data)
    }

    pub(crate) fn binary(&self, member: usize) -> Result<&Path> {
        Ok(&self.process(member)?.program.path)
    }

    /// Replaces the member's binary for its next start.
    pub(crate) fn set_binary(&mut self, member: usize, path: &Path) -> Result<()> {
        path.clone_into(&mut self.here_mut(member)?.program.path);
        Ok(())
    }

    /// Removes the data of a stopped member.
    pub(crate) fn wipe(&mut self, member: usize) -> Result<()> {
        let data = self.data_dir(member)?;
        if data.exists() {
            fs::remove_dir_all(data).with_context(|| format!("remove {}", data.display()))?;
        }
        // Otherwise a power cut would bring the data back.
        let home = data.parent().context("a data directory has a parent")?;
        fs::File::open(home).and_then(|home| home.sync_all()).with_context(|| format!("sync {}", home.display()))
    }

    pub(crate) fn peer_url(&self, member: usize) -> Result<String> {
        let url = self.process(member)?.flag("--initial-advertise-peer-urls");
        url.map(str::to_owned).with_context(|| format!("m{member} has no peer URL"))
    }

    /// Sets `--initial-cluster` and `--initial-cluster-state` for the member's next start.
    pub(crate) fn set_initial_cluster(&mut self, member: usize, members: &[usize], state: &str) -> Result<()> {
        let entry = |member: &usize| Ok(format!("m{member}={}", self.peer_url(*member)?));
        let entries = members.iter().map(entry).collect::<Result<Vec<_>>>()?;
        let process = self.here_mut(member)?;
        process.set_flag("--initial-cluster", &entries.join(","));
        process.set_flag("--initial-cluster-state", state);
        Ok(())
    }

    /// The flags that `snapshot restore` shares with the member.
    pub(crate) fn restore_flags(&self, member: usize) -> Result<Vec<String>> {
        let process = self.process(member)?;
        let names = ["--name", "--data-dir", "--initial-advertise-peer-urls", "--initial-cluster"];
        Ok(names.iter().filter_map(|name| Some(format!("{name}={}", process.flag(name)?))).collect())
    }

    /// Kills a member that may have exited by itself. If it has, returns the last line of its log.
    pub(crate) async fn retire(&mut self, member: usize, limit: Duration) -> Result<Option<String>> {
        if self.has_ended(member)?.is_some() {
            self.forget(member);
            return Ok(Some(self.last_words(member)));
        }
        if !self.is_down(member) {
            self.end(member, Signal::SIGKILL, limit).await?;
        }
        Ok(None)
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
        self.clock(member)?.set(seconds)?;
        clocks::tells(&self.members[member].client, seconds).await
    }

    pub(crate) fn clock(&self, member: usize) -> Result<&Clock> {
        self.process(member)?.clock.as_ref().with_context(|| format!("m{member} has no clock of its own"))
    }

    /// Resets all clocks.
    ///
    /// # Errors
    /// If a clock file cannot be written.
    pub fn set_clocks_right(&self) -> Result<()> {
        (0..self.count()).filter_map(|member| self.clock(member).ok()).try_for_each(|clock| clock.set(0))
    }

    /// Waits until a member responds and knows a leader.
    ///
    /// # Errors
    /// If it exits or takes longer than `limit`. The error has the last line of its log.
    pub async fn serves(&mut self, member: usize, limit: Duration) -> Result<()> {
        let limit = limit.saturating_add(self.conditions.start_allowance());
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
        last_message(&end).chars().take(300).collect()
    }
}

/// The last line of a log, or the message of an error just before it: an orderly exit logs a few more lines.
fn last_message(log: &str) -> String {
    let error = |line: &str| {
        let entry: serde_json::Value = serde_json::from_str(line).ok()?;
        entry["message"].as_str().filter(|_| entry["level"] == "ERROR").map(str::to_owned)
    };
    let last = log.trim().lines().last().unwrap_or_default();
    let error = log.trim().lines().rev().take(20).find_map(error).filter(|_| last.starts_with('{'));
    error.unwrap_or_else(|| last.to_owned())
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
