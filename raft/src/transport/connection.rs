//! Connections to peers: making one, and reading its errors.

use std::sync::Arc;

use hyper_util::rt::TokioIo;
use pintle_proto::raft_v1::consensus_client::ConsensusClient;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::transport::Endpoint;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use super::tls::{self, ClientTls, ConnectError};
use crate::core::Record;
use crate::limits;
use crate::machine::Peer;
use crate::metrics::Traffic;
use crate::options::Peering;

/// A connection to a peer: opened when first used, reopened when lost.
pub(crate) type Connection = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Broken>;

/// A connection, or the attempt to open it, failed. The source has the cause.
#[derive(Debug, thiserror::Error)]
#[error("connection to a peer")]
pub(crate) struct Broken(#[source] pub StdError);

/// Makes connections to a peer, and counts what goes over them. The only thing that knows what they are made of.
pub(crate) type Dial = Arc<dyn Fn(&Record, Traffic) -> Connection + Send + Sync>;

pub(super) type Client = ConsensusClient<Connection>;

/// Real connections. `configured` has the addresses given at the start, which may be newer than those in the log.
pub(crate) fn over_tcp(peering: &Peering, configured: &[Peer]) -> Dial {
    let client_tls = ClientTls::new(peering, configured);
    Arc::new(move |peer, traffic| connection(peer, &client_tls, &traffic))
}

fn connection(peer: &Record, client_tls: &ClientTls, traffic: &Traffic) -> Connection {
    let (addr, name, client_tls, traffic) =
        (peer.peer_addr.clone(), peer.name.clone(), client_tls.clone(), traffic.clone());
    let connector = tower::service_fn(move |_: http::Uri| {
        let connecting = tls::connect(addr.clone(), name.clone(), client_tls.clone(), traffic.clone());
        // The channel polls its connector only while a request waits. In a task, a handshake outlasts short requests.
        let connecting = AbortOnDropHandle::new(tokio::spawn(connecting));
        let addr = addr.clone();
        async move {
            match connecting.await {
                Ok(connected) => connected.map(TokioIo::new),
                Err(error) => Err(ConnectError { addr, reason: error.to_string(), refused: false }),
            }
        }
    });
    // The address is the connector's business; the URI only has to be one.
    let channel = Endpoint::from_static("http://peer.pintle")
        .http2_keep_alive_interval(limits::PING_INTERVAL)
        .keep_alive_timeout(limits::PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(limits::WINDOW_BYTES)
        .initial_connection_window_size(limits::WINDOW_BYTES)
        .connect_with_connector_lazy(connector);
    BoxCloneSyncService::new(channel.map_err(|error| Broken(error.into())))
}

pub(super) fn client(connection: Connection) -> Client {
    ConsensusClient::new(connection)
        .max_decoding_message_size(limits::MESSAGE_BYTES)
        .max_encoding_message_size(limits::MESSAGE_BYTES)
}

/// Whether `status` says that no connection could be made, so that nothing was sent.
pub(crate) fn was_not_sent(status: &Status) -> bool {
    connect_error(status).is_some()
}

/// The connection that could not be made, if that is why the request failed.
pub(super) fn connect_error(status: &Status) -> Option<&ConnectError> {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(found) = error.downcast_ref() {
            return Some(found);
        }
        source = error.source();
    }
    None
}
