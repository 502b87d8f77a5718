//! Internal. The HTTP proxy of the environment: `HTTPS_PROXY` and `NO_PROXY`, with the rules of Go's `httpproxy`.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use url::Url;

/// The longest response to `CONNECT`.
const RESPONSE_BYTES: usize = 16 << 10;

static OF_ENVIRONMENT: LazyLock<Option<Proxy>> = LazyLock::new(|| {
    let read = |name: &str| {
        let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
        values.into_iter().flatten().find(|value| !value.is_empty())
    };
    Some(Proxy::new(&read("HTTPS_PROXY")?, &read("NO_PROXY").unwrap_or_default()))
});

pub struct Proxy {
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
    /// The variable is invalid. That fails the connection, so that the proxy is not bypassed.
    pub fn address(&self) -> io::Result<(&str, u16)> {
        let Some((host, port)) = self.url.as_ref().and_then(|url| url.host_str().zip(url.port_or_known_default()))
        else {
            let text = "HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT";
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        };
        Ok((host.trim_matches(['[', ']']), port))
    }

    /// Asks the proxy, at the other end of `stream`, for a tunnel to `host`. The stream is then that tunnel.
    ///
    /// # Errors
    /// The connection breaks, or the proxy refuses. A refusal that will not pass is [`ErrorKind::PermissionDenied`].
    pub async fn tunnel<S>(&self, stream: &mut S, host: &str, port: u16) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // The host goes into the request as it is.
        if host.contains(|it: char| it.is_whitespace() || it.is_control()) {
            return Err(io::Error::new(ErrorKind::InvalidInput, format!("{host:?} is no host name")));
        }

        let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(url) = self.url.as_ref().filter(|url| !url.username().is_empty()) {
            let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let login: Vec<u8> = percent_decode_str(&login).collect();
            request += &format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(login));
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).await?;

        match read_status(stream).await? {
            200..=299 => Ok(()),
            status @ 500.. => Err(io::Error::other(format!("the proxy responded with HTTP {status}"))),
            status => Err(io::Error::new(ErrorKind::PermissionDenied, format!("the proxy refuses with HTTP {status}"))),
        }
    }
}

/// Reads the head of a response, and not a byte of the tunnel behind it.
async fn read_status(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u16> {
    let invalid = || io::Error::new(ErrorKind::InvalidInput, "the proxy does not speak HTTP");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= RESPONSE_BYTES {
            return Err(invalid());
        }
        head.push(stream.read_u8().await?);
    }

    let head = String::from_utf8_lossy(&head);
    let status = head.strip_prefix("HTTP/").and_then(|rest| rest.split_whitespace().nth(1));
    status.and_then(|status| status.parse().ok()).ok_or_else(invalid)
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
    use tokio::io::{AsyncBufReadExt, BufReader};

    use super::*;

    #[test]
    fn no_proxy_matches_go_semantics() {
        for (exceptions, host, is_proxied) in [
            ("", "a.example", true),
            ("", "localhost", false),
            ("", "127.0.0.9", false),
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
            ("192.168.001.0/24", "192.168.1.3", false),
            ("10.0.0.1:443", "10.0.0.1", false),
            ("0.1", "10.0.0.1", true),
            ("[fd00::1]:443,fd00::2", "fd00::1", false),
        ] {
            assert_eq!(Proxy::new("proxy:3128", exceptions).applies_to(host, 443), is_proxied, "{exceptions} {host}");
        }
    }

    #[test]
    fn invalid_variable_is_an_error_that_does_not_repeat_the_password() {
        assert_eq!(Proxy::new("proxy:3128", "").address().expect("valid"), ("proxy", 3128));
        let error = Proxy::new("socks5://me:secret@proxy", "").address().expect_err("no HTTP proxy");
        assert!(!error.to_string().contains("secret"));
    }

    #[tokio::test]
    async fn tunnel_sends_the_login_and_reports_a_refusal() {
        for (status, want) in [("200 OK", "ping"), ("407 No", "the proxy refuses with HTTP 407")] {
            let (mut ours, theirs) = tokio::io::duplex(1024);
            let mock = tokio::spawn(async move {
                let mut theirs = BufReader::new(theirs);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    assert!(theirs.read_line(&mut head).await.expect("a line") > 0);
                }
                theirs.write_all(format!("HTTP/1.1 {status}\r\n\r\nping").as_bytes()).await.expect("sent");
                head
            });

            let mut received = String::new();
            match Proxy::new("http://me:p%40ss@proxy", "").tunnel(&mut ours, "hook.example", 443).await {
                Ok(()) => assert!(ours.read_to_string(&mut received).await.is_ok()),
                Err(error) => received = error.to_string(),
            }
            let head = mock.await.expect("the request");
            assert_eq!(received, want);
            assert!(head.starts_with("CONNECT hook.example:443 ") && head.contains("Basic bWU6cEBzcw=="), "{head}");
        }
    }
}
