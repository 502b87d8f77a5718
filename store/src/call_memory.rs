//! Memory accounting for the open calls of clients: their state, the requests that they have sent so far, and the
//! responses that they have not read.
//!
//! - Watches wait while their connection has many unsent responses ([`Account::paced`]).
//! - A connection that holds most of the budget gets no further calls.
//! - Neither is a bound, because open calls grow and a refusal takes memory too. So when the budget is exceeded, the
//!   connection that holds the most is closed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::auth::Peer;
use crate::limits;

/// The budget that all connections share.
pub(crate) struct CallMemory {
    limit: usize,
    used: AtomicUsize,
    accounts: Mutex<BTreeMap<u64, Weak<Account>>>,
}

impl CallMemory {
    /// Returns the budget of a process that may use `memory` bytes.
    pub fn new(memory: usize) -> Arc<Self> {
        let limit = limits::CALL_MEMORY_BYTES.max(memory / limits::CALL_MEMORY_SHARE);
        Arc::new(Self { limit, used: AtomicUsize::new(0), accounts: Mutex::default() })
    }

    /// Returns the account of a new connection. The connection must end when `close` is cancelled.
    pub fn account(self: &Arc<Self>, peer: Peer, close: CancellationToken) -> Arc<Account> {
        let account = Arc::new(Account {
            memory: Arc::clone(self),
            peer,
            close,
            usage: Mutex::new(Usage { unsent_limit: limits::UNSENT_BYTES, ..Usage::default() }),
            drained: Notify::new(),
            history_reads: Arc::new(Semaphore::new(limits::HISTORY_READS_OF_CONNECTION)),
        });
        self.accounts.lock().insert(peer.connection, Arc::downgrade(&account));
        account
    }

    fn is_exceeded(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.limit
    }

    fn close_largest(&self) {
        // Dropping an account takes the lock, so they are dropped after it is released.
        let registered = self.accounts.lock();
        let accounts: Vec<Arc<Account>> = registered.values().filter_map(Weak::upgrade).collect();

        // Another thread may have closed one while this one waited for the lock.
        if self.is_exceeded()
            && let Some(largest) = accounts.iter().max_by_key(|account| account.usage.lock().counted())
        {
            largest.close();
        }
        drop(registered);
    }
}

/// What one connection holds.
pub(crate) struct Account {
    memory: Arc<CallMemory>,
    peer: Peer,
    close: CancellationToken,
    usage: Mutex<Usage>,
    /// Wakes the watches that wait.
    drained: Notify,
    history_reads: Arc<Semaphore>,
}

#[derive(Default)]
struct Usage {
    /// Bytes of all [`Charge`]s.
    charged: usize,
    /// Bytes of all [`Unsent`]s.
    unsent: usize,
    /// Bytes of requests that HTTP/2 has buffered. They stay there only behind an unsent response.
    unread: usize,
    /// Watches wait from this many unsent bytes on.
    unsent_limit: usize,
    waiting_since: Option<Instant>,
    is_closed: bool,
}

impl Usage {
    /// The bytes of a connection that is being closed count as free, so that no second one is closed for them.
    fn counted(&self) -> usize {
        if self.is_closed { 0 } else { self.charged + self.unsent + self.unread }
    }
}

impl Account {
    /// Whether the connection may not open further calls.
    pub fn is_full(&self) -> bool {
        let limit = self.memory.limit / 100 * limits::CALL_MEMORY_PERCENT_OF_CONNECTION;
        let usage = self.usage.lock();
        usage.is_closed || usage.counted() >= limit
    }

    /// Counts `bytes` until the charge is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let charge = Charge { account: Arc::clone(self), bytes: AtomicUsize::new(0) };
        charge.add(bytes);
        charge
    }

    /// Counts `bytes` of a response until the result is dropped.
    pub fn unsent(self: &Arc<Self>, bytes: usize) -> Unsent {
        self.grow(|usage| usage.unsent += bytes);
        Unsent { account: Arc::clone(self), bytes }
    }

    /// Records that `bytes` of request bodies have arrived.
    pub fn received(&self, bytes: usize) {
        self.grow(|usage| {
            if usage.unsent > 0 {
                usage.unread = (usage.unread + bytes).min(limits::CONNECTION_WINDOW as usize);
            }
        });
    }

    /// Records that a call has read `bytes` of its request.
    pub fn consumed(&self, bytes: usize) {
        self.update(|usage| usage.unread = usage.unread.saturating_sub(bytes));
    }

    /// Runs `work`, which makes a response, but polls it only while the connection has few unsent ones. Thousands of
    /// streams would otherwise each make a copy of a large event at once.
    pub async fn paced<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let output =
                poll_fn(|cx| if self.has_room() { work.as_mut().poll(cx).map(Some) } else { Poll::Ready(None) });
            if let Some(output) = output.await {
                return output;
            }
            // Boxed, because most watches never wait.
            Box::pin(self.wait_until_drained()).await;
        }
    }

    /// Waits until one more of the connection's watches may hold a batch from the history.
    pub async fn history_read(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.history_reads).acquire_owned().await.ok()
    }

    fn has_room(&self) -> bool {
        let usage = self.usage.lock();
        usage.unsent < usage.unsent_limit
    }

    async fn wait_until_drained(&self) {
        // Created first, so that it misses no notification.
        let drained = self.drained.notified();
        let since = {
            let mut usage = self.usage.lock();
            if usage.unsent < usage.unsent_limit {
                return;
            }
            *usage.waiting_since.get_or_insert_with(clock::now)
        };
        if clock::timeout_at(since + limits::UNSENT_WAIT, drained).await.is_ok() {
            return;
        }

        // The client may never read some of its streams, which must not stop the others.
        let mut usage = self.usage.lock();
        if usage.waiting_since == Some(since) {
            usage.waiting_since = None;
            usage.unsent_limit = usage.unsent + limits::UNSENT_BYTES;
        }
    }

    fn sent(&self, bytes: usize) {
        let has_drained = self.update(|usage| {
            usage.unsent -= bytes;
            usage.unsent_limit = usage.unsent_limit.min(usage.unsent + limits::UNSENT_BYTES);
            if usage.unsent == 0 {
                usage.unread = 0;
            }

            // Waking thousands of watches is only worth it for much room.
            let has_much_room = usage.unsent + limits::UNSENT_BYTES / 2 <= usage.unsent_limit;
            has_much_room && usage.waiting_since.take().is_some()
        });
        if has_drained {
            self.drained.notify_waiters();
        }
    }

    fn grow(&self, change: impl FnOnce(&mut Usage)) {
        self.update(change);
        if self.memory.is_exceeded() {
            self.memory.close_largest();
        }
    }

    /// Changes the usage, and with it that of all connections.
    fn update<T>(&self, change: impl FnOnce(&mut Usage) -> T) -> T {
        let mut usage = self.usage.lock();
        let before = usage.counted();
        let result = change(&mut usage);
        let after = usage.counted();

        if after > before {
            self.memory.used.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            self.memory.used.fetch_sub(before - after, Ordering::Relaxed);
        }
        result
    }

    fn close(&self) {
        let bytes = self.update(|usage| {
            let bytes = usage.counted();
            usage.is_closed = true;
            bytes
        });
        self.close.cancel();
        tracing::warn!(
            from = %self.peer.address,
            bytes,
            limit = self.memory.limit,
            "open calls exceed their memory limit, closed the client connection that held the most"
        );
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.memory.accounts.lock().remove(&self.peer.connection);
    }
}

/// Bytes of an [`Account`], which are free again when this is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: AtomicUsize,
}

impl Charge {
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.account.grow(|usage| usage.charged += bytes);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.update(|usage| usage.charged -= self.bytes());
    }
}

/// Bytes of a response, which count as sent when this is dropped.
pub(crate) struct Unsent {
    account: Arc<Account>,
    bytes: usize,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.account.sent(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(memory: &Arc<CallMemory>, connection: u64) -> Arc<Account> {
        let peer = Peer { connection, address: ([127, 0, 0, 1], 1).into() };
        memory.account(peer, CancellationToken::new())
    }

    #[tokio::test(start_paused = true)]
    async fn watches_wait_exactly_from_the_limit_of_unsent_bytes_but_not_for_stalled_streams() {
        let limit = limits::UNSENT_BYTES;
        for unsent in [limit - 1, limit, limit + 1] {
            let account = connect(&CallMemory::new(0), 1);
            let wait = async || {
                let began = clock::now();
                account.paced(async {}).await;
                began.elapsed()
            };

            let stalled = account.unsent(unsent);
            assert_eq!(wait().await >= limits::UNSENT_WAIT, unsent >= limit, "{unsent}");
            assert!(wait().await.is_zero());

            // Further responses are paced again, until the client reads them.
            let further = account.unsent(limit);
            let read = async {
                clock::sleep(limits::UNSENT_WAIT / 5).await;
                drop((further, stalled));
            };
            assert_eq!(tokio::join!(wait(), read).0, limits::UNSENT_WAIT / 5);
            assert_eq!(account.usage.lock().unsent_limit, limit);
        }
    }

    #[test]
    fn requests_count_only_while_they_wait_behind_a_response() {
        let memory = CallMemory::new(0);
        let account = connect(&memory, 1);
        let used = || memory.used.load(Ordering::Relaxed);

        account.received(500);
        assert_eq!(used(), 0);

        let response = account.unsent(1);
        account.received(500);
        account.consumed(200);
        assert_eq!(used(), 301);

        drop(response);
        assert_eq!(used(), 0);
    }

    #[test]
    fn calls_of_a_connection_stop_exactly_at_its_share() {
        let limit = limits::CALL_MEMORY_BYTES / 100 * limits::CALL_MEMORY_PERCENT_OF_CONNECTION;
        for held in [limit - 1, limit, limit + 1] {
            let memory = CallMemory::new(0);
            let greedy = connect(&memory, 1);
            let other = connect(&memory, 2);

            let charge = greedy.charge(held);
            assert_eq!(greedy.is_full(), held >= limit, "{held}");
            assert!(!other.is_full());

            drop(charge);
            assert!(!greedy.is_full());
        }
    }

    #[test]
    fn only_the_largest_connection_is_closed_exactly_above_the_limit() {
        let large_machine = 3 * limits::CALL_MEMORY_BYTES * limits::CALL_MEMORY_SHARE;
        for (machine, limit) in [(0, limits::CALL_MEMORY_BYTES), (large_machine, 3 * limits::CALL_MEMORY_BYTES)] {
            for held in [limit - 1, limit, limit + 1] {
                let memory = CallMemory::new(machine);
                let largest = connect(&memory, 1);
                let second = connect(&memory, 2);
                let small = connect(&memory, 3);

                let mut charges =
                    vec![largest.charge(held - limit / 3 - 10), second.charge(limit / 3), small.charge(10)];
                assert_eq!(largest.close.is_cancelled(), held > limit, "{held}");

                if held > limit {
                    // The closed connection has not ended yet, and still receives data.
                    charges.push(largest.charge(limit));
                    charges.push(small.charge(1000));
                    assert!(largest.is_full());
                }
                assert!(!second.close.is_cancelled());
                assert!(!small.close.is_cancelled());

                drop((charges, largest, second, small));
                assert_eq!(memory.used.load(Ordering::Relaxed), 0);
                assert!(memory.accounts.lock().is_empty());
            }
        }
    }
}
