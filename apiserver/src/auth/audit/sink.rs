//! The audit backend that passes events to the built-in log storage, which is in another crate. No request waits for
//! it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::backend::{Entry, next};
use super::options::{Mode, QueueOptions};

/// Stores events as JSON, each with its time in nanoseconds since 1970. It may block.
pub type Sink = Arc<dyn Fn(&[(i64, Bytes)]) -> io::Result<()> + Send + Sync>;

/// The sizes are upstream's defaults for a backend that batches and truncates.
pub(super) const QUEUE_OPTIONS: QueueOptions =
    QueueOptions { mode: Mode::Batch, buffer: 10_000, most: Some(100 * 1024), legacy: false };
/// Each call syncs a file on the store's disk, so events are batched for this long, or up to this size.
const GATHER: Duration = Duration::from_secs(1);
const GATHER_BYTES: usize = 1 << 20;

pub(super) async fn run(sink: Sink, mut entries: mpsc::Receiver<Entry>, stop: CancellationToken) {
    let mut is_failing = false;
    while let Some(first) = next(&mut entries, &stop).await {
        let (deadline, mut bytes, mut events) = (clock::now() + GATHER, 0, Vec::new());
        let mut entry = Some(first);
        while let Some(Entry { text, .. }) = entry {
            bytes += text.len();
            events.push((super::now().as_nanosecond() as i64, text));
            let left = deadline.saturating_duration_since(clock::now());
            entry = if bytes < GATHER_BYTES { clock::timeout(left, entries.recv()).await.ok().flatten() } else { None };
        }
        let sink = Arc::clone(&sink);
        let stored = tokio::task::spawn_blocking(move || sink(&events)).await.map_err(io::Error::other).flatten();
        if let (Err(error), false) = (&stored, is_failing) {
            tracing::error!(%error, backend = "kept", "audit events are lost");
        }
        is_failing = stored.is_err();
    }
}
