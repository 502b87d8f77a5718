//! A CSI driver for one node, whose volumes are directories or loop devices on the test machine. It implements the CSI
//! node service and records the calls that it gets.
//!
//! It runs on the host, not in a pod, so it maps `/var/lib/kubelet` to the node's data directory.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use pintle_proto::csi_v1 as api;
use pintle_proto::csi_v1::node_server::{Node, NodeServer};
use pintle_proto::pluginregistration as plugin;
use pintle_proto::pluginregistration::registration_server::{Registration, RegistrationServer};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

const KUBELET: &str = "/var/lib/kubelet";

/// The driver. Clones share its state.
#[derive(Clone)]
pub struct Driver {
    name: String,
    node: String,
    /// The node's data directory.
    data: PathBuf,
    /// Contains a directory, or a link to a device, for each volume.
    volumes: PathBuf,
    calls: Arc<Mutex<Vec<String>>>,
    /// The last `NodePublishVolume` request, by the name of its pod.
    published: Arc<Mutex<HashMap<String, api::NodePublishVolumeRequest>>>,
    volume_limit: Arc<AtomicI64>,
    refuses: Arc<AtomicBool>,
    hangs: watch::Sender<bool>,
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

impl Driver {
    /// Starts a driver for a node. It serves until the runtime shuts down.
    pub fn start(name: &str, node: &str, data: &Path, volumes: &Path) -> Self {
        let driver = Self {
            name: name.to_owned(),
            node: node.to_owned(),
            data: data.to_owned(),
            volumes: volumes.to_owned(),
            calls: Arc::default(),
            published: Arc::default(),
            volume_limit: Arc::new(AtomicI64::new(3)),
            refuses: Arc::default(),
            hangs: watch::Sender::default(),
        };
        let calls = listen(&data.join("plugins").join(name), "csi.sock");
        let serving = tonic::transport::Server::builder().add_service(NodeServer::new(driver.clone()));
        tokio::spawn(serving.serve_with_incoming(calls));
        driver.register();
        driver
    }

    /// Creates the registration socket through which the agent discovers the driver.
    pub fn register(&self) {
        let socket = listen(&self.data.join("plugins_registry"), &format!("{}-reg.sock", self.name));
        let serving = tonic::transport::Server::builder().add_service(RegistrationServer::new(self.clone()));
        tokio::spawn(serving.serve_with_incoming(socket));
    }

    /// Returns and clears the recorded calls, each as an operation and its volume or pod.
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock().expect("no panic"))
    }

    /// Returns and clears the last `NodePublishVolume` request for a pod.
    pub fn published(&self, pod: &str) -> Option<api::NodePublishVolumeRequest> {
        self.published.lock().expect("no panic").remove(pod)
    }

    /// Sets the volume limit that `NodeGetInfo` reports.
    pub fn limit_volumes(&self, count: i64) {
        self.volume_limit.store(count, Ordering::Relaxed);
    }

    /// Makes the next `NodeUnstageVolume` fail.
    pub fn refuse_to_unstage(&self) {
        self.refuses.store(true, Ordering::Relaxed);
    }

    /// Blocks or unblocks `NodePublishVolume`.
    pub fn hang(&self, hangs: bool) {
        self.hangs.send_replace(hangs);
    }

    async fn publish(&self, request: api::NodePublishVolumeRequest) -> Result<(), Status> {
        self.hangs.subscribe().wait_for(|hangs| !hangs).await.map_err(internal)?;
        let pod = request.volume_context.get("csi.storage.k8s.io/pod.name").cloned().unwrap_or_default();
        let is_ephemeral = request.volume_context.get("csi.storage.k8s.io/ephemeral").is_some_and(|own| own == "true");
        let volume = self.volumes.join(if is_ephemeral { &pod } else { &request.volume_id });
        if is_ephemeral {
            fs::create_dir_all(&volume).map_err(internal)?;
            fs::write(volume.join("told"), request.volume_context.get("word").cloned().unwrap_or_default())
                .map_err(internal)?;
        }
        self.record("publish", &pod);
        self.published.lock().expect("no panic").insert(pod, request.clone());
        let from = if volume.is_dir() && !is_ephemeral { self.host_path(&request.staging_target_path) } else { volume };
        self.bind(&from, &request.target_path)
    }

    fn record(&self, what: &str, volume: &str) {
        self.calls.lock().expect("no panic").push(format!("{what} {volume}"));
    }

    fn host_path(&self, path: &str) -> PathBuf {
        Path::new(path).strip_prefix(KUBELET).map_or_else(|_| PathBuf::from(path), |rest| self.data.join(rest))
    }

    fn bind(&self, from: &Path, to: &str) -> Result<(), Status> {
        let to = self.host_path(to);
        if is_mounted(&to) {
            return Ok(());
        }
        if from.is_dir() {
            fs::create_dir_all(&to).map_err(internal)?;
        } else {
            File::create(&to).map_err(internal)?;
        }
        mount(Some(from), &to, None::<&str>, MsFlags::MS_BIND, None::<&str>).map_err(internal)
    }

    fn unbind(&self, path: &str) -> Result<(), Status> {
        let path = self.host_path(path);
        if is_mounted(&path) {
            // Not forced: a mount that is still in use is a bug in the agent.
            umount2(&path, MntFlags::empty()).map_err(internal)?;
        }
        Ok(())
    }
}

/// Binds a socket. Socket paths are limited to about 100 bytes, so the directory is named by its descriptor.
fn listen(directory: &Path, name: &str) -> UnixListenerStream {
    fs::create_dir_all(directory).expect("a directory");
    let _ = fs::remove_file(directory.join(name));
    let opened = File::open(directory).expect("opened");
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{name}", opened.as_raw_fd())).expect("a socket");
    UnixListenerStream::new(listener)
}

fn is_mounted(path: &Path) -> bool {
    let Ok(path) = path.canonicalize() else { return false };
    let table = fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    table.lines().filter_map(|line| line.split(' ').nth(4)).any(|point| Path::new(point) == path)
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<plugin::InfoRequest>) -> Result<Response<plugin::PluginInfo>, Status> {
        Ok(Response::new(plugin::PluginInfo {
            r#type: "CSIPlugin".into(),
            name: self.name.clone(),
            endpoint: format!("{KUBELET}/plugins/{}/csi.sock", self.name),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<plugin::RegistrationStatus>,
    ) -> Result<Response<plugin::RegistrationStatusResponse>, Status> {
        let status = status.into_inner();
        self.record(if status.plugin_registered { "registered" } else { "refused" }, &status.error);
        Ok(Response::new(plugin::RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_get_capabilities(
        &self,
        _: Request<api::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<api::NodeGetCapabilitiesResponse>, Status> {
        use api::node_service_capability::{Rpc, Type, rpc};
        let can = [rpc::Type::StageUnstageVolume, rpc::Type::ExpandVolume];
        let capabilities =
            can.map(|can| api::NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: can as i32 })) });
        Ok(Response::new(api::NodeGetCapabilitiesResponse { capabilities: capabilities.into() }))
    }

    async fn node_get_info(
        &self,
        _: Request<api::NodeGetInfoRequest>,
    ) -> Result<Response<api::NodeGetInfoResponse>, Status> {
        let segments = HashMap::from([(format!("topology.{}/node", self.name), self.node.clone())]);
        Ok(Response::new(api::NodeGetInfoResponse {
            node_id: format!("id-{}", self.node),
            max_volumes_per_node: self.volume_limit.load(Ordering::Relaxed),
            accessible_topology: Some(api::Topology { segments }),
        }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<api::NodeStageVolumeRequest>,
    ) -> Result<Response<api::NodeStageVolumeResponse>, Status> {
        let request = request.into_inner();
        let secret = request.secrets.get("key").map_or("", String::as_str);
        let device = request.publish_context.get("device").cloned().unwrap_or_default();
        self.record("stage", &format!("{} {device}{secret}", request.volume_id));
        let volume = self.volumes.join(&request.volume_id);
        if volume.is_dir() {
            self.bind(&volume, &request.staging_target_path)?;
        }
        Ok(Response::new(api::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<api::NodeUnstageVolumeRequest>,
    ) -> Result<Response<api::NodeUnstageVolumeResponse>, Status> {
        let request = request.into_inner();
        if self.refuses.swap(false, Ordering::Relaxed) {
            self.record("keep", &request.volume_id);
            return Err(Status::internal("the volume is busy"));
        }
        self.unbind(&request.staging_target_path)?;
        self.record("unstage", &request.volume_id);
        Ok(Response::new(api::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<api::NodePublishVolumeRequest>,
    ) -> Result<Response<api::NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        // Like a real mount, this continues if the call is cancelled.
        let driver = self.clone();
        tokio::spawn(async move { driver.publish(request).await }).await.map_err(internal)??;
        Ok(Response::new(api::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<api::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<api::NodeUnpublishVolumeResponse>, Status> {
        let request = request.into_inner();
        self.unbind(&request.target_path)?;
        self.record("unpublish", &request.volume_id);
        Ok(Response::new(api::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        _: Request<api::NodeGetVolumeStatsRequest>,
    ) -> Result<Response<api::NodeGetVolumeStatsResponse>, Status> {
        Err(Status::unimplemented("not promised"))
    }

    async fn node_expand_volume(
        &self,
        request: Request<api::NodeExpandVolumeRequest>,
    ) -> Result<Response<api::NodeExpandVolumeResponse>, Status> {
        let request = request.into_inner();
        let capacity_bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        let secret = request.secrets.get("key").map_or("", String::as_str);
        self.record("expand", &format!("{} {capacity_bytes}{secret}", request.volume_id));
        Ok(Response::new(api::NodeExpandVolumeResponse { capacity_bytes }))
    }
}
