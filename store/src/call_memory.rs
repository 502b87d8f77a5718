//! Memory accounting for the open calls of clients: their state, the requests that they have sent so far, and the
//! responses that they have not read.
//!
//! A connection that holds most of the budget gets no further calls. That alone is no bound, because open calls grow and
//! a refusal takes memory too. So when the budget is exceeded, the connection that holds the most is closed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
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
        let account = Arc::new(Account { memory: Arc::clone(self), peer, close, used: Mutex::new(Some(0)) });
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
            && let Some(largest) = accounts.iter().max_by_key(|account| *account.used.lock())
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
    /// `None` once the connection is being closed. Its bytes then count as free, so that no second one is closed for them.
    used: Mutex<Option<usize>>,
}

impl Account {
    /// Whether the connection may not open further calls.
    pub fn is_full(&self) -> bool {
        let limit = self.memory.limit / 100 * limits::CALL_MEMORY_PERCENT_OF_CONNECTION;
        self.used.lock().is_none_or(|used| used >= limit)
    }

    /// Counts `bytes` until the charge is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let charge = Charge { account: Arc::clone(self), bytes: AtomicUsize::new(0) };
        charge.add(bytes);
        charge
    }

    fn close(&self) {
        let Some(bytes) = self.used.lock().take() else { return };
        self.memory.used.fetch_sub(bytes, Ordering::Relaxed);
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

    pub fn add(&self, bytes: usize) {
        let memory = &self.account.memory;
        if let Some(used) = self.account.used.lock().as_mut() {
            *used += bytes;
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            memory.used.fetch_add(bytes, Ordering::Relaxed);
        }
        if memory.is_exceeded() {
            memory.close_largest();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        if let Some(used) = self.account.used.lock().as_mut() {
            *used -= bytes;
            self.account.memory.used.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(memory: &Arc<CallMemory>, connection: u64) -> Arc<Account> {
        let peer = Peer { connection, address: ([127, 0, 0, 1], 1).into() };
        memory.account(peer, CancellationToken::new())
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
