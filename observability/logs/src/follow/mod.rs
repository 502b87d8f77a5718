//! Tails the log files of a node's containers into its spool.
//!
//! Flow:
//! `<logs>/<namespace>_<pod>_<uid>/<container>/<attempt>.log` → `tree` → `container` → `join` → `pass` → [`Spool`].
//! Always holds: lines and the file positions after them are one atomic append, so each line is collected exactly once
//! and in order, even if the agent crashes.

mod container;
mod cri;
mod disk;
mod join;
mod limits;
mod pass;
mod position;
#[cfg(test)]
mod tests;
mod tree;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};

use self::disk::Now;
use self::limits::{CALLERS, CATCH_UP_TIME, PERIOD};
use self::pass::{Collector, Outcome, Purpose};
use crate::batch::Labels;
use crate::spool::Spool;

/// Returns extra labels for a pod's streams, given its namespace, name and uid. Only the first 12 are used, and the
/// follower's own labels take precedence.
pub type Describe = Box<dyn Fn(&str, &str, &str) -> Labels + Send>;

/// Totals that a follower has appended to the spool since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub lines: u64,
    /// Bytes of the lines, including a line feed for each.
    pub bytes: u64,
}

/// Owns the tailing thread. Dropping it blocks for a final flush of about 5 s at most.
#[derive(Debug)]
pub struct Follower {
    /// `None` only while it is dropped.
    running: Option<(SyncSender<Request>, JoinHandle<()>)>,
    counts: Arc<Mutex<Counts>>,
}

struct Request {
    leaving: PathBuf,
    deadline: Instant,
    reply: SyncSender<bool>,
}

impl Follower {
    /// Resumes from the positions in the note of `spool`; nothing else may append to that spool. `logs` need not exist
    /// yet.
    ///
    /// `describe` is called once per pod, on the follower's thread, when its directory is first seen.
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(logs: PathBuf, spool: Arc<Spool>, describe: Describe) -> io::Result<Self> {
        let (counts, (requests, mailbox)) = (Arc::default(), mpsc::sync_channel(CALLERS));
        let collector = Collector::new(&logs, spool, describe, Arc::clone(&counts));
        let thread = thread::Builder::new().name("log-follower".to_owned()).spawn(move || run(collector, &mailbox))?;
        Ok(Self { running: Some((requests, thread)), counts })
    }

    /// Blocks until all logs under `leaving` are in the spool, partial lines included. Returns false if that fails or
    /// takes more than 5 s.
    ///
    /// `leaving` begins with the `logs` given at the start. It is that directory, a pod's, a container's, or an
    /// `<attempt>.log`, which includes its rotated files. Concurrent callers share a pass.
    pub fn catch_up(&self, leaving: &Path) -> bool {
        let (reply, receiver) = mpsc::sync_channel(1);
        let request = Request { leaving: leaving.to_owned(), deadline: clock::now() + CATCH_UP_TIME, reply };
        self.running.as_ref().is_some_and(|(requests, _)| requests.try_send(request).is_ok())
            && receiver.recv_timeout(CATCH_UP_TIME).unwrap_or(false)
    }

    pub fn counts(&self) -> Counts {
        *self.counts.lock()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if let Some((requests, thread)) = self.running.take() {
            drop(requests);
            if thread.join().is_err() {
                tracing::error!("log follower panicked");
            }
        }
    }
}

fn run(mut collector: Collector, mailbox: &Receiver<Request>) {
    let (mut due, mut waiting) = (clock::now(), Vec::new());
    loop {
        if waiting.is_empty() {
            match mailbox.recv_timeout(due.saturating_duration_since(clock::now())) {
                Ok(request) => waiting.push(request),
                Err(RecvTimeoutError::Timeout) => (),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        waiting.extend(mailbox.try_iter().take(CALLERS));
        serve(&mut collector, &mut waiting);
        let now = Now::read();
        if now.instant >= due {
            due = now.instant + PERIOD;
            collector.pass(Purpose::Regular, now);
        }
    }
    let deadline = clock::now() + CATCH_UP_TIME;
    while collector.pass(Purpose::Last, Now::read()) == Outcome::More && clock::now() < deadline {}
}

/// Runs one pass for the waiting callers, and replies to them unless they need another.
fn serve(collector: &mut Collector, waiting: &mut Vec<Request>) {
    let now = Now::read();
    waiting.retain(|request| now.instant < request.deadline);
    if waiting.is_empty() {
        return;
    }
    let leaving: Vec<PathBuf> = waiting.iter().map(|request| request.leaving.clone()).collect();
    let outcome = collector.pass(Purpose::Leaving(&leaving), now);
    if outcome != Outcome::More {
        for request in waiting.drain(..) {
            request.reply.try_send(outcome == Outcome::Done).ok(); // the caller may have given up
        }
    }
}
