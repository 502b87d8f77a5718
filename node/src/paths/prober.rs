//! Connects the detector to the sockets and the clock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::clock;
use tokio::sync::watch;

use super::condition::Fault;
use super::detector::{Detector, Kind, Probe, Verdicts};
use super::limits;
use super::peers::{self, Peers};
use super::socket::EchoSocket;
use crate::network::gateway::Local;

/// What to probe, and from where.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub peers: Peers,
    pub local: Local,
}

/// Probes as `plans` says, and publishes the `verdicts`. Runs until dropped.
pub(super) async fn run(
    mut detector: Detector,
    mut plans: watch::Receiver<Plan>,
    has_quorum: &watch::Receiver<bool>,
    verdicts: &watch::Sender<Verdicts>,
) {
    let mut sockets = Sockets::default();
    let mut plan = Plan::default();
    plans.mark_changed();
    loop {
        if plans.has_changed().unwrap_or(false) {
            plan.clone_from(&plans.borrow_and_update());
            detector.set_targets(&peers::targets(&plan.peers));
            sockets.open.retain(|source, _| source.is_unspecified() || plan.local.gateways.contains(source));
        }

        // Replies wait in the kernel, so there is one wakeup for each tick, however late that is.
        for (path, kind) in sockets.open.values().flat_map(EchoSocket::replies) {
            detector.record_reply(path, kind);
        }
        if !*has_quorum.borrow() {
            detector.record_no_quorum();
        }
        for probe in detector.tick() {
            // Without a route, or behind a firewall rule, traffic fails as the probe does.
            if let Err(error) = sockets.send(&probe, &plan.local) {
                tracing::trace!(%error, to = %probe.to, "probe not sent");
            }
        }
        if let Some(now) = detector.changed_verdicts() {
            log_changes(&plan.peers, &verdicts.borrow(), &now);
            verdicts.send_replace(now);
        }

        clock::sleep(if plan.peers.is_empty() { limits::REFRESH } else { limits::TICK }).await;
    }
}

fn log_changes(peers: &Peers, before: &Verdicts, now: &Verdicts) {
    for (address, verdict) in now {
        let fault = Fault::of(verdict);
        if fault == before.get(address).and_then(Fault::of) {
            continue;
        }
        let node = peers.get(address).map_or("", |peer| peer.name.as_str());
        match fault {
            Some(Fault::Filtered) => tracing::debug!(node, %address, "a node has never replied to probes"),
            // A new IPv6 address is silent during duplicate address detection.
            Some(Fault::PodsNeverReplied) => tracing::info!(node, %address, "no reply between pod addresses yet"),
            Some(fault) => tracing::warn!(node, %address, fault = fault.text(), "the path to a node is broken"),
            None => tracing::info!(node, %address, "a node replies to probes again"),
        }
    }
}

#[derive(Default)]
struct Sockets {
    /// By source address.
    open: BTreeMap<IpAddr, EchoSocket>,
    has_warned: bool,
}

impl Sockets {
    fn send(&mut self, probe: &Probe, local: &Local) -> io::Result<()> {
        let family = Family::of(probe.to);
        let size = if probe.kind == Kind::FullSize { local.mtu_to(probe.to) } else { 0 };
        // A node without pods has no gateway, and sends all its traffic from the address that the route selects.
        if matches!(probe.kind, Kind::Pods | Kind::FullSize)
            && let Some(gateway) = local.gateways.iter().find(|gateway| Family::of(**gateway) == family)
            && let Ok(socket) = self.bound_to(*gateway)
        {
            return socket.send(probe, size);
        }

        let error = match self.bound_to(family.address(0)) {
            Ok(socket) => return socket.send(probe, size),
            Err(error) => error,
        };
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(%error, "cannot open an ICMP socket, so traffic does not avoid unreachable nodes");
        }
        Err(error)
    }

    fn bound_to(&mut self, source: IpAddr) -> io::Result<&mut EchoSocket> {
        match self.open.entry(source) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => Ok(entry.insert(EchoSocket::open(source)?)),
        }
    }
}
