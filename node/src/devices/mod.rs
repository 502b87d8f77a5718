//! Devices that plugins look after: graphics cards, network functions and the like. The node tells how many there are, and containers get theirs.
//!
//! Flow: a plugin registers ([`serve`]) → its list of devices is followed → the node's status counts them → a container that asks for some gets them
//! ([`shelf`] chooses and remembers) with what the plugin says it needs for them.
//! Always holds: a device has one user at a time, also over a restart of the agent: who has it is on disk before the container is made.

pub mod shelf;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_proto::device_plugins as api;
use pintle_proto::device_plugins::device_plugin_client::DevicePluginClient;
use pintle_proto::device_plugins::registration_server::{Registration, RegistrationServer};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use self::shelf::{Shelf, Wish};
use crate::limits;
use crate::plugins::registry::{Announced, Host};
use crate::plugins::{Places, channel};

const DIRECTORY: &str = "device-plugins";
const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";

/// How many devices of each resource there are, and how many of these are in order.
pub type Counts = BTreeMap<String, (usize, usize)>;

struct Plugin {
    client: DevicePluginClient<Channel>,
    options: api::DevicePluginOptions,
    /// Whether each is in order.
    devices: BTreeMap<String, bool>,
    /// Differs for each registration: what an earlier one still says does not count.
    term: u64,
    /// One container at a time chooses among its devices.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The devices of one node.
pub struct Devices {
    places: Places,
    directory: PathBuf,
    plugins: Mutex<BTreeMap<String, Plugin>>,
    shelf: Mutex<Shelf>,
    counts: watch::Sender<Counts>,
    group: Group,
}

/// Why a container does not get its devices.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("requested number of devices unavailable for {resource}. Requested: {wanted}, Available: {free}")]
    Short { resource: String, wanted: usize, free: usize },
    #[error("the plugin for {resource} does not answer")]
    Silent { resource: String },
    #[error("the plugin for {resource}: {message}")]
    Refused { resource: String, message: String },
    #[error("write down who has which device")]
    Disk(#[from] io::Error),
}

impl Devices {
    pub fn new(data_dir: &Path, group: Group) -> Arc<Self> {
        let directory = data_dir.join(DIRECTORY);
        let shelf = Mutex::new(Shelf::open(&directory));
        let (plugins, counts) = (Mutex::default(), watch::Sender::default());
        Arc::new(Self { places: Places::new(data_dir), directory, plugins, shelf, counts, group })
    }

    pub fn counts(&self) -> watch::Receiver<Counts> {
        self.counts.subscribe()
    }

    /// Whether a plugin has ever served `resource` here.
    pub fn knows(&self, resource: &str) -> bool {
        self.shelf.lock().knows(resource)
    }

    fn count(&self) {
        let plugins = self.plugins.lock();
        let all = plugins.iter().map(|(resource, plugin)| {
            let healthy = plugin.devices.values().filter(|healthy| **healthy).count();
            (resource.clone(), (plugin.devices.len(), healthy))
        });
        let all = all.collect();
        self.counts.send_if_modified(|counts| std::mem::replace(counts, all) != *counts);
    }

    /// Takes a plugin that serves `resource` at `socket`, and follows its devices.
    async fn meet(self: &Arc<Self>, resource: &str, socket: &Path) -> Result<(), String> {
        if !resource.contains('/') || resource.len() > 253 {
            return Err(format!("{resource:?} is no name of an extended resource"));
        }
        let mut client = DevicePluginClient::new(channel(socket));
        let options = clock::timeout(limits::PLUGIN_GREETING, client.get_device_plugin_options(api::Empty {})).await;
        let options = options.map_err(|_| "it does not answer".to_owned())?;
        let options = options.map_err(|status| status.message().to_owned())?.into_inner();
        self.shelf.lock().know(resource).map_err(|error| error.to_string())?;
        let term = {
            let mut plugins = self.plugins.lock();
            let before = plugins.remove(resource);
            let term = before.as_ref().map_or(0, |before| before.term + 1);
            let (devices, turn) = before.map(|before| (before.devices, before.turn)).unwrap_or_default();
            plugins.insert(resource.to_owned(), Plugin { client: client.clone(), options, devices, term, turn });
            term
        };
        let (devices, resource) = (Arc::clone(self), resource.to_owned());
        self.group.spawn_until_stopped("devices", async move { devices.follow(resource, client, term).await });
        Ok(())
    }

    /// Follows the list of a plugin's devices, until it registers anew. A connection that breaks is made again.
    async fn follow(&self, resource: String, mut client: DevicePluginClient<Channel>, term: u64) {
        let mut backoff = Backoff::new(limits::PLUGINS_LOOK, limits::DEVICE_CALL);
        loop {
            let ended = match client.list_and_watch(api::Empty {}).await {
                Ok(stream) => {
                    let mut stream = stream.into_inner();
                    loop {
                        match stream.message().await {
                            Ok(Some(list)) => {
                                backoff.reset();
                                let devices = list.devices.into_iter().take(limits::DEVICES);
                                let devices = devices.map(|device| (device.id, device.health == "Healthy")).collect();
                                if !self.set(&resource, term, |known| *known = devices) {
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
            // They are there, and nobody can be given one.
            let mut is_news = false;
            let is_current = self.set(&resource, term, |known| {
                is_news = known.values().any(|healthy| *healthy);
                known.values_mut().for_each(|healthy| *healthy = false);
            });
            if !is_current {
                return;
            }
            if is_news {
                tracing::warn!(resource, error = ended, "a device plugin is gone, will look for it");
            }
            clock::sleep(backoff.next_delay()).await;
        }
    }

    /// False if the plugin has registered anew since.
    fn set(&self, resource: &str, term: u64, change: impl FnOnce(&mut BTreeMap<String, bool>)) -> bool {
        {
            let mut plugins = self.plugins.lock();
            let Some(plugin) = plugins.get_mut(resource).filter(|plugin| plugin.term == term) else { return false };
            change(&mut plugin.devices);
        }
        self.count();
        true
    }

    /// Gives a container the devices that it asks for, or the same as before; says what it needs to use them.
    ///
    /// # Errors
    /// [`DeviceError`]; it may be tried again.
    pub async fn give(&self, wish: &Wish<'_>) -> Result<api::ContainerAllocateResponse, DeviceError> {
        let mut needed = api::ContainerAllocateResponse::default();
        for (resource, wanted) in &wish.amounts {
            let turn = self.plugins.lock().get(resource).map(|plugin| Arc::clone(&plugin.turn)).unwrap_or_default();
            let _turn = turn.lock().await;
            let plugin = self.plugins.lock().get(resource).map(|plugin| {
                let healthy: BTreeSet<String> =
                    plugin.devices.iter().filter(|(_, healthy)| **healthy).map(|(id, _)| id.clone()).collect();
                (plugin.client.clone(), plugin.options, healthy)
            });
            let before = self.shelf.lock().answer(wish, resource);
            let (answer, before_start) = match (before, plugin) {
                (Some((answer, ids)), plugin) => (answer, plugin.map(|(client, options, _)| (client, options, ids))),
                (None, None) if self.shelf.lock().knows(resource) => {
                    return Err(DeviceError::Silent { resource: resource.clone() });
                }
                // No plugin looks after it: an administrator counts it by hand.
                (None, None) => continue,
                (None, Some((mut client, options, healthy))) => {
                    let free = self.shelf.lock().free(wish, resource, &healthy);
                    if free.count() < *wanted {
                        let (resource, wanted, free) = (resource.clone(), *wanted, free.count());
                        return Err(DeviceError::Short { resource, wanted, free });
                    }
                    let preferred = match options.get_preferred_allocation_available {
                        true => prefer(&mut client, &free, *wanted).await,
                        false => Vec::new(),
                    };
                    let ids = free.choose(*wanted, &preferred);
                    let request = api::ContainerAllocateRequest { devices_ids: ids.iter().cloned().collect() };
                    let request = api::AllocateRequest { container_requests: vec![request] };
                    let answer = answered(resource, client.allocate(request)).await?;
                    let answer = answer.container_responses.into_iter().next().unwrap_or_default();
                    self.shelf.lock().keep(wish, resource, ids.clone(), &answer)?;
                    (answer, Some((client, options, ids)))
                }
            };
            if let Some((mut client, _, ids)) = before_start.filter(|(_, options, _)| options.pre_start_required) {
                let request = api::PreStartContainerRequest { devices_ids: ids.into_iter().collect() };
                answered(resource, client.pre_start_container(request)).await?;
            }
            needed.envs.extend(answer.envs);
            needed.annotations.extend(answer.annotations);
            needed.mounts.extend(answer.mounts);
            needed.devices.extend(answer.devices);
            needed.cdi_devices.extend(answer.cdi_devices);
        }
        for path in needed.mounts.iter_mut().map(|mount| &mut mount.host_path) {
            *path = self.places.here(Path::new(path)).to_string_lossy().into_owned();
        }
        Ok(needed)
    }

    /// Takes the devices of a pod back, whose containers are gone.
    ///
    /// # Errors
    /// That of the disk; they stay the pod's.
    pub fn release(&self, uid: &str) -> io::Result<()> {
        self.shelf.lock().release(uid)
    }
}

async fn answered<T>(
    resource: &str,
    answer: impl Future<Output = Result<Response<T>, Status>> + Send,
) -> Result<T, DeviceError> {
    match clock::timeout(limits::DEVICE_CALL, answer).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => {
            Err(DeviceError::Refused { resource: resource.to_owned(), message: status.message().to_owned() })
        }
        Err(_) => Err(DeviceError::Silent { resource: resource.to_owned() }),
    }
}

/// The devices that the plugin would choose. It is only asked for advice.
async fn prefer(client: &mut DevicePluginClient<Channel>, free: &shelf::Free, wanted: usize) -> Vec<String> {
    let request = api::ContainerPreferredAllocationRequest {
        available_device_i_ds: free.all().cloned().collect(),
        must_include_device_i_ds: free.first(wanted).cloned().collect(),
        allocation_size: i32::try_from(wanted).unwrap_or(i32::MAX),
    };
    let request = api::PreferredAllocationRequest { container_requests: vec![request] };
    let answer = clock::timeout(limits::DEVICE_CALL, client.get_preferred_allocation(request)).await;
    let answer = answer.ok().and_then(Result::ok).map(Response::into_inner).unwrap_or_default();
    answer.container_responses.into_iter().next().map(|one| one.device_i_ds).unwrap_or_default()
}

/// Where plugins register.
struct Door(Arc<Devices>);

#[tonic::async_trait]
impl Registration for Door {
    async fn register(&self, request: Request<api::RegisterRequest>) -> Result<Response<api::Empty>, Status> {
        let request = request.into_inner();
        if request.version != VERSION {
            return Err(Status::invalid_argument(format!("version {} is not {VERSION}", request.version)));
        }
        if request.endpoint.is_empty() || request.endpoint.contains('/') {
            return Err(Status::invalid_argument(format!("{:?} is no name of a socket here", request.endpoint)));
        }
        let socket = self.0.directory.join(&request.endpoint);
        let met = self.0.meet(&request.resource_name, &socket).await;
        tracing::info!(resource = request.resource_name, refused = met.as_ref().err(), "a device plugin registers");
        met.map(|()| Response::new(api::Empty {})).map_err(Status::invalid_argument)
    }
}

/// Lets plugins register, until the agent stops. Those that run see that the socket is a new one, and register again.
pub async fn serve(devices: Arc<Devices>) {
    let listener = match listen(&devices.directory) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::warn!(%error, directory = %devices.directory.display(), "device plugins cannot register");
        }
    };
    let server = tonic::transport::Server::builder().add_service(RegistrationServer::new(Door(devices)));
    if let Err(error) = server.serve_with_incoming(UnixListenerStream::new(listener)).await {
        tracing::warn!(error = %Chain(&error), "device plugins cannot register any more");
    }
}

fn listen(directory: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(directory)?;
    match fs::remove_file(directory.join(SOCKET)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => (),
    }
    // An address has room for a hundred bytes, and paths may be longer.
    let opened = fs::File::open(directory)?;
    UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd()))
}

/// Plugins that put their own socket among those of storage drivers.
pub struct Registered(pub Arc<Devices>);

#[async_trait]
impl Host for Registered {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn take(&self, plugin: &Announced) -> Result<(), String> {
        if !plugin.versions.iter().any(|version| version == VERSION) {
            return Err(format!("it speaks {:?}, not {VERSION}", plugin.versions));
        }
        self.0.meet(&plugin.name, &plugin.socket).await
    }

    async fn forget(&self, _: &str) {} // the list of its devices ends by itself
}
