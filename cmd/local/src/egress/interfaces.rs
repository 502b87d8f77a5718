//! Reads the host's interfaces, and reads and writes their forwarding switches.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::Ipv4, Self::Ipv6];

    /// The name in sysctls and in nftables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
        }
    }

    /// The option of `ip`.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Ipv4 => "-4",
            Self::Ipv6 => "-6",
        }
    }

    /// The sysctl that forwards the packets which arrive on one interface.
    fn switch(self, interface: &str) -> PathBuf {
        match self {
            Self::Ipv4 => format!("/proc/sys/net/ipv4/conf/{interface}/forwarding").into(),
            Self::Ipv6 => format!("/proc/sys/net/ipv6/conf/{interface}/force_forwarding").into(),
        }
    }

    fn is_forwarded_globally(self) -> Result<bool> {
        let path = format!("/proc/sys/net/{}/conf/all/forwarding", self.name());
        Ok(read_switch(Path::new(&path))? == Some(true))
    }
}

#[derive(Debug, Default)]
pub(super) struct Host {
    /// The families whose global switch is on. Local clusters never write that switch.
    pub routes: BTreeSet<Family>,
    /// All but loopback, by index, which survives a renaming.
    pub interfaces: BTreeMap<u32, Interface>,
}

#[derive(Debug, Default)]
pub(super) struct Interface {
    pub name: String,
    /// The families in which it has an address, other than an IPv6 link-local one.
    pub addressed: BTreeSet<Family>,
    /// The families for which it has a switch that is off.
    pub off: BTreeSet<Family>,
    /// For a bridge, the MAC addresses of itself and its ports.
    pub bridge_macs: BTreeSet<String>,
}

impl Host {
    pub fn read() -> Result<Self> {
        let mut host = Self::default();
        let entries: Vec<_> = getifaddrs().context("list the host's interfaces")?.collect();

        let mut addressed: BTreeMap<&str, BTreeSet<Family>> = BTreeMap::new();
        for entry in &entries {
            let Some(address) = entry.address else { continue };
            // An address may have a label, such as `eth0:1`.
            let families = addressed.entry(entry.interface_name.split(':').next().unwrap_or_default()).or_default();
            if address.as_sockaddr_in().is_some() {
                families.insert(Family::Ipv4);
            } else if address.as_sockaddr_in6().is_some_and(|address| !address.ip().is_unicast_link_local()) {
                families.insert(Family::Ipv6);
            }
        }
        let loopback = entries.iter().find(|entry| entry.flags.contains(InterfaceFlags::IFF_LOOPBACK));

        // `getifaddrs` gives no index for an interface without a link address, such as a VPN's.
        for link in &nix::net::if_::if_nameindex().context("list the host's interfaces")? {
            let name = link.name().to_string_lossy().into_owned();
            if loopback.is_some_and(|entry| entry.interface_name == name) {
                continue;
            }
            let mut off = BTreeSet::new();
            for family in Family::ALL {
                if read_switch(&family.switch(&name))? == Some(false) {
                    off.insert(family);
                }
            }
            let addressed = addressed.remove(name.as_str()).unwrap_or_default();
            let bridge_macs = bridge_macs(&name);
            host.interfaces.insert(link.index(), Interface { name, addressed, off, bridge_macs });
        }

        for family in Family::ALL {
            if family.is_forwarded_globally()? {
                host.routes.insert(family);
            }
        }
        Ok(host)
    }
}

/// Sets an interface's switch, unless the interface or the switch does not exist.
pub(super) fn set_forwarding(family: Family, interface: &str, is_on: bool) -> Result<()> {
    let path = family.switch(interface);
    if read_switch(&path)? != Some(!is_on) {
        return Ok(());
    }
    match fs::write(&path, if is_on { "1" } else { "0" }) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("write {}", path.display())),
    }
}

/// Makes the reverse path filter of an interface use the packet's mark, without which our routing rules reject the path.
pub(super) fn validate_sources_with_mark(interface: &str) -> Result<()> {
    let path = format!("/proc/sys/net/ipv4/conf/{interface}/src_valid_mark");
    fs::write(&path, "1").with_context(|| format!("write {path}"))
}

/// Whether the kernel forwards IPv6 per interface, or the administrator has turned it on for all.
pub(super) fn can_forward_ipv6() -> bool {
    Family::Ipv6.switch("all").exists() || Family::Ipv6.is_forwarded_globally().unwrap_or(false)
}

fn read_switch(path: &Path) -> Result<Option<bool>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim() != "0")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

fn bridge_macs(name: &str) -> BTreeSet<String> {
    let interfaces = Path::new("/sys/class/net");
    let Ok(ports) = fs::read_dir(interfaces.join(name).join("brif")) else { return BTreeSet::new() };
    let names = ports.flatten().map(|port| port.file_name()).chain([name.into()]);
    let macs = names.filter_map(|name| fs::read_to_string(interfaces.join(name).join("address")).ok());
    macs.map(|mac| mac.trim().to_owned()).collect()
}
