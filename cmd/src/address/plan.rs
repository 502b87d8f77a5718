//! Decides whether the machine has a new address. Pure.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// The content of `address.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Record {
    /// Whether the address may be replaced. `None` until the machine has been seen with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) follow: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) assignment: Option<Assignment>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_change: Option<Change>,
}

impl Record {
    pub(super) const FIXED: Self = Self { follow: Some(false), assignment: None, last_change: None };
}

/// Where the machine last had its configured address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Assignment {
    address: Ipv4Addr,
    interface: String,
    had_default_route: bool,
    /// The interface's other addresses, which have a purpose of their own.
    others: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Change {
    pub(super) old: Ipv4Addr,
    pub(super) new: Ipv4Addr,
    pub(super) unix_time: i64,
    /// Whether all files have the new address.
    pub(super) complete: bool,
}

/// One of the machine's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostAddress {
    pub(super) network: Ipv4Net,
    pub(super) interface: String,
    /// False for loopback and for IP tunnels.
    pub(super) is_broadcast: bool,
    pub(super) has_default_route: bool,
}

impl HostAddress {
    /// Floating addresses are usually host addresses, and a link-local one means that DHCP has failed.
    fn is_ordinary(&self) -> bool {
        self.is_broadcast && self.network.prefix_len() < 32 && !self.network.addr().is_link_local()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Keep,
    Save(Record),
    /// The address is gone, and stays in the configuration for this reason.
    Lost(&'static str),
    Replace(HostAddress),
}

/// `host` lists the addresses in the kernel's order, which has an interface's primary address first.
pub(super) fn decide(configured: Ipv4Addr, record: &Record, host: &[HostAddress]) -> Decision {
    let own = host.iter().find(|address| address.network.addr() == configured);
    if record.follow == Some(false) {
        return own.map_or(Decision::Lost("address.yaml has `follow: false`"), |_| Decision::Keep);
    }
    // Somebody else has changed the configuration, and so has chosen the address.
    if record.assignment.as_ref().is_some_and(|assignment| assignment.address != configured) {
        return Decision::Save(Record::FIXED);
    }
    let Some(own) = own else { return successor(configured, record.assignment.as_ref(), host) };
    if record.follow.is_none() && !is_default_choice(own, host) {
        return Decision::Save(Record::FIXED);
    }

    let updated = record.observing(own, host);
    if updated == *record { Decision::Keep } else { Decision::Save(updated) }
}

impl Record {
    /// This record for a machine whose configured address is `own`.
    pub(super) fn observing(&self, own: &HostAddress, host: &[HostAddress]) -> Self {
        let address = own.network.addr();
        let before = self.assignment.as_ref().filter(|assignment| assignment.interface == own.interface);
        let assignment = Assignment {
            address,
            interface: own.interface.clone(),
            // The route may go before the address does.
            had_default_route: own.has_default_route || before.is_some_and(|assignment| assignment.had_default_route),
            others: ordinary_on(&own.interface, host).filter(|other| *other != address).collect(),
        };
        Self { follow: Some(true), assignment: Some(assignment), last_change: self.last_change }
    }
}

fn ordinary_on(interface: &str, host: &[HostAddress]) -> impl Iterator<Item = Ipv4Addr> {
    host.iter().filter(move |it| it.interface == interface && it.is_ordinary()).map(|it| it.network.addr())
}

/// Whether the installer would choose `own` without a flag. Earlier releases did not record who chose.
fn is_default_choice(own: &HostAddress, host: &[HostAddress]) -> bool {
    let is_primary = ordinary_on(&own.interface, host).next() == Some(own.network.addr());
    is_primary && (own.has_default_route || !host.iter().any(|it| it.is_broadcast && it.has_default_route))
}

fn successor(lost: Ipv4Addr, assignment: Option<&Assignment>, host: &[HostAddress]) -> Decision {
    let fits = |address: &HostAddress| match assignment {
        Some(assignment) => {
            address.interface == assignment.interface
                && (address.has_default_route || !assignment.had_default_route)
                && !assignment.others.contains(&address.network.addr())
        }
        // An address in another network may belong to a VPN that is down, or to a NAT router.
        None => address.has_default_route && address.network.contains(&lost),
    };
    let candidates: Vec<_> = host.iter().filter(|address| address.is_ordinary() && fits(address)).collect();
    match candidates[..] {
        [] => Decision::Lost("no new address has taken its place"),
        [only] => Decision::Replace(only.clone()),
        _ => Decision::Lost("there are several new addresses"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    /// Parses words of the form `INTERFACE=CIDR`. A `*` after the interface marks a default route.
    fn host(text: &str) -> Vec<HostAddress> {
        let parse = |word: &str| {
            let (name, network) = word.split_once('=').expect("an address");
            HostAddress {
                network: network.parse().expect("CIDR"),
                interface: name.trim_end_matches('*').to_owned(),
                is_broadcast: name.starts_with("eth"),
                has_default_route: name.ends_with('*'),
            }
        };
        text.split_whitespace().map(parse).collect()
    }

    #[track_caller]
    fn check(before: &str, after: &str, want: Option<&str>) {
        let record = match decide(OWN, &Record::default(), &host(before)) {
            Decision::Save(record) => record,
            _ => Record::default(),
        };
        let new = match decide(OWN, &record, &host(after)) {
            Decision::Replace(new) => Some(new.network.addr().to_string()),
            _ => None,
        };
        assert_eq!(new.as_deref(), want);
    }

    #[test]
    fn new_address_on_the_same_interface_is_followed() {
        check("eth0*=10.0.0.1/24", "eth0*=10.7.0.9/24 tun0*=10.8.0.1/24", Some("10.7.0.9"));
        check("eth0=10.0.0.1/24", "eth0=10.0.0.9/24", Some("10.0.0.9"));
        check("eth0*=10.0.0.1/24 eth0*=10.0.0.5/24", "eth0*=10.0.0.5/24 eth0*=10.0.0.9/24", Some("10.0.0.9"));
    }

    #[test]
    fn second_floating_and_vpn_addresses_are_not_followed() {
        let before = "eth0*=10.0.0.1/24 eth0*=10.0.0.5/24";
        check(before, "", None);
        check(before, "eth0*=10.0.0.9/24 eth0*=10.0.0.1/24", None);
        check(before, "eth0*=10.0.0.5/24", None);
        check(before, "eth0*=10.0.0.9/32", None);
        check(before, "eth0=10.0.0.9/24", None);
        check(before, "eth0*=169.254.3.4/16", None);
        check(before, "tun0*=10.8.0.1/24 eth1*=10.0.0.9/24", None);
        check(before, "eth0*=10.0.0.8/24 eth0*=10.0.0.9/24", None);
    }

    #[test]
    fn address_that_the_installer_would_not_choose_is_fixed() {
        check("eth0*=10.7.0.1/24 eth1=10.0.0.1/24", "eth1=10.0.0.9/24", None);
        check("eth0*=10.0.0.5/24 eth0*=10.0.0.1/24", "eth0*=10.0.0.9/24", None);
        check("tun0*=10.0.0.1/24", "tun0*=10.0.0.9/24", None);
    }

    #[test]
    fn address_that_was_never_seen_is_followed_only_within_its_network() {
        check("", "eth0*=10.0.0.9/24", Some("10.0.0.9"));
        check("", "eth0*=10.7.0.9/24", None);
    }

    #[test]
    fn edited_address_becomes_fixed() {
        let host = host("eth0*=10.0.0.9/24");
        let record = Record::default().observing(&host[0], &host);
        assert_eq!(decide(OWN, &record, &host), Decision::Save(Record::FIXED));
        assert!(matches!(decide(OWN, &Record::FIXED, &host), Decision::Lost(_)));
    }
}
