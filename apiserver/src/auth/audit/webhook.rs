//! The audit webhook backend: posts events in batches, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock::{self, Instant};
use pintle_base::rng;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::backend::{Entry, next, notify};
use super::event;
use super::options::BatchOptions;
use crate::webhook::{Client, Target};

/// Time for one call. Upstream's.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts per batch, and the backoff factor and jitter. Upstream's values.
const TRIES: u32 = 5;
const GROWTH: f64 = 1.5;
const JITTER: f64 = 0.2;
/// Batches in flight. Further events wait in the bounded queue.
const IN_FLIGHT: usize = 16;
/// Time to flush the last batches at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Webhook {
    pub client: Client,
    pub target: Target,
    pub sending: BatchOptions,
}

/// Sends events until the server stops.
pub(super) async fn run(webhook: Webhook, mut entries: mpsc::Receiver<Entry>, stop: CancellationToken) {
    let webhook = Arc::new(webhook);
    let (mut running, mut throttle) = (JoinSet::new(), Throttle::new(webhook.sending.throttle));
    while let Some(first) = next(&mut entries, &stop).await {
        let batch = webhook.batch(first, &mut entries, &stop).await;
        throttle.turn().await;
        while running.len() >= IN_FLIGHT {
            running.join_next().await;
        }
        let (webhook, stop) = (Arc::clone(&webhook), stop.clone());
        running.spawn(async move { webhook.send(batch, &stop).await });
    }
    let _ = clock::timeout(SHUTDOWN_TIMEOUT, async { while running.join_next().await.is_some() {} }).await;
}

impl Webhook {
    /// Collects a batch that starts with `first`. An event that a request waits for is sent alone.
    async fn batch(&self, first: Entry, entries: &mut mpsc::Receiver<Entry>, stop: &CancellationToken) -> Vec<Entry> {
        let (ends, mut bytes) = (clock::now() + self.sending.wait, first.text.len());
        let alone = first.done.is_some();
        let mut batch = vec![first];
        while !alone && batch.len() < self.sending.events && bytes < self.sending.most {
            let Ok(Some(entry)) = clock::timeout_at(ends, next(entries, stop)).await else { break };
            bytes += entry.text.len();
            batch.push(entry);
        }
        batch
    }

    async fn send(&self, batch: Vec<Entry>, stop: &CancellationToken) {
        let texts: Vec<Bytes> = batch.iter().map(|entry| entry.text.clone()).collect();
        let document = Bytes::from(event::list(&texts));
        let (mut pause, mut is_sent) = (self.sending.backoff, false);
        for attempt in 1..=TRIES {
            match self.client.post(&self.target, document.clone(), TIMEOUT).await {
                Ok(_) => {
                    is_sent = true;
                    break;
                }
                Err(error) => {
                    tracing::warn!(%error, attempt, events = batch.len(), "sending events to the audit webhook failed");
                }
            }
            if attempt == TRIES || stop.is_cancelled() {
                break;
            }
            tokio::select! {
                () = stop.cancelled() => (),
                () = clock::sleep(rng::jitter(pause, JITTER)) => (),
            }
            pause = pause.mul_f64(GROWTH);
        }
        if !is_sent {
            tracing::error!(events = batch.len(), "audit events are lost: the webhook did not accept them");
        }
        notify(batch, is_sent);
    }
}

/// A rate limiter with a burst allowance.
struct Throttle {
    pace: Option<(Duration, Duration)>,
    next: Instant,
}

impl Throttle {
    fn new(throttle: Option<(f64, usize)>) -> Self {
        let pace = throttle.map(|(a_second, burst)| {
            let each = Duration::from_secs_f64((1.0 / a_second).min(3600.0));
            (each, each.saturating_mul(u32::try_from(burst.saturating_sub(1)).unwrap_or(u32::MAX)))
        });
        Self { pace, next: clock::now() }
    }

    async fn turn(&mut self) {
        let Some((each, saved)) = self.pace else { return };
        let now = clock::now();
        clock::sleep_until(self.next).await;
        self.next = self.next.max(now.checked_sub(saved).unwrap_or(now)) + each;
    }
}
