//! Decides when the cluster format may rise. Pure.

use pintle_api::status::Status;
use pintle_raft as raft;

use crate::data_dir::{FORMAT, Stamp};
use crate::errors::conflict;
use crate::view::View;

/// The format of rotated keys, revoked users and witnesses.
pub const FORMAT_2: u32 = 2;
/// The format of rotated backup secrets and dropped encryption keys.
pub const FORMAT_3: u32 = 3;

pub fn is_confirmed(view: &View) -> bool {
    view.format >= FORMAT
}

/// Refuses a `feature` of [`FORMAT_2`], as [`require_format`] does.
pub fn require_confirmed(view: &View, feature: &str) -> Result<(), Status> {
    require_format(view, FORMAT_2, feature)
}

/// Refuses `feature` while a rollback to a release without its `format` is still possible, because that would ignore or
/// misread it.
pub fn require_format(view: &View, format: u32, feature: &str) -> Result<(), Status> {
    if view.format >= format {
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

/// The stamp to write once `format` is confirmed; `None` if the data directory has it.
pub fn mark(found: Stamp, format: u32) -> Option<Stamp> {
    (found.format < format).then_some(Stamp { format, ..found })
}
