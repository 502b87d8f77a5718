//! The container runtime trait. [`CriRuntime`] speaks CRI v1 to containerd or CRI-O. [`SimulatedRuntime`] tracks the
//! same state without running anything, for scale tests and for machines without root.
//!
//! The trait uses CRI's own types and terms; callers do not know which implementation they use.

mod config;
mod cri;
mod sandbox_image;
mod simulated;
mod spdy;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pintle_proto::cri_v1 as cri_api;
use tokio::sync::mpsc;

pub use config::CgroupDriver;
pub use cri::CriRuntime;
pub use simulated::SimulatedRuntime;
pub use spdy::failure;

/// Why a runtime call failed.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("{call}: not found: {message}")]
    NotFound { call: &'static str, message: String },
    #[error("{call}: container runtime is not reachable: {message}")]
    Unavailable { call: &'static str, message: String },
    #[error("{call}: no response within {limit:?}")]
    Deadline { call: &'static str, limit: Duration },
    /// The text is the runtime's own: users search for it.
    #[error("{message}")]
    Refused { call: &'static str, message: String },
    #[error("{call}: response without {field}")]
    Incomplete { call: &'static str, field: &'static str },
    #[error("open stream to the container")]
    Stream(#[source] std::io::Error),
}

impl RuntimeError {
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }
}

/// The optional features of a runtime. One that is not advertised counts as missing, because runtimes silently ignore
/// unknown fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// Whether `supplementalGroupsPolicy: Strict` is supported.
    pub strict_groups: bool,
    /// The handlers that support user namespaces. The default handler's name is empty.
    pub user_namespaces: BTreeSet<String>,
    /// The handlers that support recursive read-only mounts.
    pub recursive_read_only: BTreeSet<String>,
    /// Whether image volumes are supported.
    pub image_mounts: bool,
}

/// A sandbox's status and network namespace.
#[derive(Clone, Debug)]
pub struct Sandbox {
    pub status: cri_api::PodSandboxStatus,
    /// Path of the pod's network namespace; none with host network or without real containers.
    pub network_namespace: Option<PathBuf>,
}

/// The output and exit code of a finished command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    pub stdout: Bytes,
    pub stderr: Bytes,
    pub exit_code: i32,
}

/// Channels of the remote command protocol.
pub mod channel {
    pub const STDIN: u32 = 0;
    pub const STDOUT: u32 = 1;
    pub const STDERR: u32 = 2;
    pub const ERROR: u32 = 3;
    pub const RESIZE: u32 = 4;
    /// Closes the channel named by the payload's first byte.
    pub const CLOSE: u32 = 255;
}

/// A running exec or attach: frames in both directions, each with its channel.
/// `output` ends after the frame on [`channel::ERROR`]; dropping both ends the stream.
pub struct Interactive {
    pub input: mpsc::Sender<(u32, Bytes)>,
    pub output: mpsc::Receiver<(u32, Bytes)>,
}

/// The streams that an exec or attach requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// One node's container runtime.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// `name://version`, as in `nodeInfo.containerRuntimeVersion`.
    async fn version(&self) -> Result<String, RuntimeError>;
    /// Whether the runtime has real containers, networks and files.
    fn is_real(&self) -> bool;
    /// The runtime's address, for messages.
    fn endpoint(&self) -> String;
    async fn conditions(&self) -> Result<Vec<cri_api::RuntimeCondition>, RuntimeError>;
    async fn features(&self) -> Result<Features, RuntimeError>;
    /// The cgroup driver of new sandboxes. It can change whenever the runtime restarts.
    async fn cgroup_driver(&self) -> Result<CgroupDriver, RuntimeError> {
        Ok(CgroupDriver::Cgroupfs)
    }
    /// Whether containers get the CDI devices in their configuration.
    async fn supports_cdi(&self) -> Result<bool, RuntimeError> {
        Ok(true)
    }
    /// A number that changes whenever a sandbox or container does, if the runtime can provide one without listing them.
    fn state(&self) -> Option<u64> {
        None
    }

    /// Starts a sandbox with a RuntimeClass's handler. An empty name selects the default handler.
    async fn run_sandbox(&self, config: cri_api::PodSandboxConfig, handler: &str) -> Result<String, RuntimeError>;
    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError>;
    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError>;
    /// All sandboxes, or those of the pod with this uid.
    async fn sandboxes(&self, pod_uid: Option<&str>) -> Result<Vec<cri_api::PodSandbox>, RuntimeError>;
    async fn sandbox(&self, id: &str) -> Result<Sandbox, RuntimeError>;

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: cri_api::ContainerConfig,
        sandbox: cri_api::PodSandboxConfig,
    ) -> Result<String, RuntimeError>;
    async fn start_container(&self, id: &str) -> Result<(), RuntimeError>;
    /// Sends the stop signal, and SIGKILL after `grace`. Returns when the container has ended.
    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError>;
    async fn containers(&self, pod_uid: Option<&str>) -> Result<Vec<cri_api::Container>, RuntimeError>;
    async fn container(&self, id: &str) -> Result<cri_api::ContainerStatus, RuntimeError>;
    /// Returns the CPU and memory stats of the running containers.
    async fn usage(&self) -> Result<Vec<cri_api::ContainerStats>, RuntimeError>;
    /// Updates the CPU and memory resources of a running container.
    async fn resize_container(&self, id: &str, size: cri_api::LinuxContainerResources) -> Result<(), RuntimeError>;
    async fn reopen_log(&self, id: &str) -> Result<(), RuntimeError>;

    async fn run_command(&self, id: &str, command: &[String], limit: Duration) -> Result<CommandOutput, RuntimeError>;
    async fn exec(&self, id: &str, command: &[String], wanted: Wanted) -> Result<Interactive, RuntimeError>;
    async fn attach(&self, id: &str, wanted: Wanted) -> Result<Interactive, RuntimeError>;

    /// Returns the image with this name, if it is present.
    async fn image(&self, name: &str) -> Result<Option<cri_api::Image>, RuntimeError>;
    /// Mounts an image at `target`, for runtimes without [`Features::image_mounts`].
    async fn mount_image(&self, reference: &str, target: &Path) -> Result<(), RuntimeError>;
    /// Fetches an image and returns its reference. There is no deadline: the runtime ends a pull that makes no
    /// progress.
    async fn pull(&self, name: &str, auth: Option<cri_api::AuthConfig>) -> Result<String, RuntimeError>;
    async fn images(&self) -> Result<Vec<cri_api::Image>, RuntimeError>;
    /// Removes an image with all its names. Layers that containers still use stay.
    async fn remove_image(&self, id: &str) -> Result<(), RuntimeError>;
    /// Returns the mount point of the image file system, if it is on this machine.
    async fn image_store(&self) -> Result<Option<PathBuf>, RuntimeError>;
}

/// The labels and annotations by which the agent identifies its pods. crictl shows the same names.
pub mod label {
    pub const POD_NAME: &str = "io.kubernetes.pod.name";
    pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
    pub const POD_UID: &str = "io.kubernetes.pod.uid";
    pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
    /// Hash of the parts of the container's spec that demand a new container when they change.
    pub const CONTAINER_HASH: &str = "io.kubernetes.container.hash";
    pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
    pub const TERMINATION_FILE: &str = "pintle.io/termination-file";
    pub const TERMINATION_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
    pub const GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";
}
