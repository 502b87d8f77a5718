//! The listening sockets of this machine, from /proc. All functions block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;

use pintle_dataplane::endpoints::Protocol;

/// The kernel's states of a listening TCP socket and of an unconnected UDP socket.
const LISTEN: &str = "0A";
const UNCONNECTED: &str = "07";
/// The programs through which a machine is administered.
const ESSENTIAL_PROGRAMS: [&str; 3] = ["pintle", "sshd", "dropbear"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listener {
    pub(crate) protocol: Protocol,
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    pub(crate) inode: u64,
}

impl Listener {
    /// Whether it receives traffic for `address`. /proc does not show `IPV6_V6ONLY`, so `::` counts for both families.
    pub(crate) fn covers(&self, address: IpAddr) -> bool {
        self.address == address || (self.address.is_unspecified() && (self.address.is_ipv6() || address.is_ipv4()))
    }
}

/// Lists the listeners of TCP or UDP in this thread's network namespace.
pub(crate) fn list(protocol: Protocol) -> io::Result<Vec<Listener>> {
    let wanted = if protocol == Protocol::Tcp { LISTEN } else { UNCONNECTED };
    let mut listeners = Vec::new();
    for suffix in ["", "6"] {
        let file = match File::open(format!("/proc/thread-self/net/{}{suffix}", protocol.name())) {
            Err(error) if suffix == "6" && error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        for line in BufReader::new(file).lines().skip(1) {
            let line = line?;
            let fields: Vec<&str> = line.split_whitespace().collect();
            if fields.get(3) == Some(&wanted) {
                listeners.extend(parse(protocol, &fields));
            } else if protocol == Protocol::Tcp {
                // Listeners come first, and a busy machine has very many connections.
                break;
            }
        }
    }
    Ok(listeners)
}

fn parse(protocol: Protocol, fields: &[&str]) -> Option<Listener> {
    let (address, port) = fields.get(1)?.split_once(':')?;
    let mut bytes = hex::decode(address).ok()?;
    // Each 32-bit word is printed in the host's byte order.
    if cfg!(target_endian = "little") {
        bytes.chunks_mut(4).for_each(<[u8]>::reverse);
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(Listener { protocol, address, port: u16::from_str_radix(port, 16).ok()?, inode: fields.get(9)?.parse().ok()? })
}

/// Returns the inodes of the sockets that pintle and ssh servers hold.
pub(crate) fn essential_sockets() -> io::Result<BTreeSet<u64>> {
    let mut inodes = BTreeSet::new();
    // A process or its files can vanish at any point.
    for process in fs::read_dir("/proc")?.flatten() {
        let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        if !ESSENTIAL_PROGRAMS.contains(&name.trim_end()) {
            continue;
        }
        let Ok(files) = fs::read_dir(process.path().join("fd")) else { continue };
        inodes.extend(files.flatten().filter_map(|file| {
            let target = fs::read_link(file.path()).ok()?;
            target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok()
        }));
    }
    Ok(inodes)
}
