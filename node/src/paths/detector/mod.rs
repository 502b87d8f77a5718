//! Decides which probes to send, and what the replies say about each path. No I/O and no clock.
//!
//! Paths take turns. A *round* on a healthy path sends only the most demanding probe that is known to work. If its
//! reply is overdue, the round repeats all kinds, so that one verdict says what is broken.
//!
//! Invariant: a probe that has never had a reply is not `Down`, because the network may filter it.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::limits;

/// A kind of probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A small packet between the nodes' own addresses.
    Node,
    /// A small packet between their addresses in the pod network.
    Pods,
    /// The same with the largest packet that pods send.
    FullSize,
    /// A small packet through a tunnel that is on trial.
    Tunnel,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Node, Self::Pods, Self::FullSize, Self::Tunnel];
}

/// What is known about one kind of probe on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Status {
    /// Not probed.
    #[default]
    Unknown,
    NeverReplied,
    Up,
    Down,
    /// Replies again, but is not trusted yet.
    Recovering,
}

impl Status {
    pub fn replies(self) -> bool {
        matches!(self, Self::Up | Self::Recovering)
    }

    pub fn is_silent(self) -> bool {
        matches!(self, Self::Down | Self::NeverReplied)
    }
}

/// The status of each [`Kind`] on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub node: Status,
    pub pods: Status,
    pub full_size: Status,
    pub tunnel: Status,
}

/// Verdicts by the peer's node address, which identifies a path. With dual stack, a peer has two paths.
pub(super) type Verdicts = BTreeMap<IpAddr, Verdict>;

/// What to probe on a path, besides the node address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    /// The peer's address in the pod network.
    pub gateway: Option<IpAddr>,
    /// Its address in a tunnel that is on trial.
    pub tunnel: Option<IpAddr>,
}

/// A packet to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Probe {
    pub path: IpAddr,
    pub kind: Kind,
    pub to: IpAddr,
}

#[derive(Default)]
pub(super) struct Detector {
    /// All times are counts of ticks.
    now: u64,
    /// When the servers last had no quorum.
    no_quorum_at: u64,
    paths: BTreeMap<IpAddr, Path>,
    /// The paths with a round in progress.
    open: Vec<IpAddr>,
    /// The others, in the order of their turns.
    waiting: VecDeque<IpAddr>,
    has_changed: bool,
}

impl Detector {
    /// Continues from the `verdicts` of an earlier agent.
    pub fn resume(targets: &BTreeMap<IpAddr, Target>, verdicts: &Verdicts) -> Self {
        let mut detector = Self::default();
        detector.set_targets(targets);
        for (address, path) in &mut detector.paths {
            let Some(verdict) = verdicts.get(address) else { continue };
            for signal in &mut path.signals {
                signal.status = match signal.probe.kind {
                    Kind::Node => verdict.node,
                    Kind::Pods => verdict.pods,
                    Kind::FullSize => verdict.full_size,
                    Kind::Tunnel => verdict.tunnel,
                };
                signal.may_have_rebooted = matches!(signal.status, Status::Down | Status::Recovering);
            }
        }
        detector
    }

    /// Sets the paths. What is known about unchanged addresses is kept.
    pub fn set_targets(&mut self, targets: &BTreeMap<IpAddr, Target>) {
        self.paths.retain(|address, _| targets.contains_key(address));
        self.open.retain(|address| targets.contains_key(address));
        self.waiting.retain(|address| targets.contains_key(address));
        for (address, target) in targets {
            if !self.paths.contains_key(address) {
                self.waiting.push_back(*address);
            }
            self.paths.entry(*address).or_default().set_target(*address, target);
        }
        self.has_changed = true;
    }

    /// Records a reply. One to an earlier round counts too, because it also shows that the path works.
    pub fn record_reply(&mut self, path: IpAddr, kind: Kind) {
        if let Some(signal) = self.paths.get_mut(&path).and_then(|path| path.signal_mut(kind)) {
            signal.has_reply = true;
        }
    }

    /// Records that the servers cannot update the endpoints now, so those of a rebooted peer stay wrong.
    pub fn record_no_quorum(&mut self) {
        self.no_quorum_at = self.now;
    }

    /// Advances by one tick, and returns the probes to send. The caller first records all replies that have arrived.
    pub fn tick(&mut self) -> Vec<Probe> {
        self.now += 1;
        let mut probes = Vec::new();
        for address in std::mem::take(&mut self.open) {
            let Some(path) = self.paths.get_mut(&address) else { continue };
            if path.is_overdue() && self.now < path.round_started + limits::TIMEOUT_TICKS {
                path.retry(&mut probes);
                self.open.push(address);
            } else {
                self.has_changed |= path.finish_round(self.now, self.no_quorum_at);
                self.waiting.push_back(address);
            }
        }

        let room = limits::OPEN_ROUNDS.saturating_sub(self.open.len());
        for _ in 0..room.min(limits::ROUNDS_PER_TICK) {
            let Some(path) = self.waiting.front().and_then(|address| self.paths.get_mut(address)) else { break };
            if self.now < path.round_started + limits::ROUND_TICKS {
                break;
            }
            path.start_round(self.now, &mut probes);
            self.open.extend(self.waiting.pop_front());
        }
        probes
    }

    /// Returns all verdicts, if they may have changed since the last call.
    pub fn changed_verdicts(&mut self) -> Option<Verdicts> {
        let has_changed = std::mem::take(&mut self.has_changed);
        has_changed.then(|| self.paths.iter().map(|(address, path)| (*address, path.verdict())).collect())
    }
}

#[derive(Default)]
struct Path {
    /// In the order of [`Kind::ALL`].
    signals: Vec<Signal>,
    round_started: u64,
    next_complete_round: u64,
}

impl Path {
    fn set_target(&mut self, path: IpAddr, target: &Target) {
        let before = std::mem::take(&mut self.signals);
        for kind in Kind::ALL {
            let to = match kind {
                Kind::Node => Some(path),
                Kind::Pods | Kind::FullSize => target.gateway,
                Kind::Tunnel => target.tunnel,
            };
            let Some(to) = to else { continue };
            let probe = Probe { path, kind, to };
            let known = before.iter().find(|signal| signal.probe == probe).copied();
            self.signals.push(known.unwrap_or_else(|| Signal::new(probe)));
        }
    }

    fn signal_mut(&mut self, kind: Kind) -> Option<&mut Signal> {
        self.signals.iter_mut().find(|signal| signal.probe.kind == kind)
    }

    fn verdict(&self) -> Verdict {
        let [node, pods, full_size, tunnel] = Kind::ALL.map(|kind| {
            self.signals.iter().find(|signal| signal.probe.kind == kind).map_or(Status::Unknown, |signal| signal.status)
        });
        Verdict { node, pods, full_size, tunnel }
    }

    fn start_round(&mut self, now: u64, probes: &mut Vec<Probe>) {
        self.round_started = now;
        let is_steady = |signal: &Signal| {
            signal.probe.kind != Kind::Tunnel && matches!(signal.status, Status::Up | Status::NeverReplied)
        };
        let is_complete = now >= self.next_complete_round || !self.signals.iter().all(is_steady);
        if is_complete {
            self.next_complete_round = now + limits::COMPLETE_ROUND_TICKS;
        }

        let most_demanding = self.signals.iter().rposition(|signal| signal.status == Status::Up);
        for (index, signal) in self.signals.iter_mut().enumerate() {
            signal.is_in_round = is_complete || Some(index) == most_demanding;
            if signal.is_in_round {
                probes.push(signal.probe);
            }
        }
    }

    fn is_overdue(&self) -> bool {
        self.signals.iter().any(|signal| signal.is_in_round && signal.expects_reply())
    }

    fn retry(&mut self, probes: &mut Vec<Probe>) {
        for signal in self.signals.iter_mut().filter(|signal| signal.expects_reply()) {
            signal.is_in_round = true;
            probes.extend([signal.probe; limits::RETRIES_PER_TICK]);
        }
    }

    /// Returns whether the verdict has changed.
    fn finish_round(&mut self, now: u64, no_quorum_at: u64) -> bool {
        let before = self.verdict();
        for signal in self.signals.iter_mut().filter(|signal| signal.is_in_round) {
            if std::mem::take(&mut signal.has_reply) {
                signal.succeed(now, no_quorum_at);
            } else {
                signal.fail(now);
            }
        }
        self.verdict() != before
    }
}

/// The history of one kind of probe on one path.
#[derive(Clone, Copy)]
struct Signal {
    probe: Probe,
    status: Status,
    is_in_round: bool,
    has_reply: bool,
    failed_at: u64,
    may_have_rebooted: bool,
    /// The end of the last recovery, which may be in the future.
    trusted_at: Option<u64>,
    /// The length of the next recovery.
    hold: u64,
}

impl Signal {
    fn new(probe: Probe) -> Self {
        Self {
            probe,
            status: Status::Unknown,
            is_in_round: false,
            has_reply: false,
            failed_at: 0,
            may_have_rebooted: false,
            trusted_at: None,
            hold: limits::HOLD_TICKS,
        }
    }

    fn expects_reply(&self) -> bool {
        !self.has_reply && !self.status.is_silent()
    }

    fn succeed(&mut self, now: u64, no_quorum_at: u64) {
        if self.status == Status::Down {
            self.may_have_rebooted |= now >= self.failed_at + limits::REBOOT_TICKS;
            self.trusted_at = Some(now + self.hold);
            self.status = Status::Recovering;
        }
        if self.may_have_rebooted {
            let updated_at = self.failed_at.max(no_quorum_at) + limits::REBOOT_HOLD_TICKS;
            self.trusted_at = self.trusted_at.max(Some(updated_at));
        }
        if self.trusted_at.is_none_or(|at| now >= at) {
            self.may_have_rebooted = false;
            self.status = Status::Up;
        }
    }

    fn fail(&mut self, now: u64) {
        match self.status {
            Status::Unknown | Status::NeverReplied => self.status = Status::NeverReplied,
            Status::Down => (),
            Status::Up | Status::Recovering => {
                let is_relapse = self.trusted_at.is_some_and(|at| now < at + limits::HOLD_TICKS_MAX);
                self.hold = if is_relapse { (self.hold * 2).min(limits::HOLD_TICKS_MAX) } else { limits::HOLD_TICKS };
                self.failed_at = now;
                self.status = Status::Down;
            }
        }
    }
}

#[cfg(test)]
mod tests;
