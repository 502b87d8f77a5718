//! Raises NOSPACE before the disk is full, and clears it when there is space again.
//!
//! The alarm stops writes on all members. So a member raises it only if the others have no healthy quorum without it:
//! one full disk must not cost more than one member.

use std::io;
use std::sync::atomic::Ordering;

use pintle_base::{clock, task};
use pintle_raft::Handle;
use pintle_raft::repair::NoQuorum;
use tokio::sync::watch;

use crate::disk::Volume;
use crate::limits;
use crate::store::Store;

impl Store {
    /// Internal. Scales Raft's log down if the volume is small.
    #[doc(hidden)]
    pub fn fit_to_disk(&self, options: &mut pintle_raft::Options) {
        // `watch_disk` logs the error.
        if let Ok(volume) = Volume::of(self.shared().engine.root()) {
            volume.fit(options);
        }
    }

    /// Internal. Starts watching the free disk space. Call it once, after [`Store::attach`].
    #[doc(hidden)]
    pub fn watch_disk(&self, raft: &Handle, group: &task::Group) {
        // Separate tasks, because probes and compactions must not delay a measurement.
        let (shortage, is_short) = watch::channel(false);
        group.spawn_until_stopped("store-disk", measure(self.clone(), raft.clone(), shortage));
        group.spawn_until_stopped("store-disk-alarm", maintain_alarm(self.clone(), raft.clone(), is_short.clone()));
        group.spawn_until_stopped("store-disk-handover", avoid_leading(raft.clone(), is_short.clone()));
        group.spawn_until_stopped("store-disk-reclaim", free_space(self.clone(), raft.clone(), is_short));
    }

    /// Internal. Whether the free disk space is below the reserve.
    #[doc(hidden)]
    pub fn is_short_of_space(&self) -> bool {
        self.shared().disk.is_short.load(Ordering::Relaxed)
    }
}

async fn measure(store: Store, raft: Handle, shortage: watch::Sender<bool>) {
    let mut has_warned = false;
    loop {
        let measured = store.clone();
        let Ok(result) = tokio::task::spawn_blocking(move || measure_once(&measured)).await else { return };
        let allowance = result.unwrap_or_else(|error| {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "cannot measure the free disk space; a full disk would stop this member");
            }
            u64::MAX
        });
        store.shared().disk.allowance.store(allowance, Ordering::Relaxed);
        store.shared().disk.spent.store(0, Ordering::Relaxed);
        raft.set_short_of_space(store.is_short_of_space());
        shortage.send_replace(store.is_short_of_space());

        let is_near = allowance < limits::DISK_MARGIN_BYTES;
        clock::sleep(if is_near { limits::DISK_TICK } else { limits::SPACE_TICK }).await;
    }
}

/// Records whether space is short, and returns the allowance. Blocks.
fn measure_once(store: &Store) -> io::Result<u64> {
    let shared = store.shared();
    let generation = shared.engine.current();
    let (size, in_use) = generation.size();
    shared.cluster_info.set_reported_sizes((size, in_use));
    let mut volume = Volume::of(shared.engine.root())?;
    shared.disk.is_exhausted.store(volume.free < volume.margin() / 2, Ordering::Relaxed);
    volume.free = volume.free.saturating_sub(generation.unflushed());

    let was_short = store.is_short_of_space();
    let is_short = volume.is_short(size, was_short);
    shared.disk.is_short.store(is_short, Ordering::Relaxed);
    if is_short && !was_short {
        tracing::error!(
            dir = %shared.engine.root().display(),
            free = volume.free,
            reserve = volume.reserve(size),
            "the disk is nearly full; enlarge it, remove other files, or delete keys and compact"
        );
    } else if was_short && !is_short {
        tracing::info!(free = volume.free, "the disk has enough free space again");
    }
    Ok(volume.allowance(size))
}

async fn maintain_alarm(store: Store, raft: Handle, mut shortage: watch::Receiver<bool>) {
    // The previous process may have raised it. An alarm that an operator raises later is left alone.
    let mut may_have_raised = true;
    while shortage.changed().await.is_ok() {
        let is_short = *shortage.borrow_and_update();
        // Asked twice, so that one late response does not stop the cluster's writes.
        let is_full = is_short && !can_be_spared(&raft).await && !can_be_spared(&raft).await;
        store.shared().disk.is_full.store(is_full, Ordering::Relaxed);
        may_have_raised |= is_full;
        if store.published().leader.is_none() {
            continue;
        }

        if is_full {
            set_alarm(&store, true).await;
        } else if may_have_raised && store.options().quota_bytes.is_none() {
            // With a quota, the task that watches it clears the alarm.
            let is_cleared = raft.read_index().await.is_ok() && set_alarm(&store, false).await;
            may_have_raised = !is_cleared;
        }
    }
}

/// Hands leadership over during a shortage that raises no alarm. Writes then go on until a full disk ends this member,
/// and the end of a leader would fail those in flight.
async fn avoid_leading(raft: Handle, mut shortage: watch::Receiver<bool>) {
    while shortage.changed().await.is_ok() {
        let is_short = *shortage.borrow_and_update();
        if !is_short || !raft.with_status(|status| status.is_leader()) || !can_be_spared(&raft).await {
            continue;
        }

        match raft.transfer_leader(None).await {
            Ok(()) => tracing::info!("handed leadership over, because the disk is nearly full"),
            Err(error) => tracing::warn!(%error, "this member still leads with a nearly full disk, will retry"),
        }
        clock::sleep(limits::DISK_HANDOVER_INTERVAL).await;
    }
}

async fn can_be_spared(raft: &Handle) -> bool {
    matches!(raft.prove_quorum(0).await, Ok(()) | Err(NoQuorum::NoLeader | NoQuorum::Removed))
}

/// Returns whether the alarm is as requested afterwards.
async fn set_alarm(store: &Store, active: bool) -> bool {
    if store.has_space_alarm() == active {
        return true;
    }
    let result = store.set_space_alarm(active).await;
    match &result {
        Ok(()) if active => tracing::warn!("raised the NOSPACE alarm: writes are rejected until disk space is freed"),
        Ok(()) => tracing::info!("cleared the NOSPACE alarm"),
        Err(error) => tracing::warn!(%error, active, "failed to change the NOSPACE alarm, will retry"),
    }
    result.is_ok()
}

/// During a shortage, compacts the tables whenever history was removed. It also renews the snapshot, which holds on to
/// replaced tables and to the log.
async fn free_space(store: Store, raft: Handle, mut shortage: watch::Receiver<bool>) {
    let stop = store.group().token();
    let mut reclaimed = 0;
    let mut snapshot_due = clock::now();
    while shortage.changed().await.is_ok() {
        if !store.is_short_of_space() {
            snapshot_due = clock::now();
            continue;
        }

        let scrubbed = store.shared().scrubbed();
        if scrubbed > reclaimed && store.reclaim(&stop).await {
            reclaimed = scrubbed;
        } else if clock::now() < snapshot_due {
            continue;
        }

        // Raft makes no snapshot without a new entry, and the alarm may have stopped all others.
        if let Err(error) = store.apply_empty_entry().await {
            tracing::debug!(%error, "the snapshot may not be renewed, will retry");
        }
        let measured = store.clone();
        if tokio::task::spawn_blocking(move || measured.shared().has_room_to_flush()).await.unwrap_or(false) {
            raft.snapshot();
        }
        snapshot_due = clock::now() + limits::DISK_SNAPSHOT_INTERVAL;
    }
}
