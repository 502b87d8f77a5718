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

    /// Internal. Verifies the database's files. Only one call may run at a time. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] means damage. Any other error leaves that open.
    #[doc(hidden)]
    pub fn verify_files(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        self.shared().engine.verify(pace)
    }

    /// Internal. Refuses clients until this member has caught up. For a member that has set its data aside: its empty
    /// state says that no key exists, and that authentication is off. Call it after [`Store::attach`].
    #[doc(hidden)]
    pub fn rejoin(&self, group: &task::Group) {
        self.shared().is_rejoining.store(true, Ordering::Release);
        let store = self.clone();
        group.spawn_until_stopped("store-rejoin", async move {
            while store.barrier().await.is_err() {
                clock::sleep(limits::REJOIN_RETRY).await;
            }
            store.shared().is_rejoining.store(false, Ordering::Release);
        });
    }

    /// Internal. Whether this member has not caught up since [`Store::rejoin`].
    #[doc(hidden)]
    pub fn is_rejoining(&self) -> bool {
        self.shared().is_rejoining.load(Ordering::Acquire)
    }
}
