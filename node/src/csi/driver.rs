//! The gRPC client of one CSI driver's Node service.
//!
//! Invariant: every call has a timeout, and a hanging driver blocks only the pods that use its volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::Path;

use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::csi_v1 as api;
use pintle_proto::csi_v1::node_client::NodeClient;
use pintle_proto::csi_v1::node_service_capability::Type;
use pintle_proto::csi_v1::node_service_capability::rpc::Type as Can;
use tokio::sync::Notify;
use tonic::transport::Channel;

use super::source::Source;
use crate::limits;
use crate::plugins::channel;

#[doc(hidden)]
pub use crate::compat::driver::*;

/// Why a CSI call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    Unknown(String),
    #[error("{call}: CSI driver {driver} does not respond")]
    Silent { driver: String, call: &'static str },
    #[error("rpc error: code = {code:?} desc = {message}")]
    Refused { code: tonic::Code, message: String },
}

impl DriverError {
    /// Whether the error is final. After any other error the operation may still be running, or be half done.
    pub fn is_final(&self) -> bool {
        use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
        let open = [Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable];
        matches!(self, Self::Refused { code, .. } if !open.contains(code))
    }
}

/// A driver's view of this node: node ID, topology and volume limit.
pub type NodeInfo = api::NodeGetInfoResponse;

pub struct Driver {
    name: String,
    client: NodeClient<Channel>,
    can: BTreeSet<i32>,
    /// Notified when an unused volume may have stayed staged.
    pub(super) left_staged: Notify,
    /// Where the driver has staged volumes since it registered, by their handles.
    pub(super) staging_paths: Mutex<BTreeMap<String, String>>,
}

/// The parameters of a mount, beside the volume's source.
#[derive(Default)]
pub struct MountParams {
    /// The publish context, from the VolumeAttachment.
    pub context: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
    pub stage_secrets: BTreeMap<String, String>,
    /// Entries added to the volume context, beside the volume's own attributes.
    pub attributes: BTreeMap<String, String>,
    /// The pod's `fsGroup`, for drivers with the `VOLUME_MOUNT_GROUP` capability.
    pub group: Option<u32>,
    /// Whether the volume was attached to this node, and so can be detached.
    pub is_attached: bool,
}

impl Driver {
    /// Connects to the driver at `socket`, and reads its capabilities and node info.
    ///
    /// # Errors
    /// [`DriverError`] from either call.
    pub async fn connect(name: &str, socket: &Path) -> Result<(Self, NodeInfo), DriverError> {
        let mut driver = Self {
            name: name.to_owned(),
            client: NodeClient::new(channel(socket)),
            can: BTreeSet::new(),
            left_staged: Notify::new(),
            staging_paths: Mutex::default(),
        };
        let mut client = driver.client.clone();
        let capabilities = client.node_get_capabilities(api::NodeGetCapabilitiesRequest {});
        let capabilities = driver.call("NodeGetCapabilities", capabilities).await?.capabilities;
        driver.can = capabilities.into_iter().filter_map(|one| one.r#type.map(|Type::Rpc(rpc)| rpc.r#type)).collect();
        let node_info = driver.node_info().await?;
        Ok((driver, node_info))
    }

    pub(super) async fn node_info(&self) -> Result<NodeInfo, DriverError> {
        self.call("NodeGetInfo", self.client.clone().node_get_info(api::NodeGetInfoRequest {})).await
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    fn can(&self, what: Can) -> bool {
        self.can.contains(&(what as i32))
    }

    /// Whether the driver stages a volume once per node before publishing it to pods.
    pub fn stages(&self) -> bool {
        self.can(Can::StageUnstageVolume)
    }

    /// Whether the driver applies the pod's `fsGroup` itself.
    pub fn gives_to_groups(&self) -> bool {
        self.can(Can::VolumeMountGroup)
    }

    pub fn expands(&self) -> bool {
        self.can(Can::ExpandVolume)
    }

    async fn call<T>(
        &self,
        call: &'static str,
        future: impl Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
    ) -> Result<T, DriverError> {
        match clock::timeout(limits::DRIVER_CALL, future).await {
            Ok(Ok(future)) => Ok(future.into_inner()),
            Ok(Err(status)) => Err(error_of(&status)),
            Err(_) => Err(DriverError::Silent { driver: self.name.clone(), call }),
        }
    }

    fn capability(&self, source: &Source, group: Option<u32>) -> api::VolumeCapability {
        use api::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};
        let access = if source.is_block {
            AccessType::Block(BlockVolume {})
        } else {
            AccessType::Mount(MountVolume {
                fs_type: source.fs_type.clone(),
                mount_flags: source.mount_options.clone(),
                volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
            })
        };
        let mode = access_mode(&source.access_mode, self.can(Can::SingleNodeMultiWriter)) as i32;
        api::VolumeCapability { access_type: Some(access), access_mode: Some(AccessMode { mode }) }
    }

    pub async fn stage(&self, source: &Source, given: &MountParams, staging: &str) -> Result<(), DriverError> {
        let request = api::NodeStageVolumeRequest {
            volume_id: source.handle.clone(),
            publish_context: given.context.clone().into_iter().collect(),
            staging_target_path: staging.to_owned(),
            volume_capability: Some(self.capability(source, given.group)),
            secrets: given.stage_secrets.clone().into_iter().collect(),
            volume_context: source.attributes.clone().into_iter().collect(),
        };
        self.call("NodeStageVolume", self.client.clone().node_stage_volume(request)).await.map(drop)
    }

    pub async fn unstage(&self, handle: &str, staging: &str) -> Result<(), DriverError> {
        let request =
            api::NodeUnstageVolumeRequest { volume_id: handle.to_owned(), staging_target_path: staging.to_owned() };
        self.call("NodeUnstageVolume", self.client.clone().node_unstage_volume(request)).await.map(drop)
    }

    /// `staging` is empty for a volume that was not staged.
    pub async fn publish(
        &self,
        source: &Source,
        given: &MountParams,
        staging: &str,
        target: &str,
    ) -> Result<(), DriverError> {
        let attributes = source.attributes.iter().chain(&given.attributes);
        let request = api::NodePublishVolumeRequest {
            volume_id: source.handle.clone(),
            publish_context: given.context.clone().into_iter().collect(),
            staging_target_path: staging.to_owned(),
            target_path: target.to_owned(),
            volume_capability: Some(self.capability(source, given.group)),
            readonly: source.read_only,
            secrets: given.secrets.clone().into_iter().collect(),
            volume_context: attributes.map(|(key, value)| (key.clone(), value.clone())).collect(),
        };
        self.call("NodePublishVolume", self.client.clone().node_publish_volume(request)).await.map(drop)
    }

    pub async fn unpublish(&self, handle: &str, target: &str) -> Result<(), DriverError> {
        let request = api::NodeUnpublishVolumeRequest { volume_id: handle.to_owned(), target_path: target.to_owned() };
        self.call("NodeUnpublishVolume", self.client.clone().node_unpublish_volume(request)).await.map(drop)
    }

    /// Grows the file system or device to the size of an expanded volume.
    pub async fn expand(
        &self,
        source: &Source,
        secrets: BTreeMap<String, String>,
        bytes: i64,
        staging: &str,
        target: &str,
    ) -> Result<(), DriverError> {
        let request = api::NodeExpandVolumeRequest {
            volume_id: source.handle.clone(),
            volume_path: target.to_owned(),
            capacity_range: Some(api::CapacityRange { required_bytes: bytes, limit_bytes: 0 }),
            staging_target_path: staging.to_owned(),
            volume_capability: Some(self.capability(source, None)),
            secrets: secrets.into_iter().collect(),
        };
        self.call("NodeExpandVolume", self.client.clone().node_expand_volume(request)).await.map(drop)
    }
}

/// tonic reports a broken connection as `Unknown` or `Internal`, which are final if the driver sends them. Only a status
/// that arose on this side has a source.
fn error_of(status: &tonic::Status) -> DriverError {
    let is_local = std::error::Error::source(status).is_some();
    let code = if is_local { tonic::Code::Unavailable } else { status.code() };
    DriverError::Refused { code, message: status.message().to_owned() }
}

/// Maps a PersistentVolume's access mode to CSI's. Only some drivers distinguish one pod from several on the same node.
fn access_mode(mode: &str, tells_pods: bool) -> api::volume_capability::access_mode::Mode {
    use api::volume_capability::access_mode::Mode;
    match (mode, tells_pods) {
        ("ReadOnlyMany", _) => Mode::MultiNodeReaderOnly,
        ("ReadWriteMany", _) => Mode::MultiNodeMultiWriter,
        ("ReadWriteOncePod", true) => Mode::SingleNodeSingleWriter,
        ("ReadWriteOnce", true) => Mode::SingleNodeMultiWriter,
        ("ReadWriteOnce" | "ReadWriteOncePod", false) => Mode::SingleNodeWriter,
        _ => Mode::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use pintle_proto::csi_v1::volume_capability::access_mode::Mode;

    use super::*;

    #[test]
    fn unknown_is_final_only_if_the_driver_sends_it() {
        assert!(error_of(&tonic::Status::unknown("malformed handle")).is_final());
        assert!(!error_of(&tonic::Status::from_error("connection reset".into())).is_final());
    }

    #[test]
    fn access_modes_have_the_specifications_names() {
        let modes = ["ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany", "Other"];
        let of = |tells| modes.map(|mode| access_mode(mode, tells));
        let shared = [Mode::MultiNodeReaderOnly, Mode::MultiNodeMultiWriter, Mode::Unknown];
        assert_eq!(of(false)[..2], [Mode::SingleNodeWriter; 2]);
        assert_eq!(of(true)[..2], [Mode::SingleNodeMultiWriter, Mode::SingleNodeSingleWriter]);
        assert_eq!((&of(false)[2..], &of(true)[2..]), (&shared[..], &shared[..]));
    }
}
