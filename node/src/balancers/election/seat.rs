//! One node's state in the election for one address. All times are ticks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pintle_netlink::Mac;
use pintle_netlink::floating::{ConflictDetector, Schedule, Sighting};

use super::{Actions, Change, Context, Standing};
use crate::balancers::heartbeat::{Claim, Fitness, NodeId, Notice, Peer};
use crate::limits;

pub(super) struct Seat {
    address: IpAddr,
    pub standing: Standing,
    role: Role,
}

enum Role {
    Standby(Standby),
    Holder(Holder),
}

#[derive(Default)]
struct Standby {
    /// The last sign that somebody has the address.
    seen: u64,
    /// The last claim, whether relayed or not.
    claim: Option<Claim>,
    /// The last holder that was heard directly.
    holder: Option<Heard>,
    /// Since when that holder has been less fit than this node, without anybody relieving it.
    fitter_since: Option<u64>,
    /// A machine that answers for the address without having claimed it.
    stranger: Option<Mac>,
    /// The last machine without heartbeats that has announced the address. The holder yields to it only a moment later,
    /// so its own heartbeats do not clear this.
    challenger: Option<Mac>,
    relays_until: u64,
    /// The node does not reach for the address before then.
    waits_until: u64,
    /// When this node last gave the address up.
    released: Option<u64>,
}

#[derive(Clone, Copy)]
struct Heard {
    peer: Peer,
    claim: Claim,
    at: u64,
}

struct Holder {
    generation: i32,
    schedule: Schedule,
    /// When the node last had the address in its kernel and could serve it, or else when it took it.
    served: u64,
    /// The previous holder, and when it was last heard.
    predecessor: Option<(Peer, u64)>,
    /// A machine without heartbeats that has announced the address, and when.
    challenger: Option<(Mac, u64)>,
    conflict: ConflictDetector,
}

impl Seat {
    /// Adopts the address if an earlier process has left it in the kernel.
    pub(super) fn new(address: IpAddr, standing: Standing, now: u64) -> Self {
        let role = if standing.is_leased {
            Role::Holder(Holder { schedule: burst(now + limits::ADDRESS_SILENCE_TICKS), ..Holder::new(0, None, now) })
        } else {
            Role::Standby(Standby { seen: now, ..Standby::default() })
        };
        Self { address, standing, role }
    }

    /// Returns a machine that has the address, but not as the holder that `members` have elected.
    pub(super) fn occupant(&self, members: &BTreeSet<NodeId>, now: u64) -> Option<Mac> {
        let standby = match &self.role {
            Role::Holder(holder) => return holder.conflict.lasting(duration(now)),
            Role::Standby(standby) => standby,
        };
        // Several report it, because the first may be unable to. In a large cluster, all would be too many.
        if usize::from(self.standing.rank) >= limits::BALANCER_CANDIDATES || self.standing.fitness <= Fitness::Leaving {
            return None;
        }
        let of_other_cluster = standby.live_holder(now).filter(|heard| !members.contains(&heard.peer.node));
        of_other_cluster.map(|heard| heard.peer.mac).or(standby.stranger)
    }

    pub(super) fn announce_from(&mut self, tick: u64) {
        if let Role::Holder(holder) = &mut self.role {
            holder.schedule = burst(tick);
        }
    }

    pub(super) fn hear(&mut self, peer: Peer, notice: Notice, context: &Context, actions: &mut Actions) {
        if matches!(notice, Notice::Relays(claim) if claim.mac == context.mac) {
            return;
        }
        if let Role::Holder(holder) = &mut self.role {
            if holder.is_beaten(notice, self.standing, context) {
                self.release("another node has taken it", context.now, actions);
            } else {
                holder.hear(peer, notice, context.now);
            }
        }
        if let Role::Standby(standby) = &mut self.role {
            let relayed = standby.hear(peer, notice, context.now);
            if usize::from(self.standing.rank) < limits::BALANCER_CANDIDATES {
                actions.notices.extend(relayed.map(|claim| (self.address, Notice::Relays(claim))));
                actions.sends_heartbeat |= relayed.is_some() || notice == Notice::Seeks;
            }
        }
    }

    pub(super) fn see(&mut self, sighting: &Sighting, context: &Context, actions: &mut Actions) {
        if let Role::Holder(holder) = &mut self.role {
            holder.conflict.see(sighting.mac, duration(context.now));
        }

        let is_stranger = !context.peers.contains_key(&sighting.mac);
        match &mut self.role {
            Role::Holder(holder) if sighting.is_announcement && is_stranger => {
                holder.challenger = Some((sighting.mac, context.now));
            }
            Role::Holder(holder) if sighting.is_announcement => holder.schedule = burst(context.now),
            Role::Holder(holder) => {
                // An agent of an earlier release would never yield.
                if is_stranger && holder.challenger.is_some_and(|(mac, _)| mac == sighting.mac) {
                    self.release("another machine has announced it", context.now, actions);
                }
            }
            Role::Standby(standby) => {
                if sighting.is_announcement && is_stranger {
                    standby.challenger = Some(sighting.mac);
                }
                if is_stranger && standby.challenger == Some(sighting.mac) {
                    standby.holder = None;
                }
                // Long after a holder's lease has ended, a reply can only come from the cache of a switch.
                if standby.holder.is_none_or(|heard| context.now - heard.at < limits::ADDRESS_ABSENCE_TICKS) {
                    standby.seen = context.now;
                }
                if standby.holder.is_none() && standby.stranger.replace(sighting.mac).is_none() {
                    actions.changes.push((self.address, Change::Occupied { by: sighting.mac }));
                }
            }
        }
    }

    pub(super) fn tick(&mut self, context: &Context, actions: &mut Actions) {
        if let Role::Standby(standby) = &mut self.role
            && let Some((holder, reason)) = standby.tick(self.address, self.standing, context, actions)
        {
            actions.changes.push((self.address, Change::Acquired { reason }));
            actions.sends_heartbeat = true;
            self.role = Role::Holder(holder);
        }

        let Role::Holder(holder) = &mut self.role else { return };
        if self.standing.is_leased && self.standing.fitness > Fitness::Unable {
            holder.served = context.now;
        }
        if context.now - holder.served > limits::ADDRESS_SETTLE_TICKS {
            self.release("this node cannot serve it", context.now, actions);
        } else {
            holder.tick(self.address, self.standing, context, actions);
        }
    }

    fn release(&mut self, reason: &'static str, now: u64, actions: &mut Actions) {
        // A node whose kernel did not take the address lets all others try first.
        let waits_until = if self.standing.is_leased { now } else { now + limits::ADDRESS_SETTLE_TICKS };
        let released = self.standing.is_leased.then_some(now);
        self.role = Role::Standby(Standby { seen: now, waits_until, released, ..Standby::default() });
        actions.changes.push((self.address, Change::Released { reason }));
    }
}

impl Standby {
    /// Returns a claim that another node needs to hear.
    fn hear(&mut self, peer: Peer, notice: Notice, now: u64) -> Option<Claim> {
        self.challenger.take_if(|mac| *mac == peer.mac);
        if let Notice::Holds(claim) | Notice::Takes(claim) | Notice::Relays(claim) = notice {
            self.seen = now;
            self.claim = Some(claim);
            self.stranger = None;
        }
        match notice {
            Notice::Holds(claim) => {
                // Two holders may not hear each other.
                if self.live_holder(now).is_some_and(|other| other.peer != peer) {
                    self.relays_until = now + limits::ADDRESS_SETTLE_TICKS;
                    self.fitter_since = None;
                }
                self.holder = Some(Heard { peer, claim, at: now });
                (now < self.relays_until).then_some(claim)
            }
            Notice::Seeks => {
                self.relays_until = now + limits::ADDRESS_ABSENCE_TICKS;
                self.holder.filter(|heard| now - heard.at <= limits::ADDRESS_HEARTBEAT_TICKS).map(|heard| heard.claim)
            }
            Notice::Takes(_) => {
                self.waits_until = self.waits_until.max(now + limits::ADDRESS_SILENCE_TICKS);
                None
            }
            Notice::Relays(_) | Notice::Drains => None,
        }
    }

    /// Returns the new role and the reason if this node takes the address.
    fn tick(
        &mut self,
        address: IpAddr,
        standing: Standing,
        context: &Context,
        actions: &mut Actions,
    ) -> Option<(Holder, &'static str)> {
        let now = context.now;
        if self.released.is_some_and(|at| now - at < limits::ADDRESS_DRAIN_TICKS) {
            actions.notices.push((address, Notice::Drains));
        }
        if standing.fitness <= Fitness::Leaving || now < self.waits_until {
            // Once it is able, the node listens and probes for the full time.
            self.seen = now;
            self.fitter_since = None;
            return None;
        }

        if let Some(heard) = self.live_holder(now).filter(|heard| self.fitness_of(heard, context) < standing.fitness) {
            // The change that made the holder less fit also changes the ranks, and needs a moment to reach all nodes.
            if now - *self.fitter_since.get_or_insert(now) > delay(standing, false) {
                let holder = Holder::new(heard.claim.generation.saturating_add(1), Some(heard.peer), now);
                return Some((holder, reason_to_relieve(heard.claim.fitness)));
            }
        } else {
            self.fitter_since = None;
        }

        let is_behind_holder = self.claim.is_some_and(|claim| claim.rank < standing.rank);
        let probes_sent =
            now.checked_sub(self.seen + limits::ADDRESS_SILENCE_TICKS + delay(standing, is_behind_holder))?;
        if probes_sent < limits::ADDRESS_PROBES {
            actions.probes.push(address);
            actions.notices.push((address, Notice::Seeks));
            actions.sends_heartbeat = true;
            return None;
        }

        // A node that hears nobody may be the one that is cut off. It must not displace the holder when it returns.
        let step = if context.hears_peers() { 1 } else { -1 };
        let generation = self.claim.map_or(0, |claim| claim.generation).saturating_add(step);
        Some((Holder::new(generation, None, now), "no machine answers for it"))
    }

    fn live_holder(&self, now: u64) -> Option<Heard> {
        self.holder.filter(|heard| now - heard.at <= limits::ADDRESS_SILENCE_TICKS)
    }

    fn fitness_of(&self, holder: &Heard, context: &Context) -> Fitness {
        // Two nodes that each believe the other to be lost would otherwise take turns for ever.
        let has_news = self.released.is_none_or(|at| at < context.lost_changed);
        if has_news && context.lost.contains(&holder.peer.node) {
            return holder.claim.fitness.min(Fitness::Stale);
        }
        holder.claim.fitness
    }
}

impl Holder {
    fn new(generation: i32, predecessor: Option<Peer>, now: u64) -> Self {
        let predecessor = predecessor.map(|peer| (peer, now));
        Self {
            generation,
            schedule: burst(now),
            served: now,
            predecessor,
            challenger: None,
            conflict: ConflictDetector::default(),
        }
    }

    fn claim(&self, standing: Standing, context: &Context) -> Claim {
        Claim { mac: context.mac, generation: self.generation, fitness: standing.fitness, rank: standing.rank }
    }

    fn is_beaten(&self, notice: Notice, standing: Standing, context: &Context) -> bool {
        let own = self.claim(standing, context);
        match notice {
            Notice::Holds(other) | Notice::Relays(other) => other.beats(&own),
            Notice::Takes(other) => !standing.is_leased && other.beats(&own),
            Notice::Seeks | Notice::Drains => false,
        }
    }

    fn hear(&mut self, peer: Peer, notice: Notice, now: u64) {
        match notice {
            Notice::Holds(_) | Notice::Relays(_) => self.schedule = burst(now),
            // An announcement from here could arrive after the successor's.
            Notice::Takes(_) => self.schedule = burst(now + limits::ADDRESS_SILENCE_TICKS),
            Notice::Drains if self.predecessor.is_none_or(|(known, _)| known == peer) => {
                self.predecessor = Some((peer, now));
            }
            Notice::Drains | Notice::Seeks => (),
        }
    }

    fn tick(&mut self, address: IpAddr, standing: Standing, context: &Context, actions: &mut Actions) {
        let now = context.now;
        self.predecessor.take_if(|(_, heard)| now - *heard > limits::ADDRESS_ABSENCE_TICKS);
        actions.wanted.insert(address, self.predecessor.map(|(peer, _)| peer));

        let claim = self.claim(standing, context);
        if !standing.is_leased {
            self.schedule = burst(now);
            actions.notices.push((address, Notice::Takes(claim)));
            actions.sends_heartbeat = true;
            return;
        }
        actions.notices.push((address, Notice::Holds(claim)));

        if self.challenger.take_if(|(_, since)| now - *since >= limits::ADDRESS_PROBES).is_some() {
            self.schedule = burst(now);
        }
        if self.challenger.is_some() {
            actions.probes.push(address);
        } else if standing.fitness > Fitness::Unable && self.schedule.take_due(duration(now)) {
            actions.announcements.push(address);
            // Linux announces nothing when it is given an address, so only a probe finds such a machine.
            if !self.schedule.is_in_burst(duration(now)) {
                actions.probes.push(address);
            }
        }
    }
}

/// How long a node lets better standbys act first. A dead holder that ranks before it is not one of them.
fn delay(standing: Standing, is_behind_dead_holder: bool) -> u64 {
    let mut ahead = u64::from(standing.rank) - u64::from(is_behind_dead_holder);
    if standing.fitness == Fitness::Stale {
        // Its rank is stale too.
        ahead += limits::BALANCER_CANDIDATES as u64;
    }
    ahead * limits::ADDRESS_STAGGER_TICKS
}

fn reason_to_relieve(claimed: Fitness) -> &'static str {
    match claimed {
        Fitness::Unable => "its holder cannot serve it",
        Fitness::Leaving => "its holder, or the last pod there, is shutting down",
        Fitness::Stale => "its holder's rules or certificates may be missing or out of date",
        Fitness::Cordoned => "its holder is cordoned",
        Fitness::Fit => "its holder has lost contact with the servers",
    }
}

fn burst(tick: u64) -> Schedule {
    Schedule::new(duration(tick), limits::ADDRESS_BURST)
}

fn duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks * limits::ADDRESS_TICK.as_millis() as u64)
}
