//! Stops a server or store member that was removed from its cluster. The leader does not notify it, so it polls the
//! other members.

use pintle_base::clock;
use pintle_base::task::Group;
use pintle_raft as raft;

use super::plan::RemovalCheck;
use crate::limits;

/// Stops `server` once this member is removed.
pub fn watch(handle: &raft::Handle, server: &Group) {
    let (handle, stop) = (handle.clone(), server.token());
    server.spawn_until_stopped("removal", async move {
        let mut ticker = clock::ticker(limits::REMOVAL_CHECK_INTERVAL);
        let mut check = RemovalCheck::default();
        while !check.is_removed() {
            ticker.tick().await;
            let status = handle.status();
            check.observe(&status, &handle.newest_description().await.members);
        }
        tracing::error!(
            "the member has been permanently removed from the cluster: it ends, its data directory can be deleted"
        );
        stop.cancel();
    });
}
