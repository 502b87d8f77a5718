//! A small work queue that syncs named items: on demand, periodically, and with backoff after a failure.
//!
//! Each item has at most one sync in flight, and a slow one delays no other.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};

use super::limits;

pub(crate) struct SyncQueue<'a> {
    period: Duration,
    items: BTreeMap<String, Item>,
    /// The running syncs. Each yields its item's name and whether it succeeded.
    syncs: FuturesUnordered<BoxFuture<'a, (String, bool)>>,
}

struct Item {
    due: Instant,
    is_syncing: bool,
    backoff: Backoff,
}

impl<'a> SyncQueue<'a> {
    pub fn new(period: Duration) -> Self {
        Self { period, items: BTreeMap::new(), syncs: FuturesUnordered::new() }
    }

    /// Makes the item due now. If a sync is running, another one follows.
    pub fn touch(&mut self, name: &str) {
        let [first, last] = limits::RETRY;
        let new = || Item { due: clock::now(), is_syncing: false, backoff: Backoff::new(first, last) };
        let item = self.items.entry(name.to_owned()).or_insert_with(new);
        item.due = clock::now();
        item.backoff.reset();
    }

    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.items.retain(|name, _| keep(name));
    }

    /// Syncs due items until dropped. Running syncs continue in the next call.
    pub async fn work(&mut self, sync: impl Fn(String) -> BoxFuture<'a, bool>) {
        loop {
            let now = clock::now();
            for (name, item) in self.items.iter_mut().filter(|(_, item)| !item.is_syncing && item.due <= now) {
                item.is_syncing = true;
                item.due = now + self.period;
                let (sync, name) = (sync(name.clone()), name.clone());
                self.syncs.push(async move { (name, sync.await) }.boxed());
            }
            let next = self.items.values().filter(|item| !item.is_syncing).map(|item| item.due).min();
            tokio::select! {
                Some((name, is_ok)) = self.syncs.next() => self.finished(&name, is_ok),
                () = until(next) => (),
            }
        }
    }

    fn finished(&mut self, name: &str, is_ok: bool) {
        let Some(item) = self.items.get_mut(name) else { return };
        item.is_syncing = false;
        match is_ok {
            true => item.backoff.reset(),
            false => item.due = item.due.min(clock::now() + item.backoff.next_delay()),
        }
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => clock::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hanging_item_blocks_no_other_and_failed_item_is_retried_soon() {
        let seen: Arc<Mutex<Vec<String>>> = Arc::default();
        let sync = |name: String| {
            let seen = Arc::clone(&seen);
            let work = async move {
                seen.lock().push(name.clone());
                match name.as_str() {
                    "hangs" => std::future::pending().await,
                    name => name == "well",
                }
            };
            work.boxed()
        };
        let mut queue = SyncQueue::new(Duration::from_secs(60));
        ["fails", "hangs", "well"].iter().for_each(|name| queue.touch(name));
        let worked = clock::timeout(Duration::from_secs(59), queue.work(sync)).await;
        assert!(worked.is_err(), "it works until dropped");
        let count = |name: &str| seen.lock().iter().filter(|one| *one == name).count();
        assert_eq!((count("hangs"), count("well")), (1, 1));
        assert!((5..12).contains(&count("fails")), "{}", count("fails"));
    }
}
