//! The client interface to a member: either its etcd API ([`crate::wire`]) or its Kubernetes API ([`crate::objects`]).
//!
//! The workload, the watches and the final check are the same for both, because they use the history's request type.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;

use crate::history::{Change, Event, Outcome, Request};
use crate::mix::Shares;
use crate::recorder::Recorder;
use crate::wire::Client;

/// A client of one member. Clones share the connection.
pub trait Port: Clone + Send + Sync + 'static {
    /// The mix of requests for this interface.
    const SHARES: Shares;

    /// Sends a request and returns its outcome, which is unknown after `limit`.
    fn ask(&self, request: &Request, limit: Duration) -> impl Future<Output = Outcome> + Send;

    /// Watches all keys with `prefix` from the position of `watch`, until the watch breaks.
    fn follow(&self, prefix: &str, watch: &Watch) -> impl Future<Output = Result<()>> + Send;

    /// The member's etcd client, for its status and the hash of its data.
    fn store(&self) -> &Client;
}

/// Records the events of a watch. A resumed watch keeps its number.
pub struct Watch {
    number: u32,
    next: Arc<Mutex<i64>>,
    recorder: Recorder,
}

impl Watch {
    pub fn new(number: u32, from: i64, recorder: Recorder) -> Self {
        Self { number, next: Arc::new(Mutex::new(from)), recorder }
    }

    /// A shared handle to the next revision that the watch must deliver.
    pub fn position(&self) -> Arc<Mutex<i64>> {
        Arc::clone(&self.next)
    }

    pub fn next(&self) -> i64 {
        *self.next.lock()
    }

    /// Records that the watch is about to start.
    pub fn begin(&self, member: usize) {
        self.recorder.record(Event::Watch { watch: self.number, member, from: self.next() });
    }

    /// Records all changes of a revision.
    pub fn show(&self, revision: i64, changes: Vec<Change>) {
        *self.next.lock() = revision + 1;
        self.recorder.record(Event::Shown { watch: self.number, revision, changes });
    }

    /// Records a progress notification: everything up to `revision` was delivered.
    pub fn pass(&self, revision: i64) {
        let mut next = self.next.lock();
        *next = (*next).max(revision + 1);
        drop(next);
        self.recorder.record(Event::Progress { watch: self.number, revision });
    }

    /// Skips ahead, because the revisions before `revision` are compacted.
    pub fn skip_to(&self, revision: i64) {
        *self.next.lock() = revision;
    }
}
