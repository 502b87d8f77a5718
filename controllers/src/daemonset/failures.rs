//! Backoff before a failed daemon pod is replaced.
//!
//! Invariants: a node that rejects every pod gets new ones at growing intervals, and a change of the DaemonSet resets
//! the backoff.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};

use crate::limits;

/// One daemon set, in one generation, on one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Spot {
    pub set: String,
    pub generation: i64,
    pub node: String,
}

#[derive(Default)]
pub(super) struct Failures {
    waits: Mutex<Waits>,
}

#[derive(Default)]
struct Waits {
    spots: HashMap<Spot, Wait>,
    swept: Option<Instant>,
}

struct Wait {
    since: Instant,
    delay: Duration,
}

impl Wait {
    fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.since) > limits::FAILED_DAEMON_MAX * 2
    }
}

impl Failures {
    /// Returns the remaining backoff of the failed pod at `spot`. `None` means that it may be replaced now, and doubles
    /// the next backoff.
    pub fn wait(&self, spot: Spot) -> Option<Duration> {
        let (now, mut waits) = (clock::now(), self.waits.lock());
        if waits.swept.is_none_or(|swept| now.duration_since(swept) > limits::FAILED_DAEMON_SWEEP) {
            waits.spots.retain(|_, wait| !wait.is_over(now));
            waits.swept = Some(now);
        }
        let before = waits.spots.get(&spot).filter(|wait| !wait.is_over(now));
        let delay = match before {
            None => limits::FAILED_DAEMON_FIRST,
            Some(wait) => {
                let left = wait.delay.saturating_sub(now.duration_since(wait.since));
                if !left.is_zero() {
                    return Some(left);
                }
                (wait.delay * 2).min(limits::FAILED_DAEMON_MAX)
            }
        };
        waits.spots.insert(spot, Wait { since: now, delay });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backoff_grows_with_each_failure_on_a_node() {
        let failures = Failures::default();
        let spot = |node: &str| Spot { set: "1".to_owned(), generation: 1, node: node.to_owned() };
        for seconds in [1, 2, 4] {
            assert_eq!(failures.wait(spot("n1")), None);
            let left = failures.wait(spot("n1"));
            assert_eq!(left, Some(Duration::from_secs(seconds)));
            clock::sleep(Duration::from_secs(seconds)).await;
        }
        assert_eq!(failures.wait(spot("n2")), None, "another node");
        clock::sleep(limits::FAILED_DAEMON_MAX * 3).await;
        assert_eq!(failures.wait(spot("n1")), None);
        assert_eq!(failures.wait(spot("n1")), Some(limits::FAILED_DAEMON_FIRST), "long ago is forgotten");
        assert_eq!(failures.waits.lock().spots.len(), 1);
    }
}
