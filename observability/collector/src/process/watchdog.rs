//! Enforces the child's memory limit: it cancels queries near the limit, and exits the process above it.
//!
//! A cgroup would need privileges that a server may lack, and `RLIMIT_DATA` counts address space that the allocator has
//! long returned. So a thread reads the resident size, but only during calls, because nothing else allocates.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::{fs, io};

use crate::databases::Databases;
use crate::limits;

pub(super) struct Watchdog {
    calls: Arc<AtomicUsize>,
    thread: Thread,
}

/// Keeps the watchdog awake until it is dropped.
pub(super) struct RunningCall(Arc<AtomicUsize>);

impl Watchdog {
    pub fn start(databases: Arc<Databases>, limit: u64) -> io::Result<Self> {
        // Fail now if the limit cannot be enforced.
        anonymous_bytes()?;
        let calls = Arc::new(AtomicUsize::new(0));
        let running = Arc::clone(&calls);
        let watch = move || {
            loop {
                match anonymous_bytes() {
                    Ok(bytes) => enforce(&databases, bytes, limit),
                    Err(error) => tracing::debug!(%error, "cannot read the memory use"),
                }
                match running.load(Ordering::Acquire) > 0 || databases.is_short_of_memory.load(Ordering::Relaxed) {
                    true => thread::sleep(limits::MEMORY_POLL),
                    false => thread::park(),
                }
            }
        };
        Ok(Self { calls, thread: thread::Builder::new().name("watchdog".to_owned()).spawn(watch)?.thread().clone() })
    }

    pub fn call(&self) -> RunningCall {
        self.calls.fetch_add(1, Ordering::Release);
        self.thread.unpark();
        RunningCall(Arc::clone(&self.calls))
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

fn enforce(databases: &Databases, bytes: u64, limit: u64) {
    if bytes > limit {
        tracing::error!(bytes, limit, "metrics and logs exceed their memory limit; raise `records: memory-limit`");
        pintle_base::process::exit(1);
    }
    databases.is_short_of_memory.store(bytes > limit / 100 * limits::CANCEL_AT_PERCENT, Ordering::Relaxed);
}

/// Returns the resident memory without mapped files. The executable's pages are shared with the server.
fn anonymous_bytes() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
    kib.map(|kib: u64| kib * 1024).ok_or_else(|| io::Error::other("/proc/self/status has no RssAnon"))
}
