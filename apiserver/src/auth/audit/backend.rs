//! The bounded queue in front of each audit backend, in batch or blocking mode.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::event::Event;
use super::options::{Mode, QueueOptions};

/// Requests still finish after shutdown begins, so backends keep reading until no event arrives for this long.
pub(super) const LINGER: Duration = Duration::from_secs(1);

/// An encoded event.
pub(super) struct Entry {
    pub text: Bytes,
    /// In blocking mode, receives whether the event was stored.
    pub done: Option<oneshot::Sender<bool>>,
}

pub(super) struct Backend {
    name: &'static str,
    queue_options: QueueOptions,
    queue: mpsc::Sender<Entry>,
    lost: AtomicU64,
}

impl Backend {
    pub fn new(name: &'static str, queue_options: QueueOptions) -> (Self, mpsc::Receiver<Entry>) {
        let (queue, entries) = mpsc::channel(queue_options.buffer);
        (Self { name, queue_options, queue, lost: AtomicU64::new(0) }, entries)
    }

    pub fn is_strict(&self) -> bool {
        self.queue_options.mode == Mode::Strict
    }

    /// Queues an event. Returns false if the request must fail.
    pub async fn take(&self, event: &Event) -> bool {
        let text = match (self.queue_options.legacy, self.queue_options.most) {
            (true, _) => Some(event.line().into_bytes()),
            (false, None) => Some(event.json()),
            (false, Some(most)) => event.json_within(most),
        };
        let Some(text) = text.map(Bytes::from) else {
            self.lose("event is too large even after truncating");
            return true;
        };
        if self.queue_options.mode == Mode::Batch {
            self.offer(text);
            return true;
        }
        let (done, written) = oneshot::channel();
        let is_stored =
            self.queue.send(Entry { text, done: Some(done) }).await.is_ok() && written.await.unwrap_or(false);
        if !is_stored {
            self.lose("it could not be written");
        }
        is_stored || self.queue_options.mode == Mode::Blocking
    }

    /// Queues an encoded event, unless the queue is full.
    pub fn offer(&self, text: Bytes) {
        if self.queue.try_send(Entry { text, done: None }).is_err() {
            self.lose("audit buffer queue blocked");
        }
    }

    /// Counts a lost event. Logs only at powers of two, so that a dead backend does not flood the log.
    fn lose(&self, why: &str) {
        let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
        if lost.is_power_of_two() {
            tracing::error!(backend = self.name, lost, why, "audit events are lost");
        }
    }
}

/// The next entry; `None` once there will be no more.
pub(super) async fn next(entries: &mut mpsc::Receiver<Entry>, stop: &CancellationToken) -> Option<Entry> {
    tokio::select! {
        biased;
        entry = entries.recv() => entry,
        () = stop.cancelled() => clock::timeout(LINGER, entries.recv()).await.ok().flatten(),
    }
}

/// Notifies the waiting requests whether their events were stored.
pub(super) fn notify(entries: Vec<Entry>, is_stored: bool) {
    for done in entries.into_iter().filter_map(|entry| entry.done) {
        let _ = done.send(is_stored);
    }
}
