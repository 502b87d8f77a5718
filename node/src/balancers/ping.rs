//! Detects the failure of another node within a second and without a server, by ICMP echo.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use pintle_api::family::Family;
use pintle_base::clock::{self, Instant};
use tokio::net::UdpSocket;
use tokio::sync::watch;

use crate::limits;

const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;

/// Pings all `targets`, which are of `family`, and publishes the unresponsive ones in `dead`. Runs until dropped.
///
/// # Errors
/// If the raw socket cannot be opened, which needs root.
pub async fn run(
    family: Family,
    mut targets: watch::Receiver<BTreeSet<IpAddr>>,
    dead: &watch::Sender<BTreeSet<IpAddr>>,
) -> io::Result<()> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let (domain, protocol) =
        family.choose((AddressFamily::Inet, SockProtocol::Icmp), (AddressFamily::Inet6, SockProtocol::IcmpV6));
    let socket = socket(domain, SockType::Raw, flags, protocol)?;
    // A raw socket is a datagram socket, so the UDP wrapper works for it.
    let socket = UdpSocket::from_std(std::net::UdpSocket::from(socket))?;
    let id = u16::try_from(std::process::id() & 0xffff).unwrap_or(0);
    let [high, low] = id.to_be_bytes();
    // The kernel computes the checksum of ICMPv6.
    let echo = family.choose(request(id), [ECHO_REQUEST_V6, 0, 0, 0, high, low, 0, 0]);
    let mut heard: BTreeMap<IpAddr, Instant> = BTreeMap::new();
    let mut beat = clock::ticker(limits::PING);
    loop {
        let wanted = targets.borrow_and_update().clone();
        // A new target gets the full timeout to reply.
        heard.retain(|address, _| wanted.contains(address));
        for address in &wanted {
            heard.entry(*address).or_insert_with(clock::now);
        }
        if wanted.is_empty() {
            dead.send_if_modified(|dead| !std::mem::take(dead).is_empty());
            if targets.changed().await.is_err() {
                return Ok(());
            }
            continue;
        }
        tokio::select! {
            _ = beat.tick() => {
                for address in &wanted {
                    // A failed send counts as a missing reply.
                    let _ = socket.try_send_to(&echo, SocketAddr::from((*address, 0)));
                }
                let now = clock::now();
                let silent = heard.iter().filter(|(_, at)| now.duration_since(**at) > limits::PING_SILENCE);
                let silent: BTreeSet<IpAddr> = silent.map(|(address, _)| *address).collect();
                dead.send_if_modified(|dead| *dead != silent && { *dead = silent; true });
            }
            response = receive(&socket, id) => {
                if let Some(at) = heard.get_mut(&response?) {
                    *at = clock::now();
                }
            }
            changed = targets.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

/// Waits for a reply to one of our requests, and returns its sender.
async fn receive(socket: &UdpSocket, id: u16) -> io::Result<IpAddr> {
    let mut buffer = [0; 256];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let is_ours = match buffer.get(..length).unwrap_or_default() {
            packet if from.is_ipv4() => is_reply(packet, id),
            // An ICMPv6 socket returns the message without its IP header.
            [ECHO_REPLY_V6, _, _, _, high, low, ..] => [*high, *low] == id.to_be_bytes(),
            _ => false,
        };
        if is_ours {
            return Ok(from.ip());
        }
    }
}

/// An echo request without content.
fn request(id: u16) -> [u8; 8] {
    let [high, low] = id.to_be_bytes();
    // The Internet checksum: the one's complement of the sum of all 16-bit words.
    let sum = (u32::from(ECHO_REQUEST) << 8) + u32::from(id);
    let sum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap_or(u16::MAX);
    let [first, second] = sum.to_be_bytes();
    [ECHO_REQUEST, 0, first, second, high, low, 0, 0]
}

/// Whether an IPv4 packet is a reply to [`request`].
fn is_reply(packet: &[u8], id: u16) -> bool {
    let header = packet.first().map_or(0, |first| usize::from(first & 0x0f) * 4);
    let Some(message) = packet.get(header..) else { return false };
    message.first() == Some(&ECHO_REPLY) && message.get(4..6) == Some(&id.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::alone;

    #[test]
    fn a_node_that_does_not_reply_is_dead_a_second_later() {
        only_the_silent_is_dead("127.0.0.1", "192.0.2.1");
        only_the_silent_is_dead("::1", "2001:db8::1");
    }

    fn only_the_silent_is_dead(here: &str, nobody: &str) {
        let [here, nobody] = [here, nobody].map(|address| address.parse::<IpAddr>().expect("an address"));
        alone(move || async move {
            crate::program::run("ip", &["link", "set", "lo", "up"], None, limits::PROGRAM).await.expect("loopback");
            let (targets, seen) = watch::channel(BTreeSet::from([here, nobody]));
            let (dead, mut found) = watch::channel(BTreeSet::new());
            let began = clock::now();
            let story = async {
                found.changed().await.expect("told");
                assert_eq!(*found.borrow_and_update(), BTreeSet::from([nobody]));
                assert!(began.elapsed() > limits::PING_SILENCE);
                targets.send_replace(BTreeSet::new());
                found.wait_for(BTreeSet::is_empty).await.expect("told");
            };
            tokio::select! {
                ended = run(Family::of(here), seen, &dead) => panic!("it ended: {ended:?}"),
                () = story => (),
            }
        });
    }

    #[test]
    fn packets_are_those_of_the_protocol() {
        let request = request(0x1234);
        let words = request.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])));
        let sum: u32 = words.sum();
        assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
        let mut packet = vec![0x45; 20];
        packet.extend([ECHO_REPLY, 0, 0, 0, 0x12, 0x34, 0, 0]);
        assert!(is_reply(&packet, 0x1234) && !is_reply(&packet, 0x1235));
        assert!(!is_reply(&[], 0) && !is_reply(&[0x4f], 0) && !is_reply(&packet[..24], 0x1234));
    }
}
