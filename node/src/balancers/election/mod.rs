//! Elects the holder of each address among the nodes of one network segment. No I/O.
//!
//! Time is a count of this node's own ticks, and everything that has arrived is read before a tick. A node that was
//! starved or paused therefore never finds that a peer has been silent.

mod seat;
#[cfg(test)]
mod simulation;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_netlink::Mac;
use pintle_netlink::floating::Sighting;

use self::seat::Seat;
use super::heartbeat::{Fitness, Heartbeat, NodeId, Notice, Peer};
use crate::limits;

/// This node's situation with regard to one address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    pub fitness: Fitness,
    /// The number of nodes that take the address sooner than this one.
    pub rank: u16,
    /// Whether the kernel has the address.
    pub is_leased: bool,
}

/// What has arrived since the last tick.
#[derive(Default)]
pub(super) struct Inbox {
    pub heartbeats: Vec<Heartbeat>,
    pub sightings: Vec<Sighting>,
}

/// What to do after a tick.
#[derive(Default)]
pub(super) struct Actions {
    /// The addresses that the kernel shall have, each with the previous holder that still has open connections.
    pub wanted: BTreeMap<IpAddr, Option<Peer>>,
    pub notices: Vec<(IpAddr, Notice)>,
    /// Whether to broadcast `notices`. An empty heartbeat shows a seeking node that it is not cut off.
    pub sends_heartbeat: bool,
    pub probes: Vec<IpAddr>,
    pub announcements: Vec<IpAddr>,
    pub changes: Vec<(IpAddr, Change)>,
}

/// Something that an operator wants to see.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Acquired {
        reason: &'static str,
    },
    Released {
        reason: &'static str,
    },
    /// A machine has the address without having claimed it.
    Occupied {
        by: Mac,
    },
}

pub(super) struct Election {
    context: Context,
    seats: BTreeMap<IpAddr, Seat>,
}

/// What the addresses have in common.
#[derive(Default)]
struct Context {
    mac: Mac,
    now: u64,
    /// When each node was last heard.
    peers: BTreeMap<Mac, u64>,
    /// The nodes that have lost contact with the servers. They cannot know that their rules are stale.
    lost: BTreeSet<NodeId>,
    /// When `lost` last changed, which proves that this node was in contact.
    lost_changed: u64,
}

impl Election {
    pub(super) fn new(mac: Mac) -> Self {
        Self { context: Context { mac, ..Context::default() }, seats: BTreeMap::new() }
    }

    /// Announces all held addresses again, unless it turns out that they have moved meanwhile.
    pub(super) fn link_changed(&mut self) {
        for seat in self.seats.values_mut() {
            seat.announce_from(self.context.now + limits::ADDRESS_SILENCE_TICKS);
        }
    }

    /// Returns the addresses that a machine outside `members` has, as far as this node has to report them.
    pub(super) fn occupants(&self, members: &BTreeSet<NodeId>) -> Vec<(IpAddr, Mac)> {
        let now = self.context.now;
        self.seats.iter().filter_map(|(address, seat)| Some((*address, seat.occupant(members, now)?))).collect()
    }

    pub(super) fn tick(
        &mut self,
        standings: &BTreeMap<IpAddr, Standing>,
        lost: &BTreeSet<NodeId>,
        inbox: &Inbox,
    ) -> Actions {
        self.context.advance(lost, inbox);
        let context = &self.context;

        self.seats.retain(|address, _| standings.contains_key(address));
        for (address, standing) in standings {
            let seat = self.seats.entry(*address).or_insert_with(|| Seat::new(*address, *standing, context.now));
            seat.standing = *standing;
        }

        let mut actions = Actions::default();
        for heartbeat in &inbox.heartbeats {
            for (address, notice) in &heartbeat.notices {
                if let Some(seat) = self.seats.get_mut(address) {
                    seat.hear(heartbeat.sender, *notice, context, &mut actions);
                }
            }
        }
        for sighting in &inbox.sightings {
            if let Some(seat) = self.seats.get_mut(&sighting.address) {
                seat.see(sighting, context, &mut actions);
            }
        }
        for seat in self.seats.values_mut() {
            seat.tick(context, &mut actions);
        }

        let is_due = context.now.is_multiple_of(limits::ADDRESS_HEARTBEAT_TICKS) && !actions.notices.is_empty();
        // Without a heartbeat, peers would take an announcement for a stranger's.
        actions.sends_heartbeat |= is_due || !actions.announcements.is_empty();
        actions
    }
}

impl Context {
    fn advance(&mut self, lost: &BTreeSet<NodeId>, inbox: &Inbox) {
        self.now += 1;
        let now = self.now;
        self.peers.retain(|_, heard| now - *heard <= limits::ADDRESS_SETTLE_TICKS);
        self.peers.extend(inbox.heartbeats.iter().map(|heartbeat| (heartbeat.sender.mac, now)));
        if self.lost != *lost {
            self.lost.clone_from(lost);
            self.lost_changed = now;
        }
    }

    fn hears_peers(&self) -> bool {
        self.peers.values().any(|heard| self.now - heard < limits::ADDRESS_PROBES)
    }
}
