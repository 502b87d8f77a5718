//! The table of faults: what each does, to which members, and what it needs. Pure.

use crate::nodes::Capabilities;
use crate::operator::Operation::{
    self, CrashInChange, HoldManyLeases, LoseMajority, RemoveLeader, Restore, SlowApply, WipeFounder,
};
use crate::whole::NodeFault::{self, KillAgent, PowerOff};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whom {
    Leader,
    Follower,
    All,
    /// The act chooses.
    Any,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Kill,
    Terminate,
    Pause,
    /// Blocks the member's incoming traffic, outgoing traffic, or both.
    Cut {
        inward: bool,
        outward: bool,
    },
    /// Followers do not reach each other, only the leader.
    Bridge,
    /// The largest minority that has the leader is cut off from the others.
    Split,
    /// Each member reaches a majority, and no two reach the same one.
    Ring,
    /// Repeatedly partitioned and healed.
    Flap,
    Slow,
    /// Packets are lost, late and doubled.
    Storm,
    /// Packets that are large do not arrive, as behind a misconfigured router.
    DropLarge,
    MoveLeader,
    /// What was not synced is lost.
    CutPower,
    FillDisk,
    /// All writes block.
    HangDisk,
    /// Writes wait for a moment, again and again.
    SlowDisk,
    /// Reads and writes end with an error, while the member runs on.
    FailDisk,
    /// One bit flips in a file of the data directory.
    RotBit,
    /// An hour ahead.
    JumpClock,
    /// Restarted, one after the other, as for an upgrade.
    Roll,
    /// Removed from the cluster, and added with an empty disk.
    Replace,
    Operate(Operation),
    BackUp,
    Upgrade,
    RotateKeys,
    RotateCa,
    Node(NodeFault),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fault {
    /// The name by which `--faults` selects it.
    pub name: &'static str,
    /// A description that follows "with" in a sentence.
    pub what: &'static str,
    pub(super) whom: Whom,
    pub(super) act: Act,
    /// Minimum cluster size.
    pub(super) members: usize,
}

const fn fault(name: &'static str, what: &'static str, whom: Whom, act: Act, members: usize) -> Fault {
    Fault { name, what, whom, act, members }
}

/// The only fault for which members need their own clocks.
pub const JUMP: &str = "jump-clock-leader";

pub(crate) const UPGRADE: &str = "upgrade";

/// A seed's schedule depends on the order, so new faults go at the end.
pub(crate) static TABLE: &[Fault] = &[
    // Processes, networks, disks and clocks.
    fault("kill-leader", "the leader killed", Whom::Leader, Act::Kill, 1),
    fault("terminate-leader", "the leader terminated", Whom::Leader, Act::Terminate, 1),
    fault("pause-leader", "the leader paused", Whom::Leader, Act::Pause, 1),
    fault("cut-leader", "the leader cut off", Whom::Leader, Act::Cut { inward: true, outward: true }, 3),
    fault("kill-follower", "a follower killed", Whom::Follower, Act::Kill, 3),
    fault("deafen-leader", "nothing reaching the leader", Whom::Leader, Act::Cut { inward: true, outward: false }, 3),
    fault("mute-leader", "nothing of the leader arriving", Whom::Leader, Act::Cut { inward: false, outward: true }, 3),
    fault("kill-all", "all members killed", Whom::All, Act::Kill, 1),
    fault("move-leader", "the leadership moved", Whom::Leader, Act::MoveLeader, 3),
    fault("cut-follower", "a follower cut off", Whom::Follower, Act::Cut { inward: true, outward: true }, 3),
    fault("bridge", "followers that reach only the leader", Whom::Leader, Act::Bridge, 3),
    fault("flap-leader", "the leader's links flapping", Whom::Leader, Act::Flap, 3),
    fault("slow-links", "slow links", Whom::All, Act::Slow, 3),
    fault("roll-members", "all members restarted, one after the other", Whom::All, Act::Roll, 3),
    fault("replace-follower", "a follower replaced by an empty one", Whom::Follower, Act::Replace, 3),
    fault("storm", "packets lost, late and doubled (as root)", Whom::All, Act::Storm, 3),
    fault("drop-large-leader", "no large packets of the leader arriving (as root)", Whom::Leader, Act::DropLarge, 3),
    fault("cut-power-all", "the power of all members cut (as root)", Whom::All, Act::CutPower, 1),
    fault("cut-power-leader", "the power of the leader cut (as root)", Whom::Leader, Act::CutPower, 1),
    fault("fill-disk-leader", "the disk of the leader full (as root)", Whom::Leader, Act::FillDisk, 3),
    fault("hang-disk-leader", "the disk of the leader hanging (as root)", Whom::Leader, Act::HangDisk, 3),
    fault("fail-disk-leader", "the disk of the leader failing (as root)", Whom::Leader, Act::FailDisk, 3),
    fault("slow-disks", "slow disks (as root)", Whom::All, Act::SlowDisk, 3),
    fault("split", "the leader in a minority that is cut off", Whom::Leader, Act::Split, 5),
    fault("ring", "each member reaching another majority", Whom::All, Act::Ring, 5),
    fault(JUMP, "the clock of the leader an hour ahead, and back (if named)", Whom::Leader, Act::JumpClock, 1),
    // Operators' actions and mistakes, and the faults of nodes.
    fault("many-leases", "5,000 leases renewed on one stream", Whom::Any, Act::Operate(HoldManyLeases), 1),
    fault("lose-majority", "a majority down for longer than a lease's TTL", Whom::Any, Act::Operate(LoseMajority), 3),
    fault("remove-leader", "the leader removed, restarted and joined again", Whom::Any, Act::Operate(RemoveLeader), 3),
    fault("restore", "a restore from a snapshot", Whom::Any, Act::Operate(Restore), 3),
    fault("wipe-founder", "the sole founder started without its data", Whom::Any, Act::Operate(WipeFounder), 3),
    fault("back-up-leader", "a backup taken at the leader", Whom::Leader, Act::BackUp, 1),
    fault(UPGRADE, "a rolling upgrade (with --previous)", Whom::All, Act::Upgrade, 1),
    fault("rotate-keys", "keys rotated (with --nodes)", Whom::All, Act::RotateKeys, 1),
    fault("kill-node", "a node killed with its containers (with --nodes)", Whom::Any, Act::Node(PowerOff), 1),
    fault(
        "cut-node",
        "a node cut off, while its containers run (with --nodes)",
        Whom::Any,
        Act::Node(NodeFault::Cut),
        1,
    ),
    fault("kill-agent", "a node's agent killed (with --nodes)", Whom::Any, Act::Node(KillAgent), 1),
    fault("rotate-ca", "the CA rotated (with --nodes)", Whom::All, Act::RotateCa, 1),
    fault("bit-rot", "a bit flipped in a file of one member", Whom::Any, Act::RotBit, 3),
    fault("crash-in-change", "the leader killed inside membership changes", Whom::Any, Act::Operate(CrashInChange), 3),
    fault("slow-apply", "a write that takes seconds to apply (if named)", Whom::Any, Act::Operate(SlowApply), 1),
];

/// All faults.
pub fn all() -> impl Iterator<Item = &'static Fault> {
    TABLE.iter()
}

/// What a run has started, as far as [`Capabilities`] does not say it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Setup {
    /// All members are pintle's, and the run owns them.
    pub is_pintle: bool,
    /// They are the servers of a whole cluster.
    pub is_whole: bool,
    /// They start with an earlier version.
    pub upgrades: bool,
}

impl Fault {
    /// Whether the fault stops all members.
    pub(super) fn ends_all(&self) -> bool {
        self.whom == Whom::All && matches!(self.act, Act::Kill | Act::CutPower)
    }

    /// Whether it is over when it has been injected, with nothing left to wait for.
    pub(super) fn is_momentary(&self) -> bool {
        // If all members stop, the measurement is how soon the whole cluster is back.
        self.ends_all()
            || matches!(
                self.act,
                Act::Operate(_) | Act::RotBit | Act::BackUp | Act::Upgrade | Act::RotateKeys | Act::RotateCa
            )
    }

    /// Whether it runs without being named.
    pub(super) fn is_default(&self, able: Capabilities, setup: Setup) -> bool {
        match self.act {
            // A shifted clock slows down every clock read of a member.
            Act::JumpClock => false,
            // Its keys take long to create.
            Act::Operate(SlowApply) => false,
            Act::Operate(_) => setup.is_pintle,
            // External members may be in use.
            _ => able.own || !self.ends_all(),
        }
    }

    /// Whether a healthy, connected majority of `members` is left, which has to commit writes while the fault lasts.
    pub(crate) fn leaves_quorum(&self, members: usize, is_pintle: bool) -> bool {
        match self.act {
            Act::Kill | Act::Terminate | Act::Pause | Act::CutPower => members >= 3 && self.whom != Whom::All,
            Act::Cut { inward: true, outward: true } | Act::Bridge | Act::Split | Act::Slow => true,
            // Other stores do not promise to replace a leader that has failed only in part.
            Act::Cut { .. } | Act::DropLarge | Act::HangDisk | Act::FailDisk | Act::FillDisk => is_pintle,
            _ => false,
        }
    }

    pub(crate) fn kills_an_agent(&self) -> bool {
        matches!(self.act, Act::Node(PowerOff | KillAgent))
    }

    /// Whether it can be the first of a pair: it lasts, and leaves a leader for the second.
    pub(super) fn comes_first(&self) -> bool {
        matches!(
            (self.whom, self.act),
            (_, Act::Slow | Act::Storm | Act::Bridge | Act::Node(_)) | (Whom::Follower, Act::Kill | Act::Cut { .. })
        )
    }

    /// Whether it can be the second of a pair: it is made without the help of the members.
    pub(super) fn comes_second(&self) -> bool {
        use Act::{Cut, CutPower, FailDisk, HangDisk, Kill, Pause, Terminate};
        self.whom != Whom::Follower
            && matches!(self.act, Kill | Terminate | Pause | Cut { .. } | CutPower | HangDisk | FailDisk)
    }

    /// The prerequisite that is missing for this fault, if any.
    pub(super) fn missing_prerequisite(&self, able: Capabilities, setup: Setup) -> Option<String> {
        let process = || "members that this program has started".to_owned();
        match self.act {
            _ if self.members > able.members => Some(format!("{} members", self.members)),
            Act::Kill | Act::Operate(LoseMajority) if !able.ends => Some("--kill and --start".to_owned()),
            Act::Kill | Act::MoveLeader | Act::Operate(HoldManyLeases | LoseMajority) => None,
            Act::Node(_) | Act::RotateKeys | Act::RotateCa if !setup.is_whole => Some("--nodes".to_owned()),
            Act::Upgrade if !setup.upgrades => Some("--previous".to_owned()),
            Act::Storm | Act::DropLarge | Act::Operate(WipeFounder | CrashInChange) if setup.is_whole => {
                Some("a run without --nodes".to_owned())
            }
            Act::Terminate | Act::Pause | Act::Roll if able.ends && able.signals => None,
            _ if !able.own => Some(process()),
            Act::Operate(_) | Act::RotBit | Act::BackUp if !setup.is_pintle => {
                Some("a run without --beside".to_owned())
            }
            Act::JumpClock if !able.clocks => Some("a C compiler, and members that are no Go programs".to_owned()),
            Act::Storm | Act::DropLarge if !able.hosts => Some("root, /dev/net/tun and ip".to_owned()),
            Act::CutPower | Act::FillDisk | Act::HangDisk | Act::SlowDisk | Act::FailDisk if !able.disks => {
                Some("root, loop devices, mkfs.ext4 and perl".to_owned())
            }
            _ => None,
        }
    }

    /// Whether a member may end by itself meanwhile, as it should if its disk fails.
    pub fn may_end(&self) -> bool {
        matches!(self.act, Act::CutPower | Act::FillDisk | Act::HangDisk | Act::FailDisk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pintle_must_commit_while_its_leader_has_failed_in_part() {
        for name in ["mute-leader", "deafen-leader", "drop-large-leader", "hang-disk-leader", "fail-disk-leader"] {
            let fault = all().find(|fault| fault.name == name).expect(name);
            assert!(fault.leaves_quorum(3, true) && !fault.leaves_quorum(3, false), "{name}");
        }
    }
}
