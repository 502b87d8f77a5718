//! TLS of the peer transport, and the names in certificates.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use parking_lot::Mutex;
use pintle_base::current::Current;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use crate::limits;
use crate::machine::Peer;
use crate::metrics::Traffic;
use crate::options::{Peering, Tls};

/// Prefix of a server's name in the common name of its certificate.
pub const CERTIFICATE_NAME_PREFIX: &str = "system:pintle:server:";

/// A connection could not be made: nothing was sent on it.
#[derive(Debug, thiserror::Error)]
#[error("connect to {addr}: {reason}")]
pub(crate) struct ConnectError {
    pub addr: String,
    pub reason: String,
    /// Nothing listens there: every address has refused the connection.
    pub refused: bool,
}

/// TLS settings for calls to other members.
#[derive(Clone)]
pub(crate) struct ClientTls {
    tls: Option<Current<rustls::ClientConfig>>,
    named: bool,
    /// Configured addresses by member name. They are dialled beside the recorded ones, so that members find each other
    /// after all have moved. An entry is dropped once its member is reached at a recorded address.
    configured: Arc<Mutex<BTreeMap<String, String>>>,
}

impl ClientTls {
    pub fn new(peering: &Peering, peers: &[Peer]) -> Self {
        let (tls, named) = match peering {
            Peering::Named(tls) => (Some(tls.client.clone()), true),
            Peering::Trusting(tls) => (Some(tls.client.clone()), false),
            Peering::Plain => (None, false),
        };
        // Only a certificate tells whether an outdated address belongs to another member by now.
        let peers = peers.iter().filter(|_| named);
        let configured = peers.map(|peer| (peer.name.clone(), peer.peer_addr.clone())).collect();
        Self { tls, named, configured: Arc::new(Mutex::new(configured)) }
    }
}

/// TLS settings for calls from other members.
#[derive(Clone)]
pub(crate) struct ServerTls {
    tls: Option<Current<rustls::ServerConfig>>,
    named: bool,
}

impl ServerTls {
    pub fn new(peering: &Peering) -> Self {
        let config = |tls: &Tls| Some(tls.server.clone());
        match peering {
            Peering::Named(tls) => Self { tls: config(tls), named: true },
            Peering::Trusting(tls) => Self { tls: config(tls), named: false },
            Peering::Plain => Self { tls: None, named: false },
        }
    }
}

/// Connects to the first of `addresses`, in the format of [`crate::Peer::peer_addr`], that completes the handshake.
pub(super) async fn connect(
    addresses: String,
    name: String,
    client_tls: ClientTls,
    traffic: Traffic,
) -> Result<PeerStream<Encrypted>, ConnectError> {
    // All at once: one that is silent must not keep the others waiting.
    let configured = client_tls.configured.lock().get(&name).cloned();
    let is_recorded = |addr: &str| addresses.split(',').any(|recorded| recorded == addr);
    let candidates = addresses.split(',').chain(configured.as_deref().filter(|addr| !is_recorded(addr)));
    let mut attempts: FuturesUnordered<_> =
        candidates.map(|addr| connect_to(addr, &name, &client_tls).map_ok(move |stream| (addr, stream))).collect();
    let mut reasons = Vec::new();
    let mut refused = true;
    let connected = async {
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    refused &= error.kind() == io::ErrorKind::ConnectionRefused;
                    reasons.push(error.to_string());
                }
            }
        }
        None
    };
    match pintle_base::clock::timeout(limits::CONNECT_TIMEOUT, connected).await {
        Ok(Some((addr, stream))) => {
            if is_recorded(addr) {
                client_tls.configured.lock().remove(&name);
            }
            return Ok(PeerStream { peer: Caller { name: None, traffic }, stream });
        }
        Ok(None) => {}
        Err(_) => {
            refused = false;
            reasons.push(format!("no response within {:?}", limits::CONNECT_TIMEOUT));
        }
    }
    drop(attempts);
    Err(ConnectError { addr: addresses, reason: reasons.join("; "), refused })
}

/// Connects to the first address of a host name that accepts. The error is "refused" only if all addresses refused.
async fn dial(name: &str) -> io::Result<TcpStream> {
    let mut failed: Option<io::Error> = None;
    for address in tokio::net::lookup_host(name).await? {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) if failed.as_ref().is_none_or(|before| before.kind() == io::ErrorKind::ConnectionRefused) => {
                failed = Some(error);
            }
            Err(_) => (),
        }
    }
    Err(failed.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the name has no address")))
}

type Encrypted = tokio_rustls::client::TlsStream<TcpStream>;

/// Connects to one address. If certificates name members, verifies that the peer is `name`.
async fn connect_to(addr: &str, name: &str, client_tls: &ClientTls) -> io::Result<Either<Encrypted, TcpStream>> {
    let tcp = dial(addr).await?;
    tcp.set_nodelay(true)?;
    let Some(config) = &client_tls.tls else { return Ok(Either::Right(tcp)) };
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
    let server = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut config = (*config.get()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TlsConnector::from(Arc::new(config)).connect(server, tcp).await?;
    let found = common_name(stream.get_ref().1.peer_certificates());
    let expected = found.as_deref().and_then(|cn| cn.strip_prefix(CERTIFICATE_NAME_PREFIX)) == Some(name);
    if client_tls.named && !expected {
        let found = found.unwrap_or_default();
        return Err(io::Error::other(format!("member {name} was expected, the certificate names {found:?}")));
    }
    Ok(Either::Left(stream))
}

/// Does the server's part of the handshake; a certificate that is to name a member must be a server's.
pub(crate) async fn accept(server_tls: ServerTls, tcp: TcpStream) -> io::Result<Accepted> {
    tcp.set_nodelay(true)?;
    let Some(config) = server_tls.tls else {
        return Ok(PeerStream { peer: Caller::default(), stream: Either::Right(tcp) });
    };
    let mut config = (*config.get()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let handshake = TlsAcceptor::from(Arc::new(config)).accept(tcp);
    let stream =
        pintle_base::clock::timeout(limits::HANDSHAKE_TIMEOUT, handshake).await.map_err(io::Error::other)??;
    if !server_tls.named {
        return Ok(PeerStream { peer: Caller::default(), stream: Either::Left(stream) });
    }
    let common_name = common_name(stream.get_ref().1.peer_certificates());
    let name = common_name.as_deref().and_then(|cn| cn.strip_prefix(CERTIFICATE_NAME_PREFIX));
    let Some(name) = name else {
        let found = common_name.unwrap_or_default();
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("certificate of {found:?} is no server's"),
        ));
    };
    Ok(PeerStream { peer: Caller::of(name.into()), stream: Either::Left(stream) })
}

/// The common name of the first certificate, if it can be read.
fn common_name(certificates: Option<&[CertificateDer<'_>]>) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificates?.first()?).ok()?;
    let mut names = certificate.subject().iter_common_name();
    let name = names.next()?.as_str().ok()?.to_owned();
    // Two names are ambiguous.
    names.next().is_none().then_some(name)
}

/// The other end of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    /// Name of the member, from its certificate; nothing where certificates name no members.
    pub name: Option<Arc<str>>,
    pub traffic: Traffic,
}

impl Caller {
    pub fn of(name: Arc<str>) -> Self {
        Self { name: Some(name), traffic: Traffic::default() }
    }
}

/// A peer connection, which uses `S` if it is encrypted. Its traffic is counted.
pub(crate) struct PeerStream<S> {
    peer: Caller,
    stream: Either<S, TcpStream>,
}

pub(crate) type Accepted = PeerStream<tokio_rustls::server::TlsStream<TcpStream>>;

impl Connected for Accepted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.peer.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PeerStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        self.peer.traffic.received(buf.filled().len() - before);
        read
    }
}

impl<S> PeerStream<S> {
    fn wrote(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.peer.traffic.sent(*bytes);
        }
        written
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PeerStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.wrote(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.wrote(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn unresponsive_address_does_not_block_other_addresses() {
        // As many connections as it takes wait to be accepted; the next ones hear nothing.
        let full = TcpSocket::new_v4().unwrap();
        full.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let full = full.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        let mut waiting = Vec::new();
        let timeout = std::time::Duration::from_millis(100);
        while let Ok(stream) = pintle_base::clock::timeout(timeout, TcpStream::connect(silent)).await {
            waiting.push(stream.unwrap());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = format!("{silent},{}", listener.local_addr().unwrap());
        let connecting = connect(addresses, String::new(), ClientTls::new(&Peering::Plain, &[]), Traffic::default());
        let began = pintle_base::clock::now();
        assert!(connecting.await.is_ok());
        // A probe waits so long, which is less than a connection may take.
        pintle_base::assert_speed!(began.elapsed() < limits::PROBE_TIMEOUT, "{:?}", began.elapsed());
    }
}
