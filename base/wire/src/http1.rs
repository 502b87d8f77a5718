//! An HTTP/1.1 client without a pool, for callers that dial for themselves. It follows no redirects, and callers bound
//! the time of a request and the size of its response.

use std::error::Error;
use std::io;
use std::sync::Arc;

use http::uri::Authority;
use http::{Request, Response};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use pintle_base::error::Chain;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::tls;

/// Connects to the host of a URL, with TLS if `config` is given. The default port is 443 then, and otherwise 80.
pub async fn connect(
    authority: &Authority,
    config: Option<&Arc<ClientConfig>>,
) -> io::Result<Either<TlsStream<TcpStream>, TcpStream>> {
    let host = authority.host().trim_matches(['[', ']']);
    let port = authority.port_u16().unwrap_or(if config.is_some() { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    match config {
        Some(config) => tls::connect(config, host, stream).await.map(Either::Left),
        None => Ok(Either::Right(stream)),
    }
}

/// Starts HTTP/1.1 on `stream`. The connection closes when the sender, its pending request and the response body have
/// been dropped, unless it was upgraded.
pub async fn handshake<B>(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> hyper::Result<SendRequest<B>>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        // A request that is in flight gets the error too.
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(error = %Chain(&error), "HTTP connection failed");
        }
    });
    Ok(sender)
}

/// Sends one request over `stream`, and returns when the response's headers have arrived.
pub async fn send<B>(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<B>,
) -> hyper::Result<Response<Incoming>>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    handshake(stream).await?.send_request(request).await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use http_body_util::Empty;
    use pintle_base::clock::timeout;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    fn get() -> Request<Empty<Bytes>> {
        Request::new(Empty::new())
    }

    async fn assert_closes(mut server: DuplexStream) {
        timeout(DEADLINE, server.read_to_end(&mut Vec::new())).await.expect("the connection closes").expect("read");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_times_out_closes_its_connection() {
        let (client, server) = duplex(1024);
        assert!(timeout(DEADLINE, send(client, get())).await.is_err());
        assert_closes(server).await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_body_that_is_dropped_closes_its_connection() {
        let (client, mut server) = duplex(1024);
        let respond = async {
            server.read_u8().await.expect("a request");
            server.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await.expect("write");
        };
        let (response, ()) = tokio::join!(send(client, get()), respond);
        assert_eq!(response.expect("a response").status(), 200);
        assert_closes(server).await;
    }
}
