//! A member that runs as a child of this process.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use pintle_base::clock;
use pintle_base::task::Group;

use super::{Layout, Program};
use crate::clocks::Clock;
use crate::conditions::Conditions;
use crate::conditions::cpu::CpuLimit;
use crate::conditions::lookups::NameServer;
use crate::conditions::syncs::{self, SyncDelay};
use crate::disks::Disk;
use crate::guard::Guard;
use crate::hosts::{self, Host};
use crate::shell;

pub(super) struct Process {
    pub program: Program,
    pub flags: Vec<String>,
    pub data: PathBuf,
    pub log: PathBuf,
    pub host: Option<Host>,
    pub disk: Option<Disk>,
    pub clock: Option<Clock>,
    pub sync_delay: Option<SyncDelay>,
    pub name_server: Option<NameServer>,
    cpu_limit: Option<CpuLimit>,
    guard: Guard,
    pub child: Option<Child>,
    pub paused: bool,
}

impl Process {
    /// Creates the member's directory, disk and clock. It has no flags yet.
    pub fn new(member: usize, program: &Program, layout: &Layout<'_>, guard: &Guard) -> Result<Self> {
        let file = |suffix: &str| layout.dir.join(format!("m{member}{suffix}"));
        let home = file("");
        fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
        let mount = || guard.mount(&home).and_then(|()| Disk::make(file(".img"), home.clone()));
        Ok(Self {
            program: program.clone(),
            flags: Vec::new(),
            data: home.join("data"),
            // Not on the member's disk, because the log must record that disk's failures.
            log: file(".log"),
            host: None,
            disk: layout.disks.then(mount).transpose()?,
            clock: layout.clocks.then(|| Clock::new(&file("-clock"))).transpose()?,
            sync_delay: None,
            name_server: None,
            cpu_limit: None,
            guard: guard.clone(),
            child: None,
            paused: false,
        })
    }

    /// Sets the conditions of all later starts, other than those of the links.
    pub fn impose(&mut self, conditions: Conditions, group: &Group) -> Result<()> {
        if !conditions.sync.is_zero() {
            self.sync_delay = Some(SyncDelay::new(conditions.sync));
        }
        if !conditions.lookup.is_zero() {
            let dir = self.log.with_extension("etc");
            self.name_server = Some(NameServer::start(conditions.lookup, self.host.as_ref(), dir, group)?);
        }
        if let Some(share) = conditions.cpu_per_thousand {
            self.cpu_limit = Some(CpuLimit::new(share, &self.guard)?);
        }
        Ok(())
    }

    /// The value of the flag `name`, which includes its dashes.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().find_map(|flag| flag.strip_prefix(name)?.strip_prefix('='))
    }

    /// Sets a flag for the next start.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        self.remove_flag(name);
        self.flags.push(format!("{name}={value}"));
    }

    pub fn remove_flag(&mut self, name: &str) {
        let prefix = format!("{name}=");
        self.flags.retain(|flag| !flag.starts_with(&prefix));
    }

    pub fn start(&mut self) -> Result<u32> {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.with_context(|| format!("open {}", self.log.display()))?;
        let mut command = shell::store_command(&self.program.path);
        command.envs(self.clock.iter().flat_map(Clock::environment));
        command.args(self.program.arguments).args(&self.flags).stdin(Stdio::null());
        command.stdout(log.try_clone().context("share a log")?).stderr(log);
        // Ctrl-C must reach only the harness, which stops its members cleanly.
        command.process_group(0);
        // etcd would send requests for its peers' host names to an inherited HTTP proxy.
        command.env("NO_PROXY", "*");

        let mut sync_listener = None;
        let child = hosts::start(&mut command, || {
            self.host.iter().try_for_each(Host::enter)?;
            self.name_server.iter().try_for_each(NameServer::enter)?;
            if self.sync_delay.is_some() {
                sync_listener = Some(syncs::intercept()?);
            }
            Ok(())
        });
        let child = child.with_context(|| format!("start {}", self.program.path.display()))?;
        let process = child.id();
        (self.child, self.paused) = (Some(child), false);
        self.guard.process(process)?;

        if let Some((delay, listener)) = self.sync_delay.as_ref().zip(sync_listener) {
            delay.serve(listener)?;
        }
        if let Some(limit) = &self.cpu_limit {
            limit.add(process)?;
        }
        Ok(process)
    }

    pub fn has_ended(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        child.try_wait().context("look at a member")
    }

    pub fn signal(&self, signal: Signal) -> Result<u32> {
        let process = self.child.as_ref().map(Child::id).context("it does not run")?;
        kill(Pid::from_raw(i32::try_from(process)?), signal).with_context(|| format!("send {signal}"))?;
        Ok(process)
    }

    pub async fn pause(&mut self, limit: Duration) -> Result<String> {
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

    pub async fn end(&mut self, signal: Signal, limit: Duration) -> Result<u32> {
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

/// The state of a process as Linux has it: `T` is stopped.
fn state(process: u32) -> Option<char> {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    text.rsplit(')').next()?.trim_start().chars().next()
}
