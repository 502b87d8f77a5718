//! An external member, which the user's own commands stop and start.

use anyhow::{Context, Result};
use nix::sys::signal::Signal;

use crate::guard::{Cure, Guard};

/// An external member.
pub(super) struct Foreign {
    pub member: usize,
    pub kill: Option<String>,
    pub start: Option<String>,
    pub down: bool,
    pub paused: bool,
    pub guard: Option<Guard>,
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

    pub async fn start(&mut self, endpoint: &str) -> Result<()> {
        self.cure(endpoint, self.start.as_ref(), Signal::SIGCONT)?.run().await?;
        self.down = false;
        self.healed()
    }

    pub async fn end(&mut self, endpoint: &str, signal: Signal) -> Result<()> {
        self.harm(&self.cure(endpoint, self.start.as_ref(), Signal::SIGCONT)?)?;
        self.cure(endpoint, self.kill.as_ref(), signal)?.run().await?;
        self.down = true;
        Ok(())
    }

    pub async fn pause(&mut self, endpoint: &str) -> Result<()> {
        self.harm(&self.cure(endpoint, self.kill.as_ref(), Signal::SIGCONT)?)?;
        self.cure(endpoint, self.kill.as_ref(), Signal::SIGSTOP)?.run().await?;
        self.paused = true;
        Ok(())
    }

    pub async fn resume(&mut self, endpoint: &str) -> Result<()> {
        self.cure(endpoint, self.kill.as_ref(), Signal::SIGCONT)?.run().await?;
        self.paused = false;
        self.healed()
    }
}
