//! Applies the history rules to a running member: refuses peers, adopts the leader's id, settles it, and stops a member
//! that can never have a quorum again.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use futures::future::join_all;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use pintle_base::clock;
use tonic::Status;

use crate::core::{TypeConfig, Vote};
use crate::fatal::StopReason;
use crate::history::{FOREIGN, Tag, file};
use crate::limits;
use crate::node::Node;
use crate::refusal::Refused;

impl Node {
    pub fn history(&self) -> Tag {
        self.me().history.tag()
    }

    /// Refuses a call of member `from` if it belongs to another history.
    pub fn check_history(&self, from: u64, sender: Tag) -> Result<(), Status> {
        let own = self.history();
        if self.founded_alone && sender.settled && sender.id != own.id && self.membership().nodes().count() <= 1 {
            // Its clients would read from an empty store, beside the real one.
            self.stored(self.me().history.disown())?;
            self.fatal.refuse(file::disowned(&self.data_dir));
        } else if own.accepts(sender, || self.raft.data_metrics().borrow_watched().last_log.is_none()) {
            return Ok(());
        }
        // A founder that is slightly late has not adopted the leader's id yet, which is not worth a warning.
        if !sender.may_join(own) && self.refused.lock().replace(sender.id) != Some(sender.id) {
            tracing::warn!(
                member = format!("{from:x}"),
                its_history = format!("{:x}", sender.id),
                own_history = format!("{:x}", own.id),
                "refused a member of another history: one of the two was restored, forced or founded again"
            );
        }
        Err(Status::permission_denied(FOREIGN))
    }

    /// Refuses forwarded writes until this member has settled. Its followers may have settled before it.
    pub fn check_settled(&self) -> Result<(), Refused> {
        if self.history().settled { Ok(()) } else { Err(Refused::NotLeader(None)) }
    }

    /// Takes the history of the leader that sent `append`. To be called before Raft sees the append.
    pub fn follow_append(&self, leader: Tag, append: &AppendEntriesRequest<TypeConfig>) -> Result<(), Status> {
        // The tag is that of the stream's start. A leader settles when it commits, and proposes only after that.
        let settled = leader.settled
            || append.leader_commit.is_some_and(|id| id.index > 0 && id.leader_id.term == append.vote.leader_id.term)
            || append
                .entries
                .iter()
                .any(|entry| entry.log_id.index > 0 && !matches!(entry.payload, EntryPayload::Blank));
        self.follow_history(Tag { settled, ..leader }, append.vote)
    }

    /// Takes the history of the leader with this vote, unless this member has settled.
    pub fn follow_history(&self, leader: Tag, vote: Vote) -> Result<(), Status> {
        let (mut own, term) = (self.history(), vote.leader_id.term);
        if !own.settled {
            if self.persisted_vote().is_some_and(|newest| newest.leader_id.term > term) {
                return Ok(()); // Raft refuses this leader
            }
            own = self.stored(self.me().history.adopt(leader, term))?;
            if own.settled {
                self.publish_status();
            }
        }
        if own.id == leader.id { Ok(()) } else { Err(Status::permission_denied(FOREIGN)) }
    }

    fn stored<T>(&self, written: io::Result<T>) -> Result<T, Status> {
        written.map_err(|error| {
            self.fatal.report(StopReason::Log(format!("write the history file: {error}")));
            Status::unavailable("the history file cannot be written")
        })
    }
}

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    tokio::select! {
        biased;
        () = node.stop.cancelled() => (),
        _ = async { tokio::join!(settle_as_leader(&node), stop_if_outnumbered(&node)) } => (),
    }
}

/// Settles this member's id once it has committed an entry as the leader: a majority has adopted the id by then.
async fn settle_as_leader(node: &Node) {
    let mut metrics = node.raft.metrics();
    while !node.history().settled {
        let has_committed = {
            let metrics = metrics.borrow_watched();
            let is_own = metrics.local_committed.is_some_and(|id| id.leader_id.term == metrics.current_term);
            metrics.state.is_leader() && is_own
        };
        if has_committed {
            // Off Raft's thread, because heartbeats must go on during a slow sync.
            let history = Arc::clone(&node.me().history);
            let settled = tokio::task::spawn_blocking(move || history.settle()).await;
            if settled.is_ok_and(|written| node.stored(written).is_ok()) {
                node.publish_status();
            }
            return;
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Without this, a member that missed a restore would wait for a leader for ever, and serve old data from its caches.
async fn stop_if_outnumbered(node: &Node) {
    let mut logged = BTreeSet::new();
    loop {
        clock::sleep(limits::HISTORY_PROBE).await;
        if node.leader().is_some() {
            continue;
        }
        let membership = node.membership();
        let links = membership.voter_ids().filter(|id| *id != node.me().id).filter_map(|id| node.link(id));
        let refusals = join_all(links.map(|link| async move {
            link.probe().await.is_err_and(|status| status.message() == FOREIGN).then_some(link.id)
        }));
        let foreign: BTreeSet<u64> = refusals.await.into_iter().flatten().collect();
        let lacks_quorum = |voters: &BTreeSet<u64>| voters.difference(&foreign).count() <= voters.len() / 2;
        if !foreign.is_empty() && membership.membership().get_joint_config().iter().any(lacks_quorum) {
            return node.fatal.refuse(
                "too many other members belong to another history of the cluster, which was restored, forced or \
                 founded again; if theirs is the right one, move this member's data directory away and start it empty"
                    .to_owned(),
            );
        }
        if !foreign.is_subset(&logged) {
            let members: Vec<String> = foreign.iter().map(|id| format!("{id:x}")).collect();
            tracing::warn!(?members, "no leader, and these members belong to another history of the cluster");
            logged = foreign;
        }
    }
}
