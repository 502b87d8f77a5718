//! Kubelet plugins: CSI drivers ([`crate::csi`]), device plugins ([`crate::devices`]) and DRA drivers. They are written
//! for the kubelet, and find the same directory layout here.
//!
//! [`KubeletPaths`] maps the paths; [`registry`] discovers the plugins.

mod authority;
pub mod registry;
pub(crate) mod server;
#[doc(hidden)]
pub mod var_log;

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

#[doc(hidden)]
pub use crate::compat::plugins::*;

/// The kubelet's root directory, which plugins mount from the host and put their sockets in.
const KUBELET: &str = "/var/lib/kubelet";

/// Maps the kubelet's root directory, as plugins know it, to the agent's data directory. Their manifests then work
/// unchanged, even if several agents share a machine or a kubelet ran there before.
#[derive(Clone, Debug)]
pub struct KubeletPaths {
    data_dir: PathBuf,
    /// Stands in for `/var/log`.
    var_log: Option<PathBuf>,
}

impl KubeletPaths {
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), var_log: None }
    }

    /// Internal. Also maps `/var/log`, if `log_dir` gives this node one of its own.
    #[doc(hidden)]
    pub fn with_log_dir(self, log_dir: &Path) -> Self {
        Self { var_log: var_log::root(log_dir).map(Path::to_owned), ..self }
    }

    /// Returns the directory that stands in for the kubelet's.
    pub fn root(&self) -> &Path {
        &self.data_dir
    }

    /// Translates a path from a pod or plugin to the path on this host.
    pub fn here(&self, known: &Path) -> PathBuf {
        match &self.var_log {
            Some(root) if known.starts_with(var_log::VAR_LOG) => moved(known, Path::new(var_log::VAR_LOG), root),
            _ => moved(known, Path::new(KUBELET), &self.data_dir),
        }
    }

    /// Translates a path below the data directory to the one that plugins use.
    pub fn known(&self, here: &Path) -> String {
        moved(here, &self.data_dir, Path::new(KUBELET)).to_string_lossy().into_owned()
    }
}

/// Replaces the prefix `from` of `path` with `to`.
fn moved(path: &Path, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        // Joining an empty path would append a slash.
        Ok(rest) if rest.as_os_str().is_empty() => to.to_owned(),
        Ok(rest) => to.join(rest),
        Err(_) => path.to_owned(),
    }
}

/// Returns a gRPC channel to a Unix socket. It connects on the first call, and reconnects automatically.
pub fn channel(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_: http::Uri| {
        let socket = socket.clone();
        async move { connect(&socket).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}

/// Connects through the directory's file descriptor, because a socket address is limited to about 100 bytes.
async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let (Some(directory), Some(name)) = (socket.parent(), socket.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a socket path"));
    };
    let directory = tokio::fs::File::open(directory).await?;
    UnixStream::connect(format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), name.to_string_lossy())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelets_directory_is_the_agents() {
        let paths = KubeletPaths::new(Path::new("/data/w1"));
        for (known, here) in [
            ("/var/lib/kubelet", "/data/w1"),
            ("/var/lib/kubelet/plugins/d/csi.sock", "/data/w1/plugins/d/csi.sock"),
            ("/var/lib/kubelet-other", "/var/lib/kubelet-other"),
            ("/dev", "/dev"),
        ] {
            assert_eq!(paths.here(Path::new(known)), Path::new(here));
            assert_eq!(paths.known(Path::new(here)), known);
        }
    }

    #[tokio::test]
    async fn a_socket_is_reached_however_long_its_path_is() {
        let data = tempfile::tempdir().expect("directory");
        let directory = data.path().join("a".repeat(120));
        std::fs::create_dir(&directory).expect("made");
        let opened = std::fs::File::open(&directory).expect("opened");
        let _listener =
            tokio::net::UnixListener::bind(format!("/proc/self/fd/{}/s", opened.as_raw_fd())).expect("bound");
        connect(&directory.join("s")).await.expect("reached");
    }
}
