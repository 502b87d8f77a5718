//! Reads the machine's IPv4 addresses and default routes.

use anyhow::{Context, Result};
use ipnet::Ipv4Net;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

use super::plan::HostAddress;

pub(super) fn addresses() -> Result<Vec<HostAddress>> {
    // The main table, where the uplink's route stays while a VPN overrides it.
    let routes = std::fs::read_to_string("/proc/net/route").context("read the machine's routes")?;
    let uplinks: Vec<&str> = routes.lines().filter_map(default_route_interface).collect();

    let convert = |entry: InterfaceAddress| {
        let address = entry.address?.as_sockaddr_in()?.ip();
        let netmask = entry.netmask?.as_sockaddr_in()?.ip();
        Some(HostAddress {
            network: Ipv4Net::with_netmask(address, netmask).ok()?,
            is_broadcast: entry.flags.contains(InterfaceFlags::IFF_BROADCAST),
            has_default_route: uplinks.contains(&entry.interface_name.as_str()),
            interface: entry.interface_name,
        })
    };
    Ok(getifaddrs().context("list the machine's addresses")?.filter_map(convert).collect())
}

/// The first column of a route is its interface, and the eighth its netmask.
fn default_route_interface(route: &str) -> Option<&str> {
    let mut columns = route.split_whitespace();
    let interface = columns.next()?;
    (columns.nth(6)? == "00000000").then_some(interface)
}
