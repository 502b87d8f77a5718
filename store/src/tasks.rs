//! Background tasks of a store: tracking the leader, lease expiry, auto-compaction, the space quota, publishing this
//! member's URLs, and more. Tasks that propose as the leader fence their proposals with its term, so that they are void
//! after a leader change (I9).

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pintle_base::{clock, task};
use pintle_proto::etcdserverpb::AlarmType;

use crate::command::Operation;
use crate::consensus::{Consensus, standing};
use crate::error::StoreError;
use crate::shared::{Leadership, Shared};
use crate::store::Store;
use crate::{compaction, corruption, limits};

impl Store {
    /// Connects the store to its Raft member and starts all background tasks. Call it once.
    pub fn attach(&self, raft: pintle_raft::Handle, group: &task::Group) {
        follow_leadership(self.shared(), &raft, group);
        self.attach_consensus(Arc::new(raft), group);
    }

    pub(crate) fn attach_consensus(&self, consensus: Arc<dyn Consensus>, group: &task::Group) {
        if !self.shared().connect(consensus, group) {
            tracing::warn!("store is attached already");
            return;
        }
        self.start_renewals(group);
        tick_lease_clock(self, group);
        expire_leases(self, group);
        checkpoint_leases(self, group);
        compact_automatically(self, group);
        watch_space(self, group);
        reclaim_after_compaction(self, group);
        age_caches(self, group);
        publish(self, group);
        promote_members(self, group);
        make_token_key(self, group);
        count_quotas(self, group);
        compare_members(self, group);
        raise_corruption(self, group);
        let watches = Arc::clone(&self.shared().watches);
        let stopping = group.token();
        group.spawn("store-stop", async move {
            stopping.cancelled().await;
            watches.hub.stop();
        });
    }
}

/// Turns Raft's status into [`Leadership`], and extends leases whenever the leader changes.
pub(crate) fn follow_leadership(shared: &Arc<Shared>, raft: &pintle_raft::Handle, group: &task::Group) {
    let shared = Arc::clone(shared);
    let mut status = raft.status_watch();
    group.spawn_until_stopped("store-leadership", async move {
        loop {
            let now = standing(&status.borrow_and_update());
            shared.set_leadership(Leadership { leading: now.leading, term: now.term, leader: now.leader });
            if status.changed().await.is_err() {
                shared.set_leadership(Leadership { leading: false, term: now.term, leader: None });
                return;
            }
        }
    });
}

/// A task of its own, because expiry waits for its proposals, and the clock takes a late tick for a pause.
fn tick_lease_clock(store: &Store, group: &task::Group) {
    let store = store.clone();
    group.spawn_until_stopped("store-lease-clock", async move {
        let mut ticker = clock::ticker(limits::LEASE_TICK);
        loop {
            ticker.tick().await;
            store.shared().leases.tick();
        }
    });
}

/// Proposes the revocation of expired leases, on the leader.
pub(crate) fn expire_leases(store: &Store, group: &task::Group) {
    let store = store.clone();
    group.spawn_until_stopped("store-lease-expiry", async move {
        let mut ticker = clock::ticker(crate::limits::LEASE_TICK);
        let leadership = store.leadership();
        let mut was_stalled = false;
        loop {
            ticker.tick().await;
            let now = *leadership.borrow();
            if !now.leading || store.is_importing() || !store.shared().leases.has_due() {
                was_stalled = false;
                continue;
            }

            // Renewals may be stuck behind a slow apply, or behind a partition that this member notices only after its
            // election timeout. An expiry that was proposed now would commit as soon as that ends.
            let began = clock::now();
            if store.barrier().await.is_err() {
                was_stalled = true;
                continue;
            }
            if std::mem::take(&mut was_stalled) || began.elapsed() > limits::LEASE_TICK {
                store.shared().leases.give_grace(store.options().request_timeout);
            }
            if *leadership.borrow() != now {
                continue;
            }

            let mut proposals: FuturesUnordered<_> = store
                .shared()
                .leases
                .take_due()
                .into_iter()
                .map(|expire| store.propose(Operation::LeaseExpire(expire), Some(now.term)))
                .collect();
            store.metrics().counters.leases_expired.inc_by(proposals.len() as u64);
            while let Some(ended) = proposals.next().await {
                match ended {
                    // The lease was renewed or revoked, or another member leads: nothing to do.
                    Ok(_) | Err(StoreError::LeaseNotFound | StoreError::Fenced { .. }) => (),
                    Err(error) => tracing::debug!(%error, "failed to revoke an expired lease, will retry"),
                }
            }
        }
    });
}

/// Saves the remaining times of leases periodically, and when the member stops.
fn checkpoint_leases(store: &Store, group: &task::Group) {
    let (store, stop) = (store.clone(), group.token());
    group.spawn("store-lease-checkpoints", async move {
        while !stop.is_cancelled() {
            stop.run_until_cancelled(clock::sleep(limits::LEASE_CHECKPOINT_INTERVAL)).await;
            // During an import, holders renew at the source, which changes no stamp here.
            if store.is_importing() {
                continue;
            }
            let checkpoints = store.shared().leases.checkpoints();
            if checkpoints.is_empty() {
                continue;
            }

            let file = store.shared().lease_file.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || file.write(checkpoints)).await {
                tracing::warn!(%error, "failed to save the remaining times of leases; a restart will prolong them");
            }
        }
    });
}

/// Runs auto-compaction on the leader. Followers sample the revision too, so that a new leader already knows how old
/// its revisions are.
pub(crate) fn compact_automatically(store: &Store, group: &task::Group) {
    let Some(mode) = store.options().auto_compaction else { return };
    let store = store.clone();
    group.spawn_until_stopped("store-auto-compaction", async move {
        let leadership = store.leadership();
        let mut plan = compaction::Plan::new(mode);
        let mut ticker = clock::ticker(mode.pause());
        loop {
            ticker.tick().await;
            let due = plan.next(clock::now(), store.revision(), store.compact_revision());
            let now = *leadership.borrow();
            let Some(due) = due.filter(|_| now.leading && !store.is_importing()) else { continue };
            match store.propose(Operation::Compact(due), Some(now.term)).await {
                Ok(_) => tracing::debug!(revision = due, "history compacted"),
                Err(StoreError::Compacted { .. } | StoreError::Fenced { .. }) => (),
                Err(error) => tracing::warn!(%error, "history was not compacted, will retry"),
            }
        }
    });
}

/// Measures the data for the space quota. While this member's NOSPACE alarm is raised, it reclaims disk space after each
/// compaction, and clears the alarm once the size is below 90% of the quota.
pub(crate) fn watch_space(store: &Store, group: &task::Group) {
    let Some(quota) = store.options().quota_bytes else { return };
    let (store, stop) = (store.clone(), group.token());
    group.spawn_until_stopped("store-space", async move {
        let mut ticker = clock::ticker(limits::SPACE_TICK);
        let mut reclaimed = 0;
        loop {
            ticker.tick().await;
            let (raised, scrubbed) = (store.has_space_alarm(), store.shared().scrubbed());
            if raised && scrubbed > reclaimed && store.reclaim(&stop).await {
                reclaimed = scrubbed;
            }
            let size = store.measure_size();
            if raised && size < quota / 10 * 9 && !store.shared().disk.is_full() {
                match store.set_space_alarm(false).await {
                    Ok(()) => tracing::info!(size, quota, "below the space quota again: cleared the NOSPACE alarm"),
                    Err(error) => tracing::debug!(%error, "failed to clear the NOSPACE alarm, will retry"),
                }
            }
        }
    });
}

/// Reclaims disk space after enough history was removed: half as much as is left, and at least [`limits::RECLAIM_ROWS`]
/// versions. First the tables are compacted, then a new checkpoint replaces the one that still holds the old tables.
pub(crate) fn reclaim_after_compaction(store: &Store, group: &task::Group) {
    let (store, stop) = (store.clone(), group.token());
    group.spawn_until_stopped("store-give-back", async move {
        let mut scrubbed = store.shared().scrub.progress();
        let mut reclaimed = 0;
        while scrubbed.changed().await.is_ok() {
            let removed = store.shared().scrub.removed();
            let left = store.shared().engine.current().rows();
            if removed - reclaimed < (left / 2).max(limits::RECLAIM_ROWS) {
                continue;
            }
            if !store.reclaim(&stop).await {
                continue;
            }
            reclaimed = removed;
            if let Ok(consensus) = store.shared().consensus() {
                consensus.snapshot();
            }
        }
    });
}

/// Frees memory some minutes after a load peak: evicts unused cache entries and flushes the memtables.
fn age_caches(store: &Store, group: &task::Group) {
    let store = store.clone();
    group.spawn_until_stopped("store-caches", async move {
        let mut ticker = clock::ticker(limits::CACHE_TICK);
        loop {
            ticker.tick().await;
            let shared = Arc::clone(store.shared());
            let aged = tokio::task::spawn_blocking(move || shared.age_caches()).await;
            if let Ok(Err(error)) = aged {
                tracing::warn!(%error, "recent writes were not flushed, the next checkpoint tries again");
            }
        }
    });
}

/// Promotes learners that were added as voters, once they have caught up.
pub(crate) fn promote_members(store: &Store, group: &task::Group) {
    let store = store.clone();
    group.spawn_until_stopped("store-promotion", async move {
        let mut ticker = clock::ticker(limits::PROMOTE_TICK);
        loop {
            ticker.tick().await;
            if !store.standing().leading {
                continue;
            }
            let cluster_info = &store.shared().cluster_info;
            let waiting =
                store.members().into_iter().filter(|one| one.learner && cluster_info.is_expected_to_vote(one.id));
            for member in waiting {
                match store.promote(member.id).await {
                    Ok(()) => tracing::info!(
                        id = member.id,
                        name = member.name,
                        "learner has caught up and was promoted to a voter"
                    ),
                    Err(error) => tracing::debug!(%error, id = member.id, "learner cannot be promoted yet"),
                }
            }
        }
    });
}

/// Creates a signing key for logins if a restored state has none.
pub(crate) fn make_token_key(store: &Store, group: &task::Group) {
    let store = store.clone();
    if !store.auth().lacks_key() {
        return;
    }
    group.spawn_until_stopped("store-token-key", async move {
        let mut leadership = store.leadership();
        while store.auth().lacks_key() {
            if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                return;
            }
            match store.auth_enable().await {
                Ok(_) => tracing::info!("created a token signing key; all users have to log in again"),
                Err(error) => tracing::debug!(%error, "failed to create a token signing key, will retry"),
            }
            clock::sleep(limits::PUBLISH_PAUSE).await;
        }
    });
}

/// Counts existing keys for new quotas, on the leader.
pub(crate) fn count_quotas(store: &Store, group: &task::Group) {
    let store = store.clone();
    group.spawn_until_stopped("store-quotas", async move {
        let mut ticker = clock::ticker(limits::QUOTA_TICK);
        let mut leadership = store.leadership();
        loop {
            ticker.tick().await;
            let Ok(now) = leadership.wait_for(|now| now.leading).await.map(|now| *now) else { return };
            for (prefix, since) in store.uncounted_quotas() {
                match store.count_quota(prefix, since, now.term).await {
                    Ok(()) | Err(StoreError::Fenced { .. }) => (),
                    Err(error) => tracing::debug!(%error, "a quota's prefix was not counted, will retry"),
                }
            }
        }
    });
}

/// Proposes the periodic corruption check, on the leader and only if anything changed.
pub(crate) fn compare_members(store: &Store, group: &task::Group) {
    let Some(period) = store.options().corruption_check else { return };
    let (store, me) = (store.clone(), store.options().member_id);
    group.spawn_until_stopped("store-comparison", async move {
        let (leadership, known) = (store.leadership(), store.shared().corruption.last());
        // The revision of the last comparison.
        let mut compared = None;
        loop {
            clock::sleep(period).await;
            let (now, own) = (*leadership.borrow(), known.borrow().fingerprint);
            let is_due = now.leading && compared != Some(store.revision());
            if own.is_some() && !is_due {
                continue;
            }
            let fence = own.map(|_| now.term);
            match store.propose(Operation::Compare(corruption::comparison(own, me)), fence).await {
                Ok(_) => compared = own.map(|own| own.compared_revision),
                Err(error) => tracing::debug!(%error, "failed to propose the corruption check, will retry"),
            }
        }
    });
}

/// Raises this member's CORRUPT alarm when its data differs from the leader's. The alarm blocks all writes until an
/// operator disarms it.
pub(crate) fn raise_corruption(store: &Store, group: &task::Group) {
    let (store, me) = (store.clone(), store.options().member_id);
    group.spawn_until_stopped("store-corruption", async move {
        let mut known = store.shared().corruption.last();
        while known.wait_for(|known| known.differs_from.is_some()).await.is_ok() {
            if let Err(error) = raise_if_differing(&store, me).await {
                tracing::warn!(%error, "failed to raise the CORRUPT alarm, will retry");
                clock::sleep(limits::ALARM_PAUSE).await;
            } else if known.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Checks the last comparison again before raising the alarm: an older one may have been applied late, and its leader
/// may have been removed.
pub(crate) async fn raise_if_differing(store: &Store, me: u64) -> Result<(), StoreError> {
    store.read_barrier().await?;
    let differs_from = store.shared().corruption.last().borrow().differs_from;
    if store.members().iter().any(|member| Some(member.id) == differs_from) {
        store.set_alarm(me, AlarmType::Corrupt as i32, true).await?;
    }
    Ok(())
}

/// Publishes this member's name and client URLs, unless the cluster knows them.
pub(crate) fn publish(store: &Store, group: &task::Group) {
    let store = store.clone();
    let own = store.attributes();
    if own.client_urls.is_empty() {
        return;
    }
    group.spawn_until_stopped("store-publish", async move {
        let mut leadership = store.leadership();
        while store.shared().cluster_info.member(own.id).as_ref() != Some(&own) {
            if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                return;
            }
            if let Err(error) = store.publish().await {
                tracing::debug!(%error, "failed to publish this member's client URLs, will retry");
            }
            // Waits for it to be applied here. A member with much to catch up must not publish again and again.
            clock::sleep(limits::PUBLISH_PAUSE).await;
        }
    });
}
