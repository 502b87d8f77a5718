//! One HTTP request from the drill's own machine, on a new connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, USER_AGENT};
use http::uri::Authority;
use http::{Request, Uri};
use http_body_util::{BodyExt, Empty};
use pintle_base::clock;
use pintle_wire::http1;
use pintle_wire::tls::{CaBundle, client_builder};
use rustls::ClientConfig;
use tokio_util::either::Either;

#[derive(Clone)]
pub(super) struct Target {
    pub address: Authority,
    host: String,
    path: String,
    tls: Option<Arc<ClientConfig>>,
    /// Whether it is one of the user's URLs, rather than the drill's web server.
    is_user_url: bool,
}

impl Target {
    /// The drill's web server at `address`, which is `host:port`.
    pub fn of_application(address: &str, host: &str) -> Option<Self> {
        let address = address.parse().ok()?;
        Some(Self { address, host: host.to_owned(), path: "/".to_owned(), tls: None, is_user_url: false })
    }

    pub fn of_url(url: &Uri) -> Option<Self> {
        let address = url.authority()?.clone();
        let tls = (url.scheme_str() == Some("https"))
            .then(|| Arc::new(client_builder(CaBundle::system().unwrap_or_default().verifier()).with_no_client_auth()));
        let path = url.path_and_query()?.to_string();
        Some(Self { host: address.to_string(), address, path, tls, is_user_url: true })
    }

    /// Succeeds if the whole response arrives within `timeout`, and its status is no error.
    pub async fn get(&self, timeout: Duration) -> io::Result<()> {
        clock::timeout(timeout, self.exchange()).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn exchange(&self) -> io::Result<()> {
        let request = Request::get(self.path.as_str())
            .header(HOST, self.host.as_str())
            .header(USER_AGENT, "pintle-jepsen")
            .header(CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let stream = http1::connect(&self.address, self.tls.as_ref()).await?;
        // The drill's web server lets the client close first. At high rates, TIME_WAIT would use up this machine's ports.
        if !self.is_user_url
            && let Either::Right(plain) = &stream
        {
            plain.set_zero_linger()?;
        }

        let mut response = http1::send(stream, request).await.map_err(io::Error::other)?;
        while let Some(frame) = response.body_mut().frame().await {
            frame.map_err(io::Error::other)?;
        }

        // The drill's web server never redirects, so a redirect would come from a proxy that did not reach it.
        let status = response.status();
        if status.is_success() || (self.is_user_url && status.is_redirection()) {
            return Ok(());
        }
        Err(io::Error::other(format!("status {}", status.as_u16())))
    }
}
