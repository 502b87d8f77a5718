//! The faults of a simulation, alone and in pairs, with random durations.
//!
//! Always holds: no fault does permanent damage beyond what the store tolerates, and all faults end before the next
//! ones begin.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_harness::operator::{self, Operation};
use pintle_raft::simulated::{Dice, Weather};

use super::cluster::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
    /// The power of the leader is cut.
    CrashLeader,
    CrashFollower,
    CrashAll,
    /// Blocks the leader's incoming traffic, outgoing traffic, or both.
    CutLeader {
        inward: bool,
        outward: bool,
    },
    CutFollower,
    /// Followers do not reach each other, only the leader.
    Bridge,
    /// Messages are lost, late and doubled.
    Storm,
    SlowDisks,
    MoveLeader,
    /// A follower comes back with an empty disk.
    LoseDisk,
    /// One bit flips in a file of any member.
    RotBit,
    Operate(Operation),
}

impl Act {
    /// The smallest cluster that survives it.
    fn min_members(self) -> usize {
        match self {
            Self::Operate(Operation::HoldManyLeases | Operation::SlowApply) => 1,
            Self::LoseDisk | Self::RotBit | Self::Operate(_) => 3,
            _ => 1,
        }
    }
}

/// The names of real faults where they mean the same.
const ACTS: [(&str, Act); 12] = [
    ("cut-power-leader", Act::CrashLeader),
    ("cut-leader", Act::CutLeader { inward: true, outward: true }),
    ("cut-power-all", Act::CrashAll),
    ("slow-disks", Act::SlowDisks),
    ("mute-leader", Act::CutLeader { inward: false, outward: true }),
    ("deafen-leader", Act::CutLeader { inward: true, outward: false }),
    ("cut-power-follower", Act::CrashFollower),
    ("storm", Act::Storm),
    ("cut-follower", Act::CutFollower),
    ("bridge", Act::Bridge),
    ("move-leader", Act::MoveLeader),
    ("lose-disk", Act::LoseDisk),
];

const OPERATIONS: [(&str, Act); 8] = [
    ("many-leases", Act::Operate(Operation::HoldManyLeases)),
    ("lose-majority", Act::Operate(Operation::LoseMajority)),
    ("remove-leader", Act::Operate(Operation::RemoveLeader)),
    ("restore", Act::Operate(Operation::Restore)),
    ("wipe-founder", Act::Operate(Operation::WipeFounder)),
    ("crash-in-change", Act::Operate(Operation::CrashInChange)),
    ("slow-apply", Act::Operate(Operation::SlowApply)),
    ("bit-rot", Act::RotBit),
];
/// Operations take long, so only one in this many faults is one.
const OPERATION_INTERVAL: u32 = 16;

/// Faults that come together, one soon after the other: `cut-power-all+slow-disks`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(Vec<(&'static str, Act)>);

impl Faults {
    fn new(mut acts: Vec<(&'static str, Act)>) -> Self {
        // Crashes come last, because other faults have no effect on a crashed member.
        acts.sort_by_key(|(_, act)| matches!(act, Act::CrashLeader | Act::CrashFollower | Act::CrashAll));
        Self(acts)
    }

    /// Internal. The smallest cluster that survives them.
    #[doc(hidden)]
    pub fn min_members(&self) -> usize {
        self.0.iter().map(|(_, act)| act.min_members()).max().unwrap_or(1)
    }

    /// Any one or two.
    fn draw(dice: &mut Dice) -> Self {
        let mut one = || ACTS[usize::try_from(dice.below(ACTS.len() as u64)).unwrap_or(0)];
        let mut acts = vec![one(), one()];
        if dice.chance(400) || acts[0] == acts[1] || solitary(&acts).is_some() {
            acts.truncate(1);
        }
        // A write that is acknowledged too early is lost only if it is still unsynced, and healthy disks sync too fast
        // for that.
        if matches!(acts[..], [(_, Act::CrashAll)]) && dice.chance(700) {
            acts.extend(ACTS.iter().find(|(_, act)| *act == Act::SlowDisks));
        }
        Self::new(acts)
    }
}

/// The first of several faults that can only come alone: with another one, it may be more than three members can bear.
fn solitary<'a>(acts: &[(&'a str, Act)]) -> Option<&'a str> {
    let is_solitary =
        |(_, act): &&(&str, Act)| acts.len() > 1 && matches!(act, Act::LoseDisk | Act::RotBit | Act::Operate(_));
    acts.iter().find(is_solitary).map(|(name, _)| *name)
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || ACTS.into_iter().chain(OPERATIONS);
        let known = || all().map(|(name, _)| name).collect::<Vec<_>>().join(", ");
        let one = |name| all().find(|(known, _)| *known == name);
        let acts = text.split('+').map(|name| one(name).ok_or_else(|| format!("there are {}", known())));
        let acts = acts.collect::<Result<Vec<_>, _>>()?;
        if let Some(name) = solitary(&acts) {
            return Err(format!("{name} only comes alone: with another fault it may be more than the store can bear"));
        }
        Ok(Self::new(acts))
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.iter().map(|(name, _)| *name).collect::<Vec<_>>().join("+"))
    }
}

/// Longest sync of a slow disk.
const SLOW: Duration = Duration::from_millis(400);
/// A longer fault is healed only after a commit. Shorter ones may end in the middle of an election.
const LONG_FAULT: Duration = Duration::from_secs(3);

/// The chosen faults and their duration.
pub(super) struct Draw {
    pub faults: Faults,
    pub lasts: Duration,
}

impl Draw {
    /// The fault with this `number`: one of `chosen`, or of all that `members` members permit.
    pub fn new(dice: &mut Dice, number: u32, members: usize, chosen: &[Faults]) -> Self {
        let faults = match chosen {
            [] if members >= 3 && number.is_multiple_of(OPERATION_INTERVAL) => {
                Faults(vec![OPERATIONS[usize::try_from(dice.below(OPERATIONS.len() as u64)).unwrap_or(0)]])
            }
            [] => loop {
                let faults = Faults::draw(dice);
                if faults.min_members() <= members.max(1) {
                    break faults;
                }
            },
            chosen => chosen[usize::try_from(dice.below(chosen.len() as u64)).unwrap_or(0)].clone(),
        };
        Self { faults, lasts: dice.millis(50, 6_000) }
    }

    /// Whether a cluster of `members` has to commit a write before the fault is healed.
    pub fn requires_progress(&self, members: usize) -> bool {
        let [(_, act)] = self.faults.0[..] else { return false };
        members >= 3 && self.lasts >= LONG_FAULT && !matches!(act, Act::CrashAll | Act::Operate(_))
    }

    /// Injects the faults, and returns the affected members.
    pub async fn make(&self, cluster: &mut Cluster, dice: &mut Dice) -> Result<Vec<usize>> {
        let mut hurt = Vec::new();
        for (at, (_, act)) in self.faults.0.iter().enumerate() {
            if at > 0 {
                clock::sleep(dice.millis(1, 3_000)).await;
            }
            hurt.extend(make(*act, cluster, dice).await?);
        }
        hurt.sort_unstable();
        hurt.dedup();
        Ok(hurt)
    }
}

async fn make(act: Act, cluster: &mut Cluster, dice: &mut Dice) -> Result<Vec<usize>> {
    let count = cluster.count();
    let mut any = |of: usize| usize::try_from(dice.below(of as u64)).unwrap_or(0);
    let leader = cluster.leader().unwrap_or_else(|| any(count));
    let others: Vec<usize> = (0..count).filter(|member| *member != leader).collect();
    let follower = if others.is_empty() { leader } else { others[any(others.len())] };
    let isolate = |member: usize, inward: bool, outward: bool| {
        for other in (0..count).filter(|other| *other != member) {
            let (member, other) = (cluster.id(member), cluster.id(other));
            if inward {
                cluster.net.block(other, member);
            }
            if outward {
                cluster.net.block(member, other);
            }
        }
    };
    Ok(match act {
        Act::CrashLeader | Act::CrashFollower => {
            let member = if act == Act::CrashLeader { leader } else { follower };
            cluster.crash(member).await;
            vec![member]
        }
        Act::CrashAll => {
            futures::future::join_all((0..count).map(|member| cluster.crash(member))).await;
            (0..count).collect()
        }
        Act::CutLeader { inward, outward } => {
            isolate(leader, inward, outward);
            vec![leader]
        }
        Act::CutFollower => {
            isolate(follower, true, true);
            vec![follower]
        }
        Act::Bridge => {
            for (one, other) in others.iter().flat_map(|one| others.iter().map(move |other| (*one, *other))) {
                cluster.net.block(cluster.id(one), cluster.id(other));
            }
            others
        }
        Act::Storm => {
            let slowest = 2_000 + dice.below(80_000);
            cluster.net.set_weather(Weather { lost: dice.below(60), doubled: dice.below(200), slowest });
            (0..count).collect()
        }
        Act::SlowDisks => {
            (0..count).for_each(|member| cluster.disk(member).slow(Some(SLOW)));
            (0..count).collect()
        }
        Act::MoveLeader => {
            // Nobody may be there to take it.
            let _ = cluster.move_leader().await;
            vec![leader]
        }
        Act::LoseDisk => {
            cluster.crash(follower).await;
            cluster.lose_disk(follower)?;
            vec![follower]
        }
        Act::RotBit => {
            let member = dice.below(count as u64) as usize;
            cluster.rot_bit(member).await?;
            vec![member]
        }
        Act::Operate(operation) => {
            let clients: Vec<_> = (0..count).map(|member| cluster.client(member)).collect();
            let performed = match operation {
                Operation::SlowApply => operator::stall_apply(&clients, |time| cluster.stall_apply(time)).await?,
                _ => operation.perform(cluster, &clients).await?,
            };
            cluster.troubles.lock().extend(performed.finding);
            performed.members
        }
    })
}

/// Undoes every fault and waits until all members work together.
pub(super) async fn heal(cluster: &mut Cluster) -> Result<()> {
    cluster.net.heal();
    for member in 0..cluster.count() {
        cluster.disk(member).slow(None);
        if cluster.is_down(member) {
            cluster.start(member).await?;
        }
    }
    cluster.is_whole().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_chosen_by_the_names_that_a_report_shows() {
        for text in ["storm", "slow-disks+cut-power-all", "cut-leader+cut-power-follower"] {
            assert_eq!(text.parse::<Faults>().map(|faults| faults.to_string()).as_deref(), Ok(text));
        }
        assert_eq!("cut-power-all+slow-disks".parse::<Faults>(), "slow-disks+cut-power-all".parse());
        for (text, why) in [("", "there are cut-power-leader, "), ("lose-disk+storm", "only comes alone")] {
            assert!(text.parse::<Faults>().is_err_and(|error| error.contains(why)), "{text}");
        }
        let mut dice = Dice::new(1, 1);
        for _ in 0..100 {
            let drawn = Faults::draw(&mut dice);
            assert_eq!(drawn.to_string().parse(), Ok(drawn));
        }
    }

    #[test]
    fn single_member_never_loses_its_disk() {
        let mut dice = Dice::new(1, 1);
        assert!((1..200).all(|number| Draw::new(&mut dice, number, 1, &[]).faults.to_string() != "lose-disk"));
    }
}
