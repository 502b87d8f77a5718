//! The plugin watcher: discovers the sockets that plugins put into `plugins_registry`, and runs the registration
//! handshake.
//!
//! Invariants: a plugin is notified of the result, and a failed registration is retried; a plugin whose socket is gone
//! is deregistered.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_proto::pluginregistration as api;
use pintle_proto::pluginregistration::registration_client::RegistrationClient;
use tokio_util::task::AbortOnDropHandle;

use super::{KubeletPaths, channel};
use crate::{blocking, limits};

#[doc(hidden)]
pub use crate::compat::registry::*;

const DIRECTORY: &str = "plugins_registry";

/// A plugin's GetInfo response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginInfo {
    pub name: String,
    /// The socket of the plugin's own service.
    pub socket: PathBuf,
    pub versions: Vec<String>,
}

/// Handles the plugins of one type.
#[async_trait]
pub trait PluginHandler: Send + Sync {
    /// The plugin type: `CSIPlugin`, `DevicePlugin` or `DRAPlugin`.
    fn kind(&self) -> &'static str;

    /// Registers a new or restarted plugin, or returns why it is rejected.
    async fn take(&self, plugin: &PluginInfo) -> Result<(), String>;

    /// Runs background work for a registered plugin. Dropped when its socket is gone.
    async fn serve(&self, _name: &str) {}

    /// Deregisters a plugin whose socket is gone.
    async fn forget(&self, name: &str);
}

/// Identifies a socket file, so that one recreated at the same path is noticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SocketId {
    inode: u64,
    made: (i64, i64),
}

struct Known {
    /// `None` if the plugin must register again.
    mark: Option<SocketId>,
    /// The index of its handler and its name, once it is registered.
    taken: Arc<Mutex<Option<(usize, String)>>>,
    /// One task per plugin, so that one that hangs blocks no other.
    _registration: AbortOnDropHandle<()>,
}

/// Watches the registration directory until the agent stops.
pub async fn run(paths: KubeletPaths, hosts: Vec<Arc<dyn PluginHandler>>) {
    let root = paths.root().to_owned();
    let directory = root.join(DIRECTORY);
    // Plugin manifests expect all of these directories to exist.
    for directory in [&directory, &root.join("plugins"), &root.join("pods")] {
        if let Err(error) = tokio::fs::create_dir_all(directory).await {
            tracing::warn!(%error, directory = %directory.display(), "cannot create a plugin directory; plugins cannot register");
        }
    }
    let hosts: Arc<[Arc<dyn PluginHandler>]> = hosts.into();
    let mut ticker = clock::ticker(limits::PLUGIN_SCAN_INTERVAL);
    let mut known: BTreeMap<PathBuf, Known> = BTreeMap::new();
    loop {
        ticker.tick().await;
        let scanned = directory.clone();
        let sockets = blocking::run(move || sockets(&scanned)).await;
        let gone = known.extract_if(.., |socket, _| !sockets.contains_key(socket));
        let gone: Vec<(usize, String)> = gone.filter_map(|(_, plugin)| plugin.taken.lock().take()).collect();
        for plugin in gone {
            // During a rolling update a plugin has two sockets. Its handler may be using the one that has gone.
            let survivor = known.values_mut().find(|other| other.taken.lock().as_ref() == Some(&plugin));
            if let Some(survivor) = survivor {
                survivor.mark = None;
            } else {
                let (host, name) = plugin;
                tracing::info!(plugin = name, "plugin deregistered");
                hosts[host].forget(&name).await;
            }
        }
        for (socket, mark) in sockets {
            if known.get(&socket).is_none_or(|known| known.mark != Some(mark)) {
                // Kept, so that the plugin is deregistered even if its socket goes before it has registered again.
                let taken = known.get(&socket).map(|known| Arc::clone(&known.taken)).unwrap_or_default();
                let registration =
                    register_with_retry(paths.clone(), Arc::clone(&hosts), socket.clone(), Arc::clone(&taken));
                let _registration = AbortOnDropHandle::new(tokio::spawn(registration));
                known.insert(socket, Known { mark: Some(mark), taken, _registration });
            }
        }
    }
}

async fn register_with_retry(
    paths: KubeletPaths,
    hosts: Arc<[Arc<dyn PluginHandler>]>,
    socket: PathBuf,
    taken: Arc<Mutex<Option<(usize, String)>>>,
) {
    let mut backoff = Backoff::new(limits::PLUGIN_SCAN_INTERVAL, Duration::from_secs(60));
    let mut logged = String::new();
    loop {
        match register(&paths, &hosts, &socket).await {
            Ok((host, name)) => {
                tracing::info!(plugin = name, "plugin registered");
                *taken.lock() = Some((host, name.clone()));
                return hosts[host].serve(&name).await;
            }
            Err(error) => {
                if error != logged {
                    tracing::warn!(error, socket = %socket.display(), "plugin registration failed, will retry");
                    logged = error;
                }
                clock::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Lists the sockets in the directory and its subdirectories.
fn sockets(directory: &Path) -> BTreeMap<PathBuf, SocketId> {
    let mut found = BTreeMap::new();
    let mut open = vec![(directory.to_owned(), 0)];
    while let Some((directory, depth)) = open.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let (path, Ok(meta)) = (entry.path(), entry.metadata()) else { continue };
            if entry.file_name().to_string_lossy().starts_with('.') || found.len() >= limits::PLUGINS {
                continue;
            }
            if meta.is_dir() && depth < 2 {
                open.push((path, depth + 1));
            } else if meta.file_type().is_socket() {
                found.insert(path, SocketId { inode: meta.ino(), made: (meta.ctime(), meta.ctime_nsec()) });
            }
        }
    }
    found
}

/// Calls GetInfo, passes the plugin to its handler, and notifies it of the result.
async fn register(
    paths: &KubeletPaths,
    hosts: &[Arc<dyn PluginHandler>],
    socket: &Path,
) -> Result<(usize, String), String> {
    let mut client = RegistrationClient::new(channel(socket));
    let result = clock::timeout(limits::PLUGIN_REGISTRATION_TIMEOUT, client.get_info(api::InfoRequest {})).await;
    let info = result.map_err(|_| "it does not respond".to_owned())?.map_err(|status| status.message().to_owned())?;
    let info = info.into_inner();
    let host = hosts.iter().position(|host| host.kind() == info.r#type);
    let taken = match host {
        Some(host) => {
            let endpoint =
                if info.endpoint.is_empty() { socket.to_owned() } else { paths.here(Path::new(&info.endpoint)) };
            let plugin = PluginInfo { name: info.name.clone(), socket: endpoint, versions: info.supported_versions };
            hosts[host].take(&plugin).await.map(|()| (host, info.name))
        }
        None => Err(format!("plugins of type {:?} are not supported", info.r#type)),
    };
    let status = api::RegistrationStatus {
        plugin_registered: taken.is_ok(),
        error: taken.as_ref().err().cloned().unwrap_or_default(),
    };
    // A rejected plugin may exit at once, so errors are ignored.
    let _ = clock::timeout(limits::PLUGIN_REGISTRATION_TIMEOUT, client.notify_registration_status(status)).await;
    taken
}

#[cfg(test)]
mod tests {
    use pintle_proto::pluginregistration::registration_server::{Registration, RegistrationServer};
    use tokio::net::UnixListener;
    use tokio::sync::watch;
    use tokio_stream::wrappers::UnixListenerStream;
    use tonic::{Request, Response, Status};

    use super::*;

    struct Driver;

    #[async_trait]
    impl Registration for Driver {
        async fn get_info(&self, _: Request<api::InfoRequest>) -> Result<Response<api::PluginInfo>, Status> {
            let (r#type, name) = ("DRAPlugin".to_owned(), "gpu".to_owned());
            Ok(Response::new(api::PluginInfo { r#type, name, ..Default::default() }))
        }

        async fn notify_registration_status(
            &self,
            _: Request<api::RegistrationStatus>,
        ) -> Result<Response<api::RegistrationStatusResponse>, Status> {
            Ok(Response::new(api::RegistrationStatusResponse {}))
        }
    }

    /// Publishes the socket that it would call.
    struct Handler(watch::Sender<Option<PathBuf>>);

    #[async_trait]
    impl PluginHandler for Handler {
        fn kind(&self) -> &'static str {
            "DRAPlugin"
        }

        async fn take(&self, plugin: &PluginInfo) -> Result<(), String> {
            self.0.send_replace(Some(plugin.socket.clone()));
            Ok(())
        }

        async fn forget(&self, _: &str) {
            self.0.send_replace(None);
        }
    }

    #[tokio::test]
    async fn after_a_failed_rolling_update_the_old_socket_is_used_again() {
        let directory = tempfile::tempdir().expect("directory");
        let paths = KubeletPaths::new(directory.path());
        let [old, new] = ["old.sock", "new.sock"].map(|name| paths.root().join(DIRECTORY).join(name));
        fs::create_dir_all(paths.root().join(DIRECTORY)).expect("created");
        let (sender, mut used) = watch::channel(None);
        let _watcher = AbortOnDropHandle::new(tokio::spawn(run(paths, vec![Arc::new(Handler(sender))])));
        let serve = |socket: &Path| {
            let incoming = UnixListenerStream::new(UnixListener::bind(socket).expect("bound"));
            let server = tonic::transport::Server::builder().add_service(RegistrationServer::new(Driver));
            AbortOnDropHandle::new(tokio::spawn(server.serve_with_incoming(incoming)))
        };
        let mut expect = async |socket: Option<&PathBuf>| {
            let reached = clock::timeout(Duration::from_secs(60), used.wait_for(|used| used.as_ref() == socket)).await;
            assert!(matches!(reached, Ok(Ok(_))), "the handler does not use {socket:?}");
        };

        let _old = serve(&old);
        expect(Some(&old)).await;
        let _new = serve(&new);
        expect(Some(&new)).await;
        fs::remove_file(&new).expect("removed");
        expect(Some(&old)).await;
        fs::remove_file(&old).expect("removed");
        expect(None).await;
    }
}
