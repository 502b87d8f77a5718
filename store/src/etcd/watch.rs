//! `etcdserverpb.Watch`: many watches on one stream.
//!
//! A session is one state machine that the transport polls: it takes requests and batches of its feed, and returns
//! responses. A progress notification follows all events it covers, in the same queue (I8): a client resumes after the
//! notified revision, so an event sent later would be lost on a reconnect.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use foldhash::fast::RandomState;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use pintle_base::clock::{self, Interval};
use pintle_base::rng;
use pintle_proto::etcdserverpb::watch_create_request::FilterType;
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::watch_server::Watch as WatchService;
use pintle_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::{Request, Response, Status, Streaming};

use super::chunks::{Chunks, Messages};
use super::{account, acting, leader, require_voter};
use crate::call_memory::{Account, Charge};
use crate::error::{StoreError, WatchError};
use crate::limits;
use crate::store::Store;
use crate::watch::{Feed, Filters, Selector, SharedEvent, WatchBatch, WatchOptions};

/// Field number of `events` in `etcdserverpb.WatchResponse`, the last field.
const EVENTS: u32 = 11;

/// Watch id in responses about the whole stream, or about a watch that was never created.
const NO_WATCH: i64 = -1;

pub(super) struct Watch {
    store: Store,
}

impl Watch {
    pub fn new(store: Store) -> Self {
        Self { store }
    }
}

#[tonic::async_trait]
impl WatchService for Watch {
    /// Always empty: the encoded responses take its place, see [`Chunks`].
    type WatchStream = stream::Empty<Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        self.store.check_loaded()?;
        let leader_lost = leader::lost(&self.store, request.metadata());
        // Boxed, because the session is moved with every response.
        let session = Box::new(Session::new(acting(&self.store, &request), account(&request), leader_lost));
        session.store.metrics().watch_streams.fetch_add(1, Ordering::Relaxed);
        let requests = request.into_inner();
        let chunks = stream::unfold((session, Box::new(requests)), |(mut session, mut requests)| async move {
            let account = session.account.clone();
            let next = session.next(&mut requests);
            let chunk = match &account {
                Some(account) => account.paced(next).await?,
                None => next.await?,
            };
            Some((chunk, (session, requests)))
        });
        let mut response = Response::new(stream::empty());
        response.extensions_mut().insert(Chunks::new(chunks.boxed()));
        Ok(response)
    }
}

struct Session {
    store: Store,
    account: Option<Arc<Account>>,
    feed: Feed,
    leader_lost: BoxFuture<'static, ()>,
    /// Watches by the feed's ids, under which events arrive.
    slots: HashMap<u64, Slot, RandomState>,
    /// The feed's ids by the client's.
    ids: BTreeMap<i64, u64>,
    next_id: i64,
    progress: Interval,
    responses: Messages,
    /// Number of events in `responses`.
    pending_events: u64,
    /// Progress notifications to send: revision and watch. Each follows the events it covers; nothing else happens
    /// until then.
    reports: VecDeque<(i64, i64)>,
    /// The client sends no more requests. Its watches go on.
    half_closed: bool,
    /// The error that ends the stream after the remaining responses.
    failure: Option<Status>,
    over: bool,
}

struct Slot {
    watch_id: i64,
    fragment: bool,
    progress_notify: bool,
    /// No event was sent since the last periodic progress notification.
    quiet: bool,
    _keys: Option<Charge>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.store.metrics().watch_streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Session {
    fn new(store: Store, account: Option<Arc<Account>>, leader_lost: BoxFuture<'static, ()>) -> Self {
        let interval = store.options().progress_interval;
        Self {
            feed: Feed::new(Arc::clone(store.watches())).counting_in(account.clone()),
            account,
            store,
            leader_lost,
            slots: HashMap::default(),
            ids: BTreeMap::new(),
            next_id: 0,
            // Jitter, so that streams opened together do not report together.
            progress: clock::ticker(rng::jitter(interval, 0.1)),
            responses: Messages::default(),
            pending_events: 0,
            reports: VecDeque::new(),
            half_closed: false,
            failure: None,
            over: false,
        }
    }

    /// The next responses; `None` once the client closed the stream.
    async fn next(&mut self, requests: &mut Streaming<WatchRequest>) -> Option<Result<Bytes, Status>> {
        loop {
            if !self.responses.is_empty() {
                self.store.metrics().counters.events.inc_by(std::mem::take(&mut self.pending_events));
                return Some(Ok(self.responses.take()));
            }
            if self.over {
                return None;
            }
            if let Some(status) = self.failure.take() {
                self.over = true;
                return Some(Err(status));
            }
            if let Some(&(revision, watch_id)) = self.reports.front() {
                self.report(revision, watch_id);
                continue;
            }
            tokio::select! {
                request = requests.message(), if !self.half_closed => match request {
                    Ok(Some(request)) => self.on_request(request),
                    Ok(None) => self.half_closed = true,
                    Err(status) => {
                        self.store.metrics().stream_broke("watch", &status);
                        return None;
                    }
                },
                (feed_id, batch) = self.feed.next() => self.on_batches(feed_id, batch),
                _ = self.progress.tick() => self.on_tick(),
                () = &mut self.leader_lost => {
                    self.over = true;
                    return Some(Err(leader::none()));
                }
            }
        }
    }

    fn on_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                if let Some(revision) = self.feed.progress_of_all() {
                    self.reports.push_back((revision, NO_WATCH));
                }
            }
            None => (),
        }
    }

    fn create(&mut self, request: WatchCreateRequest) {
        let options = WatchOptions {
            filters: filters(&request.filters),
            start_revision: request.start_revision,
            prev_kv: request.prev_kv,
            // Copies, because the decoded keys keep the buffer of their whole message in memory.
            key: Bytes::copy_from_slice(&request.key),
            range_end: Bytes::copy_from_slice(&request.range_end),
            progress_notify: false,
        };
        let duplicate = request.watch_id != 0 && self.ids.contains_key(&request.watch_id);
        let is_memory_full = self.account.as_ref().is_some_and(|account| account.is_full());
        // As in etcd, an impossible request is rejected before permissions are checked.
        let made = if request.start_revision < 0 {
            Err(WatchError::Compacted { compact_revision: 0 }.to_string())
        } else if let Err(reason) = self.permitted(&options) {
            Err(reason)
        } else if self.slots.len() >= limits::WATCHERS_PER_STREAM || is_memory_full {
            Err(StoreError::Overloaded.to_string())
        } else if let Err(error) = Selector::new(&options) {
            Err(error.to_string())
        } else if duplicate {
            Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
        } else {
            self.feed.add(&options).map_err(|error| error.to_string())
        };
        let (feed_id, created) = match made {
            Ok(made) => made,
            Err(reason) => return self.refuse(reason),
        };
        let watch_id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        let keys = self.account.as_ref().map(|account| account.charge(options.key.len() + options.range_end.len()));
        let slot = Slot {
            watch_id,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            quiet: true,
            _keys: keys,
        };
        self.slots.insert(feed_id, slot);
        self.ids.insert(watch_id, feed_id);
        let header = self.store.header(created);
        self.push_response(&WatchResponse { header, watch_id, created: true, ..WatchResponse::default() });
    }

    /// Watching needs permission to read. The rejection has the text of a printed gRPC status, as in etcd.
    fn permitted(&self, options: &WatchOptions) -> Result<(), String> {
        let permitted = self.store.permitted(|grant| grant.read(&options.interval()));
        permitted.map_err(|error| format!("rpc error: code = {:?} desc = {error}", error.code()))
    }

    fn refuse(&mut self, cancel_reason: String) {
        self.push_response(&WatchResponse {
            header: self.store.header(self.store.revision()),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        });
    }

    /// The smallest free id, from the last assigned one on.
    fn free_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// As in etcd, an unknown id gets no response.
    fn cancel(&mut self, watch_id: i64) {
        if let Some(feed_id) = self.ids.remove(&watch_id) {
            self.slots.remove(&feed_id);
            self.feed.remove(feed_id);
            let header = self.store.header(self.store.revision());
            self.push_response(&WatchResponse { header, watch_id, canceled: true, ..WatchResponse::default() });
        }
    }

    /// Sends a batch, together with those queued behind it up to a bound. An event with thousands of watchers is sent
    /// without looking at requests, timers and the leader in between.
    fn on_batches(&mut self, feed_id: u64, batch: Result<WatchBatch, WatchError>) {
        let mut next = Some((feed_id, batch));
        let mut bytes = 0;
        while let Some((feed_id, batch)) = next {
            bytes += batch.as_ref().map_or(0, size);
            if let Err(status) = self.on_batch(feed_id, batch) {
                self.failure = Some(status);
                return;
            }
            next = if bytes < limits::WATCH_RESPONSES_BYTES { self.feed.next_now() } else { None };
        }
    }

    fn on_batch(&mut self, feed_id: u64, batch: Result<WatchBatch, WatchError>) -> Result<(), Status> {
        let Some(slot) = self.slots.get_mut(&feed_id) else { return Ok(()) };
        let watch_id = slot.watch_id;
        match batch {
            Ok(batch) => {
                slot.quiet = false;
                let fragment = slot.fragment;
                self.pending_events += batch.events.len() as u64;
                self.send(watch_id, fragment, &batch);
                Ok(())
            }
            // The slot stays until the client cancels the watch. The stream reports no progress until then.
            Err(WatchError::Compacted { compact_revision }) => {
                let header = self.store.header(0);
                let response =
                    WatchResponse { header, watch_id, canceled: true, compact_revision, ..WatchResponse::default() };
                self.push_response(&response);
                Ok(())
            }
            Err(WatchError::Stopped) => Err(StoreError::Stopped.into()),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    fn send(&mut self, watch_id: i64, fragment: bool, batch: &WatchBatch) {
        let header = self.store.header(batch.revision);
        let mut events = batch.events.as_slice();
        if fragment {
            while let Some(at) = split(events, self.store.options().request_bytes) {
                let head = WatchResponse { header, watch_id, fragment: true, ..WatchResponse::default() };
                self.responses.push(&head, |out| encode(&events[..at], out));
                events = &events[at..];
            }
        }
        let head = WatchResponse { header, watch_id, ..WatchResponse::default() };
        self.responses.push(&head, |out| encode(events, out));
    }

    fn push_response(&mut self, response: &WatchResponse) {
        self.responses.push(response, |_| ());
    }

    /// Prepares the next progress notification: first all events up to its revision are sent.
    fn report(&mut self, revision: i64, watch_id: i64) {
        let mut bytes = 0;
        while bytes < limits::WATCH_RESPONSES_BYTES {
            let Some((feed_id, batch)) = self.feed.next_within(revision) else {
                self.reports.pop_front();
                if watch_id == NO_WATCH || self.ids.contains_key(&watch_id) {
                    let header = self.store.header(revision);
                    self.push_response(&WatchResponse { header, watch_id, ..WatchResponse::default() });
                }
                return;
            };
            bytes += batch.as_ref().map_or(0, size);
            if let Err(status) = self.on_batch(feed_id, batch) {
                self.failure = Some(status);
                return;
            }
        }
    }

    fn on_tick(&mut self) {
        let mut due = Vec::new();
        for (&watch_id, feed_id) in &self.ids {
            let Some(slot) = self.slots.get_mut(feed_id) else { continue };
            if slot.progress_notify && slot.quiet {
                due.push((watch_id, *feed_id));
            }
            slot.quiet = true;
        }
        for (watch_id, feed_id) in due {
            if let Some(revision) = self.feed.progress(&[feed_id]) {
                self.reports.push_back((revision, watch_id));
            }
        }
    }
}

/// Estimated bytes of a batch in a response.
fn size(batch: &WatchBatch) -> usize {
    batch.events.iter().map(|event| limits::KV_OVERHEAD + event.encoded_len()).sum()
}

fn filters(filters: &[i32]) -> Filters {
    Filters {
        no_put: filters.contains(&i32::from(FilterType::Noput)),
        no_delete: filters.contains(&i32::from(FilterType::Nodelete)),
    }
}

/// Encodes the events, the last field of a response.
fn encode(events: &[SharedEvent], out: &mut BytesMut) {
    for event in events {
        encode_key(EVENTS, WireType::LengthDelimited, out);
        encode_varint(event.encoded_len() as u64, out);
        event.encode(out);
    }
}

/// Number of `events` that fit into `limit` bytes; `None` if all do.
fn split(events: &[SharedEvent], limit: usize) -> Option<usize> {
    let mut bytes = 0;
    for (at, event) in events.iter().enumerate() {
        bytes += event.encoded_len() + 8;
        if bytes > limit && at > 0 {
            return Some(at);
        }
    }
    None
}
