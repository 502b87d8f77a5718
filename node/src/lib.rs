//! The node agent, pintle's kubelet and kube-proxy: pods, their runtime, volumes, probes, Service traffic and cluster
//! DNS.
//!
//! Flow: [`join`] (certificate) → [`agent`] → one connection to a server → watches (pods, services, nodes) → [`pods`]
//! (one pod worker each) → [`runtime`] → status updates. Alongside run [`streams`] (logs, exec), [`network`],
//! [`proxy`], [`balancers`], [Ingresses](pintle_dataplane::ingress), [`policies`], [`dns`], [`csi`] drivers,
//! [`devices`] plugins, and the [`checkpoint`] of cached state.
//!
//! Invariants: the agent only connects outwards; running pods and Service traffic need no server, even if the agent
//! starts without one (I10); stopping or losing the agent stops no container, and the next agent adopts what it finds.

mod agent;
pub mod balancers;
mod blocking;
mod cgroups;
mod checkpoint;
pub mod cleanup;
mod compat;
pub mod container_logs;
pub mod containerd;
mod credential_providers;
pub mod csi;
#[doc(hidden)]
pub mod dataplane;
pub mod devices;
mod dra;
mod evictions;
mod fencing;
mod fencing_gate;
#[doc(hidden)]
pub mod history;
pub mod images;
pub mod join;
pub mod limits;
mod machine;
mod manifests;
mod metrics;
pub mod network;
pub mod nft;
pub mod options;
mod paths;
pub mod plugins;
mod pod_resources;
pub mod pod_spec;
pub mod pods;
pub mod policies;
pub mod pressure;
pub mod pressure_signals;
pub mod program;
pub mod proxy;
mod psi;
mod readiness;
mod retained_logs;
mod run_dir;
pub mod runtime;
pub mod shutdown;
pub mod streams;
#[doc(hidden)]
pub mod tree;
mod upgrade_hook;
pub mod usage;
pub mod volumes;

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_client::{Connection, remote as client_remote};
use pintle_kinds as _;
use tokio::sync::Semaphore;

#[doc(hidden)]
pub use checkpoint::history::saved_history;
#[doc(hidden)]
pub use compat::options::{AgentOptions, AgentSettings};
#[doc(hidden)]
pub use compat::{run, run_network, run_with};
pub use credential_providers::CredentialProviders;
#[doc(hidden)]
pub use fencing::check_watchdog;
#[doc(hidden)]
pub use fencing_gate::FencingGate;
pub use join::JoinError;
#[doc(hidden)]
pub use options::NodeOptions;
pub use options::{NetworkOptions, RuntimeChoice, Trust};
pub use pintle_dataplane::dns;
#[doc(hidden)]
pub use readiness::API_READY_PATH;
pub use run_dir::forget_secrets;
#[doc(hidden)]
pub use upgrade_hook::{AgentLink, UpgradeHook};

use agent::history::HistoryGate;
use agent::{Agent, Chosen};
use join::Identity;

/// Why an agent cannot run.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("join the cluster")]
    Join(#[source] JoinError),
    #[error("start connection to the servers")]
    Connection(#[source] client_remote::StartError),
    #[error("make data directory {}", path.display())]
    DataDir {
        path: std::path::PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// Internal. Runs an agent until `group` stops. Containers keep running.
///
/// # Errors
/// [`AgentError`] if it cannot start. Once it runs, only `group` ends it.
#[doc(hidden)]
pub fn run_agent(options: NodeOptions, group: &Group) -> BoxFuture<'_, Result<(), AgentError>> {
    // Without the box, the crate that awaits an agent would compile all of it again.
    Box::pin(async move {
        let chosen = Chosen::of(&options.runtime);
        run_on(options, chosen, group).await
    })
}

/// Internal. Provides only the pod network, on a node that a kubelet runs. `connection` has the kubelet's credentials.
/// Runs until dropped.
///
/// # Errors
/// [`AgentError::DataDir`].
#[doc(hidden)]
pub fn run_beside_kubelet(
    options: NodeOptions,
    connection: Connection,
    group: &Group,
) -> BoxFuture<'_, Result<(), AgentError>> {
    Box::pin(async move {
        prepare_data_dir(&options).await?;
        agent::beside_kubelet::run(options, connection, group).await;
        Ok(())
    })
}

async fn run_on(options: NodeOptions, chosen: Chosen, group: &Group) -> Result<(), AgentError> {
    let options = Arc::new(options);
    prepare_data_dir(&options).await?;
    if chosen.runtime.is_real() {
        fencing::resume(&options, group).await;
    }
    let token = group.token();
    let identity = tokio::select! {
        identity = join_with_retry(&options, group) => identity?,
        () = token.cancelled() => return Ok(()),
    };
    let gate = HistoryGate::open(options.data_dir.clone()).await;
    let restores = gate.restores();
    let connection = connect(&options, &identity, gate, group)?;
    let group = group.clone();
    let agent = blocking::run(move || Agent::new(options, identity, connection, restores, chosen, &group)).await;
    tokio::select! {
        () = agent.run() => (),
        () = token.cancelled() => (),
    }
    token.cancelled().await;
    Ok(())
}

async fn prepare_data_dir(options: &NodeOptions) -> Result<(), AgentError> {
    let path = options.data_dir.clone();
    blocking::run(move || make_data_dir(&path).map_err(|source| AgentError::DataDir { path, source })).await
}

/// Creates the data directory with mode 0700, because the pod files below it have modes that suit container users. The
/// runtime bind-mounts them as root, so containers never traverse this directory.
fn make_data_dir(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?; // the parent is not ours, so it keeps the default mode
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = fs::metadata(path)?;
    if found.mode() & 0o077 == 0 {
        return Ok(());
    }
    // A sticky directory (/tmp) is shared on purpose: closing it would break the machine.
    if found.uid() != nix::unistd::Uid::effective().as_raw() || found.mode() & 0o1000 != 0 {
        tracing::warn!(path = %path.display(), "the data directory is shared, so it stays accessible to other users");
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
}

/// Retries transient errors, because servers may come up after the agent.
async fn join_with_retry(options: &NodeOptions, group: &Group) -> Result<Identity, AgentError> {
    static JOINS: Semaphore = Semaphore::const_new(limits::JOINS);
    let _turn = JOINS.acquire().await;
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
    loop {
        match Box::pin(join::load_or_bootstrap(options, group)).await {
            Ok(identity) => return Ok(identity),
            Err(error) if error.is_transient() => tracing::warn!(error = %Chain(&error), "not joined yet, will retry"),
            Err(error) => return Err(AgentError::Join(error)),
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

fn connect(
    options: &NodeOptions,
    identity: &Identity,
    gate: Arc<HistoryGate>,
    group: &Group,
) -> Result<Connection, AgentError> {
    let endpoints = join::endpoints(&options.servers).map_err(AgentError::Join)?;
    let mut settings = client_remote::Options::new(endpoints, identity.client_config().map_err(AgentError::Join)?);
    settings.server_name.clone_from(&options.server_name);
    Connection::start_with_gate(settings, Some(gate), group).map_err(AgentError::Connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_is_its_owners_alone() {
        let dir = tempfile::tempdir().expect("directory");
        let mode = |path: &Path| fs::metadata(path).expect("there").mode() & 0o7777;
        let path = dir.path().join("parent/data");
        make_data_dir(&path).expect("made");
        assert_eq!(mode(&path), 0o700);
        fs::create_dir(dir.path().join("other")).expect("mkdir");
        let (parent, other) = (dir.path().join("parent"), dir.path().join("other"));
        assert_eq!(mode(&parent), mode(&other), "the parent is not ours");
        fs::create_dir(path.join("pods")).expect("mkdir");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("as an earlier agent made it");
        make_data_dir(&path).expect("tightened");
        assert_eq!(mode(&path), 0o700);
        assert!(path.join("pods").is_dir(), "what is below stays");
    }

    #[test]
    fn a_directory_shared_on_purpose_stays_open() {
        let dir = tempfile::tempdir().expect("directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o1777)).expect("as /tmp");
        make_data_dir(dir.path()).expect("used");
        assert_eq!(fs::metadata(dir.path()).expect("there").mode() & 0o7777, 0o1777);
    }
}
