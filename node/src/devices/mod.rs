//! The device manager: serves device plugins (GPUs, network functions and the like), reports their devices as extended
//! resources, and allocates them to containers.
//!
//! Flow: a plugin registers ([`serve`]) → ListAndWatch → the Node's capacity and allocatable → a container that
//! requests devices gets them ([`allocator`] chooses and checkpoints), with the plugin's Allocate response.
//!
//! Invariant: a device has one user at a time, even across an agent restart, because the allocation is on disk before
//! the container is created.

pub mod allocator;
mod plugin;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_proto::device_plugins as api;
use pintle_proto::device_plugins::device_plugin_client::DevicePluginClient;
use pintle_proto::device_plugins::registration_server::{Registration, RegistrationServer};
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use self::allocator::{DeviceAllocator, DeviceRequest, SharedAllocator};
use self::plugin::{DeviceList, Endpoint, Plugin, Reported};
use crate::plugins::registry::{PluginHandler, PluginInfo};
use crate::plugins::{KubeletPaths, channel, server};
use crate::{blocking, limits};

#[doc(hidden)]
pub use crate::compat::devices::*;

const DIRECTORY: &str = "device-plugins";
const VERSION: &str = "v1beta1";

/// The total and healthy device counts of each resource.
pub type Counts = BTreeMap<String, (usize, usize)>;

/// One device of a plugin.
pub(crate) struct Instance {
    pub resource: String,
    pub id: String,
    /// Empty if the plugin reports none, or has not registered with this process yet.
    pub numa_nodes: Vec<i64>,
}

/// The devices of one node.
pub struct Devices {
    paths: KubeletPaths,
    directory: PathBuf,
    plugins: Mutex<BTreeMap<String, Plugin>>,
    allocator: Arc<SharedAllocator>,
    counts: watch::Sender<Counts>,
    group: Group,
}

/// Why devices cannot be allocated to a container.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("requested number of devices unavailable for {resource}. Requested: {wanted}, Available: {free}")]
    Short { resource: String, wanted: usize, free: usize },
    #[error("the plugin for {resource} does not respond")]
    Silent { resource: String },
    #[error("the plugin for {resource}: {message}")]
    Refused { resource: String, message: String },
    #[error("write the device checkpoint")]
    Disk(#[from] io::Error),
}

impl Devices {
    /// Blocks while it reads the checkpoint.
    pub fn new(data_dir: &Path, group: Group) -> Arc<Self> {
        let directory = data_dir.join(DIRECTORY);
        let allocator = Arc::new(SharedAllocator::new(DeviceAllocator::open(&directory)));
        let (plugins, counts) = (Mutex::default(), watch::Sender::default());
        Arc::new(Self { paths: KubeletPaths::new(data_dir), directory, plugins, allocator, counts, group })
    }

    pub fn counts(&self) -> watch::Receiver<Counts> {
        self.counts.subscribe()
    }

    /// Whether a plugin has ever served `resource` here.
    pub fn knows(&self, resource: &str) -> bool {
        self.allocator.current().knows(resource)
    }

    /// The healthy devices, whether allocated or not.
    pub(crate) fn healthy(&self) -> Vec<Instance> {
        let mut all = Vec::new();
        for (resource, plugin) in self.plugins.lock().iter() {
            for (id, device) in plugin.healthy() {
                all.push(Instance {
                    resource: resource.clone(),
                    id: id.clone(),
                    numa_nodes: device.numa_nodes.clone(),
                });
            }
        }
        all
    }

    /// The devices that are allocated to a container of the pod `uid`.
    pub(crate) fn assigned(&self, uid: &str, container: &str) -> Vec<Instance> {
        let assigned = self.allocator.current().assigned(uid, container);
        let plugins = self.plugins.lock();
        let instance = |(resource, id): (String, String)| {
            let reported = plugins.get(&resource).and_then(|plugin| plugin.devices.get(&id));
            let numa_nodes = reported.map(|device| device.numa_nodes.clone()).unwrap_or_default();
            Instance { resource, id, numa_nodes }
        };
        assigned.into_iter().map(instance).collect()
    }

    /// The uids of the pods that have devices.
    pub(crate) fn pods(&self) -> BTreeSet<String> {
        self.allocator.current().pods()
    }

    fn count(&self) {
        let plugins = self.plugins.lock();
        let all = plugins.iter().map(|(resource, plugin)| {
            let healthy = plugin.healthy().count();
            (resource.clone(), (plugin.devices.len(), healthy))
        });
        let all = all.collect();
        self.counts.send_if_modified(|counts| std::mem::replace(counts, all) != *counts);
    }

    /// Registers the plugin that serves `resource` at `socket`, and starts watching its devices.
    async fn add_plugin(self: &Arc<Self>, resource: &str, socket: &Path) -> Result<(), String> {
        if !resource.contains('/') || resource.len() > 253 {
            return Err(format!("{resource:?} is not an extended resource name"));
        }
        let mut client = DevicePluginClient::new(channel(socket));
        let options = plugin_options(&mut client).await?;
        let (shared, name) = (Arc::clone(&self.allocator), resource.to_owned());
        let written = blocking::run(move || shared.commit(|allocator| allocator.know(&name))).await;
        written.map_err(|error| error.to_string())?;

        let endpoint = Endpoint { socket: socket.to_owned(), client, options };
        let term = {
            let mut plugins = self.plugins.lock();
            let plugin = plugins.entry(resource.to_owned()).or_insert_with(|| Plugin::new(endpoint.clone()));
            plugin.register(endpoint.clone())
        };
        let (devices, resource) = (Arc::clone(self), resource.to_owned());
        self.group.spawn_until_stopped("devices", async move { devices.follow(resource, endpoint, term).await });
        Ok(())
    }

    /// Runs ListAndWatch until the endpoint is replaced or its socket is gone. Reconnects if the stream breaks.
    async fn follow(&self, resource: String, mut endpoint: Endpoint, term: u64) {
        let bound = bind_time(&endpoint.socket).await;
        let mut backoff = Backoff::new(limits::PLUGIN_SCAN_INTERVAL, limits::DEVICE_CALL);
        let mut is_lost = false;
        loop {
            let ended = match endpoint.client.list_and_watch(api::Empty {}).await {
                Ok(stream) => {
                    let mut stream = stream.into_inner();
                    loop {
                        match stream.message().await {
                            Ok(Some(list)) => {
                                backoff.reset();
                                is_lost = false;
                                if !self.update(&resource, term, Some(device_list(&resource, &list.devices))) {
                                    return;
                                }
                            }
                            Ok(None) => break "the list of its devices has ended".to_owned(),
                            Err(status) => break status.message().to_owned(),
                        }
                    }
                }
                Err(status) => status.message().to_owned(),
            };
            if !self.update(&resource, term, None) {
                return;
            }
            if !std::mem::replace(&mut is_lost, true) {
                tracing::warn!(resource, error = ended, "lost a device plugin");
            }

            clock::sleep(backoff.next_delay()).await;
            // A new socket has its own registration, which may be for another resource.
            if bind_time(&endpoint.socket).await != bound {
                return;
            }
        }
    }

    /// Calls [`Plugin::update`], and publishes the new counts.
    fn update(&self, resource: &str, term: u64, devices: Option<DeviceList>) -> bool {
        let is_known = self.plugins.lock().get_mut(resource).is_some_and(|plugin| plugin.update(term, devices));
        self.count();
        is_known
    }

    /// Allocates a container's devices, or reuses its earlier allocation. Returns the merged Allocate responses.
    ///
    /// # Errors
    /// [`DeviceError`]; the call can be retried.
    pub async fn give(&self, wish: &DeviceRequest<'_>) -> Result<api::ContainerAllocateResponse, DeviceError> {
        let mut needed = api::ContainerAllocateResponse::default();
        for (resource, wanted) in &wish.amounts {
            let Some((response, ids)) = self.allocate(wish, resource, *wanted).await? else { continue };
            let plugin = self.plugins.lock().get(resource).map(|plugin| plugin.current.clone());
            if let Some(Endpoint { mut client, options, .. }) = plugin
                && options.pre_start_required
            {
                let request = api::PreStartContainerRequest { devices_ids: ids.into_iter().collect() };
                call_plugin(resource, client.pre_start_container(request)).await?;
            }
            needed.envs.extend(response.envs);
            needed.annotations.extend(response.annotations);
            needed.mounts.extend(response.mounts);
            needed.devices.extend(response.devices);
            needed.cdi_devices.extend(response.cdi_devices);
        }
        remove_duplicates(&mut needed);
        for path in needed.mounts.iter_mut().map(|mount| &mut mount.host_path) {
            *path = self.paths.here(Path::new(path)).to_string_lossy().into_owned();
        }
        Ok(needed)
    }

    /// Internal. Allocates a container's devices before its sandbox exists: CNI plugins such as Multus look them up.
    ///
    /// # Errors
    /// [`DeviceError`]; the call can be retried.
    #[doc(hidden)]
    pub async fn reserve(&self, wish: &DeviceRequest<'_>) -> Result<(), DeviceError> {
        for (resource, wanted) in &wish.amounts {
            self.check_earlier_allocation(wish, resource).await?;
            self.allocate(wish, resource, *wanted).await?;
        }
        Ok(())
    }

    /// An allocation from before a reboot is usable only once its plugin has set the devices up again. If one of them has
    /// failed, it is released, so that the pod gets others.
    async fn check_earlier_allocation(&self, wish: &DeviceRequest<'_>, resource: &str) -> Result<(), DeviceError> {
        let Some((_, ids)) = self.allocator.current().allocation(wish, resource) else { return Ok(()) };
        let of_resource = self.healthy().into_iter().filter(|device| device.resource == resource);
        let healthy: BTreeSet<String> = of_resource.map(|device| device.id).collect();
        if ids.is_subset(&healthy) {
            return Ok(());
        }
        if healthy.is_empty() {
            return Err(DeviceError::Short { resource: resource.to_owned(), wanted: ids.len(), free: 0 });
        }

        let shared = Arc::clone(&self.allocator);
        let [uid, resource] = [wish.uid, resource].map(str::to_owned);
        blocking::run(move || shared.commit(|allocator| allocator.release_failed(&uid, &resource, &healthy))).await?;
        Ok(())
    }

    /// Returns the Allocate response and the device ids. `None` if no plugin manages the resource: an administrator
    /// added it to the Node.
    async fn allocate(
        &self,
        wish: &DeviceRequest<'_>,
        resource: &str,
        wanted: usize,
    ) -> Result<Option<(api::ContainerAllocateResponse, BTreeSet<String>)>, DeviceError> {
        let turn = self.plugins.lock().get(resource).map(|plugin| Arc::clone(&plugin.turn)).unwrap_or_default();
        let turn = turn.lock_owned().await;
        let earlier = self.allocator.current().allocation(wish, resource);
        if earlier.is_some() {
            return Ok(earlier);
        }

        let plugin = self.plugins.lock().get(resource).map(|plugin| {
            let healthy: BTreeSet<String> = plugin.healthy().map(|(id, _)| id.clone()).collect();
            (plugin.current.client.clone(), plugin.current.options, healthy)
        });
        let Some((mut client, options, healthy)) = plugin else {
            return if self.knows(resource) {
                Err(DeviceError::Silent { resource: resource.to_owned() })
            } else {
                Ok(None)
            };
        };
        let free = self.allocator.current().free(wish, resource, &healthy);
        if free.count() < wanted {
            return Err(DeviceError::Short { resource: resource.to_owned(), wanted, free: free.count() });
        }

        let has_preference = options.get_preferred_allocation_available;
        let preferred = if has_preference { prefer(&mut client, &free, wanted).await } else { Vec::new() };
        let ids = free.choose(wanted, &preferred);
        let request = api::ContainerAllocateRequest { devices_ids: ids.iter().cloned().collect() };
        let request = api::AllocateRequest { container_requests: vec![request] };
        let response = call_plugin(resource, client.allocate(request)).await?;
        let response = container_response(resource, response)?;

        let shared = Arc::clone(&self.allocator);
        let [uid, container, resource] = [wish.uid, wish.container, resource].map(str::to_owned);
        blocking::run(move || {
            // The write goes on if the caller is dropped, and the devices look free until it ends.
            let _turn = turn;
            let user =
                DeviceRequest { uid: &uid, container: &container, before: BTreeSet::new(), amounts: BTreeMap::new() };
            shared.commit(|allocator| allocator.record(&user, &resource, ids.clone(), &response))?;
            Ok(Some((response, ids)))
        })
        .await
    }

    /// Releases the devices of a pod whose containers are gone. Blocks while it writes the checkpoint.
    ///
    /// # Errors
    /// Any I/O error; the devices stay allocated then.
    pub fn release(&self, uid: &str) -> io::Result<()> {
        self.allocator.commit(|allocator| allocator.release(uid))
    }
}

/// Calls GetDevicePluginOptions. Like the kubelet, it waits for a plugin that registers before it listens.
async fn plugin_options(client: &mut DevicePluginClient<Channel>) -> Result<api::DevicePluginOptions, String> {
    let mut problem = "it does not respond".to_owned();
    let attempts = async {
        loop {
            match client.get_device_plugin_options(api::Empty {}).await {
                Ok(options) => return Ok(options.into_inner()),
                Err(status) if status.code() == Code::Unavailable => status.message().clone_into(&mut problem),
                Err(status) => return Err(status.message().to_owned()),
            }
            clock::sleep(limits::PLUGIN_SCAN_INTERVAL).await;
        }
    };
    let options = clock::timeout(limits::PLUGIN_REGISTRATION_TIMEOUT, attempts).await;
    options.map_err(|_| problem)?
}

/// Tells a socket from a later one at the same path, which often has the same inode.
async fn bind_time(socket: &Path) -> Option<SystemTime> {
    tokio::fs::metadata(socket).await.ok()?.modified().ok()
}

fn device_list(resource: &str, devices: &[api::Device]) -> DeviceList {
    if devices.len() > limits::DEVICES {
        tracing::warn!(resource, limit = limits::DEVICES, "a plugin has too many devices; the rest are not offered");
    }
    devices.iter().take(limits::DEVICES).map(|device| (device.id.clone(), Reported::of(device))).collect()
}

/// Plugins repeat what their devices share. The first entry counts, as in the kubelet.
fn remove_duplicates(response: &mut api::ContainerAllocateResponse) {
    let mut seen = BTreeSet::new();
    response.mounts.retain(|mount| seen.insert(mount.container_path.clone()));
    seen.clear();
    response.devices.retain(|device| seen.insert(device.container_path.clone()));
    seen.clear();
    response.cdi_devices.retain(|device| seen.insert(device.name.clone()));
}

/// Fails on an empty response, with which the container would start without its devices.
fn container_response(
    resource: &str,
    response: api::AllocateResponse,
) -> Result<api::ContainerAllocateResponse, DeviceError> {
    response.container_responses.into_iter().next().ok_or_else(|| DeviceError::Refused {
        resource: resource.to_owned(),
        message: "its Allocate response has no container".to_owned(),
    })
}

async fn call_plugin<T>(
    resource: &str,
    call: impl Future<Output = Result<Response<T>, Status>> + Send,
) -> Result<T, DeviceError> {
    match clock::timeout(limits::DEVICE_CALL, call).await {
        Ok(Ok(call)) => Ok(call.into_inner()),
        Ok(Err(status)) => {
            Err(DeviceError::Refused { resource: resource.to_owned(), message: status.message().to_owned() })
        }
        Err(_) => Err(DeviceError::Silent { resource: resource.to_owned() }),
    }
}

/// Calls GetPreferredAllocation. The result is only advice, so errors are ignored.
async fn prefer(client: &mut DevicePluginClient<Channel>, free: &allocator::Free, wanted: usize) -> Vec<String> {
    let request = api::ContainerPreferredAllocationRequest {
        available_device_i_ds: free.all().cloned().collect(),
        must_include_device_i_ds: free.first(wanted).cloned().collect(),
        allocation_size: i32::try_from(wanted).unwrap_or(i32::MAX),
    };
    let request = api::PreferredAllocationRequest { container_requests: vec![request] };
    let response = clock::timeout(limits::DEVICE_CALL, client.get_preferred_allocation(request)).await;
    let response = response.ok().and_then(Result::ok).map(Response::into_inner).unwrap_or_default();
    response.container_responses.into_iter().next().map(|one| one.device_i_ds).unwrap_or_default()
}

/// The Registration service that plugins call.
struct RegistrationService(Arc<Devices>);

#[tonic::async_trait]
impl Registration for RegistrationService {
    async fn register(&self, request: Request<api::RegisterRequest>) -> Result<Response<api::Empty>, Status> {
        let request = request.into_inner();
        if request.version != VERSION {
            return Err(Status::invalid_argument(format!("version {} is not {VERSION}", request.version)));
        }
        if request.endpoint.is_empty() || request.endpoint.contains('/') {
            return Err(Status::invalid_argument(format!("{:?} is not a valid socket name", request.endpoint)));
        }
        let socket = self.0.directory.join(&request.endpoint);
        let met = self.0.add_plugin(&request.resource_name, &socket).await;
        tracing::info!(resource = request.resource_name, refused = met.as_ref().err(), "a device plugin registers");
        met.map(|()| Response::new(api::Empty {})).map_err(Status::invalid_argument)
    }
}

/// Serves `kubelet.sock` until the agent stops. Running plugins notice that their sockets are gone, and register again.
pub async fn serve(devices: Arc<Devices>) {
    let connections = server::connections(&devices.directory).await;
    let server = tonic::transport::Server::builder().add_service(RegistrationServer::new(RegistrationService(devices)));
    if let Err(error) = server.serve_with_incoming(connections).await {
        tracing::warn!(error = %Chain(&error), "device plugins cannot register any more");
    }
}

/// Handles device plugins that register through `plugins_registry`, as CSI drivers do.
pub struct Registered(pub Arc<Devices>);

#[async_trait]
impl PluginHandler for Registered {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn take(&self, plugin: &PluginInfo) -> Result<(), String> {
        if !plugin.versions.iter().any(|version| version == VERSION) {
            return Err(format!("it speaks {:?}, not {VERSION}", plugin.versions));
        }
        self.0.add_plugin(&plugin.name, &plugin.socket).await
    }

    async fn forget(&self, _: &str) {} // its ListAndWatch stream ends by itself
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_allocate_response_is_an_error() {
        assert!(container_response("a/b", api::AllocateResponse::default()).is_err());
    }

    #[test]
    fn repeated_mount_is_made_once() {
        let mount = |path: &str| api::Mount { container_path: path.to_owned(), ..Default::default() };
        let mut response =
            api::ContainerAllocateResponse { mounts: ["/a", "/b", "/a"].map(mount).into(), ..Default::default() };
        remove_duplicates(&mut response);
        assert_eq!(response.mounts, ["/a", "/b"].map(mount));
    }

    #[tokio::test(start_paused = true)]
    async fn replaced_socket_is_not_followed() {
        let data = tempfile::tempdir().expect("directory");
        let socket = data.path().join("plugin.sock");
        // Refuses connections, like the socket of a dead plugin.
        let file = std::fs::File::create(&socket).expect("created");
        let client = DevicePluginClient::new(channel(&socket));
        let endpoint = Endpoint { socket, client, options: api::DevicePluginOptions::default() };
        let mut plugin = Plugin::new(endpoint.clone());
        let term = plugin.register(endpoint.clone());
        let devices = Devices::new(data.path(), Group::new("agent"));
        devices.plugins.lock().insert("a/b".to_owned(), plugin);

        let mut following = Box::pin(devices.follow("a/b".to_owned(), endpoint, term));
        assert!(clock::timeout(limits::DEVICE_CALL, &mut following).await.is_err(), "it reconnects");
        file.set_modified(SystemTime::UNIX_EPOCH).expect("changed");
        assert!(clock::timeout(4 * limits::DEVICE_CALL, following).await.is_ok());
    }

    #[tokio::test]
    async fn allocation_from_before_a_reboot_waits_for_its_plugin() {
        let data = tempfile::tempdir().expect("directory");
        let amounts = BTreeMap::from([("a/b".to_owned(), 1)]);
        let request = DeviceRequest { uid: "u", container: "c", before: BTreeSet::new(), amounts };
        let ids = BTreeSet::from(["0".to_owned()]);
        let mut earlier = DeviceAllocator::open(&data.path().join(DIRECTORY));
        earlier.record(&request, "a/b", ids.clone(), &api::ContainerAllocateResponse::default()).expect("written");

        let devices = Devices::new(data.path(), Group::new("agent"));
        assert!(matches!(devices.reserve(&request).await, Err(DeviceError::Short { .. })));
        assert!(devices.give(&request).await.is_ok(), "a container restarts in its sandbox without the plugin");
        assert!(devices.pods().contains("u"));

        earlier.release_failed("u", "a/b", &ids).expect("unchanged");
        assert!(earlier.pods().contains("u"));
        earlier.release_failed("u", "a/b", &BTreeSet::from(["1".to_owned()])).expect("written");
        assert!(earlier.pods().is_empty());
    }
}
