//! When targets are scraped. They are spread over the interval by name, so all servers agree on the moment.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use pintle_base::clock;
use pintle_metrics::series::Millis;

use crate::limits;
use crate::storage::now_millis;

/// One of the [`limits::SCRAPE_SLOTS`] moments of an interval at which nodes are scraped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Slot(u32);

impl Slot {
    pub fn of(node: &str) -> Self {
        Self((hash(node) % u64::from(limits::SCRAPE_SLOTS)) as u32)
    }

    /// Waits for the slot's next scrape time, and returns it.
    pub async fn next(self, interval: Duration) -> Millis {
        let offset = interval * self.0 / limits::SCRAPE_SLOTS;
        next_after(last_at(offset.as_millis() as Millis, interval), interval).await
    }
}

/// The same on all servers.
pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Waits for the next scrape time of `name`, and returns it.
pub(crate) async fn next_scrape(name: &str, interval: Duration) -> Millis {
    next_after(last_scrape(name, interval), interval).await
}

pub(crate) fn last_scrape(name: &str, interval: Duration) -> Millis {
    last_at((hash(name) % interval.as_millis() as u64) as Millis, interval)
}

fn last_at(offset: Millis, interval: Duration) -> Millis {
    // A timer may fire slightly before the wall clock reaches its time.
    let now = now_millis() + 50;
    now - (now - offset).rem_euclid(interval.as_millis() as Millis)
}

async fn next_after(last: Millis, interval: Duration) -> Millis {
    let next = last + interval.as_millis() as Millis;
    clock::sleep(Duration::from_millis((next - now_millis()).max(0) as u64)).await;
    next
}

/// An overloaded node responds late, which is when its metrics matter most.
pub(crate) fn scrape_timeout(interval: Duration) -> Duration {
    (interval * 5 / 6).max(limits::REQUEST_TIMEOUT)
}
