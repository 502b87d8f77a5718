//! Reads the header of HAProxy's PROXY protocol, versions 1 and 2, with which a TCP load balancer names the client.
//!
//! Invariants: the header is bounded in size and time, and no byte after it is consumed. Its destination is ignored, so
//! it cannot select another Gateway.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use pintle_api::ingress::class_options::PROXY_PROTOCOL_FROM;
use pintle_base::clock::{self, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::{limits, metrics};

const V1_SIGNATURE: &[u8] = b"PROXY ";
/// The longest line that the specification allows, with its CRLF.
const V1_BYTES: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The signature, the version and command, the family and transport, and the length of the rest.
const V2_FIXED_BYTES: usize = 16;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_UNSPECIFIED: u8 = 0x00;
const V2_TCP4: u8 = 0x11;
const V2_TCP6: u8 = 0x21;
/// Shortest time between two warnings. A misconfigured load balancer fails every connection.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    Incomplete,
    /// `client` is `None` for the load balancer's own connections, such as health checks.
    Header {
        length: usize,
        client: Option<SocketAddr>,
    },
}

/// Consumes the header that `peer` must send, and returns the client's address.
///
/// # Errors
/// The header is missing, invalid or late; the connection must be closed.
pub async fn accept(stream: &mut TcpStream, peer: SocketAddr) -> io::Result<SocketAddr> {
    let mut buffer = vec![0; limits::PROXY_HEADER_BYTES];
    let mut consumed = 0;
    let deadline = clock::now() + limits::HTTP_HELLO;
    loop {
        let seen = consumed + clock::timeout_at(deadline, stream.peek(&mut buffer[consumed..])).await??;
        if seen == consumed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match parse(&buffer[..seen]).map_err(|reason| reject(peer, reason))? {
            // All of it is header. It must be consumed for the next peek to wait for more.
            Parsed::Incomplete => consumed += stream.read_exact(&mut buffer[consumed..seen]).await?,
            Parsed::Header { length, client } => {
                stream.read_exact(&mut buffer[consumed..length]).await?;
                return Ok(client.unwrap_or(peer));
            }
        }
    }
}

fn reject(peer: SocketAddr, reason: &'static str) -> io::Error {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    metrics::count_invalid_proxy_header();
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        *logged = Some(clock::now());
        tracing::warn!(%peer, reason, "closed a connection from an address in {PROXY_PROTOCOL_FROM}");
    }
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn parse(bytes: &[u8]) -> Result<Parsed, &'static str> {
    if bytes.starts_with(V1_SIGNATURE) {
        parse_v1(bytes)
    } else if bytes.starts_with(V2_SIGNATURE) {
        parse_v2(bytes)
    } else if V1_SIGNATURE.starts_with(bytes) || V2_SIGNATURE.starts_with(bytes) {
        Ok(Parsed::Incomplete)
    } else {
        Err("it sent no PROXY header")
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Parsed, &'static str> {
    let Some(end) = bytes.iter().take(V1_BYTES).position(|byte| *byte == b'\n') else {
        return if bytes.len() < V1_BYTES { Ok(Parsed::Incomplete) } else { Err("the PROXY header is too long") };
    };
    let line = bytes[..end].strip_suffix(b"\r").ok_or("the PROXY header does not end with CRLF")?;
    let line = String::from_utf8_lossy(line);

    let fields: Vec<&str> = line.split(' ').collect();
    let client = match fields[..] {
        [_, "UNKNOWN", ..] => None,
        [_, family @ ("TCP4" | "TCP6"), source, destination, source_port, destination_port] => {
            v1_address(family, destination, destination_port).ok_or("the PROXY header has an invalid destination")?;
            Some(v1_address(family, source, source_port).ok_or("the PROXY header has an invalid source")?)
        }
        _ => return Err("the PROXY header must have TCP4 or TCP6, two addresses and two ports"),
    };
    Ok(Parsed::Header { length: end + 1, client })
}

fn v1_address(family: &str, address: &str, port: &str) -> Option<SocketAddr> {
    let address = SocketAddr::new(address.parse().ok()?, port.parse().ok()?);
    // Dual-stack load balancers send TCP6 with one address of each family.
    (address.is_ipv4() || family == "TCP6").then_some(address)
}

fn parse_v2(bytes: &[u8]) -> Result<Parsed, &'static str> {
    const TOO_SHORT: &str = "the PROXY header is too short for its addresses";
    let Some(&[.., command, family, high, low]) = bytes.first_chunk::<V2_FIXED_BYTES>() else {
        return Ok(Parsed::Incomplete);
    };
    let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if length > limits::PROXY_HEADER_BYTES {
        return Err("the PROXY header is too long");
    }
    let Some(rest) = bytes.get(V2_FIXED_BYTES..length) else { return Ok(Parsed::Incomplete) };

    let client = match (command, family) {
        (V2_LOCAL, _) | (V2_PROXY, V2_UNSPECIFIED) => None,
        (V2_PROXY, V2_TCP4) => Some(v2_source::<4>(rest).ok_or(TOO_SHORT)?),
        (V2_PROXY, V2_TCP6) => Some(v2_source::<16>(rest).ok_or(TOO_SHORT)?),
        (V2_PROXY, _) => return Err("the PROXY header is not for TCP"),
        _ => return Err("the PROXY header has an unknown version or command"),
    };
    Ok(Parsed::Header { length, client })
}

/// Reads two addresses of `N` bytes and two ports. The TLVs after them are skipped.
fn v2_source<const N: usize>(bytes: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = bytes.split_first_chunk::<N>()?;
    let &[high, low, _, _] = rest.get(N..)?.first_chunk::<4>()?;
    Some(SocketAddr::new(IpAddr::from(*source), u16::from_be_bytes([high, low])))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let [high, low] = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [V2_SIGNATURE, &[command, family, high, low], rest].concat()
    }

    #[track_caller]
    fn check(header: &[u8], client: Option<&str>) {
        for length in 0..header.len() {
            assert_eq!(parse(&header[..length]), Ok(Parsed::Incomplete), "{length} bytes");
        }
        let client = client.map(|client| client.parse().expect("an address"));
        let followed = [header, b"GET / HTTP/1.1\r\n"].concat();
        assert_eq!(parse(&followed), Ok(Parsed::Header { length: header.len(), client }));
    }

    #[test]
    fn both_versions_name_the_client() {
        check(b"PROXY TCP4 192.0.2.1 10.0.0.1 4000 80\r\n", Some("192.0.2.1:4000"));
        check(b"PROXY TCP6 2001:db8::1 ::1 4000 80\r\n", Some("[2001:db8::1]:4000"));
        check(b"PROXY UNKNOWN\r\n", None);
        check(&v2(0x21, 0x11, &[192, 0, 2, 1, 10, 0, 0, 1, 1, 0, 0, 80, 4, 0, 1, 0]), Some("192.0.2.1:256"));
        check(&v2(0x21, 0x21, &[1; 36]), Some("[101:101:101:101:101:101:101:101]:257"));
        check(&v2(0x20, 0x11, &[1; 12]), None);
    }

    #[test]
    fn invalid_headers_are_rejected() {
        for line in [
            "GET",
            "PROXY \n",
            "PROXY TCP4 192.0.2.1 10.0.0.1 4000 80\n",
            "PROXY TCP4 192.0.2.1 10.0.0.1 4000\r\n",
            "PROXY TCP4 ::1 ::1 4000 80\r\n",
            "PROXY TCP4 192.0.2.1 10.0.0.1 65536 80\r\n",
            &"PROXY UNKNOWN ".repeat(8),
        ] {
            assert!(parse(line.as_bytes()).is_err(), "{line}");
        }
        for (command, family, length) in [(0x21, 0x11, 11), (0x21, 0x12, 12), (0x31, 0x11, 12), (0x21, 0x11, 5000)] {
            assert!(parse(&v2(command, family, &vec![0; length])).is_err(), "{command} {family} {length}");
        }
    }

    #[test]
    fn header_stops_exactly_at_its_limit() {
        let fits = |length: usize| parse(&v2(0x21, 0x11, &vec![0; length - V2_FIXED_BYTES])).is_ok();
        let limit = limits::PROXY_HEADER_BYTES;
        assert_eq!([limit - 1, limit, limit + 1].map(fits), [true, true, false]);
    }
}
