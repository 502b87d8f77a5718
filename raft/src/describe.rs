//! Discovery for a process that knows neither its member id nor its cluster id: describes the cluster at an address,
//! and reads the owner of a data directory.

use std::path::Path;

use futures::future::join_all;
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
