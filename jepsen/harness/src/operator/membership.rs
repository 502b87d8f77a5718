//! Replaces a follower, and crashes the leader inside each step: removal, addition as a learner, and promotion.

use std::time::Duration;

use anyhow::{Context, Result};
use pintle_base::{clock, rng};

use super::admin::{self, leader, retry};
use super::{Members, Performed, kill_healthy, start_all, survive_each_loss};
use crate::progress;
use crate::wire::Client;

/// A change of the voters commits the joint configuration, and then the final one.
const COMMITS_PER_CHANGE: u32 = 2;

#[derive(Clone, Copy)]
enum Step {
    Remove,
    Add,
    Promote,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Self::Remove => "removal",
            Self::Add => "addition",
            Self::Promote => "promotion",
        }
    }

    /// Can be cancelled, and then repeated.
    async fn request(
        self,
        members: &mut impl Members,
        clients: &[Client],
        member: usize,
        through: usize,
    ) -> Result<()> {
        match self {
            Self::Remove => members.remove(member, through).await,
            Self::Add => members.add_learner(member, through).await,
            Self::Promote => admin::promote(&clients[through], &members.peer_url(member)?).await,
        }
    }
}

pub(super) async fn replace_with_crashes(members: &mut impl Members, clients: &[Client], member: usize) -> Performed {
    let mut crashes = Vec::new();
    let replaced = async {
        crashes.push(crash_inside(Step::Remove, members, clients, member).await?);
        members.kill(member).await?;
        members.wipe(member)?;

        crashes.push(crash_inside(Step::Add, members, clients, member).await?);
        start_all(members, &[member]).await?;
        wait_until_caught_up(clients, member).await?;

        crashes.push(crash_inside(Step::Promote, members, clients, member).await?);
        // An unfinished change shows only when a member is lost, and a later change would hide it.
        survive_each_loss(members, clients).await
    };
    let finding = replaced.await.err().map(|error| format!("after a crash in a membership change: {error:#}"));

    let evidence = format!("while m{member} was replaced, the leader was killed {}", crashes.join(", "));
    Performed { members: (0..clients.len()).collect(), evidence, finding }
}

/// Kills the leader at a random moment of a step, restarts it, and repeats the step unless it was acknowledged. Returns
/// the moment.
async fn crash_inside(step: Step, members: &mut impl Members, clients: &[Client], member: usize) -> Result<String> {
    let (mut victim, _) = retry("find the leader", || leader(clients)).await?;
    if victim == member {
        victim = (member + 1) % clients.len();
        admin::make_leader(clients, victim).await?;
    }

    let commit = progress::wait_for_member(clients, victim).await?;
    // The client first reads the list of members, which may take as long as a commit.
    let window = commit * (1 + COMMITS_PER_CHANGE);
    let delay = Duration::from_micros(rng::below(u64::try_from(window.as_micros())? + 1));
    let response = clock::timeout(delay, step.request(members, clients, member, victim)).await;

    kill_healthy(members, &[victim]).await?;
    start_all(members, &[victim]).await?;
    progress::wait_for_member(clients, victim).await?;

    let name = step.name();
    if matches!(response, Ok(Ok(()))) {
        return Ok(format!("right after the {name}"));
    }
    step.request(members, clients, member, victim).await.with_context(|| format!("repeat the {name}"))?;
    Ok(format!("{} ms into the {name}", delay.as_millis()))
}

/// The promotion of a learner that lags would be refused before it begins.
async fn wait_until_caught_up(clients: &[Client], learner: usize) -> Result<()> {
    let voter = &clients[(learner + 1) % clients.len()];
    let (wanted, _) = retry("read the applied index", || admin::applied(voter)).await?;
    retry("wait for the learner", || async {
        let (applied, _) = admin::applied(&clients[learner]).await?;
        anyhow::ensure!(applied >= wanted, "it has applied {applied} of {wanted} entries");
        Ok(())
    })
    .await
}
