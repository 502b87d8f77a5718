//! The workers of one controller. A spare worker takes the place of one whose reconcile is slow, so that a few objects
//! behind a hanging webhook do not hold up the others.
//!
//! Invariant: all workers share one task. Their code between two awaits never overlaps, and a controller occupies at
//! most one of the threads that it shares with the API server.

use std::pin::pin;

use futures::stream::{FuturesUnordered, StreamExt};
use pintle_base::clock;
use pintle_client::{Key, WorkQueue};
use tokio::sync::Semaphore;

use crate::limits;

/// Runs `work` on the keys of `queue` until that is closed.
pub(super) async fn drain<W: Future<Output = ()>>(queue: &WorkQueue<Key>, workers: usize, work: impl Fn(Key) -> W) {
    // A controller that chooses its own number relies on it, for example to allocate one CIDR at a time.
    let spares = if workers == limits::WORKERS { limits::SPARE_WORKERS } else { 0 };
    let workers = workers.max(1);
    let slots = Semaphore::new(workers);

    let mut running = FuturesUnordered::new();
    for _ in 0..workers + spares {
        running.push(worker(queue, &slots, &work));
    }
    while running.next().await.is_some() {}
}

async fn worker<W: Future<Output = ()>>(queue: &WorkQueue<Key>, slots: &Semaphore, work: &impl Fn(Key) -> W) {
    let mut slot = slots.acquire().await;
    while let Some(key) = queue.next().await {
        let mut reconcile = pin!(work(key.clone()));
        if clock::timeout(limits::SLOW_RECONCILE, &mut reconcile).await.is_ok() {
            queue.done(&key);
        } else {
            drop(slot);
            reconcile.await;
            queue.done(&key);
            slot = slots.acquire().await;
        }
        // Most reconciles of a resync never wait. Tokio's budget would let 128 of them hold the thread.
        tokio::task::yield_now().await;
    }
}
