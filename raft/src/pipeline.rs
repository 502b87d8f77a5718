//! Bounds the requests in flight at one stage: forwarded batches, log entries, or ReadIndex rounds.
//!
//! On a fast network, few requests in flight make large batches, and that saves CPU time and syncs. On a slow one, each
//! stage would add a round trip of waiting. There, further requests go out at even intervals.

use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

pub(crate) struct Pipeline {
    regular: Arc<Semaphore>,
    regular_count: usize,
    extra: Arc<Semaphore>,
    /// When the last request was sent. `None` after a large one, which may fill a narrow link by itself.
    last_sent: Option<Instant>,
}

impl Pipeline {
    /// `in_flight` requests never wait for each other.
    pub fn new(in_flight: usize) -> Self {
        Self {
            regular: Arc::new(Semaphore::new(in_flight)),
            regular_count: in_flight,
            extra: Arc::new(Semaphore::new(limits::PIPELINE_DEPTH)),
            last_sent: None,
        }
    }

    /// Waits until the next request may be sent. It counts as in flight until the permit is dropped. `network_time` is
    /// the time that a request spends in transit.
    pub async fn acquire(&self, network_time: Duration) -> OwnedSemaphorePermit {
        let extra = async {
            let Some(last_sent) = self.last_sent.filter(|_| network_time >= limits::PIPELINE_NETWORK_TIME) else {
                return std::future::pending().await;
            };
            clock::sleep_until(last_sent + network_time / limits::PIPELINE_DEPTH as u32).await;
            Arc::clone(&self.extra).acquire_owned().await
        };

        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.regular).acquire_owned() => permit,
            permit = extra => permit,
        };
        permit.expect("the semaphores are never closed")
    }

    pub fn record_sent(&mut self, bytes: usize) {
        let is_small = bytes <= limits::BATCH_BYTES / limits::PIPELINE_DEPTH;
        self.last_sent = is_small.then(clock::now);
    }

    pub fn in_flight(&self) -> usize {
        let free = self.regular.available_permits() + self.extra.available_permits();
        self.regular_count + limits::PIPELINE_DEPTH - free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds at which requests of `bytes` are sent, if none of them completes.
    async fn send_times(network_millis: u64, bytes: usize) -> Vec<u128> {
        let network_time = Duration::from_millis(network_millis);
        let began = clock::now();
        let mut pipeline = Pipeline::new(1);
        let mut sent = Vec::new();
        while let Ok(permit) = clock::timeout(Duration::from_secs(9), pipeline.acquire(network_time)).await {
            pipeline.record_sent(bytes);
            sent.push((began.elapsed().as_millis(), permit));
        }

        assert_eq!(pipeline.in_flight(), sent.len());
        sent.into_iter().map(|(millis, _)| millis).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_small_requests_on_a_slow_network_are_pipelined() {
        assert_eq!(send_times(80, 100).await, [0, 10, 20, 30, 40, 50, 60, 70, 80]);
        assert_eq!(send_times(1, 100).await, [0]);
        assert_eq!(send_times(80, limits::BATCH_BYTES).await, [0]);
    }
}
