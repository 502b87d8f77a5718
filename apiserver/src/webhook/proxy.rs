//! The HTTP proxy of the environment: `HTTPS_PROXY` and `NO_PROXY`, with the rules of Go's `httpproxy`.

use std::net::IpAddr;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use pintle_base::error::Chain;
use url::Url;

use super::Connection;

/// An invalid variable fails the calls that would use it, so that they do not bypass the proxy.
static OF_ENVIRONMENT: LazyLock<Option<Proxy>> = LazyLock::new(|| {
    let read = |name: &str| {
        let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
        values.into_iter().flatten().find(|value| !value.is_empty())
    };
    Some(Proxy::new(&read("HTTPS_PROXY")?, &read("NO_PROXY").unwrap_or_default()))
});

pub(super) struct Proxy {
    /// `None` unless it is an `http` URL. It may hold a password, so it is never shown.
    url: Option<Url>,
    exceptions: Vec<String>,
}

impl Proxy {
    /// Returns the proxy for HTTPS connections to `host`, if there is one.
    pub fn for_host(host: &str, port: u16) -> Option<&'static Self> {
        OF_ENVIRONMENT.as_ref().filter(|proxy| proxy.applies_to(host, port))
    }

    fn new(url: &str, exceptions: &str) -> Self {
        let url = if url.contains("://") { Url::parse(url) } else { Url::parse(&format!("http://{url}")) };
        let exceptions = exceptions.split(',').map(|one| one.trim().to_lowercase()).filter(|one| !one.is_empty());
        Self { url: url.ok().filter(|url| url.scheme() == "http"), exceptions: exceptions.collect() }
    }

    fn applies_to(&self, host: &str, port: u16) -> bool {
        let host = host.to_lowercase();
        let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        !is_local && !self.exceptions.iter().any(|exception| covers(exception, &host, port))
    }

    /// The proxy's own host and port.
    ///
    /// # Errors
    /// The variable is invalid.
    pub fn address(&self) -> Result<(&str, u16), String> {
        let address = self.url.as_ref().and_then(|url| url.host_str().zip(url.port_or_known_default()));
        let (host, port) = address.ok_or("HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT")?;
        Ok((host.trim_matches(['[', ']']), port))
    }

    /// Asks the proxy, at the other end of `stream`, for a tunnel to `host`.
    ///
    /// # Errors
    /// The proxy refuses, or the connection breaks.
    pub async fn tunnel(
        &self,
        stream: Box<dyn Connection>,
        host: &str,
        port: u16,
    ) -> Result<Box<dyn Connection>, String> {
        let failed = |error: hyper::Error| format!("proxyconnect: {}", Chain(&error));
        let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut request = http::Request::connect(&authority).header(HOST, &authority);
        if let Some(url) = self.url.as_ref().filter(|url| !url.username().is_empty()) {
            let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let login: Vec<u8> = percent_encoding::percent_decode_str(&login).collect();
            request = request.header(PROXY_AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)));
        }
        let request = request.body(Empty::<bytes::Bytes>::new()).map_err(|error| format!("proxyconnect: {error}"))?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        let exchange = async {
            let response = sender.send_request(request).await.map_err(failed)?;
            match response.status().is_success() {
                true => hyper::upgrade::on(response).await.map_err(failed),
                false => Err(format!("proxyconnect: the proxy responded with {}", response.status())),
            }
        };
        let (upgraded, ()) = tokio::try_join!(exchange, async { connection.with_upgrades().await.map_err(failed) })?;
        Ok(Box::new(TokioIo::new(upgraded)))
    }
}

/// Whether an entry of `NO_PROXY` covers the host: `*`, a CIDR, or an address or domain with an optional port. A domain
/// covers its subdomains, and itself unless it begins with a dot.
fn covers(exception: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if let Ok(network) = exception.parse::<IpNet>().or_else(|_| exception.parse::<IpAddr>().map(IpNet::from)) {
        return address.is_some_and(|address| network.contains(&address));
    }
    let name = match exception.rsplit_once(':') {
        Some((_, only)) if only.parse() != Ok(port) => return false,
        Some((name, _)) => name.trim_matches(['[', ']']),
        None => exception,
    };
    match name.trim_start_matches('*') {
        "" => exception == "*",
        _ if address.is_some() => name.parse().ok() == address,
        suffix if suffix.starts_with('.') => host.ends_with(suffix),
        domain => host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

    use super::*;

    #[test]
    fn no_proxy_matches_go_semantics() {
        for (exceptions, host, is_proxied) in [
            ("", "a.example", true),
            ("", "localhost", false),
            ("", "::1", false),
            ("*", "10.0.0.1", false),
            ("x, Example", "a.example", false),
            ("example", "example", false),
            ("example", "badexample", true),
            (".example", "example", true),
            ("*.example", "a.example", false),
            ("example:443", "example", false),
            ("example:8443", "example", true),
            ("10.0.0.0/8", "10.1.2.3", false),
            ("10.0.0.1:443", "10.0.0.1", false),
            ("0.1", "10.0.0.1", true),
            ("[fd00::1]:443,fd00::2", "fd00::1", false),
        ] {
            assert_eq!(Proxy::new("proxy:3128", exceptions).applies_to(host, 443), is_proxied, "{exceptions} {host}");
        }
        assert_eq!(Proxy::new("proxy:3128", "").address(), Ok(("proxy", 3128)));
        assert!(Proxy::new("socks5://me:secret@proxy", "").address().is_err_and(|why| !why.contains("secret")));
    }

    #[tokio::test]
    async fn connect_tunnel_sends_credentials_and_reports_rejection() {
        for (status, want) in [("200 OK", "ping"), ("407 No", "proxyconnect: the proxy responded with 407")] {
            let (ours, theirs) = tokio::io::duplex(1024);
            let mock = tokio::spawn(async move {
                let (mut theirs, mut head) = (BufReader::new(theirs), String::new());
                while !head.ends_with("\r\n\r\n") {
                    assert!(theirs.read_line(&mut head).await.expect("a line") > 0);
                }
                theirs.write_all(format!("HTTP/1.1 {status}\r\n\r\nping").as_bytes()).await.expect("sent");
                head
            });
            let mut heard = String::new();
            match Proxy::new("http://me:p%40ss@proxy", "").tunnel(Box::new(ours), "hook.example", 443).await {
                Ok(mut tunnel) => assert!(tunnel.read_to_string(&mut heard).await.is_ok()),
                Err(why) => heard = why,
            }
            let head = mock.await.expect("the request");
            assert!(heard.starts_with(want), "{heard}");
            assert!(head.starts_with("CONNECT hook.example:443 ") && head.contains("Basic bWU6cEBzcw=="), "{head}");
        }
    }
}
