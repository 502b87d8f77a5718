//! pintle as systemd services on a machine: `pintle install`, `check` and `uninstall`, and the commands that inspect an
//! installed machine.
//!
//! Flow of an installation: [`plan`] (flags and existing files → configuration) → [`check`] → [`steps`]. Invariants: an
//! existing file is never replaced, and every step can be repeated. Running the command again therefore changes
//! nothing, or finishes an interrupted installation.

pub(crate) mod address_change;
pub(crate) mod check;
mod client;
mod cluster_networks;
mod plan;
pub(crate) mod status;
mod steps;
mod systemd;
pub(crate) mod uninstall;
pub(crate) mod upgrade;

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use pintle_common::exit::{self, Exit};
use pintle_local::state::{DEFAULT, Layout};
use pintle_node::{NodeOptions, RuntimeChoice};

pub(crate) use self::steps::{InstallArgs, run};
use self::systemd::Unit;
use crate::agent::AgentConfig;
use crate::init::SERVICE_DIRECTORY;
use crate::server::ServerConfig;

pub(crate) const SERVER_CONFIG: &str = "server.yaml";
pub(crate) const AGENT_CONFIG: &str = "agent.yaml";
/// The token in the join command that `pintle install` prints.
const JOIN_TOKEN: &str = "join-token";
const MANIFESTS: &str = "manifests";

fn config_path(name: &str) -> PathBuf {
    Path::new(SERVICE_DIRECTORY).join(name)
}

/// The configuration of this machine's services.
#[derive(Default)]
pub(crate) struct Installation {
    pub(crate) server: Option<ServerConfig>,
    pub(crate) agent: Option<AgentConfig>,
}

impl Installation {
    /// Reads the configuration files that exist.
    fn read() -> Result<Self> {
        fn optional<T>(name: &str, read: fn(&Path) -> Result<T>) -> Result<Option<T>> {
            let path = config_path(name);
            match path.try_exists() {
                Ok(true) => read(&path).map(Some),
                Ok(false) => Ok(None),
                // The package creates the directory for root alone, also on machines that only run local clusters.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    if !Unit::ALL.iter().any(|unit| unit.is_enabled()) {
                        return Ok(None);
                    }
                    let text = format!("only root can read {SERVICE_DIRECTORY}; run this command with sudo");
                    Err(exit::with(Exit::Usage, text))
                }
                Err(error) => Err(error).with_context(|| format!("look for {}", path.display())),
            }
        }
        Ok(Self {
            server: optional(SERVER_CONFIG, ServerConfig::read)?,
            agent: optional(AGENT_CONFIG, AgentConfig::read)?,
        })
    }

    /// The installation, if a command with `--name name` refers to it: a local cluster of that name comes first.
    pub(crate) fn selected_by(name: &str) -> Result<Option<Self>> {
        if name != DEFAULT || Layout::of(name)?.load()?.is_some() {
            return Ok(None);
        }
        Ok(Some(Self::read()?).filter(|found| found.server.is_some() || found.agent.is_some()))
    }

    /// The server's configuration, for a command that needs the cluster's CA.
    pub(crate) fn require_server(self) -> Result<ServerConfig> {
        let text = "this machine is a node and has no keys of the cluster; run this command on a server";
        self.server.ok_or_else(|| exit::with(Exit::Usage, text.to_owned()))
    }

    /// The node's name and the socket of its container runtime.
    pub(crate) fn require_runtime(&self) -> Result<(String, PathBuf)> {
        match self.agent.as_ref().map(crate::agent::options).transpose()? {
            Some(NodeOptions { node_name, runtime: RuntimeChoice::Cri { socket }, .. }) => Ok((node_name, socket)),
            _ => Err(exit::with(Exit::Usage, "this machine runs no containers; run this command on a node".to_owned())),
        }
    }
}

fn require_root(command: &str) -> Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(exit::with(Exit::Usage, format!("`pintle {command}` needs root; run it again with sudo")))
}

/// Keeps a second `install` or `uninstall` out until the result is dropped.
fn lock() -> Result<Flock<File>> {
    // A directory that always exists, so that no lock file is left behind.
    let directory = File::open("/run").context("open /run")?;
    Flock::lock(directory, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| match error {
        Errno::EWOULDBLOCK => {
            let text = "another `pintle install` or `pintle uninstall` is running; wait until it has finished";
            exit::with(Exit::Conflict, text.to_owned())
        }
        error => anyhow::Error::new(error).context("lock /run"),
    })
}
