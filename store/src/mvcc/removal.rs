//! Deletes the rows that the scrub found, in small writes on a thread of its own.
//!
//! RocksDB groups concurrent writes, and one thread performs them for all. The scrub thread has a low priority: if it
//! wrote itself, applying would wait for it on a busy machine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

use pintle_base::priority::set_niceness;
use rocksdb::WriteBatch;

use super::key;
use crate::engine::{Generation, KV, META, REV, SCRUBBED_KEY};
use crate::limits;

/// The writing thread. Dropping this ends it.
pub(super) struct Writer {
    orders: Option<SyncSender<Order>>,
    thread: Option<JoinHandle<()>>,
}

struct Order {
    generation: Arc<Generation>,
    batch: WriteBatch,
    written: SyncSender<io::Result<()>>,
}

impl Writer {
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        let (orders, waiting) = sync_channel(1);
        let thread = Builder::new().name("store-remove".to_owned()).spawn(move || run(&waiting))?;
        Ok(Self { orders: Some(orders), thread: Some(thread) })
    }

    /// Writes a batch and waits for it.
    fn write(&self, generation: &Arc<Generation>, batch: WriteBatch) -> io::Result<()> {
        let (written, reply) = sync_channel(1);
        let order = Order { generation: Arc::clone(generation), batch, written };
        let ended = || io::Error::other("the thread that removes history has ended");
        self.orders.as_ref().and_then(|orders| orders.send(order).ok()).ok_or_else(ended)?;
        reply.recv().map_err(|_| ended())?
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.orders.take());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that removes history had panicked");
        }
    }
}

fn run(orders: &Receiver<Order>) {
    set_niceness(pintle_raft::limits::NICENESS); // the priority of the apply thread
    while let Ok(Order { generation, batch, written }) = orders.recv() {
        let result = generation.write(batch);
        drop(generation); // dropped before the reply: the caller may close the state right after it
        let _ = written.send(result);
    }
}

/// The rows to delete next.
pub(super) struct Removal<'a> {
    pub generation: &'a Arc<Generation>,
    writer: &'a Writer,
    batch: WriteBatch,
    /// Counts removed versions.
    removed: &'a AtomicU64,
}

impl<'a> Removal<'a> {
    pub fn new(generation: &'a Arc<Generation>, writer: &'a Writer, removed: &'a AtomicU64) -> Self {
        Self { generation, writer, batch: WriteBatch::default(), removed }
    }

    /// Number of versions removed so far.
    pub fn count(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// Removes one version, by its row in `kv`, its revision and its sub-revision.
    pub fn remove(&mut self, raw: &[u8], modified: i64, sub: i64) -> io::Result<()> {
        self.removed.fetch_add(1, Ordering::Relaxed);
        self.batch.delete_cf(self.generation.family(KV)?, raw);
        self.batch.delete_cf(self.generation.family(REV)?, key::revision(modified, sub));
        if self.batch.len() >= limits::SCRUB_DELETES { self.write() } else { Ok(()) }
    }

    pub fn write(&mut self) -> io::Result<()> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() { Ok(()) } else { self.writer.write(self.generation, batch) }
    }

    /// Writes the rest, and records that history is removed up to `target`.
    pub fn end(mut self, target: i64) -> io::Result<()> {
        self.batch.put_cf(self.generation.family(META)?, SCRUBBED_KEY, target.to_be_bytes());
        self.write()
    }
}
