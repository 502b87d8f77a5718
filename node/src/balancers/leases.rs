//! Keeps this node's load balancer addresses in the kernel, and finds the interface on which each is announced.
//!
//! All are on a dedicated interface, where the next process finds them. The kernel answers ARP requests for these on
//! every interface, but not neighbour solicitations, so an IPv6 address is on its network's interface too. So is an
//! IPv4 address if the sysctl `arp_ignore` is set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_netlink::floating::{self, Attachment};
use pintle_netlink::{Error, Family, address, link, neighbour};
use tokio::sync::watch;

use crate::network::names::{BALANCERS_INTERFACE as INTERFACE, LEGACY_BALANCERS_INTERFACE};

#[derive(Clone, Default, PartialEq)]
pub(super) struct Wanted {
    pub node_ips: Vec<IpAddr>,
    /// The addresses to find an interface for.
    pub known: BTreeSet<IpAddr>,
    pub leased: BTreeSet<IpAddr>,
}

#[derive(Clone, Default)]
pub(super) struct Leases {
    /// `None` for an address that no interface can announce. An address is missing until it has been looked up.
    pub attachments: BTreeMap<IpAddr, Option<Attachment>>,
    pub leased: BTreeSet<IpAddr>,
    /// That sysctl, for the interfaces on which this node has announced IPv4 addresses.
    pub arp_ignore: BTreeMap<String, u8>,
}

/// Returns the addresses that an earlier process has left.
pub(super) async fn inherited() -> Result<BTreeSet<IpAddr>, Error> {
    let permanent = addresses_of(LEGACY_BALANCERS_INTERFACE).await?;
    if !permanent.is_empty() {
        convert_to_leases(permanent.clone()).await?;
    }
    let mut found = addresses_of(INTERFACE).await?;
    found.extend(permanent);
    Ok(found)
}

async fn addresses_of(interface: &str) -> Result<BTreeSet<IpAddr>, Error> {
    let mut found = BTreeSet::new();
    for family in [Family::V4, Family::V6] {
        match address::list_global(interface, family).await {
            Ok(addresses) => found.extend(addresses),
            Err(error) if error.is_missing_interface() || error.is_unsupported() => (),
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Replaces the addresses and NDP proxy entries of an earlier release, which never expire.
async fn convert_to_leases(addresses: BTreeSet<IpAddr>) -> Result<(), Error> {
    let wanted = Wanted { node_ips: Vec::new(), known: addresses.clone(), leased: addresses };
    let mut leases = Leases::default();
    leases.locate(&wanted).await?;
    leases.renew(&wanted).await?;

    if wanted.leased.iter().any(IpAddr::is_ipv6) {
        for proxy in neighbour::list_proxies().await? {
            if wanted.leased.contains(&proxy.address) {
                neighbour::delete_proxy(&proxy.interface, proxy.address).await?;
            }
        }
    }
    link::delete(LEGACY_BALANCERS_INTERFACE).await
}

/// Renews the `wanted` leases, ends the others, and publishes the result in `actual`.
pub(super) async fn maintain(mut wanted: watch::Receiver<Wanted>, actual: &watch::Sender<Leases>) {
    let mut leases = actual.borrow().clone();
    let mut was_failing = false;
    loop {
        let next = clock::now() + floating::RENEW_INTERVAL;
        let now = wanted.borrow_and_update().clone();
        let released = leases.release_unwanted(&now).await;
        let located = leases.locate(&now).await;
        let renewed = leases.renew(&now).await;
        actual.send_replace(leases.clone());

        let outcome = released.and(located).and(renewed);
        if let (Err(error), false) = (&outcome, was_failing) {
            tracing::warn!(error = %Chain(error), "cannot update load balancer addresses, will retry");
        }
        was_failing = outcome.is_err();

        tokio::select! {
            Ok(()) = wanted.changed() => (),
            () = clock::sleep_until(next), if !now.known.is_empty() => (),
            else => return,
        }
    }
}

impl Leases {
    fn interfaces_of(&self, address: IpAddr) -> Vec<String> {
        match self.uplink_of(address) {
            Some(uplink) if address.is_ipv6() || self.arp_ignore.get(&uplink).is_some_and(|value| *value > 0) => {
                vec![INTERFACE.to_owned(), uplink]
            }
            _ => vec![INTERFACE.to_owned()],
        }
    }

    fn uplink_of(&self, address: IpAddr) -> Option<String> {
        Some(self.attachments.get(&address)?.as_ref()?.link.name.clone())
    }

    async fn refresh_arp_ignore(&mut self, wanted: &Wanted) {
        let uplinks: BTreeSet<String> = wanted
            .leased
            .iter()
            .copied()
            .filter(IpAddr::is_ipv4)
            .filter_map(|address| self.uplink_of(address))
            .collect();
        for interface in uplinks {
            // The kernel uses the higher value.
            if let Some(value) = arp_ignore("all").await.max(arp_ignore(&interface).await) {
                self.arp_ignore.insert(interface, value);
            }
        }
    }

    /// After a failure, the remaining leases expire.
    async fn release_unwanted(&self, wanted: &Wanted) -> Result<(), Error> {
        for address in &self.leased - &wanted.leased {
            for interface in self.interfaces_of(address) {
                floating::release(&interface, address).await?;
            }
        }
        Ok(())
    }

    async fn locate(&mut self, wanted: &Wanted) -> Result<(), Error> {
        let mut found = floating::locate(wanted.known.clone(), wanted.node_ips.clone()).await?;
        self.attachments.retain(|address, _| wanted.known.contains(address));
        for address in &wanted.known {
            let attachment = found.remove(address).filter(|attachment| attachment.link.mac.is_some());
            if attachment.is_some() {
                self.attachments.insert(*address, attachment);
            } else if !wanted.node_ips.is_empty() && self.attachments.insert(*address, None) != Some(None) {
                tracing::warn!(
                    %address,
                    "cannot hold a load balancer address: it is this machine's own, or no Ethernet interface has its \
                     network or the node's address"
                );
            }
        }
        Ok(())
    }

    async fn renew(&mut self, wanted: &Wanted) -> Result<(), Error> {
        self.leased.clear();
        if wanted.leased.is_empty() {
            return Ok(());
        }
        if link::get(INTERFACE).await?.is_none() {
            // Its kind does not matter: packets never leave through it.
            link::add_bridge(INTERFACE).await?;
            link::set_up(INTERFACE).await?;
        }

        self.refresh_arp_ignore(wanted).await;
        let mut batches: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for address in &wanted.leased {
            for interface in self.interfaces_of(*address) {
                batches.entry(interface).or_default().push(*address);
            }
        }

        self.leased.clone_from(&wanted.leased);
        let mut outcome = Ok(());
        for (interface, addresses) in batches {
            match floating::lease(&interface, addresses.clone()).await {
                Ok(refused) => {
                    for (address, error) in refused {
                        self.leased.remove(&address);
                        outcome = Err(error);
                    }
                }
                Err(error) => {
                    self.leased.retain(|address| !addresses.contains(address));
                    outcome = Err(error);
                }
            }
        }
        outcome
    }
}

/// `None` if the interface is gone.
async fn arp_ignore(interface: &str) -> Option<u8> {
    let text = tokio::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{interface}/arp_ignore")).await.ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, sh};

    #[test]
    fn addresses_of_earlier_release_become_leases_that_it_cannot_see() {
        alone(|| async {
            sh("ip link add pintle-lb type bridge; ip address add 198.51.100.1/32 dev pintle-lb").await;
            assert_eq!(inherited().await.expect("converted"), BTreeSet::from([IpAddr::from([198, 51, 100, 1])]));
            assert!(!sh("ip link").await.contains("pintle-lb"));
        });
    }

    #[test]
    fn address_is_on_uplink_that_answers_only_for_its_own() {
        alone(|| async {
            sh("ip link add eth0 type veth peer name eth1; ip address add 192.0.2.1/24 dev eth0").await;
            let addresses = BTreeSet::from([IpAddr::from([192, 0, 2, 200])]);
            let wanted = Wanted { known: addresses.clone(), leased: addresses, ..Wanted::default() };
            let mut leases = Leases::default();
            leases.locate(&wanted).await.expect("located");

            for value in [0, 2] {
                sh(&format!(
                    "echo 0 > /proc/sys/net/ipv4/conf/eth0/arp_ignore
                    echo {value} > /proc/sys/net/ipv4/conf/all/arp_ignore"
                ))
                .await;
                leases.renew(&wanted).await.expect("renewed");
                assert_eq!(sh("ip address show eth0").await.contains("192.0.2.200"), value != 0);
            }
        });
    }

    #[test]
    fn refused_address_does_not_hold_up_others() {
        alone(|| async {
            let [good, bad] = ["198.51.100.1", "ff02::5"].map(|text| text.parse::<IpAddr>().expect("address"));
            let mut leases = Leases::default();
            leases.renew(&Wanted::default()).await.expect("nothing to do");
            assert_eq!(link::get(INTERFACE).await.expect("read"), None);

            let wanted = Wanted { leased: [good, bad].into(), ..Wanted::default() };
            leases.renew(&wanted).await.expect_err("no interface takes a multicast address");
            assert_eq!(leases.leased, BTreeSet::from([good]));
        });
    }
}
