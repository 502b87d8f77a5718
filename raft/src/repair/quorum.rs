//! The proof that a cluster works without this member: healthy other voters form a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use pintle_proto::raft_v1 as pb;

use crate::core::{Record, StoredMembership};
use crate::integrity::{IMPAIRED_KEY, LAST_INDEX_KEY};
use crate::transport::Links;
use crate::transport::client::Link;
use crate::wire;

/// Internal. Why the other members are not known to work without this one.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoQuorum {
    #[error("no other member responds")]
    NoResponse,
    #[error("this member was removed from the cluster")]
    Removed,
    #[error("{healthy} of the other voters respond, are up to date and have a healthy disk, and a quorum is {needed}")]
    TooFew { healthy: usize, needed: usize },
    /// They form a quorum, though.
    #[error("none of the other healthy members leads")]
    NoLeader,
}

/// A member's response to a probe.
#[derive(Clone, Debug)]
struct Report {
    /// It is admitted, and not impaired.
    is_healthy: bool,
    /// Earlier releases do not report it, and count as up to date.
    last_index: Option<u64>,
    leads: bool,
    term: u64,
    membership: StoredMembership,
}

/// Probes the members in `known`, and those that they name. Members of another history refuse the probe.
pub(super) async fn prove(links: &Links, known: BTreeMap<u64, Record>, min_index: u64) -> Result<(), NoQuorum> {
    let mut reports = probe_all(links, &known).await;

    let mut added = BTreeMap::new();
    if let Some(membership) = newest_membership(&reports) {
        added.extend(membership.nodes().map(|(id, record)| (*id, record.clone())));
    }
    added.retain(|id, _| !known.contains_key(id));
    reports.extend(probe_all(links, &added).await);

    judge(links.me.id, &reports, min_index)
}

async fn probe_all(links: &Links, members: &BTreeMap<u64, Record>) -> BTreeMap<u64, Report> {
    let mut probes = Vec::new();
    for (id, record) in members {
        if *id != links.me.id {
            probes.push(probe(links.link(*id, record)));
        }
    }
    join_all(probes).await.into_iter().flatten().collect()
}

async fn probe(link: Arc<Link>) -> Option<(u64, Report)> {
    match link.probe_integrity().await {
        Ok(response) => Some((link.id, report(response)?)),
        Err(error) => {
            tracing::debug!(id = link.id, %error, "a member does not respond");
            None
        }
    }
}

/// `None` for a member that is in no cluster yet.
fn report(response: tonic::Response<pb::ProbeResponse>) -> Option<Report> {
    let (metadata, response, _) = response.into_parts();
    let (log_id, membership) = wire::from_membership(response.membership?).ok()?;
    Some(Report {
        is_healthy: response.established && !response.joining && !metadata.contains_key(IMPAIRED_KEY),
        last_index: metadata.get(LAST_INDEX_KEY).and_then(|value| value.to_str().ok()?.parse::<u64>().ok()),
        leads: response.leads == Some(true),
        term: response.vote?.term,
        membership: StoredMembership::new(log_id, membership),
    })
}

fn newest_membership(reports: &BTreeMap<u64, Report>) -> Option<&StoredMembership> {
    reports.values().map(|report| &report.membership).max_by_key(|membership| *membership.log_id())
}

fn judge(me: u64, reports: &BTreeMap<u64, Report>, min_index: u64) -> Result<(), NoQuorum> {
    let membership = newest_membership(reports).ok_or(NoQuorum::NoResponse)?;
    if !membership.nodes().any(|(id, _)| *id == me) {
        return Err(NoQuorum::Removed);
    }

    let counts = |report: &Report| report.is_healthy && report.last_index.is_none_or(|index| index >= min_index);
    let healthy: BTreeSet<u64> = reports.iter().filter(|(_, report)| counts(report)).map(|(id, _)| *id).collect();
    for voters in membership.membership().get_joint_config() {
        let healthy = voters.intersection(&healthy).count();
        let needed = voters.len() / 2 + 1;
        if healthy < needed {
            return Err(NoQuorum::TooFew { healthy, needed });
        }
    }

    // A leader of an earlier term is deposed, and may lack committed entries.
    let term = reports.values().map(|report| report.term).max();
    let has_leader = reports.values().any(|report| report.is_healthy && report.leads && Some(report.term) == term);
    if has_leader { Ok(()) } else { Err(NoQuorum::NoLeader) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Membership;

    /// The verdict of member 1. `others` describes the members from 2 on.
    fn check(voters: &[&[u64]], others: &[&str]) -> Result<(), NoQuorum> {
        let sets: Vec<BTreeSet<u64>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<u64, Record> = sets.iter().flatten().map(|id| (*id, Record::default())).collect();
        let membership = StoredMembership::new(None, Membership::new(sets, nodes).expect("a membership"));
        let reports = others.iter().map(|words| Report {
            is_healthy: !words.contains("impaired"),
            last_index: Some(if words.contains("lagging") { 9 } else { 10 }),
            leads: words.contains("leader"),
            term: if words.contains("old") { 1 } else { 2 },
            membership: membership.clone(),
        });
        judge(1, &(2..).zip(reports).collect(), 10)
    }

    #[test]
    fn proof_needs_healthy_quorum_of_others_with_current_leader() {
        let three: &[u64] = &[1, 2, 3];
        let too_few = Err(NoQuorum::TooFew { healthy: 1, needed: 2 });
        assert_eq!(check(&[three], &["leader", "follower"]), Ok(()));
        assert_eq!(check(&[&[1, 2, 3, 4, 5]], &["leader", "follower", "impaired", "follower"]), Ok(()));
        assert_eq!(check(&[three], &[]), Err(NoQuorum::NoResponse));
        assert_eq!(check(&[three], &["leader"]), too_few);
        assert_eq!(check(&[three], &["leader", "impaired"]), too_few);
        assert_eq!(check(&[three], &["leader", "lagging"]), too_few);
        assert_eq!(check(&[&[1, 2], three], &["leader", "follower"]), too_few);
        assert_eq!(check(&[three], &["follower", "follower"]), Err(NoQuorum::NoLeader));
        assert_eq!(check(&[three], &["old leader", "follower"]), Err(NoQuorum::NoLeader));
        assert_eq!(check(&[&[2, 3]], &["leader", "follower"]), Err(NoQuorum::Removed));
    }
}
