//! Where a follower's log ends, in the response metadata of an append stream. Without it, a new leader finds that by
//! binary search, at a round trip per step. It is only a hint: the leader verifies it with its next request.

use openraft::raft::ConflictHint;
use tonic::metadata::MetadataMap;

use crate::core::{RaftLogId, TypeConfig};

/// Releases up to `98433dc5` do not send it.
const KEY: &str = "pintle-last-entry";

pub(crate) fn write(metadata: &mut MetadataMap, last: Option<RaftLogId>) {
    if let Some(Ok(value)) = last.map(|last| format!("{}-{}", last.leader_id.term, last.index).parse()) {
        metadata.insert(KEY, value);
    }
}

pub(super) fn read(metadata: &MetadataMap) -> Option<RaftLogId> {
    let (term, index) = metadata.get(KEY)?.to_str().ok()?.split_once('-')?;
    Some(RaftLogId::new_term_index(term.parse().ok()?, index.parse().ok()?))
}

/// The hint for a conflict at `conflict`. A log that reached that far has been truncated since.
pub(super) fn for_conflict(last: RaftLogId, conflict: RaftLogId) -> Option<ConflictHint<TypeConfig>> {
    (last.index < conflict.index).then(|| ConflictHint::new(vec![last]))
}
