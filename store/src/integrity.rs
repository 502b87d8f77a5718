//! The store's part in finding and repairing damage (docs/internals/adr/0063).

use std::io;
use std::sync::atomic::Ordering;

use pintle_raft::repair::Pace;

use crate::error::StoreError;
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

    /// Internal. Makes clients' serializable reads wait until this member has caught up. For a member that has set its
    /// data aside, which would otherwise tell its clients that their keys do not exist.
    #[doc(hidden)]
    pub fn set_rejoining(&self) {
        self.shared().is_rejoining.store(true, Ordering::Release);
    }

    pub(crate) async fn wait_until_rejoined(&self) -> Result<(), StoreError> {
        if self.shared().is_rejoining.load(Ordering::Acquire) {
            // Boxed, or the future of every request would have room for it.
            Box::pin(self.barrier()).await?;
            self.shared().is_rejoining.store(false, Ordering::Release);
        }
        Ok(())
    }
}
