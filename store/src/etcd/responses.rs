//! Memory accounting for large responses. A response stays in memory until its client has read it, so a client that
//! requests much and reads nothing could exhaust a member's memory.
//!
//! Always holds: all unsent responses together take at most [`limits::ANSWERS_BYTES`], those of one connection at most
//! [`limits::ANSWERS_BYTES_OF_ONE`]; a response that was rebuilt after a wait may be slightly larger. A request that
//! needs more waits, without holding its response, and is rejected if no memory is free in time. A connection that does
//! not read its response in time is closed, much earlier if it reads nothing while others wait.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use pintle_base::clock::{self, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Response, Status};

use crate::error::StoreError;
use crate::limits;
use crate::budget::Room;
use crate::store::Store;

/// A client's connection, with its share of the memory.
#[derive(Clone)]
pub(super) struct Client {
    room: Room,
    /// Cancelled to close the connection.
    pub stalled: CancellationToken,
    /// Counts against the limit of connections, also after an upgrade to a websocket.
    _slot: Arc<OwnedSemaphorePermit>,
}

impl Client {
    pub fn new(slot: OwnedSemaphorePermit) -> Self {
        let room = Room::new(limits::ANSWERS_BYTES_OF_ONE);
        Self { room, stalled: CancellationToken::new(), _slot: Arc::new(slot) }
    }
}

/// The memory of one response, free again once all clones are dropped.
#[derive(Clone)]
pub(super) struct Reserved {
    _room: Arc<(OwnedSemaphorePermit, Option<OwnedSemaphorePermit>, DropGuard)>,
    taken: LastTaken,
}

impl Reserved {
    /// Records that the client read a part of the response.
    pub fn went_on(&self) {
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

/// Builds a response and reserves its memory, of `bytes`. The response's extensions hold the reservation. `make_one` only reads.
pub(super) async fn respond<T, F>(
    store: &Store,
    client: Option<Client>,
    bytes: fn(&T) -> usize,
    make_one: impl Fn() -> F,
) -> Result<Response<T>, Status>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let (room, patience) = (&store.shared().answers, store.options().request_timeout);
    let (answer, extensions) = make(room, client, patience, bytes, make_one).await?;
    Ok(Response::from_parts(MetadataMap::new(), answer, extensions))
}

/// Builds a response and reserves its memory, of `bytes`. The returned extensions hold the reservation. `make` may be called twice and must
/// not change anything.
async fn make<T, F>(
    all: &Room,
    client: Option<Client>,
    patience: Duration,
    bytes: fn(&T) -> usize,
    make: impl Fn() -> F,
) -> Result<(T, Extensions), StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let answer = make().await?;
    let bytes = bytes(&answer);
    let mut extensions = Extensions::new();
    if bytes < limits::ANSWER_SMALL {
        return Ok((answer, extensions));
    }
    let mut held = Box::pin(hold(all, client, bytes));
    let (held, answer) = match futures::poll!(&mut held) {
        Poll::Ready(held) => (held, answer),
        Poll::Pending => {
            drop(answer); // otherwise waiting requests would hold memory outside the budget
            let held = clock::timeout(patience, held).await.map_err(|_| StoreError::Overloaded)?;
            (held, make().await?)
        }
    };
    extensions.insert(held.ok_or(StoreError::Stopped)?);
    Ok((answer, extensions))
}

async fn hold(all: &Room, client: Option<Client>, bytes: usize) -> Option<Reserved> {
    // The connection's own budget comes first, because waiting for it blocks no other connection.
    let own = match &client {
        Some(client) => Some(client.room.take(bytes, limits::ANSWERS_BYTES_OF_ONE).await?),
        None => None,
    };
    let shared = all.take(bytes, limits::ANSWERS_BYTES).await?;
    let (sent, taken) = (CancellationToken::new(), LastTaken::new());
    if let Some(client) = client {
        tokio::spawn(cut_off_if_stalled(all.clone(), client, bytes, sent.clone(), taken.clone()));
    }
    Some(Reserved { _room: Arc::new((shared, own, sent.drop_guard())), taken })
}

/// Waits until a response is sent, and closes the connection of a client that does not read it.
async fn cut_off_if_stalled(all: Room, client: Client, bytes: usize, sent: CancellationToken, taken: LastTaken) {
    let deadline = clock::now() + limits::ANSWER_STALL + limits::ANSWER_MEBIBYTE * mebibytes(bytes);
    while clock::timeout(limits::ANSWER_LOOK, sent.cancelled()).await.is_err() {
        let in_the_way = all.is_wanted() && taken.ago() >= limits::ANSWER_IDLE;
        if in_the_way || clock::now() >= deadline {
            tracing::debug!(bytes, "closing the connection of a client that does not read its response");
            return client.stalled.cancel();
        }
    }
}

fn mebibytes(bytes: usize) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use tokio::sync::Semaphore;

    use super::*;

    fn client() -> Client {
        Client::new(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap())
    }

    const PATIENCE: Duration = Duration::from_secs(7);

    async fn answer(all: &Room, client: &Client, bytes: usize, made: &AtomicU32) -> Result<Extensions, StoreError> {
        let made = || {
            made.fetch_add(1, Ordering::Relaxed);
            async move { Ok(bytes) }
        };
        make(all, Some(client.clone()), PATIENCE, |bytes| *bytes, made).await.map(|(_, extensions)| extensions)
    }

    #[tokio::test(start_paused = true)]
    async fn who_finds_no_room_waits_without_an_answer_and_is_refused_in_the_end() {
        let (all, made) = (Room::new(10 << 20), AtomicU32::new(0));
        let (first, second) = (client(), client());
        let held = answer(&all, &first, 9 << 20, &made).await.unwrap();
        assert!(answer(&all, &second, limits::ANSWER_SMALL - 1, &made).await.unwrap().get::<Reserved>().is_none());
        let taking = tokio::spawn(async move {
            // The client takes its response slowly.
            for _ in 0..20 {
                clock::sleep(Duration::from_secs(1)).await;
                held.get::<Reserved>().unwrap().went_on();
            }
        });
        let began = clock::now();
        let refused = answer(&all, &second, 2 << 20, &made).await;
        assert!(matches!(refused, Err(StoreError::Overloaded)), "{:?}", refused.err());
        assert_eq!((began.elapsed(), made.load(Ordering::Relaxed)), (PATIENCE, 3));
        taking.await.unwrap();
        assert!(!first.stalled.is_cancelled());
        assert!(answer(&all, &second, 2 << 20, &made).await.is_ok(), "there is room again");
    }

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_is_cut_off_at_once_if_others_wait_and_else_in_time() {
        let (all, made) = (Room::new(10 << 20), AtomicU32::new(0));
        let (idle, other) = (client(), client());
        let held = answer(&all, &idle, 9 << 20, &made).await.unwrap();
        clock::sleep(limits::ANSWER_STALL).await;
        assert!(!idle.stalled.is_cancelled(), "it is in nobody's way");
        let cut = {
            let stalled = idle.stalled.clone();
            tokio::spawn(async move {
                stalled.cancelled().await;
                drop(held); // closing the connection drops its responses
            })
        };
        assert!(answer(&all, &other, 2 << 20, &made).await.is_ok());
        cut.await.unwrap();
        let late = client();
        let _held = answer(&all, &late, 1 << 20, &made).await.unwrap();
        clock::sleep(limits::ANSWER_STALL + 2 * limits::ANSWER_MEBIBYTE).await;
        assert!(late.stalled.is_cancelled());
    }
}
