//! Operators' procedures and mistakes as faults. They are written once, for real and for simulated [`Members`].
//!
//! Each one includes the repair that the manual prescribes. None may lose an acknowledged write, so the checker's rules
//! hold throughout.

pub mod admin;
mod leases;
mod membership;
mod slow_apply;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::clock;

use self::admin::{leader, retry};
use crate::progress;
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
    /// A follower is replaced, and the leader crashes inside each step.
    CrashInChange,
    /// One deletion takes seconds to apply, while leases are being renewed.
    SlowApply,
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

    fn peer_url(&self, member: usize) -> Result<String>;

    /// Adds a wiped member of a store as a learner, and configures it to join. Can be cancelled, and then repeated.
    fn add_learner(&mut self, member: usize, through: usize) -> impl Future<Output = Result<()>>;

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
        let ttl = leases::ttl_for(progress::wait_for_all(clients).await?);
        let (leader, _) = leader(clients).await?;
        let followers: Vec<usize> = (0..clients.len()).filter(|member| *member != leader).collect();
        anyhow::ensure!(
            matches!(self, Self::HoldManyLeases | Self::SlowApply) || clients.len() >= 3,
            "it needs 3 members"
        );
        match self {
            Self::HoldManyLeases => {
                let work = async {
                    clock::sleep(ttl / 2).await;
                    Ok(())
                };
                let ((), lost) = leases::hold(clients, MANY_LEASES, ttl, work).await?;
                Ok(held(Vec::new(), MANY_LEASES, ttl, lost, "on one stream"))
            }
            Self::LoseMajority => {
                let majority = &followers[..clients.len().div_ceil(2)];
                let ((), lost) =
                    leases::hold(clients, FEW_LEASES, ttl, stop_for_a_while(members, majority, ttl)).await?;
                Ok(held(majority.to_vec(), FEW_LEASES, ttl, lost, "while the majority was down"))
            }
            Self::RemoveLeader => remove_leader(members, leader, followers[0]).await,
            Self::Restore => restore_without_one(members, clients).await,
            Self::WipeFounder => wipe_founder(members, clients).await,
            Self::CrashInChange => Ok(membership::replace_with_crashes(members, clients, followers[0]).await),
            Self::SlowApply => apply_slowly(clients, leader, ttl).await,
        }
    }
}

/// Proves that the cluster survives the loss of any one member: kills each in turn, and requires a commit without it.
/// Fewer than three members make no such promise.
pub async fn survive_each_loss(members: &mut impl Members, clients: &[Client]) -> Result<()> {
    if clients.len() < 3 {
        return Ok(());
    }

    progress::wait_for_all(clients).await?;
    for member in 0..clients.len() {
        kill_healthy(members, &[member]).await?;
        let survived = progress::wait_for_quorum(clients).await;
        // Also after a failure, because the member may be the user's.
        let restarted = start_all(members, &[member]).await;
        survived.with_context(|| format!("the cluster does not survive the loss of m{member}"))?;
        restarted?;
        progress::wait_for_all(clients).await?;
    }
    Ok(())
}

/// [`Operation::SlowApply`] for simulated members, whose work takes no time. `stall` keeps all of them from applying for
/// the time that it is given.
pub async fn stall_apply(clients: &[Client], stall: impl FnOnce(Duration)) -> Result<Performed> {
    let ttl = leases::ttl_for(progress::wait_for_all(clients).await?);
    let time = ttl * 3 / 2;
    let work = async {
        stall(time);
        clock::sleep(time).await;
        Ok(())
    };
    let ((), lost) = leases::hold(clients, FEW_LEASES, ttl, work).await?;
    Ok(held((0..clients.len()).collect(), FEW_LEASES, ttl, lost, "while nothing was applied"))
}

async fn apply_slowly(clients: &[Client], leader: usize, ttl: Duration) -> Result<Performed> {
    slow_apply::create_keys(&clients[leader]).await?;
    let (took, lost) = leases::hold(clients, FEW_LEASES, ttl, slow_apply::delete_keys(&clients[leader])).await?;

    let deletion = format!("a deletion of {} keys that took {:.1} s", slow_apply::KEYS, took.as_secs_f64());
    let performed = held((0..clients.len()).collect(), FEW_LEASES, ttl, lost, &format!("during {deletion}"));
    Ok(Performed { evidence: format!("{} {deletion}", performed.evidence), ..performed })
}

fn held(members: Vec<usize>, count: usize, ttl: Duration, lost: usize, how: &str) -> Performed {
    let leases = format!("{count} leases of {} s", ttl.as_secs());
    let finding = (lost > 0).then(|| format!("{lost} of {leases} expired, although their holder renewed them {how}"));
    Performed { members, evidence: format!("{} of {leases} survived", count - lost), finding }
}

async fn stop_for_a_while(members: &mut impl Members, majority: &[usize], ttl: Duration) -> Result<()> {
    kill_healthy(members, majority).await?;
    clock::sleep(ttl * 3 / 2).await;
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
    let latency = progress::wait_for_all(clients).await?;
    members.isolate_all(true);
    // The leader may still commit the writes that wait only for its own slow disk.
    clock::sleep(latency * 2).await;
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
