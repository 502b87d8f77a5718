//! Internal. Addresses that move between machines: the API address, and those of load balancers (ADR 70).
//!
//! The holder keeps renewing a [`lease`] in its kernel, and tells its [`Neighbours`] on a [`Schedule`]. A holder that
//! hangs or is killed thus gives the address up without doing anything. The callers decide who holds an address.

mod broadcast;
mod conflict;
mod neighbours;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

pub use self::broadcast::Broadcast;
pub use self::conflict::ConflictDetector;
pub use self::neighbours::{Neighbours, Sighting, advertise};
pub use self::schedule::Schedule;
use crate::address::{self, Entry, Lifetime, Options};
use crate::link::{self, Link};
use crate::{Error, Family, Mac, limits, socket};

/// How long a [`lease`] lasts.
pub const LEASE: Duration = Duration::from_secs(limits::ADDRESS_LEASE_SECONDS as u64);
/// How often to call [`lease`].
pub const RENEW_INTERVAL: Duration = limits::ADDRESS_RENEW_INTERVAL;
/// The longest pause of a [`Schedule`].
pub const ANNOUNCE_INTERVAL: Duration = limits::ADDRESS_ANNOUNCE_INTERVAL;
/// The shortest pause of a [`Schedule`].
pub const BURST_INTERVAL: Duration = limits::ADDRESS_BURST_INTERVAL;

/// This machine's connection to the network segment of a floating address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub link: Link,
    /// The machine's own address on that interface, in the same family.
    pub source: IpAddr,
}

/// Adds addresses to the interface, or extends their life. Returns those that the kernel refused.
///
/// They are deprecated host addresses, so the machine never chooses one as the source of its own connections.
pub async fn lease(interface: &str, addresses: Vec<IpAddr>) -> Result<Vec<(IpAddr, Error)>, Error> {
    // IPv6's duplicate address detection would take a second and find the previous holder.
    let options = Options { nodad: true, lifetime: Lifetime::Leased { seconds: limits::ADDRESS_LEASE_SECONDS } };
    let name = interface.to_owned();
    link::run(format!("set addresses on {interface}"), interface, move |socket, index| {
        let mut refused = Vec::new();
        for address in addresses {
            let mut message = address::new(address, options);
            message.header.index = index;
            if let Err(failure) = socket.change(libc::RTM_NEWADDR, socket::REPLACE, &message) {
                refused.push((address, failure.during(format!("set address {address} on {name}"))));
            }
        }
        Ok(refused)
    })
    .await
}

/// Ends a lease early. It may have expired.
pub async fn release(interface: &str, address: IpAddr) -> Result<(), Error> {
    match address::delete(interface, address).await {
        Err(error) if error.errno() == Some(libc::EADDRNOTAVAIL) || error.is_missing_interface() => Ok(()),
        result => result,
    }
}

/// Finds for each address the interface in whose network it lies, or else the one that has an address of `fallbacks`.
///
/// Leaves out the machine's own addresses, which a lease would replace and then remove.
pub async fn locate(
    addresses: BTreeSet<IpAddr>,
    fallbacks: Vec<IpAddr>,
) -> Result<BTreeMap<IpAddr, Attachment>, Error> {
    socket::run("find the interfaces of floating addresses".to_owned(), move |socket| {
        let mut own = Vec::new();
        for family in [Family::V4, Family::V6] {
            if addresses.iter().any(|address| Family::of(*address) == family) {
                own.extend(address::dump(socket, family, 0)?);
            }
        }
        // Any other host address may be a lease.
        own.retain(|entry| {
            entry.header.prefix_len < IpNet::from(entry.address).prefix_len() || fallbacks.contains(&entry.address)
        });

        let chosen: Vec<_> = addresses.iter().filter_map(|at| Some((*at, nearest(&own, *at, &fallbacks)?))).collect();
        let mut found = BTreeMap::new();
        for index in BTreeSet::from_iter(chosen.iter().map(|(_, entry)| entry.header.index)) {
            let Some(link) = link::by_index(socket, index)? else { continue };
            for (address, entry) in chosen.iter().filter(|(_, entry)| entry.header.index == index) {
                found.insert(*address, Attachment { link: link.clone(), source: entry.address });
            }
        }
        Ok(found)
    })
    .await
}

/// Formats a hardware address as `ip` and `nft` do.
pub fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn nearest<'a>(own: &'a [Entry], address: IpAddr, fallbacks: &[IpAddr]) -> Option<&'a Entry> {
    if own.iter().any(|entry| entry.address == address) {
        return None;
    }
    let is_fallback =
        |entry: &Entry| entry.address.is_ipv4() == address.is_ipv4() && fallbacks.contains(&entry.address);
    let containing = own.iter().filter(|entry| {
        IpNet::new(entry.address, entry.header.prefix_len).is_ok_and(|network| network.contains(&address))
    });
    let nearest = containing.max_by_key(|entry| (entry.header.prefix_len, is_fallback(entry)));
    nearest.or_else(|| own.iter().find(|entry| is_fallback(entry)))
}
