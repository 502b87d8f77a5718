//! The HTTP proxy of the environment: `HTTPS_PROXY` and `NO_PROXY`, with the rules of Go's `httpproxy`.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use url::Url;

/// The longest response to `CONNECT`.
const RESPONSE_BYTES: usize = 16 << 10;

pub(super) struct Proxy {
    /// `None` unless it is an `http` URL. It may hold a password, so it is never shown.
    url: Option<Url>,
    exceptions: Vec<String>,
}

impl Proxy {
    pub(super) fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let get = |name: &str| {
            let values = [variable(name), variable(&name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty())
        };
        let url = get("HTTPS_PROXY")?;
        let url = if url.contains("://") { Url::parse(&url) } else { Url::parse(&format!("http://{url}")) };
        let exceptions = get("NO_PROXY").unwrap_or_default().to_lowercase();
        Some(Self {
            url: url.ok().filter(|url| url.scheme() == "http"),
            exceptions: exceptions.split(',').map(str::trim).filter(|one| !one.is_empty()).map(String::from).collect(),
        })
    }

    pub(super) fn applies_to(&self, host: &str, port: u16) -> bool {
        let host = host.to_lowercase();
        let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        !is_local && !self.exceptions.iter().any(|exception| covers(exception, &host, port))
    }

    /// Opens a tunnel to `host`. An invalid variable is an error, so that the proxy is not bypassed.
    pub(super) async fn tunnel(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let invalid = || io::Error::new(ErrorKind::InvalidInput, "it is not http://[USER:PASSWORD@]HOST:PORT");
        let url = self.url.as_ref().ok_or_else(invalid)?;
        let own_host = url.host_str().ok_or_else(invalid)?.trim_matches(['[', ']']);
        let mut stream = TcpStream::connect((own_host, url.port().unwrap_or(80))).await?;

        let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if !url.username().is_empty() {
            let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let login: Vec<u8> = percent_decode_str(&login).collect();
            request += &format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(login));
        }
        stream.write_all(format!("{request}\r\n").as_bytes()).await?;

        match read_status(&mut stream).await? {
            200..=299 => Ok(stream),
            status @ 500.. => Err(io::Error::other(format!("the proxy responded with HTTP {status}"))),
            status => Err(io::Error::new(ErrorKind::PermissionDenied, format!("the proxy refuses with HTTP {status}"))),
        }
    }
}

/// Reads the head of a response, and not a byte of the tunnel behind it.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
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
    use tokio::net::TcpListener;

    use super::*;

    fn proxy(url: &str, exceptions: &str) -> Proxy {
        let variable = |name: &str| match name {
            "https_proxy" => Some(url.to_owned()),
            "NO_PROXY" => Some(exceptions.to_owned()),
            _ => None,
        };
        Proxy::from_variables(&variable).expect("a proxy")
    }

    #[test]
    fn no_proxy_matches_go_semantics() {
        for (exceptions, host, is_proxied) in [
            ("", "s3.example", true),
            ("", "127.0.0.9", false),
            ("*", "s3.example", false),
            ("x, Example", "s3.example", false),
            ("example", "badexample", true),
            (".example", "example", true),
            ("example:8443", "example", true),
            ("10.0.0.0/8", "10.1.2.3", false),
        ] {
            assert_eq!(proxy("proxy:3128", exceptions).applies_to(host, 443), is_proxied, "{exceptions} {host}");
        }
    }

    #[tokio::test]
    async fn tunnel_sends_the_login_and_no_error_repeats_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let refuse = async {
            let mut stream = BufReader::new(listener.accept().await.expect("a client").0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).await.expect("a line") > 0);
            }
            stream.write_all(b"HTTP/1.1 407 No\r\n\r\n").await.expect("sent");
            head
        };
        let with_login = proxy(&format!("me:p%40ss@{address}"), "");
        let (head, tunnel) = tokio::join!(refuse, with_login.tunnel("s3.example", 443));
        assert!(head.starts_with("CONNECT s3.example:443 ") && head.contains("Basic bWU6cEBzcw=="), "{head}");
        assert_eq!(tunnel.expect_err("refused").to_string(), "the proxy refuses with HTTP 407");

        let invalid = proxy(&format!("socks5://me:secret@{address}"), "").tunnel("s3.example", 443).await;
        assert!(!invalid.expect_err("no HTTP proxy").to_string().contains("secret"));
    }
}
