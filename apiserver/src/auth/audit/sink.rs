//! The audit backend that passes events to the built-in log storage, which is in another crate. No request waits for
//! it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::backend::{Backend, Entry, next};
use super::budget::{Budgets, Charge};
use super::event::Event;
use super::options::{Mode, QueueOptions};
use crate::fair_queue::tenant_of;
use crate::types::{ANONYMOUS, MASTERS};

/// Stores events as JSON, each with its time in nanoseconds since 1970. It may block.
pub type Sink = Arc<dyn Fn(&[(i64, Bytes)]) -> io::Result<()> + Send + Sync>;

/// The sizes are upstream's defaults for a backend that batches and truncates.
const QUEUE_OPTIONS: QueueOptions = QueueOptions { mode: Mode::Batch, buffer: 10_000, most: None, legacy: false };
const EVENT_BYTES: usize = 100 * 1024;
/// The size beyond which an event of the built-in policy is clipped. Ordinary ones have about 1 KiB.
const METADATA_EVENT_BYTES: usize = 8 * 1024;
/// Each call syncs a file on the store's disk, so events are batched for this long, or up to this size.
const GATHER: Duration = Duration::from_secs(1);
const GATHER_BYTES: usize = 1 << 20;
/// The queue is polled while a batch is open, because a wakeup for each event costs more than its encoding.
const POLL: Duration = Duration::from_millis(100);

/// The start of an event that the collector stores in its overflow archive.
const OVERFLOW_PREFIX: &[u8] = br#"{"overflow":true,"#;
/// The annotation of the event that reports a flood in the main archive.
const BUDGET_EXCEEDED: &str = "audit.pintle.io/budget-exceeded";

pub(super) struct Retained {
    main: Backend,
    overflow: Option<Overflow>,
}

/// It has a queue of its own, so that a flood does not fill the main one while the disk is slow.
struct Overflow {
    backend: Backend,
    budgets: Mutex<Budgets>,
}

impl Retained {
    pub fn start(sink: &Sink, has_budgets: bool, group: &Group, stop: &CancellationToken) -> Self {
        let start = |name| {
            let (backend, entries) = Backend::new(name, QUEUE_OPTIONS);
            group.spawn("audit-kept", run(Arc::clone(sink), entries, stop.clone()));
            backend
        };
        let overflow = has_budgets.then(|| Overflow { backend: start("overflow"), budgets: Mutex::default() });
        Self { main: start("kept"), overflow }
    }

    pub fn take(&self, event: &Event) {
        // A client chooses the size of its event, and must not escape the record by it.
        let most = if self.overflow.is_some() { METADATA_EVENT_BYTES } else { EVENT_BYTES };
        let text = event.json_within(most).unwrap_or_else(|| event.clipped().json());

        let Some(overflow) = &self.overflow else { return self.main.offer(text.into()) };
        // What administrators do is never left to an archive that anybody can fill.
        if event.user.in_group(MASTERS) {
            return self.main.offer(text.into());
        }

        let tenant = || if event.user.name.is_empty() { ANONYMOUS.to_owned() } else { tenant_of(&event.user) };
        let charge = overflow.budgets.lock().charge(tenant(), text.len() as u64, clock::now());
        match charge {
            Charge::Within => self.main.offer(text.into()),
            Charge::Exceeded => overflow.backend.offer([OVERFLOW_PREFIX, &text[1..]].concat().into()),
            Charge::NewlyExceeded => {
                tracing::warn!(user = tenant(), "audit events exceed their user's budget, and may expire early");
                let mut notice = event.clipped();
                notice.annotations.insert(BUDGET_EXCEEDED.into(), tenant());
                self.main.offer(notice.json().into());
            }
        }
    }
}

async fn run(sink: Sink, mut entries: mpsc::Receiver<Entry>, stop: CancellationToken) {
    let mut is_failing = false;
    while let Some(first) = next(&mut entries, &stop).await {
        let events = gather(first, &mut entries, &stop).await;
        let sink = Arc::clone(&sink);
        let stored = tokio::task::spawn_blocking(move || sink(&events)).await.map_err(io::Error::other).flatten();
        if let (Err(error), false) = (&stored, is_failing) {
            tracing::error!(%error, backend = "kept", "audit events are lost");
        }
        is_failing = stored.is_err();
    }
}

async fn gather(first: Entry, entries: &mut mpsc::Receiver<Entry>, stop: &CancellationToken) -> Vec<(i64, Bytes)> {
    let stamped = |entry: Entry| (super::now().as_nanosecond() as i64, entry.text);
    let deadline = clock::now() + GATHER;
    let mut bytes = first.text.len();
    let mut events = vec![stamped(first)];

    while bytes < GATHER_BYTES {
        match entries.try_recv() {
            Ok(entry) => {
                bytes += entry.text.len();
                events.push(stamped(entry));
            }
            Err(_) if clock::now() >= deadline || stop.is_cancelled() => break,
            Err(_) => clock::sleep(POLL).await,
        }
    }
    events
}
