//! Stops a server or store member that was removed from its cluster. The leader does not notify it, so it polls the
//! other members.

use std::time::Duration;

use pintle_base::clock;
use pintle_base::task::Group;
use pintle_raft as raft;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A removal that is seen once may be uncommitted, and be lost with its leader.
const CONFIRMATIONS: u32 = 2;

/// Stops `server` once this member is removed.
pub(crate) fn watch(handle: &raft::Handle, server: &Group) {
    let (handle, stop) = (handle.clone(), server.token());
    server.spawn_until_stopped("removal", async move {
        let mut ticker = clock::ticker(CHECK_INTERVAL);
        let (mut was_member, mut seen) = (false, 0);
        while seen < CONFIRMATIONS {
            ticker.tick().await;
            let status = handle.status();
            // A joining member replays memberships from before it was added.
            was_member |= !status.joining || status.peer(status.id).is_some();
            let members = handle.newest_description().await.members;
            let is_missing = !members.is_empty() && members.iter().all(|member| member.id != status.id);
            seen = if was_member && is_missing { seen + 1 } else { 0 };
        }
        tracing::error!(
            "the member has been permanently removed from the cluster: it ends, its data directory can be deleted"
        );
        stop.cancel();
    });
}
