//! Names of earlier releases, kept so that code written against them compiles.

pub mod model;
pub mod options;
pub mod resources;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use futures::future::BoxFuture;
use pintle_base::task::Group;
use pintle_client::Connection;
use pintle_proto::device_plugins::ContainerAllocateResponse;
use tokio_util::sync::CancellationToken;

use self::options::{AgentOptions, AgentSettings};
use crate::AgentError;
use crate::csi::Drivers;
use crate::csi::driver::{Driver, DriverError, MountParams, NodeInfo};
use crate::csi::mounting::{MountError, Ownership};
use crate::csi::source::{Policy, SecretName, Source};
use crate::devices::allocator::{DeviceAllocator, DeviceRequest};
use crate::pods::Context;
use crate::pods::observed::Observed;
use crate::pods::references::References;
use crate::pressure::{Eviction, Evictions};
use crate::runtime::RuntimeError;
use crate::volumes::PodDirs;

/// Runs an agent until `group` stops. Containers keep running.
///
/// # Errors
/// [`AgentError`] if it cannot start. Once it runs, only `group` ends it.
pub async fn run(options: AgentOptions, group: &Group) -> Result<(), AgentError> {
    run_with(options, AgentSettings::default(), group).await
}

/// As [`run`], with further settings.
///
/// # Errors
/// As [`run`].
pub async fn run_with(options: AgentOptions, settings: AgentSettings, group: &Group) -> Result<(), AgentError> {
    crate::run_agent(options.with(settings), group).await
}

/// Provides only the pod network, on a node that a kubelet runs. Runs until dropped.
///
/// # Errors
/// [`AgentError::DataDir`].
pub fn run_network(
    options: AgentOptions,
    connection: Connection,
    group: &Group,
) -> BoxFuture<'_, Result<(), AgentError>> {
    crate::run_beside_kubelet(options.current(), connection, group)
}

pub mod admission {
    #[deprecated(note = "renamed to `Allocation`")]
    pub type Claims = crate::pods::admission::Allocation;
}

pub mod allocator {
    #[deprecated(note = "renamed to `DeviceAllocator`")]
    pub type Shelf = crate::devices::allocator::DeviceAllocator;
    #[deprecated(note = "renamed to `DeviceRequest`")]
    pub type Wish<'a> = crate::devices::allocator::DeviceRequest<'a>;
}

pub mod cleanup {
    use super::AgentOptions;
    use crate::cleanup::CleanupError;

    /// Kills and removes the pods that the agent with these options started. Call it after the agent has stopped.
    pub async fn remove_pods(options: &AgentOptions) -> Result<(), CleanupError> {
        crate::cleanup::remove_agent_pods(&options.current()).await
    }
}

pub mod csi {
    pub use crate::csi::volume_limits as room;
}

pub mod devices {
    pub use crate::devices::allocator as shelf;
}

pub mod downward {
    #[deprecated(note = "renamed to `DownwardContext`")]
    pub type Surroundings = crate::pod_spec::downward::DownwardContext;
}

pub mod driver {
    #[deprecated(note = "renamed to `MountParams`")]
    pub type Given = crate::csi::driver::MountParams;
    #[deprecated(note = "renamed to `NodeInfo`")]
    pub type Place = crate::csi::driver::NodeInfo;
}

pub mod join {
    use std::sync::Arc;

    use super::{AgentOptions, Connection, Group};
    use crate::join::{Identity, JoinError};

    /// Loads the node's identity from the data directory, or obtains a new one with the bootstrap token.
    pub async fn identity(options: &AgentOptions, group: &Group) -> Result<Identity, JoinError> {
        crate::join::load_or_bootstrap(&options.current(), group).await
    }

    /// Obtains a certificate with the bootstrap token, and stores it in place of any other.
    pub async fn bootstrap(options: &AgentOptions, group: &Group) -> Result<Identity, JoinError> {
        crate::join::bootstrap_identity(&options.current(), group).await
    }

    /// Renews the certificate at two thirds of its life. Runs until dropped.
    pub async fn renew(
        options: Arc<AgentOptions>,
        held: Identity,
        connection: Connection,
        client: kube::Client,
        group: Group,
    ) {
        crate::join::renew_periodically(Arc::new(options.current()), held, connection, client, group).await;
    }
}

pub mod limits {
    /// Has no effect: disk usage is measured at any depth.
    pub const SPACE_DEPTH: usize = 128;
    /// Has no effect: announcing an address starts no process.
    pub const ANNOUNCEMENTS: usize = 64;
    /// Has no effect: the holders of load balancer addresses send heartbeats.
    pub const PING: Duration = Duration::from_millis(200);
    /// Has no effect, like [`PING`].
    pub const PING_SILENCE: Duration = Duration::from_secs(1);

    use std::time::Duration;

    #[deprecated(note = "renamed to `RUNTIME_DOWN_LOG_INTERVAL`")]
    pub const SILENCE_TOLD: Duration = crate::limits::RUNTIME_DOWN_LOG_INTERVAL;
    #[deprecated(note = "renamed to `SIMULATED_SLOWDOWN`")]
    pub const SIMULATED_CALM: u32 = crate::limits::SIMULATED_SLOWDOWN;
    #[deprecated(note = "renamed to `REFERENCES_CACHED`")]
    pub const REFERENCES_REMEMBERED: usize = crate::limits::REFERENCES_CACHED;
    #[deprecated(note = "renamed to `NODE_READ_TIMEOUT`")]
    pub const NODE_ASKED: Duration = crate::limits::NODE_READ_TIMEOUT;
    #[deprecated(note = "renamed to `EVICTION_INTERVAL`")]
    pub const PRESSURE_LOOK: Duration = crate::limits::EVICTION_INTERVAL;
    #[deprecated(note = "renamed to `SHUTDOWN_STATUS_WAIT`")]
    pub const SHUTDOWN_TOLD: Duration = crate::limits::SHUTDOWN_STATUS_WAIT;
    #[deprecated(note = "renamed to `IMAGE_GC_INTERVAL`")]
    pub const IMAGES_LOOK: Duration = crate::limits::IMAGE_GC_INTERVAL;
    #[deprecated(note = "renamed to `STATIC_POD_INTERVAL`")]
    pub const MANIFESTS_LOOK: Duration = crate::limits::STATIC_POD_INTERVAL;
    #[deprecated(note = "renamed to `VOLUME_STATS_TIMEOUT`")]
    pub const VOLUMES_LOOK: Duration = crate::limits::VOLUME_STATS_TIMEOUT;
    #[deprecated(note = "renamed to `PLUGIN_SCAN_INTERVAL`")]
    pub const PLUGINS_LOOK: Duration = crate::limits::PLUGIN_SCAN_INTERVAL;
    #[deprecated(note = "renamed to `PLUGIN_REGISTRATION_TIMEOUT`")]
    pub const PLUGIN_GREETING: Duration = crate::limits::PLUGIN_REGISTRATION_TIMEOUT;
    #[deprecated(note = "renamed to `VOLUME_LIMIT_INTERVAL`")]
    pub const DRIVER_ROOM_LOOK: Duration = crate::limits::VOLUME_LIMIT_INTERVAL;
    #[deprecated(note = "renamed to `VOLUME_IN_USE_WAIT`")]
    pub const IN_USE_TOLD: Duration = crate::limits::VOLUME_IN_USE_WAIT;

    #[deprecated(note = "has no effect: the event recorder of `pintle_client` bounds its own queue")]
    pub const EVENTS_WAITING: usize = 256;
    #[deprecated(note = "has no effect: the event recorder of `pintle_client` bounds its own event series")]
    pub const EVENTS_REMEMBERED: usize = 1024;
    #[deprecated(note = "has no effect: the limit on responses to a joining node is internal")]
    pub const JOIN_BODY: usize = 1 << 20;
    #[deprecated(note = "has no effect")]
    pub const IMAGE_PULL: Duration = Duration::from_secs(600);
}

pub mod network {
    use std::io;
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Node;
    use pintle_client::SharedReflector;
    use tokio::sync::watch;

    use super::AgentOptions;
    use crate::network::RemoveError;
    use crate::program::ProgramError;
    use crate::readiness::Readiness;

    /// Sets up the pod network for `cidr`, retrying until it succeeds, and then sets `ready`.
    pub async fn bring_up(options: &AgentOptions, cidr: &str, ready: &watch::Sender<bool>) {
        crate::network::bring_up_reporting(&options.current(), cidr, &Readiness::default()).await;
        ready.send_replace(true);
    }

    /// Keeps routes to the pods of all other nodes. Runs until dropped.
    pub async fn follow_routes(options: Arc<AgentOptions>, nodes: SharedReflector<Node>) {
        crate::network::maintain_routes(Arc::new(options.current()), nodes, Readiness::default()).await;
    }

    /// Removes pintle's interfaces, addresses, routes, nftables tables, iptables chains and CNI configuration.
    pub async fn remove(options: &AgentOptions) -> Result<(), RemoveError> {
        crate::network::tear_down(&options.current()).await
    }

    /// No function returns this error.
    #[derive(Debug, thiserror::Error)]
    pub enum NetworkError {
        #[error("write CNI configuration")]
        Configuration(#[source] io::Error),
        #[error("{cidr:?} is not a range of IPv4 addresses")]
        Range { cidr: String },
        #[error("set {path}")]
        Kernel {
            path: &'static str,
            #[source]
            source: io::Error,
        },
        #[error("give the loopback device the address of cluster DNS")]
        DnsAddress(#[source] ProgramError),
    }
}

pub mod nft {
    use crate::nft::{Shape, Table};

    #[deprecated(note = "renamed to `is_intact`")]
    pub async fn stands<'t>(table: impl Into<Table<'t>>, expected: &Shape) -> bool {
        crate::nft::is_intact(table, expected).await
    }
}

pub mod observed {
    #[deprecated(note = "renamed to `ObservedContainer`")]
    pub type ContainerSeen = crate::pods::observed::ObservedContainer;
    #[deprecated(note = "renamed to `ObservedSandbox`")]
    pub type SandboxSeen = crate::pods::observed::ObservedSandbox;
    #[deprecated(note = "renamed to `Observed`")]
    pub type Seen = crate::pods::observed::Observed;
}

pub mod payload {
    use k8s_openapi::api::core::v1::Volume;

    use crate::volumes::payload::{TokenSpec, token_specs};

    #[deprecated(note = "renamed to `TokenSpec`")]
    pub type TokenWish = TokenSpec;

    #[deprecated(note = "renamed to `token_specs`")]
    pub fn token_wishes(volume: &Volume) -> Vec<TokenSpec> {
        token_specs(volume)
    }
}

pub mod plugins {
    #[deprecated(note = "renamed to `KubeletPaths`")]
    pub type Places = crate::plugins::KubeletPaths;
}

pub mod pods {
    pub use crate::pod_spec::{downward, env, is_over, members, resources};
    pub use crate::pods::observed as seen;

    #[deprecated(note = "renamed to `NodeSetup`")]
    pub type NodePlace = crate::pods::NodeSetup;
}

pub mod pressure {
    pub use crate::pressure_signals as signals;

    #[deprecated(note = "renamed to `NodePressure`")]
    pub type Pressed = crate::pressure::NodePressure;
}

pub mod registry {
    pub use crate::plugins::registry::PluginHandler as Host;

    #[deprecated(note = "renamed to `PluginInfo`")]
    pub type Announced = crate::plugins::registry::PluginInfo;
}

pub mod signals {
    #[deprecated(note = "renamed to `Observation`")]
    pub type Room = crate::pressure_signals::Observation;
    #[deprecated(note = "renamed to `Observations`")]
    pub type Rooms = crate::pressure_signals::Observations;
}

pub mod streams {
    pub use crate::container_logs as logs;
}

pub mod usage {
    #[deprecated(note = "renamed to `ContainerUsage`")]
    pub type ContainerTaken = crate::usage::ContainerUsage;
}

pub mod volumes {
    use std::io;
    use std::path::Path;

    #[deprecated(note = "renamed to `link_volume`")]
    pub fn lead(place: &Path, to: &Path) -> io::Result<()> {
        crate::volumes::link_volume(place, to)
    }
}

impl Context {
    #[deprecated(note = "renamed to `observe`")]
    pub async fn look(&self, uid: &str) -> Result<Observed, RuntimeError> {
        self.observe(uid).await
    }
}

impl Driver {
    #[deprecated(note = "renamed to `connect`")]
    pub async fn meet(name: &str, socket: &Path) -> Result<(Self, NodeInfo), DriverError> {
        Self::connect(name, socket).await
    }
}

impl Drivers {
    /// Stages and publishes `source` as the pod's volume `name`.
    ///
    /// # Errors
    /// [`MountError`]; the call can be retried without cleanup.
    pub async fn publish(
        &self,
        dirs: &PodDirs,
        name: &str,
        source: &Source,
        given: MountParams,
        ownership: Option<Ownership>,
    ) -> Result<(), MountError> {
        self.publish_until(dirs, name, source, given, ownership, &CancellationToken::new()).await
    }

    #[deprecated(note = "renamed to `refresh_volume_limit`")]
    pub async fn ask_for_room(&self, name: &str) {
        self.refresh_volume_limit(name).await;
    }
}

impl Policy {
    #[deprecated(note = "renamed to `has_mutable_volume_limit`")]
    pub fn has_changing_room(&self) -> bool {
        self.has_mutable_volume_limit()
    }
}

impl DeviceAllocator {
    #[deprecated(note = "renamed to `allocation`")]
    pub fn answer(
        &self,
        wish: &DeviceRequest<'_>,
        resource: &str,
    ) -> Option<(ContainerAllocateResponse, BTreeSet<String>)> {
        self.allocation(wish, resource)
    }

    #[deprecated(note = "renamed to `record`")]
    pub fn keep(
        &mut self,
        wish: &DeviceRequest<'_>,
        resource: &str,
        ids: BTreeSet<String>,
        answer: &ContainerAllocateResponse,
    ) -> io::Result<()> {
        self.record(wish, resource, ids, answer)
    }
}

impl Evictions {
    #[deprecated(note = "renamed to `request`")]
    pub fn ask(&self, uid: &str, eviction: Eviction) {
        self.request(uid, eviction);
    }
}

impl References {
    #[deprecated(note = "renamed to `retain_secrets`")]
    pub fn keep(&self, secrets: BTreeSet<SecretName>) {
        self.retain_secrets(secrets);
    }
}
