//! Operators' procedures and mistakes as faults. They are written once, for real and for simulated [`Members`].
//!
//! Each one includes the repair that the manual prescribes. None may lose an acknowledged write, so the checker's rules
//! hold throughout.

pub mod admin;
mod leases;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::clock;

use self::admin::{leader, retry};
use crate::wire::Client;

const MANY_LEASES: usize = 5_000;
const FEW_LEASES: usize = 100;
/// How long a member that was started by mistake gets to do harm. pintle's members exit much sooner.
const EXPOSURE: Duration = Duration::from_secs(30);
/// After this time a leader retries a dead member only at its longest interval.
const BACKED_OFF: Duration = Duration::from_secs(2);
/// Without a quorum, a member that has applied nothing for this long has applied all that is committed.
const SETTLED: Duration = Duration::from_millis(700);
/// Leadership transfers before a restore, so that the old history has higher terms than the new one.
const TRANSFERS: usize = 5;
const POLL: Duration = Duration::from_millis(20);
/// Texts that tell a crash from an exit with advice.
const CRASHES: [&str; 3] = ["panic", "raft failed", "apply to the state machine"];
const FOUNDER: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// One client renews thousands of leases on one stream.
    HoldManyLeases,
    /// A majority is down for longer than the TTL of leases whose holder keeps renewing them.
    LoseMajority,
    /// The leader is removed, is started again with its old data, and then joins as a new member.
    RemoveLeader,
    /// All members but one are restored from a snapshot, and that one returns with its old data.
    Restore,
    /// The store is built as kubeadm does it. Its founder loses its data, and starts with its old flags.
    WipeFounder,
}

/// What an operator can do to the members.
pub trait Members {
    fn start(&mut self, member: usize) -> impl Future<Output = Result<()>>;

    /// Waits until a member knows a leader.
    fn serves(&mut self, member: usize) -> impl Future<Output = Result<()>>;

    fn has_exited(&mut self, member: usize) -> Result<bool>;

    /// Kills a member. If it has exited by itself, returns why.
    fn kill(&mut self, member: usize) -> impl Future<Output = Result<Option<String>>>;

    /// Cuts all links between members, or restores them.
    fn isolate_all(&mut self, is_cut: bool);

    /// Removes the data of a stopped member.
    fn wipe(&mut self, member: usize) -> Result<()>;

    /// Configures a stopped member as one of these initial members.
    fn set_founders(&mut self, member: usize, founders: &[usize]) -> Result<()>;

    /// Creates the data directories of wiped members from a snapshot, for a cluster with these initial members.
    fn restore(&mut self, restored: &[usize], founders: &[usize], snapshot: &Path) -> impl Future<Output = Result<()>>;

    fn snapshot_path(&self) -> Result<PathBuf>;

    /// Removes a member from the cluster, with a request to the member `through`.
    fn remove(&mut self, member: usize, through: usize) -> impl Future<Output = Result<()>>;

    /// Adds a wiped member to the cluster, starts it, and waits until it votes.
    fn join(&mut self, member: usize, through: usize) -> impl Future<Output = Result<()>>;
}

/// The result of an operation.
pub struct Performed {
    pub members: Vec<usize>,
    pub evidence: String,
    /// A violation that the history does not show.
    pub finding: Option<String>,
}

impl Operation {
    /// `clients` has one client for each member.
    pub async fn perform(self, members: &mut impl Members, clients: &[Client]) -> Result<Performed> {
        let (leader, _) = leader(clients).await?;
        let followers: Vec<usize> = (0..clients.len()).filter(|member| *member != leader).collect();
        anyhow::ensure!(self == Self::HoldManyLeases || clients.len() >= 3, "it needs 3 members");
        match self {
            Self::HoldManyLeases => {
                let work = async {
                    clock::sleep(leases::TTL / 2).await;
                    Ok(())
                };
                let ((), lost) = leases::hold(clients, MANY_LEASES, work).await?;
                Ok(held(Vec::new(), MANY_LEASES, lost, "on one stream"))
            }
            Self::LoseMajority => {
                let majority = &followers[..clients.len().div_ceil(2)];
                let ((), lost) = leases::hold(clients, FEW_LEASES, stop_for_a_while(members, majority)).await?;
                Ok(held(majority.to_vec(), FEW_LEASES, lost, "while the majority was down"))
            }
            Self::RemoveLeader => remove_leader(members, leader, followers[0]).await,
            Self::Restore => restore_without_one(members, clients).await,
            Self::WipeFounder => wipe_founder(members, clients).await,
        }
    }
}

fn held(members: Vec<usize>, count: usize, lost: usize, how: &str) -> Performed {
    let leases = format!("{count} leases of {} s", leases::TTL.as_secs());
    let finding = (lost > 0).then(|| format!("{lost} of {leases} expired, although their holder renewed them {how}"));
    Performed { members, evidence: format!("{} of {leases} survived", count - lost), finding }
}

async fn stop_for_a_while(members: &mut impl Members, majority: &[usize]) -> Result<()> {
    kill_healthy(members, majority).await?;
    clock::sleep(leases::TTL * 3 / 2).await;
    start_all(members, majority).await
}

/// Kills members that had no reason to exit.
pub(crate) async fn kill_healthy(members: &mut impl Members, which: &[usize]) -> Result<()> {
    for member in which {
        // It is left as it is, so that the run reports its exit.
        anyhow::ensure!(!members.has_exited(*member)?, "m{member} has exited");
        members.kill(*member).await?;
    }
    Ok(())
}

async fn start_all(members: &mut impl Members, which: &[usize]) -> Result<()> {
    for member in which {
        members.start(*member).await?;
    }
    for member in which {
        members.serves(*member).await?;
    }
    Ok(())
}

/// Starts a member by mistake, and kills it after a while. Its clients are still there.
async fn start_by_mistake(members: &mut impl Members, member: usize, what: &str) -> Result<Performed> {
    members.start(member).await?;
    let deadline = clock::now() + EXPOSURE;
    while !members.has_exited(member)? && clock::now() < deadline {
        clock::sleep(POLL).await;
    }
    let exit = members.kill(member).await?;
    let crash = exit.as_ref().filter(|reason| CRASHES.iter().any(|word| reason.contains(word)));
    let finding = crash.map(|reason| format!("m{member} crashed when it started {what}: {reason}"));
    let fate = match exit {
        Some(reason) => format!("exited: {reason}"),
        None => format!("ran for {} s", EXPOSURE.as_secs()),
    };
    Ok(Performed { members: vec![member], evidence: format!("m{member} started {what}, and {fate}"), finding })
}

/// Removes a member, and adds it again without its data.
pub async fn replace(members: &mut impl Members, member: usize, through: usize) -> Result<()> {
    members.remove(member, through).await?;
    members.kill(member).await?;
    members.wipe(member)?;
    members.join(member, through).await
}

async fn remove_leader(members: &mut impl Members, leader: usize, through: usize) -> Result<Performed> {
    members.remove(leader, through).await?;
    members.kill(leader).await?;
    let performed = start_by_mistake(members, leader, "after its removal").await?;
    members.wipe(leader)?;
    members.join(leader, through).await?;
    Ok(performed)
}

async fn restore_without_one(members: &mut impl Members, clients: &[Client]) -> Result<Performed> {
    for member in (0..clients.len()).cycle().take(TRANSFERS) {
        admin::make_leader(clients, member).await?;
    }
    let (old, _) = leader(clients).await?;
    let all: Vec<usize> = (0..clients.len()).collect();
    let restored: Vec<usize> = all.iter().copied().filter(|member| *member != old).collect();
    let revision = restore(members, clients, &restored, &all).await?;
    let mut performed = start_by_mistake(members, old, &format!("after a restore of revision {revision}")).await?;
    members.wipe(old)?;
    members.set_founders(old, &all)?;
    members.start(old).await?;
    performed.members = all;
    Ok(performed)
}

async fn wipe_founder(members: &mut impl Members, clients: &[Client]) -> Result<Performed> {
    // Only a restore changes the founders of a store that has data.
    restore(members, clients, &[FOUNDER], &[FOUNDER]).await?;
    for member in 1..clients.len() {
        members.wipe(member)?;
        members.join(member, FOUNDER).await?;
    }
    kill_healthy(members, &[FOUNDER]).await?;
    let (through, _) = leader(clients).await?;
    clock::sleep(BACKED_OFF).await;
    members.wipe(FOUNDER)?;
    let mut performed = start_by_mistake(members, FOUNDER, "empty, with the flags of the sole founder").await?;
    replace(members, FOUNDER, through).await?;
    performed.members = (0..clients.len()).collect();
    Ok(performed)
}

/// Stops all members, and starts the `restored` ones from a snapshot that has every committed write. Returns its
/// revision.
async fn restore(
    members: &mut impl Members,
    clients: &[Client],
    restored: &[usize],
    founders: &[usize],
) -> Result<i64> {
    let path = members.snapshot_path()?;
    members.isolate_all(true);
    let revision = retry("save the final state", || save_final_state(clients, &path)).await?;
    kill_healthy(members, &(0..clients.len()).collect::<Vec<_>>()).await?;
    members.isolate_all(false);
    restored.iter().try_for_each(|member| members.wipe(*member))?;
    members.restore(restored, founders, &path).await?;
    start_all(members, restored).await?;
    Ok(revision)
}

/// Saves the data of the isolated member that has applied the most. Fails if that changes meanwhile.
pub(crate) async fn save_final_state(clients: &[Client], path: &Path) -> Result<i64> {
    let before = applied(clients).await?;
    clock::sleep(SETTLED).await;
    let newest = (0..clients.len()).max_by_key(|member| before[*member]).context("there is no member")?;
    admin::save_snapshot(&clients[newest], path).await?;
    anyhow::ensure!(applied(clients).await? == before, "the members still apply entries");
    Ok(before[newest].1)
}

/// The applied index and the revision of each member.
pub(crate) async fn applied(clients: &[Client]) -> Result<Vec<(u64, i64)>> {
    futures::future::try_join_all(clients.iter().map(admin::applied)).await
}
