//! `api-address`: a virtual IP for the API, which the Raft leader holds.
//!
//! It is a [`floating`] address, so a server that loses its quorum, hangs or is killed gives it up without doing
//! anything. Until its lease expires two servers have the address, and the new holder's repeated announcements win.
//!
//! Invariant: a server does not take the address while a server of another history answers there.

mod kernel;
mod occupant;
pub mod plan;
#[cfg(test)]
mod simulation;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_common::exit::{self, Exit};
use pintle_netlink::floating::{self, ConflictDetector, Neighbours};
use pintle_netlink::link::{self, Link};
use pintle_raft as raft;

pub use self::kernel::interfaces;
use self::occupant::Guard;
use self::plan::{Health, Holder};
use crate::identity::Identity;
use crate::limits;
use crate::shared::Shared;

/// Refuses to start on a machine that could not take the address when it is needed.
pub fn check_machine(address: IpAddr) -> Result<()> {
    let usable = plan::interface(&interfaces()?, address)
        .and_then(|_| kernel::packet_socket().context("the server needs root, or CAP_NET_ADMIN and CAP_NET_RAW"));
    usable.map(drop).map_err(|error| exit::with(Exit::Usage, format!("api-address {address}: {error:#}")))
}

/// `api` is the address with the API's port.
pub fn start(api: SocketAddr, identity: &Identity, handle: &raft::Handle, shared: &Arc<Shared>, group: &Group) {
    let guard = Guard::new(api, identity.clone(), handle.clone());
    let is_restored = shared.view().branch.is_some();
    group.spawn_until_stopped("api-address", follow_leadership(api.ip(), guard, handle.clone(), is_restored));
}

async fn follow_leadership(address: IpAddr, mut guard: Guard, handle: raft::Handle, is_restored: bool) {
    let mut status = handle.status_watch();
    let mut has_stepped_back = false;
    while guard.wait_for_turn().await {
        tracing::info!(%address, "taking the API address");
        // With jitter, so that two holders do not let go together again and again.
        let tolerance = rng::jitter(plan::conflict_tolerance(is_restored, has_stepped_back), 0.5);
        has_stepped_back = tokio::select! {
            () = hold(address, tolerance) => true,
            _ = status.wait_for(|status| !plan::should_hold(status)) => false,
        };
        if has_stepped_back {
            tracing::warn!(%address, "letting go of the API address, to see who else has it");
            release(address).await;
            guard.distrust();
            continue;
        }

        tracing::info!(%address, "giving up the API address");
        let has_returned = clock::timeout(limits::ADDRESS_OVERLAP, status.wait_for(plan::should_hold)).await.is_ok();
        // Without a successor, requests can wait here for the election until the lease ends.
        let has_successor = !has_returned && status.borrow().leader.is_some();
        if has_successor {
            release(address).await;
        }
    }
}

/// Internal. Moves the address to another server while this one still accepts connections. Called before a clean stop.
#[doc(hidden)]
pub async fn hand_over(address: IpAddr, handle: &raft::Handle) {
    let status = handle.status();
    let is_alone = status.peers.iter().filter(|peer| peer.voter).count() < 2;
    if is_alone || !plan::should_hold(&status) {
        return;
    }
    match clock::timeout(limits::ADDRESS_HANDOVER, handle.transfer_leader(None)).await {
        Ok(Ok(())) => {
            clock::sleep(limits::ADDRESS_OVERLAP).await;
            release(address).await;
        }
        Ok(Err(error)) => tracing::warn!(%error, %address, "no other server takes the API address"),
        Err(_) => tracing::warn!(%address, "no other server took the API address in time"),
    }
}

async fn release(address: IpAddr) {
    let released = async {
        let interface = plan::interface(&interfaces()?, address)?;
        floating::release(&interface, address).await?;
        anyhow::Ok(())
    };
    if let Err(error) = released.await {
        tracing::warn!(error = format!("{error:#}"), %address, "the API address stays until its lease ends");
    }
}

/// Returns once a conflict with another machine has been evident for `tolerance`.
async fn hold(address: IpAddr, tolerance: Duration) {
    let began = clock::now();
    let mut holder = Holder::default();
    let mut segment: Option<(Link, Neighbours)> = None;
    let mut conflict = ConflictDetector::default();
    let mut conflict_began = Duration::ZERO;
    loop {
        let now = began.elapsed();
        let mut sightings = segment.as_mut().map(|(_, neighbours)| neighbours.sightings()).unwrap_or_default();
        sightings.retain(|seen| seen.address == address);
        let was_reported = conflict.lasting(now).is_some();
        for seen in &sightings {
            conflict.see(seen.mac, now);
        }
        if !was_reported && let Some(mac) = conflict.lasting(now) {
            tracing::error!(
                %address,
                mac = floating::mac_text(mac),
                "another machine has the API address; remove it there, or choose another api-address"
            );
            conflict_began = now;
        }
        if conflict.lasting(now).is_some() && now >= conflict_began + tolerance {
            return;
        }

        let renewal = holder.next(now, sightings.iter().any(|seen| seen.is_announcement));
        let renewed = renew(address, renewal.announces, &mut segment).await;

        match (holder.record(renewed.is_ok()), renewed) {
            (Health::Changed, Ok(())) => tracing::info!(%address, "the API address is up again"),
            (Health::Changed, Err(error)) => {
                tracing::error!(error = format!("{error:#}"), %address, "the API address is down, will retry")
            }
            (Health::Unchanged, _) => (),
        }
        clock::sleep(renewal.pause).await;
    }
}

/// `segment` keeps the socket open between renewals, so that it collects the announcements and replies of others.
async fn renew(address: IpAddr, announces: bool, segment: &mut Option<(Link, Neighbours)>) -> Result<()> {
    let interface = plan::interface(&interfaces()?, address)?;
    if let Some((_, error)) = floating::lease(&interface, vec![address]).await?.pop() {
        return Err(error.into());
    }

    let link = link::get(&interface).await?.with_context(|| format!("{interface} is gone"))?;
    ensure!(link.has_carrier, "{interface} has no carrier");
    let neighbours = match segment.take() {
        Some((known, neighbours)) if known == link => neighbours,
        _ => Neighbours::open(&link, address).with_context(|| format!("open a socket on {interface}"))?,
    };
    if announces {
        neighbours.announce(address).with_context(|| format!("announce it on {interface}"))?;
        neighbours.probe(address).with_context(|| format!("probe it on {interface}"))?;
    }
    *segment = Some((link, neighbours));
    Ok(())
}
