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

pub(super) struct Rota<'a> {
    period: Duration,
    things: BTreeMap<String, Thing>,
    /// The running syncs. Each yields its item's name and whether it succeeded.
    looks: FuturesUnordered<BoxFuture<'a, (String, bool)>>,
}

struct Thing {
    due: Instant,
    is_looked_at: bool,
    backoff: Backoff,
}

impl<'a> Rota<'a> {
    pub fn new(period: Duration) -> Self {
        Self { period, things: BTreeMap::new(), looks: FuturesUnordered::new() }
    }

    /// Makes the item due now. If a sync is running, another one follows.
    pub fn touch(&mut self, name: &str) {
        let [first, last] = limits::RETRY;
        let new = || Thing { due: clock::now(), is_looked_at: false, backoff: Backoff::new(first, last) };
        let thing = self.things.entry(name.to_owned()).or_insert_with(new);
        thing.due = clock::now();
        thing.backoff.reset();
    }

    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.things.retain(|name, _| keep(name));
    }

    /// Syncs due items until dropped. Running syncs continue in the next call.
    pub async fn work(&mut self, look: impl Fn(String) -> BoxFuture<'a, bool>) {
        loop {
            let now = clock::now();
            for (name, thing) in self.things.iter_mut().filter(|(_, thing)| !thing.is_looked_at && thing.due <= now) {
                thing.is_looked_at = true;
                thing.due = now + self.period;
                let (look, name) = (look(name.clone()), name.clone());
                self.looks.push(async move { (name, look.await) }.boxed());
            }
            let next = self.things.values().filter(|thing| !thing.is_looked_at).map(|thing| thing.due).min();
            tokio::select! {
                Some((name, is_well)) = self.looks.next() => self.looked(&name, is_well),
                () = until(next) => (),
            }
        }
    }

    fn looked(&mut self, name: &str, is_well: bool) {
        let Some(thing) = self.things.get_mut(name) else { return };
        thing.is_looked_at = false;
        match is_well {
            true => thing.backoff.reset(),
            false => thing.due = thing.due.min(clock::now() + thing.backoff.next_delay()),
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
    async fn what_hangs_delays_no_other_and_what_fails_is_looked_at_soon() {
        let seen: Arc<Mutex<Vec<String>>> = Arc::default();
        let look = |name: String| {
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
        let mut rota = Rota::new(Duration::from_secs(60));
        ["fails", "hangs", "well"].iter().for_each(|name| rota.touch(name));
        let worked = clock::timeout(Duration::from_secs(59), rota.work(look)).await;
        assert!(worked.is_err(), "it works until dropped");
        let count = |name: &str| seen.lock().iter().filter(|one| *one == name).count();
        assert_eq!((count("hangs"), count("well")), (1, 1));
        assert!((5..12).contains(&count("fails")), "{}", count("fails"));
    }
}
