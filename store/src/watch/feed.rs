//! The reading end of one or more subscriptions: waits for their events, and lets those that are behind catch up.
//!
//! Each feed runs one history read at a time. Synced subscriptions are served meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use pintle_base::planted::{self, Bug};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use super::history::{self, Read};
use super::hub::{Hub, Rejoin};
use super::queue::{Backlog, Ready, ReadyItem, Subscription};
use super::{Revision, Selector, WatchBatch, WatchError, WatchOptions};
use crate::call_memory::{Account, Charge};
use crate::engine::Engine;
use crate::limits;

/// State that all feeds share: the hub, and access to history.
pub(crate) struct Watches {
    pub hub: Hub,
    engine: Arc<Engine>,
    compacted: AtomicI64,
    readers: Semaphore,
    /// The ready lists of all feeds, by number.
    feeds: Mutex<BTreeMap<u64, Arc<Ready>>>,
    next_feed: AtomicU64,
}

impl Watches {
    pub fn new(engine: Arc<Engine>, revision: i64, compacted: i64) -> Self {
        let readers = Semaphore::new(limits::HISTORY_READERS);
        Self {
            hub: Hub::new(revision),
            engine,
            compacted: AtomicI64::new(compacted),
            readers,
            feeds: Mutex::default(),
            next_feed: AtomicU64::new(0),
        }
    }

    /// Events and subscriptions that wait, over all feeds. Does not delay the apply thread.
    pub fn backlog(&self) -> Backlog {
        let all = self.feeds.lock();
        all.values().map(|ready| ready.backlog()).fold(Backlog::default(), |sum, one| Backlog {
            events: sum.events + one.events,
            behind: sum.behind + one.behind,
        })
    }

    /// Hands out the revisions of an applied entry.
    pub fn applied(&self, revisions: Vec<Arc<Revision>>, compacted: i64) {
        self.compacted.store(compacted, Ordering::Release);
        if !revisions.is_empty() {
            self.hub.publish(revisions);
        }
    }

    /// Makes all subscriptions continue in a new state.
    pub fn replaced(&self, revision: i64, compacted: i64) {
        self.compacted.store(compacted, Ordering::Release);
        self.hub.reset(revision);
    }
}

pub(crate) struct Feed {
    watches: Arc<Watches>,
    number: u64,
    subscriptions: BTreeMap<u64, Arc<Subscription>>,
    ready: Arc<Ready>,
    reading: Option<(Arc<Subscription>, BoxFuture<'static, Result<HeldRead, WatchError>>)>,
    /// Subscriptions that are behind and wait for the running history read.
    waiting: VecDeque<Arc<Subscription>>,
    account: Option<Arc<Account>>,
}

/// The result of a history read, with what it takes from its connection until the feed uses it.
struct HeldRead {
    read: Read,
    _permit: Option<OwnedSemaphorePermit>,
    _charge: Option<Charge>,
}

impl Feed {
    pub fn new(watches: Arc<Watches>) -> Self {
        let (number, ready) = (watches.next_feed.fetch_add(1, Ordering::Relaxed), Arc::default());
        watches.feeds.lock().insert(number, Arc::clone(&ready));
        Self {
            watches,
            number,
            subscriptions: BTreeMap::new(),
            ready,
            reading: None,
            waiting: VecDeque::new(),
            account: None,
        }
    }

    /// Counts what history reads hold as memory of a client's connection.
    pub fn counting_in(mut self, account: Option<Arc<Account>>) -> Self {
        self.account = account;
        self
    }

    /// Adds a watch. Returns its id in this feed, and the revision at which it was created.
    pub fn add(&mut self, options: &WatchOptions) -> Result<(u64, i64), WatchError> {
        let selector = Selector::new(options)?;
        let compacted = self.watches.compacted.load(Ordering::Acquire);
        let ready = Arc::clone(&self.ready);
        let replays = planted::is(Bug::WatchReplayed) && options.start_revision > compacted + 1;
        let start = options.start_revision - i64::from(replays);
        let (subscription, created) = self.watches.hub.subscribe(selector, start, compacted, ready)?;
        let id = subscription.id;
        self.subscriptions.insert(id, subscription);
        Ok((id, created))
    }

    pub fn remove(&mut self, id: u64) {
        if let Some(subscription) = self.subscriptions.remove(&id) {
            subscription.leave();
            self.watches.hub.unsubscribe(&subscription);
        }
    }

    /// Waits for the next batch of any watch. Dropping the future loses nothing. An ended watch stays until it is
    /// removed.
    pub async fn next(&mut self) -> (u64, Result<WatchBatch, WatchError>) {
        loop {
            let subscription = match &mut self.reading {
                Some((_, read)) => {
                    tokio::select! {
                        biased;
                        read = read => {
                            self.finish_read(read);
                            continue;
                        }
                        subscription = self.ready.pop() => subscription,
                    }
                }
                None => self.ready.pop().await,
            };
            if let Some(delivery) = self.poll_subscription(&subscription, i64::MAX) {
                return delivery;
            }
        }
    }

    /// The next queued batch, without waiting.
    pub fn next_now(&mut self) -> Option<(u64, Result<WatchBatch, WatchError>)> {
        while let Some(subscription) = self.ready.pop_now() {
            if let Some(delivery) = self.poll_subscription(&subscription, i64::MAX) {
                return Some(delivery);
            }
        }
        None
    }

    /// The next queued batch up to `revision`, for everything that must precede a progress notification.
    pub fn next_within(&mut self, revision: i64) -> Option<(u64, Result<WatchBatch, WatchError>)> {
        let mut later = Vec::new();
        let mut found = None;
        while found.is_none()
            && let Some(subscription) = self.ready.pop_now()
        {
            if subscription.lock().first().is_none_or(|first| first > revision) {
                later.push(subscription);
                continue;
            }
            found = self.poll_subscription(&subscription, revision);
        }
        for subscription in later {
            subscription.relist();
        }
        found
    }

    /// The revision up to which all of `ids` have received or queued everything; `None` if one is behind.
    pub fn progress(&self, ids: &[u64]) -> Option<i64> {
        self.watches.hub.progress(ids.iter().filter_map(|id| self.subscriptions.get(id)))
    }

    /// Like [`Self::progress`], for all watches of the feed; `None` if there are none.
    pub fn progress_of_all(&self) -> Option<i64> {
        if self.subscriptions.is_empty() { None } else { self.watches.hub.progress(self.subscriptions.values()) }
    }

    fn poll_subscription(
        &mut self,
        subscription: &Arc<Subscription>,
        within: i64,
    ) -> Option<(u64, Result<WatchBatch, WatchError>)> {
        match subscription.take(within) {
            ReadyItem::Batch(batch) => Some((subscription.id, Ok(batch))),
            ReadyItem::Ended(error) => Some((subscription.id, Err(error))),
            ReadyItem::Nothing => None,
            ReadyItem::Behind => {
                self.waiting.push_back(Arc::clone(subscription));
                self.start_read();
                None
            }
        }
    }

    /// Starts the next history read, unless one is running. Subscriptions that the ring covers need none.
    fn start_read(&mut self) {
        while self.reading.is_none()
            && let Some(subscription) = self.waiting.pop_front()
        {
            if let Rejoin::History { next } = self.watches.hub.rejoin(&subscription) {
                let selector = subscription.selector.clone();
                let read = detached(read_history(Arc::clone(&self.watches), self.account.clone(), selector, next));
                self.reading = Some((subscription, read.boxed()));
            }
        }
    }

    fn finish_read(&mut self, read: Result<HeldRead, WatchError>) {
        if let Some((subscription, _)) = self.reading.take() {
            match read {
                Ok(HeldRead { read: Read { batch, next }, .. }) => subscription.deliver(batch, next),
                Err(error) => subscription.end(error),
            }
        }
        self.start_read();
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.watches.feeds.lock().remove(&self.number);
        for subscription in self.subscriptions.values() {
            self.watches.hub.unsubscribe(subscription);
        }
        while self.ready.pop_now().is_some() {} // breaks the reference cycle between subscriptions and their ready list
    }
}

/// Runs a read in a task of its own. A feed is not polled while its client reads nothing, and would keep a permit that all
/// other feeds need.
async fn detached(
    read: impl Future<Output = Result<HeldRead, WatchError>> + Send + 'static,
) -> Result<HeldRead, WatchError> {
    AbortOnDropHandle::new(tokio::spawn(read)).await.unwrap_or(Err(WatchError::Stopped))
}

/// Reads history on a blocking thread. The number of such reads is bounded over all feeds.
async fn read_history(
    watches: Arc<Watches>,
    account: Option<Arc<Account>>,
    selector: Selector,
    next: i64,
) -> Result<HeldRead, WatchError> {
    let permit = match &account {
        Some(account) => account.history_read().await,
        None => None,
    };

    let _reader = watches.readers.acquire().await.map_err(|_| WatchError::Stopped)?;
    let engine = Arc::clone(&watches.engine);
    let read = tokio::task::spawn_blocking(move || history::read(&engine, &selector, next));
    let read = read.await.unwrap_or(Err(WatchError::Stopped))?;

    let bytes = read.batch.events.iter().map(|event| event.encoded_len()).sum();
    Ok(HeldRead { read, _permit: permit, _charge: account.map(|account| account.charge(bytes)) })
}
