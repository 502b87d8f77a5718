//! Asks the other members whether a certificate that fails the address check can be theirs (docs/internals/adr/0064).
//!
//! A member that does not respond counts with its last confirmation, so that its failure does not open the port.

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use pintle_base::clock;
use pintle_proto::raft_v1 as pb;
use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::limits;
use crate::node::Node;
use crate::transport::address_check::{AddressCheck, Members};

/// In the response to a probe: the member dials with its server certificate.
const SINGLE_CERTIFICATE_KEY: &str = "pintle-single-certificate";

/// Adds this member's confirmation to its response to a probe.
pub(crate) fn mark(metadata: &mut MetadataMap) {
    if AddressCheck::installed() == AddressCheck::EnforceIfConfirmed {
        metadata.insert(SINGLE_CERTIFICATE_KEY, MetadataValue::from_static("true"));
    }
}

/// Collects the members' confirmations while they can still give them.
pub(crate) async fn refresh(node: &Node) {
    if AddressCheck::installed() == AddressCheck::EnforceIfConfirmed {
        join_all(node.other_members().into_iter().map(|id| probe(node, id))).await;
    }
}

async fn probe(node: &Node, id: u64) -> Option<Response<pb::ProbeResponse>> {
    let response = node.link(id)?.probe_integrity().await.ok()?;
    let mut confirmed = node.single_certificate.lock();
    if response.metadata().contains_key(SINGLE_CERTIFICATE_KEY) {
        confirmed.insert(id);
    } else {
        confirmed.remove(&id);
    }
    Some(response)
}

impl Members for Node {
    /// Includes the configured addresses, because a joining member has no membership yet.
    fn addresses(&self) -> Vec<String> {
        let peers = self.current().peers;
        let recorded = peers.iter().map(|status| status.peer.peer_addr.clone());
        recorded.chain(self.given.values().map(|record| record.peer_addr.clone())).collect()
    }

    fn confirm_certificates(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ask_all(self))
    }
}

async fn ask_all(node: &Node) -> Result<(), String> {
    let membership = node.membership();
    let Some(index) = membership.log_id().as_ref().map(|id| id.index) else {
        return Err("this member does not know the membership yet".to_owned());
    };

    let mut responses = FuturesUnordered::new();
    for (id, _) in membership.nodes() {
        if *id != node.me().id {
            responses.push(ask(node, *id, index));
        }
    }
    while let Some(confirmed) = responses.next().await {
        confirmed?;
    }
    Ok(())
}

async fn ask(node: &Node, id: u64, membership_index: u64) -> Result<(), String> {
    let response = clock::timeout(limits::CERTIFICATE_CHECK_STEP, probe(node, id)).await.ok().flatten();
    if response.is_none() && node.single_certificate.lock().contains(&id) {
        return Ok(());
    }
    judge(response.as_ref(), membership_index).map_err(|doubt| format!("member {id:x} {doubt}"))
}

fn judge(response: Option<&Response<pb::ProbeResponse>>, membership_index: u64) -> Result<(), &'static str> {
    let response = response.ok_or("does not respond")?;
    if !response.metadata().contains_key(SINGLE_CERTIFICATE_KEY) {
        return Err("may have a separate client certificate");
    }

    let log_id = response.get_ref().membership.as_ref().and_then(|membership| membership.log_id.as_ref());
    if log_id.map(|id| id.index) != Some(membership_index) {
        return Err("knows another membership");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_with_one_certificate_and_the_same_membership_confirms() {
        let log_id = Some(pb::LogId { index: 7, ..pb::LogId::default() });
        let membership = Some(pb::Membership { log_id, ..pb::Membership::default() });
        let mut response = Response::new(pb::ProbeResponse { membership, ..pb::ProbeResponse::default() });
        assert_eq!(judge(None, 7), Err("does not respond"));
        assert_eq!(judge(Some(&response), 7), Err("may have a separate client certificate"));

        response.metadata_mut().insert(SINGLE_CERTIFICATE_KEY, MetadataValue::from_static("true"));
        assert_eq!(judge(Some(&response), 7), Ok(()));
        assert_eq!(judge(Some(&response), 6), Err("knows another membership"));
    }
}
