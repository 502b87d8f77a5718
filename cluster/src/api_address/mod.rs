//! `api-address`: a virtual IP for the API, which the Raft leader holds.
//!
//! The leader adds it with a lifetime and keeps renewing it, like a lease in the kernel. A server that loses its
//! quorum, hangs or is killed therefore gives it up without doing anything, and one that transfers leadership can still
//! finish its open requests. Until the lease expires two servers have the address, and the new holder's repeated
//! announcements win.

mod kernel;
pub mod plan;
#[cfg(test)]
mod simulation;

use std::net::IpAddr;

use anyhow::{Context, Result};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_common::exit::{self, Exit};
use pintle_raft as raft;

pub use self::kernel::interfaces;
use self::plan::{Health, Holder};
use crate::limits;

/// Refuses to start on a machine that could not take the address when it is needed.
pub fn check_machine(address: IpAddr) -> Result<()> {
    let usable = plan::interface(&interfaces()?, address)
        .and_then(|_| kernel::packet_socket().context("the server needs root, or CAP_NET_ADMIN and CAP_NET_RAW"));
    usable.map(drop).map_err(|error| exit::with(Exit::Usage, format!("api-address {address}: {error:#}")))
}

pub fn start(address: IpAddr, handle: &raft::Handle, group: &Group) {
    let mut status = handle.status_watch();
    group.spawn_until_stopped("api-address", async move {
        while status.wait_for(plan::should_hold).await.is_ok() {
            tracing::info!(%address, "taking the API address");
            tokio::select! {
                () = hold(address) => (),
                _ = status.wait_for(|status| !plan::should_hold(status)) => tracing::info!(%address, "giving up the API address"),
            }
        }
    });
}

async fn hold(address: IpAddr) {
    let began = clock::now();
    let mut holder = Holder::default();
    loop {
        let renewal = holder.next(began.elapsed());
        let renewed = renew(address, renewal.announces).await;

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

async fn renew(address: IpAddr, announces: bool) -> Result<()> {
    let interface = plan::interface(&interfaces()?, address)?;
    kernel::lease(&interface, address, limits::ADDRESS_LEASE_SECONDS).await?;
    if announces {
        kernel::announce(&interface, address).with_context(|| format!("announce it on {interface}"))?;
    }
    Ok(())
}
