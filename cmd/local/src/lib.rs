//! Local clusters: by default three servers and two nodes on one machine, for trying pintle out, for tests and for
//! fault injection.
//!
//! This crate is part of the `pintle` binary, and has no stable API.

mod api;
mod balance;
pub mod control;
mod down;
mod egress;
mod env;
mod firewall;
mod limits;
mod network;
mod node_changes;
mod nodes;
mod preflight;
pub mod process;
mod publish;
mod reservation;
mod servers;
pub mod settings;
pub mod state;
pub mod templates;
mod up;

use std::sync::Arc;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use pintle_base::task::Group;
use pintle_common::admin_client::administrator;
use pintle_common::pki::Authority;

use control::{KillArgs, StartArgs, StatusArgs};
use down::DownArgs;
use env::EnvArgs;
use state::Layout;
use templates::Templates;
use up::UpArgs;

pub use nodes::containerd_socket as node_socket;

/// Internal. All commands of `pintle cluster`; [`ClusterCommand`] is released, and cannot get more.
#[doc(hidden)]
#[derive(clap::Subcommand)]
pub enum LocalCommand {
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Add nodes to the running cluster, and print their names
    #[command(display_order = 6)]
    AddNode(node_changes::add::AddArgs),
    /// Drain a node, and remove it with its containers and files
    #[command(display_order = 7)]
    RemoveNode(node_changes::remove::RemoveArgs),
    /// Forward ports of this machine to the Ingress, a NodePort or a port of a node
    Publish(publish::PublishArgs),
    /// Close published ports
    Unpublish(publish::UnpublishArgs),
    /// Serve one published port (started by `up` and `publish`)
    #[command(hide = true)]
    Forward(publish::forwarder::ForwardArgs),
}

impl LocalCommand {
    /// Whether the command serves connections, so that SIGPIPE must never end it.
    pub fn is_proxy(&self) -> bool {
        matches!(self, Self::Cluster(ClusterCommand::Balance(_)) | Self::Forward(_))
    }

    /// Runs the command. The future is boxed for the same reason as that of [`run`].
    pub fn run(self, templates: Templates) -> LocalBoxFuture<'static, Result<()>> {
        match self {
            Self::Cluster(command) => run(command, templates),
            Self::AddNode(args) => Box::pin(node_changes::add::run(args, templates)),
            Self::RemoveNode(args) => Box::pin(node_changes::remove::run(args)),
            Self::Publish(args) => Box::pin(publish::publish(args)),
            Self::Unpublish(args) => Box::pin(publish::unpublish(args)),
            Self::Forward(args) => Box::pin(publish::forwarder::run(args)),
        }
    }
}

#[derive(clap::Subcommand)]
pub enum ClusterCommand {
    /// Start a cluster, or resume one that was stopped with `down --keep` or by a reboot
    Up(UpArgs),
    /// Stop a cluster and remove it
    Down(DownArgs),
    /// Show servers and nodes; exit code 5 if the cluster is not healthy
    Status(StatusArgs),
    /// List the clusters of this machine
    List,
    /// Send a signal to a server or node, to see how the cluster reacts
    Kill(KillArgs),
    /// Start a server or node that was killed
    Start(StartArgs),
    /// Add a server to the running cluster, and print its name
    AddServer(servers::AddArgs),
    /// Remove a server and its data; refused if the rest would have no quorum
    RemoveServer(servers::RemoveArgs),
    /// Print settings for etcdctl and kubectl:  eval "$(pintle cluster env)"
    Env(EnvArgs),
    /// Run the cluster's local load balancer (started by `up`)
    #[command(hide = true)]
    Balance(BalanceArgs),
}

#[derive(clap::Args)]
pub struct BalanceArgs {
    #[arg(long)]
    name: String,
}

/// Runs one `pintle cluster` command.
///
/// The future is boxed so that it is compiled here, and not again in the binary.
pub fn run(command: ClusterCommand, templates: Templates) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(dispatch(command, templates))
}

async fn dispatch(command: ClusterCommand, templates: Templates) -> Result<()> {
    match command {
        ClusterCommand::Up(args) => up::run(args, templates).await,
        ClusterCommand::Down(args) => down::run(args).await,
        ClusterCommand::Status(args) => control::status(args).await,
        ClusterCommand::List => control::list(),
        ClusterCommand::Kill(args) => control::kill(args).await,
        ClusterCommand::Start(args) => control::start(args, templates).await,
        ClusterCommand::AddServer(args) => servers::add(args, templates).await,
        ClusterCommand::RemoveServer(args) => servers::remove(args).await,
        ClusterCommand::Env(args) => env::run(args),
        ClusterCommand::Balance(args) => balance(&args.name).await,
    }
}

async fn balance(name: &str) -> Result<()> {
    let layout = Layout::of(name)?;
    let state = layout.existing()?;
    let group = Group::new("balancer");
    pintle_common::signals::stop_on_signal(&group)?;
    egress::start(&layout, &state, &group);

    let pki = layout.pki();
    let credentials = Arc::new(move || administrator(&Authority::load(&pki)?));
    let servers = move || {
        let state = layout.existing()?;
        Ok(state.api_servers().map(|server| (server.api, process::Process::of(&layout, &server.name))).collect())
    };
    balance::run(state.balancer, servers, credentials, &group).await
}
