//! Listens on the Unix sockets at which a kubelet serves gRPC.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use futures::stream::{self, Stream, StreamExt};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use tokio::io::DuplexStream;
use tokio::net::{UnixListener, UnixStream};

use super::authority;
use crate::{blocking, limits};

const SOCKET: &str = "kubelet.sock";

/// Replaces all sockets in `directory` with `kubelet.sock`, and returns its connections. Retries until that succeeds,
/// because a full disk may be emptied.
pub(crate) async fn connections(directory: &Path) -> impl Stream<Item = io::Result<DuplexStream>> + Send + use<> {
    let mut backoff = Backoff::new(limits::PLUGIN_SCAN_INTERVAL, limits::BACKOFF_MAX);
    loop {
        let path = directory.to_owned();
        match blocking::run(move || bind_socket(&path)).await {
            Ok(listener) => return stream::unfold(listener, next_connection).boxed(),
            Err(error) => tracing::warn!(%error, directory = %directory.display(), "no kubelet.sock, will retry"),
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

fn bind_socket(directory: &Path) -> io::Result<UnixListener> {
    fs::create_dir_all(directory)?;
    // As the kubelet does: device plugins watch either its socket or their own.
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_socket() || entry.file_name() == SOCKET {
            match fs::remove_file(entry.path()) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => (),
            }
        }
    }
    // A socket address is limited to about 100 bytes, and the path may be longer.
    let opened = fs::File::open(directory)?;
    UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd()))
}

async fn next_connection(listener: UnixListener) -> Option<(io::Result<DuplexStream>, UnixListener)> {
    let client = loop {
        match listener.accept().await {
            Ok((client, _)) => break client,
            Err(error) => tracing::warn!(%error, "cannot accept a connection to kubelet.sock, will retry"),
        }
        clock::sleep(limits::PLUGIN_SCAN_INTERVAL).await;
    };
    let (near, far) = tokio::io::duplex(authority::MAX_FRAME_BYTES);
    tokio::spawn(relay(client, near));
    Some((Ok(far), listener))
}

/// Ends when either side closes.
async fn relay(client: UnixStream, server: DuplexStream) {
    let (from_client, mut to_client) = client.into_split();
    let (mut from_server, to_server) = tokio::io::split(server);
    let error = tokio::select! {
        ended = authority::forward(from_client, to_server) => ended.err(),
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.err(),
    };
    tracing::debug!(?error, "connection to kubelet.sock closed");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_starting_agent_removes_the_sockets_of_plugins_and_keeps_other_files() {
        let directory = tempfile::tempdir().expect("directory");
        let _plugin = UnixListener::bind(directory.path().join("gpu.sock")).expect("bound");
        fs::write(directory.path().join("checkpoint"), "{}").expect("written");
        let _agent = connections(directory.path()).await;
        let exists = |name| directory.path().join(name).exists();
        assert_eq!(["gpu.sock", "checkpoint", SOCKET].map(exists), [false, true, true]);
    }
}
