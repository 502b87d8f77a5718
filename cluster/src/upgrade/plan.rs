//! Decides when the cluster format may rise. Pure.

use pintle_api::status::Status;
use pintle_raft as raft;

use crate::data_dir::{FORMAT, Stamp};
use crate::errors::conflict;
use crate::view::View;

pub fn is_confirmed(view: &View) -> bool {
    view.format >= FORMAT
}

/// Refuses `feature` while a rollback is still possible, because servers of an older release would ignore or misread
/// it.
pub fn require_confirmed(view: &View, feature: &str) -> Result<(), Status> {
    if is_confirmed(view) {
        return Ok(());
    }
    Err(conflict(format!(
        "{feature} rules out going back to the previous release; upgrade all servers, then run `pintle upgrade confirm`"
    )))
}

/// Whether this server begins a confirmation without an operator: it leads, and every member has run for its
/// `confirm-upgrade-after`.
pub fn should_confirm(view: &View, raft: &raft::Status) -> bool {
    let is_settled = |id| view.servers.get(&id).is_some_and(|record| record.is_settled);
    raft.is_leader() && raft.peers.iter().all(|member| is_settled(member.peer.id))
}

/// Whether the confirmation that has stored `probe` may write the format.
pub fn may_raise(view: &View, members: &[raft::Peer], probe: &str) -> bool {
    is_confirmed(view) || lagging(view, members, probe).is_empty()
}

/// The names of the members that have not repeated `probe` with support for the new format.
pub fn lagging(view: &View, members: &[raft::Peer], probe: &str) -> Vec<String> {
    let is_ready = |id| view.servers.get(&id).is_some_and(|record| record.probe == probe && record.format >= FORMAT);
    members.iter().filter(|member| !is_ready(member.id)).map(|member| member.name.clone()).collect()
}

/// The stamp to write once the format is confirmed; `None` if the data directory has it.
pub fn mark(found: Stamp) -> Option<Stamp> {
    (found.format < FORMAT).then_some(Stamp { format: FORMAT, ..found })
}
