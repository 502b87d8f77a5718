//! A shared memory budget for responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Unit of the budget, because a semaphore cannot count as many bytes as there may be.
const PIECE: usize = 1 << 10;

/// A budget of bytes, of all connections or of one. Clones share it.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    pieces: Arc<Semaphore>,
    waiting: Arc<AtomicUsize>,
}

impl MemoryBudget {
    pub fn new(bytes: usize) -> Self {
        Self { pieces: Arc::new(Semaphore::new(bytes / PIECE)), waiting: Arc::default() }
    }

    /// Waits until `bytes` are free. A response larger than the whole budget (`whole`) waits until nothing else is
    /// reserved.
    pub async fn take(&self, bytes: usize, whole: usize) -> Option<OwnedSemaphorePermit> {
        let pieces = bytes.div_ceil(PIECE).min(whole / PIECE);
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waits = Waiting(&self.waiting);
        Arc::clone(&self.pieces).acquire_many_owned(u32::try_from(pieces).unwrap_or(u32::MAX)).await.ok()
    }

    /// Whether any caller is waiting for memory.
    pub fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }
}

/// Counts one waiting caller while it exists.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
