//! Keeps a server's own entry in the Raft membership right: its addresses, its vote, and that a witness does not lead.

use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use pintle_base::task::Group;
use pintle_raft as raft;

use super::{Parts, ServerConfig};

/// Pause between attempts to change the membership, which takes one change at a time.
const RETRY: Duration = Duration::from_secs(1);
const PROMOTION_RETRY: Duration = Duration::from_millis(250);

/// Starts what needs no quorum: a server that has moved finds the leader only through this.
pub(super) fn start(parts: &Parts, group: &Group) {
    group.spawn_until_stopped("addresses", publish_addresses(parts.raft.clone(), parts.me.to_peer()));
    if parts.me.witness {
        group.spawn_until_stopped("witness", hand_over_leadership(parts.raft.clone()));
    }
}

/// Gets a learner its vote. The server asks for it itself, so one that never starts or is refused never counts for the
/// quorum.
pub(super) fn start_voting(parts: &Parts, group: &Group) {
    let (handle, config) = (parts.raft.clone(), Arc::clone(&parts.config));
    group.spawn_until_stopped("promotion", async move {
        warn_of_strangers(&config, &handle.status());
        loop {
            let status = handle.status();
            if status.voters().any(|voter| voter.id == status.id) {
                return;
            }
            if !status.joining {
                match handle.promote(status.id).await {
                    Ok(()) => tracing::info!("this server has caught up, and votes now"),
                    Err(error) => tracing::debug!(%error, "this server does not vote yet"),
                }
            }
            clock::sleep(PROMOTION_RETRY).await;
        }
    });
}

/// In a joined server's file, `members` is only an address book, which is expected to age.
fn warn_of_strangers(config: &ServerConfig, status: &raft::Status) {
    for member in config.members.iter().filter(|member| !config.join && status.peer(member.id).is_none()) {
        tracing::warn!(
            name = member.name,
            id = member.id,
            "`members` lists a server that is not in the cluster, which has no effect; servers are added with `pintle join`"
        );
    }
}

/// Records the configured addresses in the membership, if that has others.
async fn publish_addresses(handle: raft::Handle, configured: raft::Peer) {
    loop {
        // The own log may be behind, and stays so while the leader calls an old address.
        let members = handle.newest_description().await.members;
        match members.into_iter().find(|peer| peer.id == configured.id) {
            Some(recorded) if recorded != configured => match handle.update(configured.clone()).await {
                Ok(()) => tracing::info!(old = recorded.peer_addr, "recorded the new addresses of this server"),
                Err(error) => {
                    tracing::warn!(%error, "the new addresses of this server are not recorded yet, will retry")
                }
            },
            Some(_)
                if handle.read_index().await.is_ok() && handle.status().peer(configured.id) == Some(&configured) =>
            {
                return;
            }
            _ => (),
        }
        clock::sleep(RETRY).await;
    }
}

/// Controllers and scheduler run where Raft leads, and a witness has none. It cannot refuse an election: it may be the
/// only one left with the newest entries.
async fn hand_over_leadership(handle: raft::Handle) {
    let mut status = handle.status_watch();
    while status.wait_for(|status| status.leader == Some(status.id)).await.is_ok() {
        if let Err(error) = handle.transfer_leader(None).await {
            tracing::warn!(%error, "this witness leads, so no controllers run; will hand over again");
        }
        clock::sleep(PROMOTION_RETRY).await;
    }
}
