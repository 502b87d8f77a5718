//! The store's part in finding and repairing damage (docs/internals/adr/0063).

use std::io;
use std::sync::atomic::Ordering;

use pintle_base::{clock, task};
use pintle_raft::repair::Pace;

use crate::limits;
use crate::store::Store;

impl Store {
    /// Internal. The first damage that a read or a write has run into.
    #[doc(hidden)]
    pub fn damage(&self) -> Option<String> {
        self.shared().engine.damage()
    }

    /// Internal. How many directories of damaged files the operator has yet to remove after repairs.
    #[doc(hidden)]
    pub fn damaged_directories(&self) -> usize {
        self.shared().disk.damaged_directories.load(Ordering::Relaxed)
    }

    /// Internal. Records the count for [`Store::damaged_directories`].
    #[doc(hidden)]
    pub fn set_damaged_directories(&self, count: usize) {
        self.shared().disk.damaged_directories.store(count, Ordering::Relaxed);
    }

    /// Internal. Verifies the database's files. Only one call may run at a time. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] means damage. Any other error leaves that open.
    #[doc(hidden)]
    pub fn verify_files(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        self.shared().engine.verify(pace)
    }

    /// Internal. Refuses clients until this member has caught up. For a new, emptied or repaired member: its empty
    /// state says that no key exists, and that authentication is off. Call it after [`Store::attach`].
    #[doc(hidden)]
    pub fn rejoin(&self, group: &task::Group) {
        self.shared().is_rejoining.store(true, Ordering::Release);
        let store = self.clone();
        group.spawn_until_stopped("store-rejoin", async move {
            // Without a leader, every new cluster would begin with failed reads in its metrics.
            while store.published().leader.is_none() || !store.catch_up().await {
                clock::sleep(limits::REJOIN_RETRY).await;
            }
        });
    }

    /// Waits up to the request timeout for this member to catch up, and returns whether it has. A member that has not
    /// even received its own membership is too far behind to wait for.
    pub(crate) async fn catch_up(&self) -> bool {
        let me = self.options().member_id;
        let is_listed = self.members().iter().any(|member| member.id == me);
        if is_listed && self.barrier().await.is_ok() {
            self.shared().is_rejoining.store(false, Ordering::Release);
        }
        !self.is_rejoining()
    }

    /// Internal. Whether this member has not caught up since [`Store::rejoin`].
    #[doc(hidden)]
    pub fn is_rejoining(&self) -> bool {
        self.shared().is_rejoining.load(Ordering::Acquire)
    }
}
