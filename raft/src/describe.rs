//! Discovery for a process that knows neither its member id nor its cluster id: describes the cluster at an address,
//! and reads the owner of a data directory.

use std::path::Path;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use pintle_proto::raft_v1::consensus_client::ConsensusClient;

use crate::core::{Record, StoredMembership};
use crate::identity;
use crate::machine::Peer;
use crate::metrics::Traffic;
use crate::node::Node;
use crate::options::{Peering, StartError};
use crate::transport::over_tcp;
use crate::{limits, wire};

/// A cluster as one of its members sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub cluster_id: u64,
    /// Empty if the queried member is not in a cluster yet.
    pub members: Vec<Peer>,
    /// Index of the membership's log entry; the greater one is newer.
    pub index: u64,
}

impl Description {
    /// The cluster as `node` sees it.
    pub(crate) fn of(node: &Node) -> Self {
        Self::from_membership(node, &node.membership())
    }

    /// The newest membership that `node` or any member of its history knows.
    pub(crate) async fn newest(node: &Node) -> Self {
        let own = node.membership();
        let links = own.nodes().filter(|(id, _)| **id != node.me().id).filter_map(|(id, _)| node.link(*id));
        let responses = join_all(links.map(|link| async move { link.probe().await })).await;
        let others = responses.into_iter().filter_map(|response| {
            let (log_id, membership) = wire::from_membership(response.ok()?.membership?).ok()?;
            Some(StoredMembership::new(log_id, membership))
        });
        let newest = others.fold(own, |newest, other| if other.log_id() > newest.log_id() { other } else { newest });
        Self::from_membership(node, &newest)
    }

    fn from_membership(node: &Node, membership: &StoredMembership) -> Self {
        let index = membership.log_id().as_ref().map_or(0, |id| id.index);
        let members = membership.membership().nodes().map(|(id, record)| record.peer(*id)).collect();
        Self { cluster_id: node.me().cluster_id, members, index }
    }
}

/// The address did not respond, or is not that of a member.
#[derive(Debug, thiserror::Error)]
#[error("query the cluster at {address}: {reason}")]
pub struct DescribeError {
    pub address: String,
    pub reason: String,
}

/// Queries the member whose peer transport is at `address` (`host:port`). If certificates name members, use
/// [`describe_member`].
pub async fn describe(peering: &Peering, address: &str) -> Result<Description, DescribeError> {
    describe_member(peering, &Peer { peer_addr: address.to_owned(), ..Peer::default() }).await
}

/// Queries `peer`, by its name and peer address.
pub async fn describe_member(peering: &Peering, peer: &Peer) -> Result<Description, DescribeError> {
    let failed = |reason: String| DescribeError { address: peer.peer_addr.clone(), reason };
    let mut client = ConsensusClient::new(over_tcp(peering, &[])(&Record::from(peer.clone()), Traffic::default()));
    let response = clock::timeout(limits::DESCRIBE_TIMEOUT, client.describe(pb::DescribeRequest {})).await;
    let response = response.map_err(|_| failed(format!("no response within {:?}", limits::DESCRIBE_TIMEOUT)))?;
    let pb::DescribeResponse { cluster_id, members, index } =
        response.map_err(|status| failed(status.message().to_owned()))?.into_inner();
    Ok(Description { cluster_id, members: members.into_iter().map(wire::from_member).collect(), index })
}

/// Internal. Queries all `peers` at once. Once one has described a cluster, those that stay silent are left out, so
/// that a dead member does not delay its replacement.
#[doc(hidden)]
pub async fn describe_members(peering: &Peering, peers: &[Peer]) -> Vec<Result<Description, DescribeError>> {
    let queries = FuturesUnordered::new();
    for peer in peers {
        queries.push(describe_member(peering, peer));
    }
    collect_responses(queries).await
}

async fn collect_responses<F>(mut queries: FuturesUnordered<F>) -> Vec<Result<Description, DescribeError>>
where
    F: Future<Output = Result<Description, DescribeError>>,
{
    let mut responses = Vec::new();
    while let Some(response) = queries.next().await {
        let has_cluster = response.as_ref().is_ok_and(|found| !found.members.is_empty());
        responses.push(response);
        if has_cluster {
            break;
        }
    }
    // Another member may know a newer membership.
    while let Ok(Some(response)) = clock::timeout(limits::PROBE_TIMEOUT, queries.next()).await {
        responses.push(response);
    }
    responses
}

/// Returns the cluster id and member id that own the Raft data directory `dir`, or `None` if it has no owner yet.
pub fn claimed(dir: &Path) -> Result<Option<(u64, u64)>, StartError> {
    let found = identity::read(dir)?;
    Ok(found.map(|identity| (identity.cluster_id, identity.node_id)))
}

/// Whether the Raft data directory `dir` belongs to a member that has founded or joined its cluster. Its log then names
/// the other members.
pub fn is_admitted(dir: &Path) -> Result<bool, StartError> {
    Ok(identity::read(dir)?.is_some_and(|identity| !identity.joining))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    async fn respond(millis: u64, members: usize) -> Result<Description, DescribeError> {
        clock::sleep(Duration::from_millis(millis)).await;
        Ok(Description { cluster_id: 1, members: vec![Peer::default(); members], index: millis })
    }

    #[tokio::test(start_paused = true)]
    async fn slow_member_is_awaited_only_until_another_describes_the_cluster() {
        let queries = [respond(1, 0), respond(3000, 3), respond(3100, 3), respond(6000, 3)];
        let responses = collect_responses(FuturesUnordered::from_iter(queries)).await;
        let indexes: Vec<u64> = responses.into_iter().map(|response| response.unwrap().index).collect();
        assert_eq!(indexes, [1, 3000, 3100]);
    }
}
