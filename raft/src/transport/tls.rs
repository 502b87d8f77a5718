//! TLS of the peer transport, and the names in certificates.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::closable::Closable;
use pintle_base::current::Current;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::either::Either;
use tonic::transport::server::Connected;

use super::address_check::{self, AddressCheck, Members};
use super::dial::{self, Provisional};
use super::peer_policy::{self, PeerAccess, PeerPolicies};
use super::resolve::Resolver;
use super::throttle::LogThrottle;
use crate::limits;
use crate::machine::Peer;
use crate::metrics::Traffic;
use crate::options::Peering;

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
    address_check: AddressCheck,
    members: Arc<dyn Members>,
    policies: PeerPolicies,
    throttle: Arc<LogThrottle>,
}

impl ServerTls {
    pub fn new(peering: &Peering, members: Arc<dyn Members>, policies: PeerPolicies) -> Self {
        let (tls, named) = match peering {
            Peering::Named(tls) => (Some(tls.server.clone()), true),
            Peering::Trusting(tls) => (Some(tls.server.clone()), false),
            Peering::Plain => (None, false),
        };
        let address_check = AddressCheck::installed();
        Self { tls, named, address_check, members, policies, throttle: Arc::default() }
    }

    async fn check_address(&self, leaf: &CertificateDer<'_>, from: IpAddr) -> io::Result<()> {
        if self.address_check == AddressCheck::Skip {
            return Ok(());
        }
        let members = self.members.addresses();
        let resolver = Resolver::system();
        let verifying = address_check::verify(leaf, from, &members, &resolver);
        if self.address_check == AddressCheck::Enforce {
            return verifying.await.map_err(|reason| io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        let reason = match clock::timeout(limits::CERTIFICATE_CHECK_STEP, verifying).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(reason)) => reason,
            Err(_) => "the certificate is for no member's peer URL, and its names did not resolve in time".to_owned(),
        };

        let confirmed = if self.address_check == AddressCheck::EnforceIfConfirmed {
            self.members.confirm_certificates().await
        } else {
            Err("this member has a separate client certificate".to_owned())
        };
        let Err(because) = confirmed else { return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason)) };
        if self.throttle.admits(from, &reason) {
            tracing::warn!(%from, reason, because, "accepted a peer whose certificate is for another host");
        }
        Ok(())
    }
}

/// Connects to the first of `addresses`, in the format of [`crate::Peer::peer_addr`], that completes the handshake.
/// The name lookup, TCP and TLS each have a timeout of their own.
pub(super) async fn connect(
    addresses: String,
    name: String,
    client_tls: ClientTls,
    traffic: Traffic,
) -> Result<PeerStream<Encrypted>, ConnectError> {
    let recorded: Vec<String> = addresses.split(',').map(str::to_owned).collect();
    let configured = client_tls.configured.lock().get(&name).cloned();
    let mut candidates = recorded.clone();
    candidates.extend(configured.filter(|addr| !recorded.contains(addr)));

    let connected = dial::hedged(|| connect_to_any(candidates.clone(), name.clone(), client_tls.clone())).await;
    match connected {
        Ok(Dialled { addr, stream, provisional }) => {
            if recorded.contains(&addr) {
                client_tls.configured.lock().remove(&name);
            }
            Ok(PeerStream { peer: Caller { traffic, ..Caller::default() }, stream, provisional })
        }
        Err(error) => {
            let refused = error.kind() == io::ErrorKind::ConnectionRefused;
            Err(ConnectError { addr: addresses, reason: error.to_string(), refused })
        }
    }
}

type Encrypted = tokio_rustls::client::TlsStream<TcpStream>;

struct Dialled {
    addr: String,
    stream: Either<Encrypted, TcpStream>,
    provisional: Provisional,
}

/// Dials all candidates at once: one that is silent must not keep the others waiting.
async fn connect_to_any(candidates: Vec<String>, name: String, client_tls: ClientTls) -> io::Result<Dialled> {
    let attempts = FuturesUnordered::new();
    for addr in candidates {
        attempts.push(connect_to(addr, name.clone(), client_tls.clone()));
    }
    dial::first_success(attempts).await
}

/// Connects to one address. If certificates name members, verifies that the peer is `name`.
async fn connect_to(addr: String, name: String, client_tls: ClientTls) -> io::Result<Dialled> {
    let (tcp, provisional) = dial::tcp(&Resolver::system(), &addr).await?;
    let Some(config) = &client_tls.tls else { return Ok(Dialled { addr, stream: Either::Right(tcp), provisional }) };

    let server = ServerName::try_from(address_check::host(&addr).to_owned()).map_err(io::Error::other)?;
    let mut config = (*config.get()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let handshake = TlsConnector::from(Arc::new(config)).connect(server, tcp);
    let stream = clock::timeout(limits::HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| handshake_timed_out())?;
    let stream = stream.map_err(explain)?;

    let found = common_name(stream.get_ref().1.peer_certificates());
    let expected = found.as_deref().and_then(|cn| cn.strip_prefix(CERTIFICATE_NAME_PREFIX)) == Some(name.as_str());
    if client_tls.named && !expected {
        let found = found.unwrap_or_default();
        return Err(io::Error::other(format!("member {name} was expected, the certificate names {found:?}")));
    }
    Ok(Dialled { addr, stream: Either::Left(stream), provisional })
}

/// Does the server's part of the handshake, and logs a refusal. A certificate that is to name a member must be a
/// server's.
pub(crate) async fn accept(server_tls: ServerTls, tcp: TcpStream) -> io::Result<Accepted> {
    // A dual-stack socket reports IPv4 peers with mapped addresses.
    let from = tcp.peer_addr()?.ip().to_canonical();
    let accepted = authenticate(&server_tls, tcp, from).await;
    // A connection that merely ends is a health check, or an attempt that another has overtaken.
    if let Err(error) = &accepted
        && matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied)
        && server_tls.throttle.admits(from, &error.to_string())
    {
        tracing::warn!(%from, %error, "rejected a connection to the peer port");
    }
    accepted
}

async fn authenticate(server_tls: &ServerTls, tcp: TcpStream, from: IpAddr) -> io::Result<Accepted> {
    tcp.set_nodelay(true)?;
    let provisional = Provisional::default();
    let Some(config) = &server_tls.tls else {
        return Ok(PeerStream { peer: Caller::default(), stream: Either::Right(tcp), provisional });
    };

    let mut config = (*config.get()).clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let handshake = TlsAcceptor::from(Arc::new(config)).accept(tcp);
    let stream = clock::timeout(limits::HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| handshake_timed_out())?;
    let stream = stream.map_err(explain)?;

    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let (access, changed) = peer_policy::judge(server_tls.policies.clone(), chain.clone());
    // The handshake may have begun before the CA was retired.
    if access == PeerAccess::Untrusted {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the certificate's CA is retired"));
    }
    let stream = Either::Left(Closable::new(stream, changed));

    if !server_tls.named {
        if let Some(leaf) = chain.first() {
            server_tls.check_address(leaf, from).await?;
        }
        return Ok(PeerStream { peer: Caller { access, ..Caller::default() }, stream, provisional });
    }
    let common_name = common_name(Some(&chain));
    let name = common_name.as_deref().and_then(|cn| cn.strip_prefix(CERTIFICATE_NAME_PREFIX));
    let Some(name) = name else {
        let found = common_name.unwrap_or_default();
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("certificate of {found:?} is no server's"),
        ));
    };
    Ok(PeerStream { peer: Caller { access, ..Caller::of(name.into()) }, stream, provisional })
}

fn handshake_timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no TLS handshake within {:?}", limits::HANDSHAKE_TIMEOUT))
}

/// Names the usual cause of a handshake that fails at its first byte.
fn explain(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if matches!(cause, Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType))) {
        return io::Error::new(error.kind(), "the peer does not use TLS; peer URLs must be all http or all https");
    }
    error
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
    pub access: PeerAccess,
}

impl Caller {
    pub fn of(name: Arc<str>) -> Self {
        Self { name: Some(name), ..Self::default() }
    }
}

/// A peer connection, which uses `S` if it is encrypted. Its traffic is counted.
pub(crate) struct PeerStream<S> {
    peer: Caller,
    stream: Either<S, TcpStream>,
    provisional: Provisional,
}

pub(crate) type Accepted = PeerStream<Closable<tokio_rustls::server::TlsStream<TcpStream>>>;

impl Connected for Accepted {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.peer.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PeerStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.provisional.check()?;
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
        while let Ok(stream) = clock::timeout(timeout, TcpStream::connect(silent)).await {
            waiting.push(stream.unwrap());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = format!("{silent},{}", listener.local_addr().unwrap());
        let connecting = connect(addresses, String::new(), ClientTls::new(&Peering::Plain, &[]), Traffic::default());
        let began = clock::now();
        assert!(connecting.await.is_ok());
        // A probe waits so long, which is less than a connection may take.
        pintle_base::assert_speed!(began.elapsed() < limits::PROBE_TIMEOUT, "{:?}", began.elapsed());
    }
}
