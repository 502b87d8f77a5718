//! Connects to ports of pods and of this node, for port-forward and proxy requests.
//!
//! A short-lived thread enters the pod's network namespace and connects; the socket then works from any thread.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream as StdStream};
use std::path::PathBuf;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use pintle_base::clock;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;

/// The connect timeout. A listener on the pod's loopback accepts at once or not at all.
const CONNECT: Duration = Duration::from_secs(5);

/// Connects to `port` on the loopback of the namespace at `path`, or of the agent's own for hostNetwork pods.
///
/// # Errors
/// Any error from entering the namespace or connecting.
pub async fn connect(path: Option<PathBuf>, port: u16) -> io::Result<TcpStream> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("port-forward".to_owned()).spawn(move || {
        // The caller may have gone away.
        let _ = sender.send(connect_inside(path, port));
    })?;
    let stream = receiver.await.map_err(|_| io::Error::other("connecting thread ended"))??;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

fn connect_inside(path: Option<PathBuf>, port: u16) -> io::Result<StdStream> {
    if let Some(path) = path {
        setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
    }
    let v4 = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    StdStream::connect_timeout(&v4, CONNECT).or_else(|error| {
        StdStream::connect_timeout(&SocketAddr::from((Ipv6Addr::LOCALHOST, port)), CONNECT).map_err(|_| error)
    })
}

/// Connects to `address` from the node's network. With `own`, it must be an address of this node.
///
/// # Errors
/// Any connection error.
pub async fn connect_to(address: SocketAddr, own: bool) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if own {
        // Binding succeeds only for local addresses. The host's loopback must not be exposed.
        if address.ip().is_loopback() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        socket.bind((address.ip(), 0).into())?;
    }
    let connected = clock::timeout(CONNECT, socket.connect(address)).await;
    connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Formats a connection error as Go does, because users know that wording from the kubelet.
pub fn why(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    format!("connect: {}", text.to_lowercase())
}

/// Parses `text` as an IP address and adds `port`.
pub fn address(text: &str, port: u16) -> Option<SocketAddr> {
    text.parse::<IpAddr>().ok().map(|ip| (ip, port).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_and_foreign_addresses_are_not_the_nodes_own() {
        for text in ["127.0.0.1", "::1", "192.0.2.1"] {
            let error = connect_to(address(text, 9).expect("address"), true).await.expect_err("refused");
            assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable, "{text}");
        }
    }

    #[test]
    fn failures_read_like_go() {
        assert_eq!(why(&io::Error::from_raw_os_error(111)), "connect: connection refused");
    }
}
