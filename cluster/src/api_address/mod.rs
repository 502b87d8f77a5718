//! `api-address`: a virtual IP for the API, which the Raft leader holds.
//!
//! The leader adds it with a lifetime and keeps renewing it, like a lease in the kernel. A server that loses its
//! quorum, hangs or is killed therefore gives it up without doing anything, and one that transfers leadership can still
//! finish its open requests. Until the lease expires two servers have the address, and the new holder's repeated
//! announcements win.

mod kernel;

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ipnet::IpNet;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::exit::{self, Exit};
use pintle_raft as raft;

use super::ServerConfig;
use crate::networks;

const LEASE_SECONDS: u32 = 3;
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// The period of frequent announcements, which outlasts the time in which the previous holder may answer ARP requests.
const TAKEOVER: Duration = Duration::from_secs(LEASE_SECONDS as u64 + 2);
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(250);
/// Corrects the neighbours after a partition, in which they may have learned another holder.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Refuses a setting that can work on no machine.
pub(super) fn check(config: &ServerConfig) -> Result<()> {
    let Some(address) = config.api_address else { return Ok(()) };
    let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
    ensure!(!is_special, "api-address is {address}; write a free address in the servers' network");
    if let Some(owner) = config.members.iter().find(|member| member.ip().ok() == Some(address)) {
        bail!("api-address {address} belongs to server {}; choose a free one", owner.name);
    }
    let listen = config.listen_api.ip();
    let accepts = listen.is_unspecified() && (listen.is_ipv6() || address.is_ipv4());
    ensure!(
        accepts,
        "api-address {address} is not served by listen-api {listen}; listen on 0.0.0.0, or on [::] for IPv6"
    );
    Ok(())
}

/// Refuses to start on a machine that could not take the address when it is needed.
pub(super) fn check_machine(address: IpAddr) -> Result<()> {
    let usable = interface(&networks::interfaces()?, address)
        .and_then(|_| kernel::packet_socket().context("the server needs root, or CAP_NET_ADMIN and CAP_NET_RAW"));
    usable.map(drop).map_err(|error| exit::with(Exit::Usage, format!("api-address {address}: {error:#}")))
}

/// The interface in whose network `address` lies.
fn interface(all: &[(String, IpNet)], address: IpAddr) -> Result<String> {
    // A host address may be the lease of an earlier process.
    let networks = || all.iter().filter(|(_, network)| network.prefix_len() < network.max_prefix_len());
    if let Some((name, _)) = networks().find(|(_, network)| network.addr() == address) {
        bail!("it is this machine's own address on {name}; choose a free one");
    }
    let containing = networks().filter(|(_, network)| network.contains(&address));
    let found = containing.max_by_key(|(_, network)| network.prefix_len());
    found.map(|(name, _)| name.clone()).context("no interface of this machine is in its network")
}

pub(super) fn start(address: IpAddr, handle: &raft::Handle, group: &Group) {
    let mut status = handle.status_watch();
    // A leader that has lost its quorum names no leader.
    let leads = |status: &raft::Status| status.leader == Some(status.id);
    group.spawn_until_stopped("api-address", async move {
        while status.wait_for(leads).await.is_ok() {
            tracing::info!(%address, "taking the API address");
            tokio::select! {
                () = hold(address) => (),
                _ = status.wait_for(|status| !leads(status)) => tracing::info!(%address, "giving up the API address"),
            }
        }
    });
}

async fn hold(address: IpAddr) {
    let (began, mut announced, mut is_failing) = (clock::now(), clock::now(), false);
    loop {
        let is_new = began.elapsed() < TAKEOVER;
        let announces = is_new || is_failing || announced.elapsed() >= ANNOUNCE_INTERVAL;
        if announces {
            announced = clock::now();
        }
        let renewed = renew(address, announces).await;
        match &renewed {
            Err(error) if !is_failing => {
                tracing::error!(error = format!("{error:#}"), %address, "the API address is down, will retry")
            }
            Ok(()) if is_failing => tracing::info!(%address, "the API address is up again"),
            _ => (),
        }
        is_failing = renewed.is_err();
        clock::sleep(if is_new { TAKEOVER_INTERVAL } else { RENEW_INTERVAL }).await;
    }
}

async fn renew(address: IpAddr, announces: bool) -> Result<()> {
    let interface = interface(&networks::interfaces()?, address)?;
    kernel::lease(&interface, address, LEASE_SECONDS).await?;
    if announces {
        kernel::announce(&interface, address).with_context(|| format!("announce it on {interface}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_goes_on_the_interface_of_its_network_and_never_replaces_the_machines_own() {
        let all = [("wide", "10.0.0.5/8"), ("eth0", "10.1.0.5/24"), ("eth0", "10.1.0.100/32"), ("eth1", "fd00::5/64")];
        let all = all.map(|(name, network)| (name.to_owned(), network.parse().expect("a network")));
        let found = |address: &str| {
            interface(&all, address.parse().expect("an address")).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(["10.1.0.100", "10.2.0.1", "fd00::100"].map(found), ["eth0", "wide", "eth1"]);
        assert!(found("10.1.0.5").contains("own address") && found("192.0.2.1").contains("no interface"));
    }
}
