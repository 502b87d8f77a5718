//! Injects faults (the nemesis, in Jepsen's terms), and collects the evidence that they took effect.
//!
//! Always holds: a fault is "confirmed" only with independent evidence: the kernel's state of a process, or the
//! counters of the links.

mod bit_rot;
mod heal;
mod restore;
mod schedule;
mod stage;
mod table;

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
use crate::nodes::Nodes;
use crate::operator::admin::{self, leader};
use crate::operator::{self, Operation, Performed};
use crate::wire::{Client, Member};
#[doc(hidden)]
pub use bit_rot::Flip;
pub(crate) use schedule::is_group;
pub use schedule::{ALL, PAIRS, Schedule};
pub(crate) use stage::Stage;
use table::{Act, Whom};
pub use table::{Fault, JUMP, all};
pub(crate) use table::{Setup, TABLE, UPGRADE};

#[doc(hidden)]
pub use crate::compat::faults::*;

/// A process that was told to end may take this long.
const END: Duration = Duration::from_secs(30);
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

/// The members that a fault hit, and its evidence.
pub struct Made {
    pub members: Vec<usize>,
    pub evidence: String,
}

impl Fault {
    /// Injects the fault, and waits for evidence that it took effect.
    ///
    /// # Errors
    /// If it could not be injected, or there is no evidence.
    pub async fn make(&self, nodes: &mut Nodes, clients: &[Client], random: &mut SmallRng) -> Result<Made> {
        let mut findings = Vec::new();
        let mut stage = Stage {
            nodes,
            clients,
            random,
            cluster: None,
            upgrade_to: None,
            watched: Vec::new(),
            findings: &mut findings,
        };
        let made = self.inject(&mut stage).await?;
        findings.pop().map_or(Ok(made), |finding| Err(anyhow::Error::msg(finding)))
    }

    pub(crate) async fn inject(&self, stage: &mut Stage<'_>) -> Result<Made> {
        let clients = stage.clients;
        let (leader, said) = leader(clients).await?;
        let (nodes, random) = (&mut *stage.nodes, &mut *stage.random);
        let others: Vec<usize> = (0..nodes.count()).filter(|member| *member != leader).collect();
        let members = match self.whom {
            Whom::Leader => vec![leader],
            Whom::Follower => vec![*others.choose(random).context("there is no follower")?],
            Whom::All => (0..nodes.count()).filter(|member| !nodes.is_down(*member)).collect(),
            Whom::Any => Vec::new(),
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
            Act::JumpClock => match &stage.cluster {
                Some(cluster) => {
                    nodes.clock(leader)?.set(clocks::HOUR)?;
                    cluster.confirm_clock(leader, clocks::HOUR).await?
                }
                None => nodes.set_clock(leader, clocks::HOUR).await?,
            },
            Act::Roll => roll(nodes, &others, leader).await?,
            Act::Replace if stage.cluster.is_some() => {
                operator::replace(stage, members[0], leader).await?;
                "it votes again, as a new member".to_owned()
            }
            Act::Replace => replace(nodes, clients, leader, members[0], &said).await?,
            Act::FillDisk => format!("its last {} MB are taken", nodes.disk(members[0])?.fill()? / 1_000_000),
            Act::Operate(Operation::Restore) if stage.cluster.is_some() => return stage.restore_cluster(leader).await,
            Act::Operate(operation) => {
                if operation == Operation::CrashInChange {
                    // On loopback, a change is over before a signal can interrupt it.
                    let all: Vec<usize> = (0..nodes.count()).collect();
                    weather(nodes, &all, NetworkConditions { delay: DELAY, ..NetworkConditions::default() }).await;
                }
                let Performed { members, evidence, finding } = operation.perform(stage, clients).await?;
                stage.findings.extend(finding);
                return Ok(Made { members, evidence });
            }
            Act::RotBit => return stage.rot_bit().await,
            Act::BackUp => stage.back_up(leader).await?,
            Act::Upgrade => stage.upgrade(leader).await?,
            Act::RotateKeys => stage.whole()?.rotate_keys(leader).await?,
            Act::RotateCa => {
                let Performed { members, evidence, finding } = stage.whole()?.rotate_ca(leader).await?;
                stage.findings.extend(finding);
                return Ok(Made { members, evidence });
            }
            Act::Node(fault) => {
                let number = random.random_range(0..usize::from(u8::MAX));
                let cluster = stage.whole()?;
                cluster.fail_node(number % cluster.node_count(), fault).await?
            }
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
        nodes.retire(*member, END).await?;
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

/// Replaces a store's member with a new voter. [`operator::replace`] adds a learner first.
async fn replace(
    nodes: &mut Nodes,
    clients: &[Client],
    leader: usize,
    member: usize,
    said: &[Option<Member>],
) -> Result<String> {
    let old = said[member].as_ref().with_context(|| format!("m{member} does not answer"))?.id;
    admin::remove(&clients[leader], &nodes.peer_url(member)?).await?;
    nodes.retire(member, END).await?;
    let peer = nodes.renew(member)?;
    // etcd refuses for five seconds after a member has reconnected, as one has after most faults.
    let new = admin::retry("add it again", || clients[leader].add_member(&peer, END)).await?;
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
