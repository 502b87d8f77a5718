//! Leadership transfer (Raft thesis, section 3.10): the leader stops proposing, waits until the target has its whole
//! log, and tells the target to campaign.
//!
//! Always holds: the leader goes on sending heartbeats, and resumes proposing if the transfer fails. openraft's own
//! transfer is not used, because it cannot be aborted: a target that is down would cost an election.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use pintle_base::clock;
use tokio::sync::SemaphorePermit;

use crate::core::RaftLogId;
use crate::limits;
use crate::node::Node;
use crate::readiness::View;
use crate::refusal::Refused;

impl Node {
    /// Transfers leadership to `to`, or to the best-suited voter, and waits until that member leads. Use inside Raft's
    /// runtime only.
    pub async fn transfer(&self, to: Option<u64>) -> Result<(), Refused> {
        // A membership change could append an entry that the target lacks, or remove the target.
        let _only = clock::timeout(limits::HANDOVER, self.changing.lock()).await.map_err(|_| Refused::Overloaded)?;
        if self.led_term().is_none() {
            // A transfer that came first has done the work, unless a certain member is wanted.
            return if to.is_none() { Ok(()) } else { Err(Refused::NotLeader(self.leader())) };
        }
        self.transfer_during_change(to).await
    }

    /// Like [`Node::transfer`], for a caller that holds `changing`.
    pub async fn transfer_during_change(&self, to: Option<u64>) -> Result<(), Refused> {
        if to == Some(self.me().id) {
            return Ok(());
        }
        let target = self.choose_target(to).await?;

        let paused = self.proposing.acquire().await.map_err(|_| Refused::Stopped)?;
        let lagging = |_| Refused::Unhealthy(format!("member {target:x} has not caught up with the log"));
        let limit = self.timing().timeout() + self.election_time();
        let last_entry = clock::timeout(limit, self.caught_up(target)).await.map_err(lagging)??;

        let leader = self.hand_over(target, last_entry, paused).await?;
        if to.is_some_and(|to| to != leader) {
            return Err(Refused::Invalid(format!("member {leader:x} was elected instead of {target:x}")));
        }
        Ok(())
    }

    /// The first candidate that responds now and can lead. One with a damaged or full disk is the last resort.
    async fn choose_target(&self, to: Option<u64>) -> Result<u64, Refused> {
        let view = View::of(&self.raft.metrics().borrow_watched(), self.timing().timeout());
        let mut candidates = view.successors(self.me().id);
        let mut refused = Refused::Invalid("there is no other voter".to_owned());
        if let Some(to) = to {
            candidates.retain(|candidate| *candidate == to);
            refused = Refused::Invalid(format!("member {to} does not vote"));
        }

        let mut impaired = None;
        for link in candidates.into_iter().filter_map(|candidate| self.link(candidate)) {
            match link.check_health().await {
                Ok(health) if health.is_impaired => impaired = impaired.or(Some(link.id)),
                Ok(_) => return Ok(link.id),
                Err(cause) => refused = Refused::Unhealthy(format!("member {:x} cannot lead: {cause}", link.id)),
            }
        }
        impaired.ok_or(refused)
    }

    /// Waits until `target` has synced this leader's last entry, and returns that entry.
    async fn caught_up(&self, target: u64) -> Result<Option<RaftLogId>, Refused> {
        // An entry that was proposed just before the pause may still wait in the core's queue.
        self.raft.with_raft_state(|_| ()).await.map_err(|_| Refused::Stopped)?;

        let mut metrics = self.raft.data_metrics();
        loop {
            {
                let metrics = metrics.borrow_watched();
                let matched = metrics.replication.as_ref().ok_or(Refused::NotLeader(None))?;
                if matched.get(&target) == Some(&metrics.last_log) {
                    return Ok(metrics.last_log);
                }
            }
            metrics.changed().await.map_err(|_| Refused::Stopped)?;
        }
    }

    /// Tells `target` to campaign once it has `last_entry`, and returns the next leader.
    pub async fn hand_over(
        &self,
        target: u64,
        last_entry: Option<RaftLogId>,
        paused: SemaphorePermit<'_>,
    ) -> Result<u64, Refused> {
        let vote = self.vote();
        if self.led_term() != Some(vote.leader_id.term) {
            return Err(Refused::NotLeader(None));
        }
        let link = self.link(target).ok_or_else(|| Refused::Invalid(format!("there is no member {target}")))?;
        tracing::info!(to = target, "handing leadership over");

        let taken_over = async {
            // After a transport error, the request may have arrived nevertheless.
            if let Ok(Err(error)) = link.transfer_leader(TransferLeaderRequest::new(vote, target, last_entry)).await {
                return Err(Refused::Unhealthy(format!("member {target:x} cannot lead: {error}")));
            }
            let mut status = self.watch();
            let changed = status.wait_for(|status| status.leader.is_some_and(|leader| leader != status.id)).await;
            changed.ok().and_then(|status| status.leader).ok_or(Refused::Stopped)
        };
        let mut taken_over = std::pin::pin!(taken_over);
        if let Ok(result) = clock::timeout(self.timing().timeout() + self.election_time(), &mut taken_over).await {
            return result;
        }

        // The target has probably failed, so writes go on. It may still win.
        drop(paused);
        let late = |_| Refused::Unknown("leadership was not taken over in time".to_owned());
        clock::timeout(limits::HANDOVER, taken_over).await.map_err(late)?
    }

    /// What the syncs and round trips of one election add to a timeout.
    fn election_time(&self) -> Duration {
        ((self.sync_time() + self.timing().round_trip) * 3).min(limits::HANDOVER)
    }
}
