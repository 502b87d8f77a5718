//! The table of faults (the nemesis, in Jepsen's terms): what each does, to which members, and the evidence that it
//! took effect.
//!
//! Always holds: a fault is "confirmed" only with independent evidence: the kernel's state of a process, or the
//! counters of the links.

mod schedule;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use pintle_base::clock;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::clocks;
use crate::disks::Disk;
use crate::links::NetworkConditions;
use crate::nodes::{Capabilities, Nodes};
use crate::wire::{Client, Member};
pub use schedule::{PAIRS, Schedule};

/// A process that was told to end may take this long.
const END: Duration = Duration::from_secs(30);
const ASK: Duration = Duration::from_millis(500);
/// A busy machine may take some elections until somebody leads.
const ELECTED: Duration = Duration::from_secs(10);
/// Members talk to each other several times in this time, so a cut link has held something back.
const NOTICED: Duration = Duration::from_secs(3);
/// Delay of a slow link, in each direction.
const DELAY: Duration = Duration::from_millis(40);
/// Of each thousand packets, some are lost and some arrive twice, all of them up to 30 ms late.
const STORM: NetworkConditions = NetworkConditions {
    cut: false,
    delay: Duration::ZERO,
    spread: Duration::from_millis(30),
    lost: 150,
    doubled: 100,
    largest: None,
};
/// Heartbeats have smaller packets, most entries have larger ones.
const LARGE: usize = 300;
/// How often slow disks stand still, each time for as long as it takes to see that they do.
const STUTTERS: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whom {
    Leader,
    Follower,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act {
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
    /// An hour ahead.
    JumpClock,
    /// Restarted, one after the other, as for an upgrade.
    Roll,
    /// Removed from the cluster, and added with an empty disk.
    Replace,
}

#[derive(Debug, PartialEq)]
pub struct Fault {
    /// The name by which `--faults` selects it.
    pub name: &'static str,
    /// A description that follows "with" in a sentence.
    pub what: &'static str,
    whom: Whom,
    act: Act,
    /// Minimum cluster size.
    members: usize,
}

const fn fault(name: &'static str, what: &'static str, whom: Whom, act: Act, members: usize) -> Fault {
    Fault { name, what, whom, act, members }
}

/// The only fault for which members need their own clocks.
pub const JUMP: &str = "jump-clock-leader";

pub static FAULTS: [Fault; 26] = [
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
];

/// The members that a fault hit, and its evidence.
pub struct Made {
    pub members: Vec<usize>,
    pub evidence: String,
}

/// Returns the leader and the status of all members. Waits if there is no leader.
async fn leader(clients: &[Client]) -> Result<(usize, Vec<Option<Member>>)> {
    let deadline = clock::now() + ELECTED;
    loop {
        match look(clients).await {
            Err(_) if clock::now() < deadline => clock::sleep(Duration::from_millis(50)).await,
            found => return found,
        }
    }
}

async fn look(clients: &[Client]) -> Result<(usize, Vec<Option<Member>>)> {
    let said = futures::future::join_all(clients.iter().map(|client| client.status(ASK))).await;
    let said: Vec<Option<Member>> = said.into_iter().map(Result::ok).collect();
    let leads = |at: &usize| said[*at].as_ref().is_some_and(|member| member.status.leads);
    let leader = (0..said.len()).filter(leads).max_by_key(|at| said[*at].as_ref().map(|member| member.status.term));
    Ok((leader.context("no member leads")?, said))
}

impl Fault {
    /// Whether the fault stops all members.
    fn ends_all(&self) -> bool {
        self.whom == Whom::All && matches!(self.act, Act::Kill | Act::CutPower)
    }

    /// Whether it can be the first of a pair: it lasts, and leaves a leader for the second.
    fn comes_first(&self) -> bool {
        matches!(
            (self.whom, self.act),
            (_, Act::Slow | Act::Storm | Act::Bridge) | (Whom::Follower, Act::Kill | Act::Cut { .. })
        )
    }

    /// Whether it can be the second of a pair: it is made without the help of the members.
    fn comes_second(&self) -> bool {
        use Act::{Cut, CutPower, FailDisk, HangDisk, Kill, Pause, Terminate};
        self.whom != Whom::Follower
            && matches!(self.act, Kill | Terminate | Pause | Cut { .. } | CutPower | HangDisk | FailDisk)
    }

    /// The prerequisite that is missing for this fault, if any.
    fn missing_prerequisite(&self, able: Capabilities) -> Option<String> {
        let process = || "members that this program has started".to_owned();
        match self.act {
            _ if self.members > able.members => Some(format!("{} members", self.members)),
            Act::Kill if !able.ends => Some("--kill and --start".to_owned()),
            Act::Kill | Act::MoveLeader => None,
            Act::Terminate | Act::Pause | Act::Roll if able.ends && able.signals => None,
            _ if !able.own => Some(process()),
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

    /// Injects the fault, and waits for evidence that it took effect.
    ///
    /// # Errors
    /// If it could not be injected, or there is no evidence.
    pub async fn make(&self, nodes: &mut Nodes, clients: &[Client], random: &mut SmallRng) -> Result<Made> {
        let (leader, said) = leader(clients).await?;
        let others: Vec<usize> = (0..nodes.count()).filter(|member| *member != leader).collect();
        let members = match self.whom {
            Whom::Leader => vec![leader],
            Whom::Follower => vec![*others.choose(random).context("there is no follower")?],
            Whom::All => (0..nodes.count()).filter(|member| !nodes.is_down(*member)).collect(),
        };
        let evidence = match self.act {
            Act::Kill => end(nodes, &members, Signal::SIGKILL).await?,
            Act::Terminate => end(nodes, &members, Signal::SIGTERM).await?,
            Act::Pause => pause(nodes, &members).await?,
            Act::Cut { inward, outward } => {
                let to = others_of(nodes, members[0]).into_iter();
                let ways = to.flat_map(|other| [(other, members[0], inward), (members[0], other, outward)]);
                cut(nodes, ways.filter(|(.., cut)| *cut).map(|(from, to, _)| (from, to)).collect()).await?
            }
            Act::Bridge => {
                let pairs = others.iter().flat_map(|from| others.iter().map(|to| (*from, *to)));
                cut(nodes, pairs.filter(|(from, to)| from != to).collect()).await?
            }
            Act::Split | Act::Ring => {
                let mut order = others.clone();
                order.shuffle(random);
                order.insert(0, leader);
                cut(nodes, ways_between(&order, if self.act == Act::Split { is_across } else { is_far })).await?
            }
            Act::Flap => {
                let ways: Vec<_> = others.iter().flat_map(|other| [(*other, leader), (leader, *other)]).collect();
                let mut evidence = String::new();
                for _ in 0..4 {
                    evidence = cut(nodes, ways.clone()).await?;
                    clock::sleep(Duration::from_millis(random.random_range(100..600))).await;
                    nodes.links.heal();
                    clock::sleep(Duration::from_millis(random.random_range(100..600))).await;
                }
                format!("four times, the last time {evidence}")
            }
            Act::Slow => {
                let (late, _) =
                    weather(nodes, &members, NetworkConditions { delay: DELAY, ..NetworkConditions::default() }).await;
                format!("{late} messages {} ms late", DELAY.as_millis())
            }
            Act::Storm => {
                let (passed, lost) = weather(nodes, &members, STORM).await;
                format!("{lost} of {} packets lost", passed + lost)
            }
            Act::DropLarge => {
                let ways: Vec<_> = others.iter().map(|other| (leader, *other)).collect();
                let weather = NetworkConditions { largest: Some(LARGE), ..NetworkConditions::default() };
                let (_, lost) = set(nodes, &ways, weather).await.context("no large packet was sent")?;
                format!("{lost} packets were too large")
            }
            Act::MoveLeader => move_leader(clients, leader, &said, &others).await?,
            Act::CutPower => cut_power(nodes, &members).await?,
            Act::HangDisk => {
                nodes.disk(members[0])?.hang().await?;
                "a write to it waits".to_owned()
            }
            Act::SlowDisk => stutter(nodes, &members, random).await?,
            Act::FailDisk => format!("a write to it fails: {}", nodes.disk(members[0])?.fail()?),
            // It goes back when the fault is over.
            Act::JumpClock => nodes.set_clock(members[0], clocks::HOUR).await?,
            Act::Roll => roll(nodes, &others, leader).await?,
            Act::Replace => replace(nodes, clients, leader, members[0], &said).await?,
            Act::FillDisk => format!("its last {} MB are taken", nodes.disk(members[0])?.fill()? / 1_000_000),
        };
        Ok(Made { members, evidence })
    }
}

fn others_of(nodes: &Nodes, member: usize) -> Vec<usize> {
    (0..nodes.count()).filter(|other| *other != member).collect()
}

/// The directions between members whose positions in `order` are `apart`, which also gets the member count.
fn ways_between(order: &[usize], apart: fn(usize, usize, usize) -> bool) -> Vec<(usize, usize)> {
    let count = order.len();
    let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
    pairs.filter(|(from, to)| apart(*from, *to, count)).map(|(from, to)| (order[from], order[to])).collect()
}

/// One is in the minority at the beginning, the other is not.
fn is_across(from: usize, to: usize, count: usize) -> bool {
    (from < (count - 1) / 2) != (to < (count - 1) / 2)
}

/// In a ring, they are further apart than the neighbours that a member needs for a majority.
fn is_far(from: usize, to: usize, count: usize) -> bool {
    from.abs_diff(to).min(count - from.abs_diff(to)) > (count / 2).div_ceil(2)
}

async fn stutter(nodes: &Nodes, members: &[usize], random: &mut SmallRng) -> Result<String> {
    let disks = members.iter().map(|member| nodes.disk(*member)).collect::<Result<Vec<_>>>()?;
    for _ in 0..STUTTERS {
        futures::future::try_join_all(disks.iter().map(|disk| disk.hang())).await?;
        disks.iter().for_each(|disk| disk.free());
        clock::sleep(Duration::from_millis(random.random_range(20..200))).await;
    }
    Ok(format!("{STUTTERS} times a write to each of them waited"))
}

async fn end(nodes: &mut Nodes, members: &[usize], signal: Signal) -> Result<String> {
    let mut gone = Vec::new();
    for member in members {
        gone.push(nodes.end(*member, signal, END).await?);
    }
    Ok(gone.join(", "))
}

/// Cuts the power, ends what ran there, and gives the power back to the disks.
async fn cut_power(nodes: &mut Nodes, members: &[usize]) -> Result<String> {
    // A machine without power must stop first: while a disk is shut down, the kernel may still report a lost write as
    // synced. It does not close its connections either.
    let off = NetworkConditions { cut: true, ..NetworkConditions::default() };
    for member in members {
        for other in others_of(nodes, *member) {
            nodes.links.set(*member, other, off);
            nodes.links.set(other, *member, off);
        }
        nodes.halt(*member)?;
    }
    let disks = members.iter().map(|member| nodes.disk(*member)).collect::<Result<Vec<_>>>()?;
    Disk::cut(&disks)?;
    for member in members {
        // It may have ended by itself, as its disk failed.
        if nodes.has_ended(*member)?.is_some() {
            nodes.forget(*member);
        } else {
            nodes.end(*member, Signal::SIGKILL, END).await?;
        }
        nodes.disk(*member)?.power_up()?;
    }
    Ok("what was not synced is lost".to_owned())
}

/// Rolling restart, with the leader last, as operators do it.
async fn roll(nodes: &mut Nodes, others: &[usize], leader: usize) -> Result<String> {
    let mut gone = Vec::new();
    for member in others.iter().copied().chain([leader]) {
        gone.push(nodes.end(member, Signal::SIGTERM, END).await?);
        nodes.start(member).await?;
        nodes.serves(member, END).await?;
    }
    Ok(gone.join(", "))
}

async fn replace(
    nodes: &mut Nodes,
    clients: &[Client],
    leader: usize,
    member: usize,
    said: &[Option<Member>],
) -> Result<String> {
    let old = said[member].as_ref().with_context(|| format!("m{member} does not answer"))?.id;
    let deadline = clock::now() + END;
    while let Err(error) = clients[leader].remove_member(old, END).await {
        // An etcd refuses for five seconds after a member has reconnected, as one has after most faults.
        if !format!("{error:#}").contains("unhealthy cluster") || clock::now() > deadline {
            return Err(error).context("remove it");
        }
        clock::sleep(Duration::from_millis(200)).await;
    }
    // Once it hears of that it ends by itself.
    if nodes.has_ended(member)?.is_some() {
        nodes.forget(member);
    } else {
        nodes.end(member, Signal::SIGKILL, END).await?;
    }
    let peer = nodes.renew(member)?;
    let deadline = clock::now() + END;
    let new = loop {
        // An etcd refuses while it has not heard from all others for a while.
        match clients[leader].add_member(&peer, END).await {
            Ok(id) => break id,
            Err(error) if clock::now() > deadline => return Err(error).context("add it again"),
            Err(_) => clock::sleep(Duration::from_millis(200)).await,
        }
    };
    nodes.start(member).await?;
    nodes.serves(member, END).await?;
    Ok(format!("member {old:x} is gone, {new:x} is there"))
}

async fn pause(nodes: &mut Nodes, members: &[usize]) -> Result<String> {
    let mut stopped = Vec::new();
    for member in members {
        stopped.push(nodes.pause(*member, NOTICED).await?);
    }
    Ok(stopped.join(", "))
}

async fn cut(nodes: &Nodes, ways: Vec<(usize, usize)>) -> Result<String> {
    let weather = NetworkConditions { cut: true, ..NetworkConditions::default() };
    match set(nodes, &ways, weather).await.context("no message came to a link that is cut")? {
        (0, held) => Ok(format!("0 of {held} messages passed")),
        (passed, _) => bail!("{passed} messages passed a link that is cut"),
    }
}

/// Applies `weather` to some directions, and waits until they hold something back. Returns how many messages passed and
/// were held back since.
async fn set(nodes: &Nodes, ways: &[(usize, usize)], weather: NetworkConditions) -> Result<(u64, u64)> {
    ways.iter().for_each(|(from, to)| nodes.links.set(*from, *to, weather));
    let before = nodes.links.counts(ways);
    let deadline = clock::now() + NOTICED;
    loop {
        let (passed, held) = nodes.links.counts(ways);
        if held > before.1 {
            return Ok((passed - before.0, held - before.1));
        }
        if clock::now() > deadline {
            bail!("waited for {} s", NOTICED.as_secs());
        }
        clock::sleep(Duration::from_millis(5)).await;
    }
}

/// Applies `weather` between all members. Returns how many messages passed and were lost within a second.
async fn weather(nodes: &Nodes, members: &[usize], weather: NetworkConditions) -> (u64, u64) {
    let pairs = members.iter().flat_map(|from| members.iter().map(|to| (*from, *to)));
    let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
    let before = nodes.links.counts(&pairs);
    pairs.iter().for_each(|(from, to)| nodes.links.set(*from, *to, weather));
    clock::sleep(NOTICED / 3).await;
    let (passed, lost) = nodes.links.counts(&pairs);
    (passed - before.0, lost - before.1)
}

async fn move_leader(clients: &[Client], leader: usize, said: &[Option<Member>], others: &[usize]) -> Result<String> {
    let to = others.iter().find_map(|other| Some((*other, said[*other].as_ref()?.id)));
    let (to, id) = to.context("no other member responds")?;
    clients[leader].move_leader(id, Duration::from_secs(5)).await.context("the leadership was not moved")?;
    let (now, _) = self::leader(clients).await?;
    if now == leader {
        bail!("m{leader} still leads");
    }
    Ok(format!("m{now} leads, m{to} was asked to"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_leave_the_majorities_that_they_promise() {
        for count in 5..=7 {
            let order: Vec<usize> = (0..count).collect();
            let reached =
                |apart, member| count - ways_between(&order, apart).iter().filter(|way| way.0 == member).count();
            assert!(reached(is_across, 0) > 1 && reached(is_across, 0) * 2 < count, "{count}");
            assert!(reached(is_across, count - 1) * 2 > count, "{count}");
            assert!(order.iter().all(|member| (count / 2 + 1..count).contains(&reached(is_far, *member))), "{count}");
        }
    }
}
