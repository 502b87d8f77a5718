//! Channels to the two leader-only tasks: one builds log entries ([`crate::entries`]), the other confirms reads
//! ([`crate::read`]).

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::limits;
use crate::refusal::Refused;

/// One reply for each command of a batch, in order.
pub(crate) type BatchResult = Result<Vec<Bytes>, Refused>;

/// Destination of a batch's result.
pub(crate) enum ReplyTo {
    Task(oneshot::Sender<BatchResult>),
    /// Called on the thread that produces the result. It must not block.
    Callback(Box<dyn FnOnce(BatchResult) + Send>),
}

impl ReplyTo {
    /// Whether the receiver of the result has gone.
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Task(sender) if sender.is_closed())
    }

    pub fn send(self, outcome: BatchResult) {
        match self {
            // A closed channel means that the caller gave up. Its commands still take effect.
            Self::Task(sender) => drop(sender.send(outcome)),
            Self::Callback(call) => call(outcome),
        }
    }
}

/// Commands that keep their order and share one entry and one result.
pub(crate) struct Batch {
    pub commands: Vec<Bytes>,
    pub bytes: usize,
    pub reply_to: ReplyTo,
}

impl Batch {
    pub fn new(commands: Vec<Bytes>, reply_to: ReplyTo) -> Self {
        Self { bytes: commands.iter().map(Bytes::len).sum(), commands, reply_to }
    }

    /// Reports that the batch was not proposed and can be retried.
    pub fn give_back(self) {
        self.reply_to.send(Err(Refused::NotLeader(None)));
    }
}

/// Takes one batch into the entry that is being made.
pub(crate) type Slot = oneshot::Sender<Batch>;

/// A part of the next entry.
pub(crate) enum Part {
    Batch(Batch),
    /// Gets a slot once the entry is made, and fills it with all commands that have arrived by then. Closed if given
    /// up.
    Reservation(oneshot::Sender<Slot>),
}

/// A request for a read index.
pub(crate) type ReadIndexRequest = oneshot::Sender<Result<u64, Refused>>;

/// The sending ends.
pub(crate) struct Leading {
    pub entries: mpsc::Sender<Part>,
    pub reads: mpsc::Sender<ReadIndexRequest>,
}

/// The sending ends, and the receiving ones: for [`crate::entries::run`] and [`crate::read::confirm`].
pub(crate) fn channels() -> (Leading, mpsc::Receiver<Part>, mpsc::Receiver<ReadIndexRequest>) {
    let (entries, parts) = mpsc::channel(limits::BATCHES_WAITING);
    let (reads, read_requests) = mpsc::channel(limits::READS_WAITING);
    (Leading { entries, reads }, parts, read_requests)
}

impl Leading {
    /// Reserves a slot in the next entry; `None` once no more entries are made.
    pub async fn reserve(&self) -> Option<oneshot::Receiver<Slot>> {
        let (reservation, slot) = oneshot::channel();
        self.entries.send(Part::Reservation(reservation)).await.ok()?;
        Some(slot)
    }
}
