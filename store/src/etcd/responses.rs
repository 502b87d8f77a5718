//! Memory accounting for large responses. A response stays in memory until its client has read it, so a client that
//! requests much and reads nothing could exhaust a member's memory.
//!
//! - Reads: all unsent responses together take at most [`limits::RESPONSES_BYTES`], those of one connection at most
//!   [`limits::RESPONSES_BYTES_PER_CONNECTION`]; a response that was rebuilt after a wait may be slightly larger. A
//!   request that needs more waits, without holding its response, and is rejected if no memory is free in time.
//! - Writes: their responses cannot be built again, so they have budgets of their own, and never wait. One that finds
//!   a budget used up is dropped.
//!
//! A connection that does not read its response in time is closed, much earlier if it reads nothing while others need
//! the memory.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use pintle_base::clock::{self, Instant};
use pintle_base::memory;
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Response};

use crate::auth::Peer;
use crate::budget::{MemoryBudget, SoftBudget};
use crate::call_memory::{Account, CallMemory};
use crate::error::StoreError;
use crate::limits;
use crate::store::{Store, response_dropped};

/// One budget for all ports, since they share the memory of the process.
static CALL_MEMORY: LazyLock<Arc<CallMemory>> = LazyLock::new(|| CallMemory::new(memory::limit().unwrap_or_default()));

/// A client's connection, with its share of the memory.
#[derive(Clone)]
pub(super) struct Client {
    reads: MemoryBudget,
    writes: SoftBudget,
    /// Cancelled to close the connection.
    pub stalled: CancellationToken,
    pub calls: Arc<Account>,
    /// Counts against the limit of connections, also after an upgrade to a websocket.
    _slot: Arc<OwnedSemaphorePermit>,
}

impl Client {
    pub fn new(slot: OwnedSemaphorePermit, peer: Peer) -> Self {
        let reads = MemoryBudget::new(limits::RESPONSES_BYTES_PER_CONNECTION);
        let writes = SoftBudget::new(limits::WRITE_RESPONSES_BYTES_PER_CONNECTION);
        let stalled = CancellationToken::new();
        let calls = CALL_MEMORY.account(peer, stalled.clone());
        Self { reads, writes, stalled, calls, _slot: Arc::new(slot) }
    }
}

/// The memory of one response, free again once all clones are dropped.
#[derive(Clone)]
pub(super) struct Reserved {
    _memory: Arc<dyn Send + Sync>,
    taken: LastTaken,
}

impl Reserved {
    /// Holds `memory` for a response of `bytes`, and closes the connection of a client that does not read it.
    /// `is_needed` tells whether other requests need that memory.
    fn new(
        memory: impl Send + Sync + 'static,
        bytes: usize,
        client: Option<&Client>,
        is_needed: impl Fn() -> bool + Send + 'static,
    ) -> Self {
        let sent = CancellationToken::new();
        let taken = LastTaken::new();
        if let Some(client) = client {
            tokio::spawn(cut_off_if_stalled(is_needed, client.stalled.clone(), bytes, sent.clone(), taken.clone()));
        }
        Self { _memory: Arc::new((memory, sent.drop_guard())), taken }
    }

    /// Records that the client read a part of the response.
    pub fn record_progress(&self) {
        self.taken.now();
    }
}

/// When the client last read a part of a response.
#[derive(Clone)]
struct LastTaken(Arc<(Instant, AtomicU64)>);

impl LastTaken {
    fn new() -> Self {
        Self(Arc::new((clock::now(), AtomicU64::new(0))))
    }

    fn now(&self) {
        let (made, at) = &*self.0;
        at.store(u64::try_from(made.elapsed().as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn ago(&self) -> Duration {
        let (made, at) = &*self.0;
        made.elapsed().saturating_sub(Duration::from_millis(at.load(Ordering::Relaxed)))
    }
}

/// Builds a response and reserves its memory, of `bytes`. The response's extensions hold the reservation. `make_one`
/// only reads.
pub(super) async fn respond<T, F>(
    store: &Store,
    client: Option<Client>,
    bytes: fn(&T) -> usize,
    make_one: impl Fn() -> F,
) -> Result<Response<T>, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let (budget, timeout) = (&store.shared().responses, store.options().request_timeout);
    let (response, extensions) = make(budget, client, timeout, bytes, make_one).await?;
    Ok(Response::from_parts(MetadataMap::new(), response, extensions))
}

/// Builds a response and reserves its memory, of `bytes`. The returned extensions hold the reservation. `make` may be
/// called twice and must not change anything.
async fn make<T, F>(
    all: &MemoryBudget,
    client: Option<Client>,
    timeout: Duration,
    bytes: fn(&T) -> usize,
    make: impl Fn() -> F,
) -> Result<(T, Extensions), StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let response = make().await?;
    let bytes = bytes(&response);
    let mut extensions = Extensions::new();
    if bytes < limits::SMALL_RESPONSE_BYTES {
        return Ok((response, extensions));
    }
    let mut held = Box::pin(hold(all, client, bytes));
    let (held, response) = match futures::poll!(&mut held) {
        Poll::Ready(held) => (held, response),
        Poll::Pending => {
            drop(response); // otherwise waiting requests would hold memory outside the budget
            let held = clock::timeout(timeout, held).await.map_err(|_| StoreError::Overloaded)?;
            (held, make().await?)
        }
    };
    extensions.insert(held.ok_or(StoreError::Stopped)?);
    Ok((response, extensions))
}

async fn hold(all: &MemoryBudget, client: Option<Client>, bytes: usize) -> Option<Reserved> {
    // The connection's own budget comes first, because waiting for it blocks no other connection.
    let own = match &client {
        Some(client) => Some(client.reads.take(bytes, limits::RESPONSES_BYTES_PER_CONNECTION).await?),
        None => None,
    };
    let shared = all.take(bytes, limits::RESPONSES_BYTES).await?;
    let all = all.clone();
    Some(Reserved::new((shared, own), bytes, client.as_ref(), move || all.has_waiters()))
}

/// Runs a write and reserves the memory of its response, whose extensions hold the reservation.
pub(super) async fn respond_to_write<T: Message>(
    all: &SoftBudget,
    client: Option<&Client>,
    write: impl Future<Output = Result<T, StoreError>>,
) -> Result<Response<T>, StoreError> {
    // So far nothing is written, and the client may retry.
    if client.is_some_and(|client| client.writes.is_used_up()) {
        return Err(StoreError::Overloaded);
    }

    let mut response = Response::new(write.await?);
    let bytes = response.get_ref().encoded_len();
    if bytes >= limits::SMALL_RESPONSE_BYTES {
        let Some(reserved) = charge(all, client, bytes) else {
            return Err(response_dropped("clients have not read the responses to earlier writes"));
        };
        response.extensions_mut().insert(reserved);
    }
    Ok(response)
}

fn charge(all: &SoftBudget, client: Option<&Client>, bytes: usize) -> Option<Reserved> {
    let own = match client {
        Some(client) => Some(client.writes.charge(bytes)?),
        None => None,
    };
    let shared = all.charge(bytes)?;
    let all = all.clone();
    Some(Reserved::new((shared, own), bytes, client, move || all.is_used_up()))
}

/// Waits until a response is sent, or cancels `stalled` because its client does not read it.
async fn cut_off_if_stalled(
    is_needed: impl Fn() -> bool,
    stalled: CancellationToken,
    bytes: usize,
    sent: CancellationToken,
    taken: LastTaken,
) {
    let deadline = clock::now() + limits::RESPONSE_TIMEOUT + limits::RESPONSE_TIMEOUT_PER_MIB * mebibytes(bytes);
    while clock::timeout(limits::RESPONSE_CHECK_INTERVAL, sent.cancelled()).await.is_err() {
        let in_the_way = is_needed() && taken.ago() >= limits::RESPONSE_IDLE_TIMEOUT;
        if in_the_way || clock::now() >= deadline {
            tracing::debug!(bytes, "closing the connection of a client that does not read its response");
            return stalled.cancel();
        }
    }
}

fn mebibytes(bytes: usize) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use bytes::Bytes;
    use tokio::sync::Semaphore;
    use tonic::Code;

    use super::*;

    fn client() -> Client {
        let peer = Peer { connection: 0, address: ([127, 0, 0, 1], 1).into() };
        Client::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(), peer)
    }

    const TIMEOUT: Duration = Duration::from_secs(7);

    async fn response(
        all: &MemoryBudget,
        client: &Client,
        bytes: usize,
        made: &AtomicU32,
    ) -> Result<Extensions, StoreError> {
        let made = || {
            made.fetch_add(1, Ordering::Relaxed);
            async move { Ok(bytes) }
        };
        make(all, Some(client.clone()), TIMEOUT, |bytes| *bytes, made).await.map(|(_, extensions)| extensions)
    }

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_memory_budget_without_holding_response_then_times_out() {
        let (all, made) = (MemoryBudget::new(10 << 20), AtomicU32::new(0));
        let (first, second) = (client(), client());
        let held = response(&all, &first, 9 << 20, &made).await.unwrap();
        assert!(
            response(&all, &second, limits::SMALL_RESPONSE_BYTES - 1, &made).await.unwrap().get::<Reserved>().is_none()
        );
        let taking = tokio::spawn(async move {
            // The client takes its response slowly.
            for _ in 0..20 {
                clock::sleep(Duration::from_secs(1)).await;
                held.get::<Reserved>().unwrap().record_progress();
            }
        });
        let began = clock::now();
        let refused = response(&all, &second, 2 << 20, &made).await;
        assert!(matches!(refused, Err(StoreError::Overloaded)), "{:?}", refused.err());
        assert_eq!((began.elapsed(), made.load(Ordering::Relaxed)), (TIMEOUT, 3));
        taking.await.unwrap();
        assert!(!first.stalled.is_cancelled());
        assert!(response(&all, &second, 2 << 20, &made).await.is_ok(), "there is room again");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_disconnected_under_memory_pressure_or_after_timeout() {
        let (all, made) = (MemoryBudget::new(10 << 20), AtomicU32::new(0));
        let (idle, other) = (client(), client());
        let held = response(&all, &idle, 9 << 20, &made).await.unwrap();
        clock::sleep(limits::RESPONSE_TIMEOUT).await;
        assert!(!idle.stalled.is_cancelled(), "it is in nobody's way");
        let cut = {
            let stalled = idle.stalled.clone();
            tokio::spawn(async move {
                stalled.cancelled().await;
                drop(held); // closing the connection drops its responses
            })
        };
        assert!(response(&all, &other, 2 << 20, &made).await.is_ok());
        cut.await.unwrap();
        let late = client();
        let _held = response(&all, &late, 1 << 20, &made).await.unwrap();
        clock::sleep(limits::RESPONSE_TIMEOUT + 2 * limits::RESPONSE_TIMEOUT_PER_MIB).await;
        assert!(late.stalled.is_cancelled());
    }

    /// Returns the result of a write whose response has `bytes`, and whether the write ran.
    async fn write(all: &SoftBudget, client: &Client, bytes: usize) -> (Result<Option<Reserved>, Code>, bool) {
        let mut has_run = false;
        let write = async {
            has_run = true;
            // As a message, bytes have a tag and a length.
            let overhead = 1 + prost::length_delimiter_len(bytes);
            Ok(Bytes::from(vec![0; bytes - overhead]))
        };
        let result = respond_to_write(all, Some(client), write).await;
        let reserved = result.map(|mut response| response.extensions_mut().remove::<Reserved>());
        (reserved.map_err(|error| error.code()), has_run)
    }

    const LARGE: usize = limits::SMALL_RESPONSE_BYTES;

    #[tokio::test(start_paused = true)]
    async fn writes_of_a_connection_stop_exactly_at_its_limit_of_unread_responses() {
        let limit = limits::WRITE_RESPONSES_BYTES_PER_CONNECTION;
        for unread in [limit - 1, limit, limit + 1] {
            let all = SoftBudget::new(limits::WRITE_RESPONSES_BYTES);
            let (stalled, other) = (client(), client());
            let (held, _) = write(&all, &stalled, unread).await;
            assert!(matches!(held, Ok(Some(_))));

            let (result, has_run) = write(&all, &stalled, LARGE).await;
            let wanted = if unread < limit { (None, true) } else { (Some(Code::ResourceExhausted), false) };
            assert_eq!((result.err(), has_run), wanted, "{unread}");
            assert!(write(&all, &other, LARGE).await.0.is_ok());

            drop(held);
            assert!(write(&all, &stalled, LARGE).await.0.is_ok(), "the client has read its response");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_write_responses_are_dropped_exactly_from_the_limit_until_stalled_clients_are_closed() {
        let limit = limits::WRITE_RESPONSES_BYTES;
        for unread in [limit - 1, limit, limit + 1] {
            let all = SoftBudget::new(limit);
            let (stalled, other) = (client(), client());
            let held = charge(&all, Some(&stalled), unread);

            // The write has happened, so the error must not say that it failed.
            let (result, has_run) = write(&all, &other, LARGE).await;
            let wanted = if unread < limit { None } else { Some(Code::Unavailable) };
            assert_eq!((result.err(), has_run), (wanted, true), "{unread}");
            assert!(matches!(write(&all, &other, LARGE - 1).await.0, Ok(None)));

            clock::sleep(limits::RESPONSE_IDLE_TIMEOUT + 2 * limits::RESPONSE_CHECK_INTERVAL).await;
            assert_eq!(stalled.stalled.is_cancelled(), unread >= limit);
            assert!(!other.stalled.is_cancelled());

            drop(held);
            assert!(write(&all, &other, LARGE).await.0.is_ok());
        }
    }
}
