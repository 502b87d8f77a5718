//! A storage driver on this node and the calls that mount its volumes.
//!
//! Always holds: every call has a deadline, and a driver that hangs holds up the pods with its volumes only.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::Path;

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

/// What a driver did not do, in its own words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    Unknown(String),
    #[error("{call}: CSI driver {driver} does not answer")]
    Silent { driver: String, call: &'static str },
    #[error("rpc error: code = {code:?} desc = {message}")]
    Refused { code: tonic::Code, message: String },
}

impl DriverError {
    /// Whether the driver has surely given the call up. After other errors it may still be at work, or have done half of it.
    pub fn is_final(&self) -> bool {
        use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
        // A connection that breaks is `Unknown` here.
        let open = [Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown];
        matches!(self, Self::Refused { code, .. } if !open.contains(code))
    }
}

/// Where this node is for a driver, as the driver says.
pub type Place = api::NodeGetInfoResponse;

pub struct Driver {
    name: String,
    client: NodeClient<Channel>,
    can: BTreeSet<i32>,
    /// Notified when a volume stays staged that no pod uses.
    pub(super) left_staged: Notify,
}

/// What the volume is mounted with, beside its source.
#[derive(Default)]
pub struct Given {
    /// What attaching it to this node has found out.
    pub context: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
    pub stage_secrets: BTreeMap<String, String>,
    /// What is told beside the volume's own attributes.
    pub attributes: BTreeMap<String, String>,
    /// The group of the pod, for drivers that give the files to it by themselves.
    pub group: Option<u32>,
    /// Whether it was attached to this node, and can be detached.
    pub is_attached: bool,
}

impl Driver {
    /// Asks the driver behind a socket what it can, and where this node is for it.
    ///
    /// # Errors
    /// [`DriverError`] of its first calls.
    pub async fn meet(name: &str, socket: &Path) -> Result<(Self, Place), DriverError> {
        let mut driver = Self {
            name: name.to_owned(),
            client: NodeClient::new(channel(socket)),
            can: BTreeSet::new(),
            left_staged: Notify::new(),
        };
        let mut client = driver.client.clone();
        let capabilities = client.node_get_capabilities(api::NodeGetCapabilitiesRequest {});
        let capabilities = driver.answer("NodeGetCapabilities", capabilities).await?.capabilities;
        driver.can = capabilities.into_iter().filter_map(|one| one.r#type.map(|Type::Rpc(rpc)| rpc.r#type)).collect();
        let place = driver.place().await?;
        Ok((driver, place))
    }

    pub(super) async fn place(&self) -> Result<Place, DriverError> {
        self.answer("NodeGetInfo", self.client.clone().node_get_info(api::NodeGetInfoRequest {})).await
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    fn can(&self, what: Can) -> bool {
        self.can.contains(&(what as i32))
    }

    /// Whether a volume is mounted once for all pods first.
    pub fn stages(&self) -> bool {
        self.can(Can::StageUnstageVolume)
    }

    /// Whether it gives the files of a volume to the pod's group.
    pub fn gives_to_groups(&self) -> bool {
        self.can(Can::VolumeMountGroup)
    }

    pub fn expands(&self) -> bool {
        self.can(Can::ExpandVolume)
    }

    async fn answer<T>(
        &self,
        call: &'static str,
        answer: impl Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
    ) -> Result<T, DriverError> {
        match clock::timeout(limits::DRIVER_CALL, answer).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(DriverError::Refused { code: status.code(), message: status.message().to_owned() }),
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

    pub async fn stage(&self, source: &Source, given: &Given, staging: &str) -> Result<(), DriverError> {
        let request = api::NodeStageVolumeRequest {
            volume_id: source.handle.clone(),
            publish_context: given.context.clone().into_iter().collect(),
            staging_target_path: staging.to_owned(),
            volume_capability: Some(self.capability(source, given.group)),
            secrets: given.stage_secrets.clone().into_iter().collect(),
            volume_context: source.attributes.clone().into_iter().collect(),
        };
        self.answer("NodeStageVolume", self.client.clone().node_stage_volume(request)).await.map(drop)
    }

    pub async fn unstage(&self, handle: &str, staging: &str) -> Result<(), DriverError> {
        let request =
            api::NodeUnstageVolumeRequest { volume_id: handle.to_owned(), staging_target_path: staging.to_owned() };
        self.answer("NodeUnstageVolume", self.client.clone().node_unstage_volume(request)).await.map(drop)
    }

    /// `staging` is empty for a volume that was not staged.
    pub async fn publish(
        &self,
        source: &Source,
        given: &Given,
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
        self.answer("NodePublishVolume", self.client.clone().node_publish_volume(request)).await.map(drop)
    }

    pub async fn unpublish(&self, handle: &str, target: &str) -> Result<(), DriverError> {
        let request = api::NodeUnpublishVolumeRequest { volume_id: handle.to_owned(), target_path: target.to_owned() };
        self.answer("NodeUnpublishVolume", self.client.clone().node_unpublish_volume(request)).await.map(drop)
    }

    /// Has the file system, or the device, take all of a volume that has grown.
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
        self.answer("NodeExpandVolume", self.client.clone().node_expand_volume(request)).await.map(drop)
    }
}

/// The specification's name for an access mode of a PersistentVolume. Only some drivers tell several pods on one node from a single one.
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
    fn access_modes_have_the_specifications_names() {
        let modes = ["ReadWriteOnce", "ReadWriteOncePod", "ReadOnlyMany", "ReadWriteMany", "Other"];
        let of = |tells| modes.map(|mode| access_mode(mode, tells));
        let shared = [Mode::MultiNodeReaderOnly, Mode::MultiNodeMultiWriter, Mode::Unknown];
        assert_eq!(of(false)[..2], [Mode::SingleNodeWriter; 2]);
        assert_eq!(of(true)[..2], [Mode::SingleNodeMultiWriter, Mode::SingleNodeSingleWriter]);
        assert_eq!((&of(false)[2..], &of(true)[2..]), (&shared[..], &shared[..]));
    }
}
