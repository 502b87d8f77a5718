//! Shared memory budgets for responses.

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
        let pieces = u32::try_from(pieces).unwrap_or(u32::MAX);
        // Only a caller that has to wait may count as a waiter, because waiters get slow clients disconnected.
        if let Ok(permit) = Arc::clone(&self.pieces).try_acquire_many_owned(pieces) {
            return Some(permit);
        }

        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waits = Waiting(&self.waiting);
        Arc::clone(&self.pieces).acquire_many_owned(pieces).await.ok()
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

/// A budget for responses that can neither wait nor be built again. It admits one of any size while it is not used up, so
/// the last one may exceed it. Clones share it.
#[derive(Clone)]
pub(crate) struct SoftBudget {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl SoftBudget {
    pub fn new(limit: usize) -> Self {
        Self { used: Arc::default(), limit }
    }

    /// Returns `None` if the budget is used up.
    pub fn charge(&self, bytes: usize) -> Option<Charge> {
        let add = |used: usize| (used < self.limit).then_some(used + bytes);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Charge { used: Arc::clone(&self.used), bytes })
    }

    pub fn is_used_up(&self) -> bool {
        self.used.load(Ordering::Relaxed) >= self.limit
    }
}

/// Bytes of a [`SoftBudget`], which are free again when this is dropped.
pub(crate) struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::task::coop;

    use super::*;

    /// A task that has used up its share of the runtime cannot acquire a semaphore, even a free one.
    #[tokio::test]
    async fn busy_task_takes_free_memory_without_waiting() {
        let budget = MemoryBudget::new(1 << 20);
        while coop::has_budget_remaining() {
            coop::consume_budget().await;
        }
        assert!(budget.take(PIECE, 1 << 20).now_or_never().is_some());
    }
}
