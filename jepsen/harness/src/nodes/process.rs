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

use super::{Layout, Program};
use crate::clocks::Clock;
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
            guard: guard.clone(),
            child: None,
            paused: false,
        })
    }

    /// The value of the flag `name`, which includes its dashes.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.flags.iter().find_map(|flag| flag.strip_prefix(name)?.strip_prefix('='))
    }

    /// Sets a flag for the next start.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        let prefix = format!("{name}=");
        self.flags.retain(|flag| !flag.starts_with(&prefix));
        self.flags.push(prefix + value);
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
