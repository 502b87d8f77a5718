//! The messages that nodes broadcast about load balancer addresses, and their encoding in Ethernet frames. No I/O.
//!
//! A frame has a header (magic, node, source address, count) and notices of a fixed size (address, kind, fitness, rank,
//! generation, MAC address). Numbers are big-endian, and IPv4 addresses are mapped to IPv6. A reader skips unknown kinds
//! and trailing bytes, so that later releases can add both.

use std::net::{IpAddr, Ipv6Addr};

use pintle_netlink::Mac;
use serde::{Deserialize, Serialize};

/// IEEE 802's first EtherType for local use. [`MAGIC`] tells our frames from those of its other users.
pub(super) const ETHER_TYPE: u16 = 0x88b5;
const MAGIC: &[u8] = b"pintle\0\x01";
/// So many fit into an MTU of 1280.
const NOTICES_PER_FRAME: usize = 40;

/// A hash of a Node's name.
pub(super) type NodeId = u64;

/// How well a node can serve an address, worst first. A node takes an address from a holder that is less fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Fitness {
    /// Requests would fail. The node releases the address even if nobody takes it.
    #[default]
    Unable = 0,
    /// The node or its endpoints are shutting down. It takes no address, but keeps one that nobody takes.
    Leaving = 1,
    /// Some requests may fail: its rules may be out of date, its firewall blocks pods, or it lacks certificates.
    Stale = 2,
    Cordoned = 3,
    Fit = 4,
}

/// A node's claim to an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    pub mac: Mac,
    /// Decides between two holders.
    pub generation: i32,
    pub fitness: Fitness,
    pub rank: u16,
}

impl Claim {
    pub(super) fn beats(&self, other: &Self) -> bool {
        (self.generation, self.mac) > (other.generation, other.mac)
    }
}

/// What the sender says about one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    Holds(Claim),
    /// It is preparing its kernel. The holder continues, and the other standbys wait.
    Takes(Claim),
    /// It has just heard this holder, which another node may not hear.
    Relays(Claim),
    /// It hears no holder.
    Seeks,
    /// It held the address, and still serves the connections that were open then.
    Drains,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Peer {
    pub mac: Mac,
    pub node: NodeId,
    /// Its own address in this network segment.
    pub source: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub sender: Peer,
    pub notices: Vec<(IpAddr, Notice)>,
}

impl Heartbeat {
    /// Returns the payloads of at least one frame. Each is a heartbeat by itself.
    pub(super) fn encode(&self) -> Vec<Vec<u8>> {
        if self.notices.is_empty() {
            return vec![self.encode_frame(&[])];
        }
        self.notices.chunks(NOTICES_PER_FRAME).map(|notices| self.encode_frame(notices)).collect()
    }

    fn encode_frame(&self, notices: &[(IpAddr, Notice)]) -> Vec<u8> {
        let mut frame = MAGIC.to_vec();
        frame.extend(self.sender.node.to_be_bytes());
        frame.extend(octets(self.sender.source));
        frame.push(notices.len() as u8);
        for (address, notice) in notices {
            let (kind, claim) = match *notice {
                Notice::Holds(claim) => (1, claim),
                Notice::Takes(claim) => (2, claim),
                Notice::Relays(claim) => (3, claim),
                Notice::Seeks => (4, Claim::default()),
                Notice::Drains => (5, Claim::default()),
            };
            frame.extend(octets(*address));
            frame.extend([kind, claim.fitness as u8]);
            frame.extend(claim.rank.to_be_bytes());
            frame.extend(claim.generation.to_be_bytes());
            frame.extend(claim.mac);
        }
        frame
    }

    pub(super) fn decode(mac: Mac, payload: &[u8]) -> Option<Self> {
        let rest = &mut payload.strip_prefix(MAGIC)?;
        let node = u64::from_be_bytes(take(rest)?);
        let source = take_address(rest)?;
        let [count] = take::<1>(rest)?;

        let mut notices = Vec::new();
        for _ in 0..count {
            let address = take_address(rest)?;
            let [kind, fitness] = take::<2>(rest)?;
            let fitness = match fitness {
                0 => Fitness::Unable,
                1 => Fitness::Leaving,
                2 => Fitness::Stale,
                3 => Fitness::Cordoned,
                _ => Fitness::Fit,
            };
            let rank = u16::from_be_bytes(take(rest)?);
            let generation = i32::from_be_bytes(take(rest)?);
            let claim = Claim { mac: take(rest)?, generation, fitness, rank };
            let notice = match kind {
                1 => Notice::Holds(claim),
                2 => Notice::Takes(claim),
                3 => Notice::Relays(claim),
                4 => Notice::Seeks,
                5 => Notice::Drains,
                _ => continue,
            };
            notices.push((address, notice));
        }
        Some(Self { sender: Peer { mac, node, source }, notices })
    }
}

fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

fn take_address(bytes: &mut &[u8]) -> Option<IpAddr> {
    Some(Ipv6Addr::from(take::<16>(bytes)?).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_notices_survive_splitting_and_padding_but_not_truncation() {
        let sender = Peer { mac: [2; 6], node: 7, source: [192, 0, 2, 1].into() };
        let claim = Claim { mac: [4; 6], generation: -3, fitness: Fitness::Cordoned, rank: 300 };
        let kinds = [Notice::Holds(claim), Notice::Takes(claim), Notice::Relays(claim), Notice::Seeks, Notice::Drains];
        let addresses = (0..250_u8).map(|last| IpAddr::from([198, 51, 100, last]));
        let sent = Heartbeat { sender, notices: addresses.zip(kinds.into_iter().cycle()).collect() };

        let mut notices = Vec::new();
        for mut frame in sent.encode() {
            assert!(frame.len() <= 1280);
            assert!((0..frame.len()).all(|length| Heartbeat::decode(sender.mac, &frame[..length]).is_none()));
            frame.push(0);
            let received = Heartbeat::decode(sender.mac, &frame).expect("a heartbeat");
            assert_eq!(received.sender, sender);
            notices.extend(received.notices);
        }
        assert_eq!(notices, sent.notices);
    }
}
