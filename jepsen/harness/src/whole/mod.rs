//! A whole Kubernetes cluster that a run starts for itself: servers, and nodes with real containers.
//!
//! `pintle cluster up` creates it. The run then stops the servers and starts them again as its own [`Nodes`], behind
//! its links and on its disks and clocks. So every fault of a store's member can hit a server.
//!
//! Always holds: the cluster is removed when this is dropped, or by the guard if the run is killed.

mod credentials;
mod machines;
mod servers;
pub mod workloads;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use pintle_base::task::Group;
use serde_json::Value;

use self::credentials::{Credentials, SharedCredentials};
pub use self::machines::NodeFault;
use crate::cluster::Cluster;
use crate::conditions::Conditions;
use crate::guard::{Cure, Guard};
use crate::nodes::{Elsewhere, Layout, Nodes};
use crate::objects::{Access, Server};
use crate::shell::{self, quoted};
use crate::{local, wire};

const NAME: &str = "jepsen";
const CA_FILE: &str = "pki/ca.crt";
/// The number under which the guard knows the cluster's removal. No member has it.
const REMOVAL: usize = usize::MAX;

pub struct WholeCluster {
    /// The binary under test, which also runs all administrative commands.
    pintle: PathBuf,
    home: PathBuf,
    /// The entries of `members` in a server's configuration.
    members: Vec<Value>,
    node_count: usize,
    /// The API of each server.
    apis: Vec<Server>,
    /// `None` until the cluster is created.
    credentials: Option<SharedCredentials>,
    /// The nodes that are cut off, by the process id of their agent.
    cut: Vec<u64>,
    guard: Guard,
}

/// The parameters of a cluster.
pub struct Shape<'a> {
    pub pintle: &'a Path,
    /// The binary that creates the cluster: `pintle`, or an earlier version.
    pub first: &'a Path,
    pub nodes: usize,
    pub layout: &'a Layout<'a>,
    /// The conditions that the caller imposes on the servers afterwards.
    pub conditions: Conditions,
}

impl WholeCluster {
    /// Creates the cluster, and returns it with its stopped servers and their APIs.
    pub async fn up(shape: &Shape<'_>, guard: &Guard, group: &Group) -> Result<(Self, Nodes, Access)> {
        let home = shape.layout.dir.join("home");
        std::fs::create_dir_all(&home).with_context(|| format!("create {}", home.display()))?;
        let mut cluster = Self {
            pintle: shape.pintle.to_owned(),
            home,
            members: Vec::new(),
            node_count: shape.nodes,
            apis: Vec::new(),
            credentials: None,
            cut: Vec::new(),
            guard: guard.clone(),
        };
        guard.harm(&cluster.removal())?;
        let (servers, nodes) = (format!("--servers={}", shape.layout.members), format!("--agents={}", shape.nodes));
        // Servers alone need neither containerd nor root.
        let runtime = if shape.nodes == 0 { "--runtime=simulated" } else { "--runtime=cri" };
        let up = ["up", &servers, &nodes, runtime, "--port=0", "--no-kubeconfig", "--wait=180"];
        cluster.manage_with(shape.first, &up).await?;

        let (found, credentials) = cluster.discover().await?;
        let tls = cluster.credentials.insert(SharedCredentials::new(credentials)).client_config();
        let security = wire::Security(Some(Arc::clone(&tls)));
        let access = Access { servers: found.api.context("a local cluster has an API")?.servers, tls };

        for (api, endpoint) in access.connect(group)?.into_iter().zip(&found.endpoints) {
            let store = wire::Client::new(endpoint, &security)?;
            cluster.apis.push(Server { api, store, namespace: String::new() });
        }
        let configs: Vec<_> = found.endpoints.into_iter().zip((0..).map(|server| cluster.config(server))).collect();
        let nodes = Nodes::servers(shape.first, &configs, security, shape.layout, guard)?;
        for server in 0..nodes.count() {
            cluster.take_over(server, &nodes, group).await?;
        }
        if !shape.conditions.lookup.is_zero() {
            cluster.use_host_names()?;
        }
        Ok((cluster, nodes, access))
    }

    /// Finds the servers' addresses, and issues an administrator's certificate from the current CA.
    async fn discover(&self) -> Result<(Elsewhere, Credentials)> {
        let local = Cluster { pintle: self.pintle.clone(), name: NAME.to_owned(), home: Some(self.home.clone()) };
        let found = local::members(&local).await?;

        let tls = found.security.0.clone().context("a local cluster uses TLS")?;
        Ok((found, Credentials::new(tls, &self.path(CA_FILE))?))
    }

    /// The API of each server, for objects in `namespace`.
    pub fn apis_in(&self, namespace: &str) -> Vec<Server> {
        self.apis.iter().map(|server| Server { namespace: namespace.to_owned(), ..server.clone() }).collect()
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    /// A file or directory of the cluster.
    fn path(&self, name: &str) -> PathBuf {
        self.home.join(NAME).join(name)
    }

    /// Runs `pintle cluster ...`.
    async fn manage(&self, arguments: &[&str]) -> Result<String> {
        self.manage_with(&self.pintle, arguments).await
    }

    async fn manage_with(&self, binary: &Path, arguments: &[&str]) -> Result<String> {
        shell::output(&mut self.command(binary, arguments)).await
    }

    /// Under a lock, so that the guard removes the cluster only after a command that outlives the run has ended.
    fn command(&self, binary: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new("flock");
        command.arg("--close").arg(&self.home).arg("env").arg(format!("PINTLE_HOME={}", self.home.display()));
        // Unlike the flag, the variable also suits a released binary, whose clusters are always isolated.
        command.arg("PINTLE_CLUSTER_ISOLATED=true");
        command.arg(binary).arg("cluster").args(arguments).args(["--name", NAME]);
        command
    }

    fn removal(&self) -> Cure {
        let down = self.command(&self.pintle, &["down"]);
        let words = std::iter::once(down.get_program()).chain(down.get_args());
        let command = words.map(|word| quoted(&word.to_string_lossy())).collect::<Vec<_>>().join(" ");
        Cure { member: REMOVAL, endpoint: NAME.to_owned(), signal: String::new(), command }
    }
}

impl Drop for WholeCluster {
    fn drop(&mut self) {
        let removed = self.removal().shell().output().map_err(anyhow::Error::from).and_then(|output| {
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
            self.guard.healed(REMOVAL)
        });
        if let Err(error) = removed {
            eprintln!("pintle-jepsen: the cluster was not removed completely: {error:#}");
        }
    }
}
