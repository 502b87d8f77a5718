//! Connects an [`Election`] to the sockets of one interface, in one address family.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use pintle_netlink::floating::{Attachment, Broadcast, Neighbours, mac_text};
use pintle_netlink::link::Link;

use super::election::{Actions, Change, Election, Inbox, Standing};
use super::heartbeat::{ETHER_TYPE, Heartbeat, NodeId, Peer};

pub(super) struct Segment {
    own: Peer,
    election: Election,
    sockets: Option<Sockets>,
    /// Keeps a lasting failure from being logged at each tick.
    is_failing: bool,
}

struct Sockets {
    link: Link,
    heartbeats: Broadcast,
    neighbours: Neighbours,
}

impl Segment {
    pub(super) fn new(own: Peer) -> Self {
        Self { own, election: Election::new(own.mac), sockets: None, is_failing: false }
    }

    /// Returns [`Actions::wanted`]. A node that cannot listen wants nothing.
    pub(super) fn tick(
        &mut self,
        attachment: &Attachment,
        standings: &BTreeMap<IpAddr, Standing>,
        lost: &BTreeSet<NodeId>,
    ) -> BTreeMap<IpAddr, Option<Peer>> {
        let mut sockets = match self.take_sockets(attachment) {
            Ok(sockets) => sockets,
            Err(error) => {
                self.report(&attachment.link, Err(error));
                return BTreeMap::new();
            }
        };

        let actions = self.election.tick(standings, lost, &sockets.receive(self.own));
        if actions.sends_heartbeat || !actions.probes.is_empty() {
            self.report(&attachment.link, sockets.send(self.own, &actions));
        }
        self.sockets = Some(sockets);

        for (address, change) in actions.changes {
            log(address, change);
        }
        actions.wanted
    }

    /// See [`Election::occupants`].
    pub(super) fn occupants(&self, members: &BTreeSet<NodeId>) -> Vec<(IpAddr, String)> {
        self.election.occupants(members).into_iter().map(|(address, mac)| (address, mac_text(mac))).collect()
    }

    fn take_sockets(&mut self, attachment: &Attachment) -> io::Result<Sockets> {
        let link = &attachment.link;
        if let Some(sockets) = self.sockets.take().filter(|sockets| sockets.link == *link) {
            return Ok(sockets);
        }
        self.election.link_changed();
        let heartbeats = Broadcast::open(link, ETHER_TYPE)?;
        let neighbours = Neighbours::open(link, attachment.source)?;
        Ok(Sockets { link: link.clone(), heartbeats, neighbours })
    }

    fn report(&mut self, link: &Link, outcome: io::Result<()>) {
        let was_failing = std::mem::replace(&mut self.is_failing, outcome.is_err());
        match outcome {
            Err(error) if !was_failing => {
                tracing::warn!(%error, interface = link.name, "cannot announce load balancer addresses, will retry");
            }
            Ok(()) if was_failing => self.election.link_changed(),
            _ => (),
        }
    }
}

impl Sockets {
    fn receive(&mut self, own: Peer) -> Inbox {
        // A heartbeat precedes an announcement, so in this order no announcement is read without it.
        let sightings = self.neighbours.sightings();
        let mut heartbeats: Vec<Heartbeat> = Vec::new();
        self.heartbeats.receive(|mac, payload| heartbeats.extend(Heartbeat::decode(mac, payload)));
        heartbeats.retain(|heartbeat| heartbeat.sender.source.is_ipv4() == own.source.is_ipv4());
        Inbox { heartbeats, sightings }
    }

    /// Tries everything, and returns the first failure.
    fn send(&self, own: Peer, actions: &Actions) -> io::Result<()> {
        let mut outcome = Ok(());
        if actions.sends_heartbeat {
            let heartbeat = Heartbeat { sender: own, notices: actions.notices.clone() };
            for frame in heartbeat.encode() {
                outcome = outcome.and(self.heartbeats.send(&frame));
            }
        }
        for address in &actions.announcements {
            outcome = outcome.and(self.neighbours.announce(*address));
        }
        for address in &actions.probes {
            outcome = outcome.and(self.neighbours.probe(*address));
        }
        outcome
    }
}

fn log(address: IpAddr, change: Change) {
    match change {
        Change::Acquired { reason } => tracing::info!(%address, reason, "acquired a load balancer address"),
        Change::Released { reason } => tracing::info!(%address, reason, "released a load balancer address"),
        Change::Occupied { by } => tracing::warn!(
            %address,
            mac = mac_text(by),
            "a machine has a load balancer address, but sends no heartbeats for it; unless it is a node that is being \
             upgraded, remove the address from that machine or from load-balancer-pool"
        ),
    }
}
