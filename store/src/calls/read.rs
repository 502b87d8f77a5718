//! Reads of keys. Each waits for a ReadIndex unless it is serializable, checks permissions, and builds its response
//! from a consistent MVCC view. The view is taken after the ReadIndex, so it contains every write acknowledged before
//! the read began.
//!
//! Single-key reads, and others that turn out short, run inline. All others are time-sliced on the threads of
//! [`crate::readers`].

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::etcdserverpb::{
    HashKvResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use pintle_proto::store_v1::Failure;
use prost::Message;
use tokio::task::coop::consume_budget;

use crate::auth::{self, Actor};
use crate::census::Census;
use crate::error::StoreError;
use crate::mvcc::key::Interval;
use crate::mvcc::pieces::{Draft, Pieces, RangeOutput, is_large};
use crate::mvcc::record::Version;
use crate::mvcc::view::Source;
use crate::mvcc::{hash, range};
use crate::readers::{LargeReadPermit, Reading};
use crate::store::Store;
use crate::{apply, check, limits, metrics};

/// The amount of data that a read may look at.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    /// A few rows: the read runs at once.
    Few,
    /// Unknown: the read is tried at once, and moves to the readers' threads if it takes long. Everything that it reads
    /// must count against its view.
    Unknown,
    Many,
}

impl Store {
    /// Reads keys. The read is linearizable unless the request is `serializable`.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, StoreError> {
        let mut response = self.range_with(request, |response| response, read_range).await?;
        self.fill(&mut response.header);
        Ok(response)
    }

    /// Reads the first keys of an interval, up to the limit. The remaining keys are not counted, since that takes a
    /// scan at old revisions: `count` is the number of keys in the response. A caller that paginates a large interval
    /// thus reads it only once.
    pub async fn page(&self, request: RangeRequest) -> Result<RangeResponse, StoreError> {
        let mut response = self.range_with(request, |response| response, read_page).await?;
        self.fill(&mut response.header);
        Ok(response)
    }

    /// Like [`Self::range`], for responses that go to the network: a large one is returned already encoded.
    pub(crate) async fn range_encoded(&self, request: RangeRequest) -> Result<RangeOutput, StoreError> {
        let store = self.clone();
        let in_pieces = !request.range_end.is_empty() && range::is_plain(&request);
        let encoded = move |mut response: RangeResponse, spend: &mut dyn FnMut(usize) -> ControlFlow<()>| {
            store.fill(&mut response.header);
            match is_large(&response) {
                false => RangeOutput::Whole(response),
                true => RangeOutput::Pieces(Pieces::of(response, spend)),
            }
        };
        let (store, of_one) = (self.clone(), encoded.clone());
        self.range_with(
            request,
            move |response| of_one(response, &mut |_| ControlFlow::Continue(())),
            move |view, census, request| {
                if in_pieces {
                    return encode_range(&store, view, census, request).map(RangeOutput::Pieces);
                }
                Ok(encoded(read_range(view, census, request)?, &mut |bytes| view.spend(bytes)))
            },
        )
        .await
    }

    /// Reads keys, in turns if there are many. A single key is read in its newest version, from memory if possible, and
    /// `one` converts the response.
    async fn range_with<T, F>(
        &self,
        request: RangeRequest,
        one: impl FnOnce(RangeResponse) -> T,
        read: F,
    ) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Fn(&Reading<'_>, &Census, &RangeRequest) -> Result<T, StoreError> + Send + 'static,
    {
        check::range(&request)?;
        if !request.serializable {
            self.barrier().await?;
        }
        let (auth_before, requested) = (self.auth(), Interval::new(&request.key, &request.range_end));
        self.permitted(|grant| grant.read(&requested))?;
        self.metrics().counters.ranges.inc();
        self.shared().top.read(&request.key, &request.range_end);
        let (short, began) = (request.range_end.is_empty(), metrics::begin());
        let extent = if short { Extent::Few } else { Extent::Unknown };
        let shared = Arc::clone(self.shared());
        let response = match short && request.revision <= 0 {
            true => self.noted(self.read_newest(&request)).map(one),
            false => self.read(extent, move |view| read(view, &shared.census, &request)).await,
        };
        self.metrics().read(began, response.is_ok());
        self.check_loaded()?;
        let response = response?;
        if !Arc::ptr_eq(&auth_before, &self.auth()) {
            // Permissions changed during the read, so the data may be newer than the first check.
            self.permitted(|grant| grant.read(&requested))?;
        }
        Ok(response)
    }

    /// Reads the newest version of one key, from memory if it is there.
    fn read_newest(&self, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
        let (shared, key) = (self.shared(), &request.key);
        shared.readers.served_another();
        // Load the revision first: a cached version that is not newer is then known to be the newest at this revision.
        let revision = self.revision();
        let missed = match shared.heads.get(key) {
            Ok(version) if self.is_current(&version, revision, request.serializable) => {
                return Ok(RangeResponse { header: apply::header(revision), ..range::of_one(request, Some(&version)) });
            }
            Ok(_) => None, // a newer version is being written, and will be published in a moment
            Err(missed) => Some(missed),
        };
        let generation = shared.engine.current();
        let view = generation.view().map_err(StoreError::storage)?;
        let version = view.newest(key).map_err(StoreError::storage)?;
        if let Some(missed) = missed {
            // Finding that a key is absent may pass over all its removed versions.
            shared.heads.learn(missed, key, version.as_ref().unwrap_or(&Version::ABSENT));
        }
        Ok(RangeResponse { header: apply::header(view.revision()), ..range::of_one(request, version.as_ref()) })
    }

    /// Whether a cached version is that of its key at `revision`, the published one.
    fn is_current(&self, version: &Version, revision: i64, is_serializable: bool) -> bool {
        // Serializable reads must be monotonic: another read may already have seen a revision that is written but not
        // published. And an absence has no revision, so it may be that of a newer state.
        let must_be_newest = is_serializable || *version == Version::ABSENT;
        version.modified <= revision && (!must_be_newest || self.shared().has_nothing_after(revision))
    }

    /// The CRC-32C of the key space up to `revision`, computed as etcd does, with the revision it was computed at.
    /// Revision 0 means now; a negative one hashes nothing.
    pub async fn hash_kv(&self, revision: i64) -> Result<(u32, i64), StoreError> {
        self.hash_kv_response(revision).await.map(|response| (response.hash, response.hash_revision))
    }

    /// [`Self::hash_kv`] with the compact revision of the same view: hashes can be compared only if that is equal.
    pub(crate) async fn hash_kv_response(&self, revision: i64) -> Result<HashKvResponse, StoreError> {
        let read = move |view: &Reading<'_>| {
            let at = if revision < 0 { revision } else { readable(view, revision)? };
            let hash = hash::hash_kv(view.view(), at, |bytes| view.spend(bytes)).map_err(StoreError::storage)?;
            Ok((hash, at, view.compacted()))
        };
        let (hash, hash_revision, compacted) = self.read(Extent::Many, read).await?;
        let compact_revision = if compacted == 0 { -1 } else { compacted };
        Ok(HashKvResponse { header: self.header(self.revision()), hash, compact_revision, hash_revision })
    }

    pub(crate) async fn read_txn(&self, request: TxnRequest) -> Result<TxnResponse, StoreError> {
        if !apply::is_serializable(&request) {
            self.barrier().await?;
        }
        let anybody = matches!(self.actor(), Actor::Anonymous) && auth::access::is_of_nothing(&request);
        if !anybody {
            self.permitted(|grant| auth::access::authorize_read_txn(grant, &request))?;
        }
        let mut operations = request.success.iter().chain(&request.failure);
        let short = request.compare.iter().all(|compare| compare.range_end.is_empty())
            && operations.all(|operation| operation.encoded_len() < 512 && !has_end(operation));
        let extent = if short { Extent::Few } else { Extent::Unknown };
        let mut response = self.read(extent, move |view| run_read_txn(view, &request)).await?;
        self.check_loaded()?;
        self.fill(&mut response.header);
        Ok(response)
    }

    /// Runs `read` on a consistent view: at once if it is short, otherwise in turns on another thread. `read` may be
    /// run again from the start.
    pub(crate) async fn read<T, F>(&self, extent: Extent, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Fn(&Reading<'_>) -> Result<T, StoreError> + Send + 'static,
    {
        let found = match extent {
            Extent::Few => {
                self.shared().readers.served_another();
                let generation = self.shared().engine.current();
                let view = generation.view().map_err(StoreError::storage);
                view.and_then(|view| read(&Reading::short(view)))
            }
            Extent::Unknown => {
                // Spends the task's budget, so that many such reads in a row do not keep other tasks waiting.
                for _ in 0..limits::BRIEF_BUDGET {
                    consume_budget().await;
                }
                let briefly = self.read_briefly(&read).transpose();
                match briefly {
                    Some(found) => found,
                    None => self.read_in_turns(None, read).await,
                }
            }
            Extent::Many => self.read_in_turns(None, read).await,
        };
        self.noted(found)
    }

    /// Like [`Self::read`], for reads known to be long. `read` runs only once.
    pub(crate) async fn read_long<T, F>(&self, read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Fn(&Reading<'_>) -> Result<T, StoreError> + Send + 'static,
    {
        let permit = self.shared().readers.large(self.flow()).await?;
        let found = self.read_in_turns(Some(permit), read).await;
        self.noted(found)
    }

    /// Reports corruption that a read found, which stops the member, and passes the result on.
    fn noted<T>(&self, found: Result<T, StoreError>) -> Result<T, StoreError> {
        if let Err(StoreError::Storage { source }) = &found {
            self.shared().engine.report(source);
        }
        found
    }

    /// Tries a read at once; `None` if it takes too long.
    fn read_briefly<T>(&self, read: &impl Fn(&Reading<'_>) -> Result<T, StoreError>) -> Result<Option<T>, StoreError> {
        let caches = self.shared().begin_read();
        let generation = self.shared().engine.current();
        let found = whole(generation.view().map(|view| Reading::brief(view, caches)), read)?;
        if found.is_some() {
            self.shared().readers.served_another();
        }
        Ok(found)
    }

    async fn read_in_turns<T, F>(&self, mut permit: Option<LargeReadPermit>, mut read: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Fn(&Reading<'_>) -> Result<T, StoreError> + Send + 'static,
    {
        let (readers, flow, waiter_guard) = (&self.shared().readers, self.flow(), Arc::new(()));
        loop {
            let shared = Arc::clone(self.shared());
            let run = move |turn| {
                let caches = shared.begin_read();
                let generation = shared.engine.current();
                let response = whole(generation.view().map(|view| Reading::long(view, caches, turn)), &read);
                response.map(|response| (response, read))
            };
            let (response, again) = readers.run(flow, permit, &waiter_guard, run).await??;
            if let Some(response) = response {
                return Ok(response);
            }
            read = again;
            permit = Some(readers.large(flow).await?);
        }
    }

    /// Completes the header of a response that was built from a view.
    pub(crate) fn fill(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.map_or(0, |header| header.revision);
        *header = self.header(revision);
    }
}

/// Runs `read`; `None` if it was interrupted.
fn whole<T>(
    reading: io::Result<Reading<'_>>,
    read: &impl Fn(&Reading<'_>) -> Result<T, StoreError>,
) -> Result<Option<T>, StoreError> {
    let reading = reading.map_err(StoreError::storage)?;
    let response = read(&reading);
    if reading.is_interrupted() { Ok(None) } else { response.map(Some) }
}

fn read_range(view: &Reading<'_>, census: &Census, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
    let at = readable(view, request.revision)?;
    let mut counted = |interval: &Interval| census.count(view, &|| view.is_interrupted(), interval, at);
    let mut response = range::read_counted(view, request, at, &mut counted).map_err(StoreError::storage)?;
    response.header = apply::header(view.revision());
    Ok(response)
}

fn read_page(view: &Reading<'_>, _: &Census, request: &RangeRequest) -> Result<RangeResponse, StoreError> {
    let at = readable(view, request.revision)?;
    // One further key is enough to set `more`.
    let mut count_one = |rest: &Interval| {
        let mut count = 0;
        view.scan_once(rest, at, &mut |_| {
            count = 1;
            ControlFlow::Break(())
        })?;
        Ok(Some(count))
    };
    let mut page = range::read_counted(view, request, at, &mut count_one).map_err(StoreError::storage)?;
    page.count = i64::try_from(page.kvs.len()).unwrap_or(i64::MAX);
    page.header = apply::header(view.revision());
    Ok(page)
}

fn encode_range(
    store: &Store,
    view: &Reading<'_>,
    census: &Census,
    request: &RangeRequest,
) -> Result<Pieces, StoreError> {
    let at = readable(view, request.revision)?;
    let mut counted = |interval: &Interval| census.count(view, &|| view.is_interrupted(), interval, at);
    let draft = Draft::new(store.header(view.revision()).as_ref());
    range::encode(view, request, at, &mut counted, draft).map_err(StoreError::storage)
}

/// The revision to read at: the current one for 0 or less, otherwise the requested one, which must be neither in the
/// future nor compacted.
pub(crate) fn readable(view: &dyn Source, revision: i64) -> Result<i64, StoreError> {
    match revision {
        ..=0 => Ok(view.revision()),
        revision if revision > view.revision() => Err(StoreError::FutureRevision),
        revision if revision < view.compacted() => Err(StoreError::Compacted { compact_revision: view.compacted() }),
        revision => Ok(revision),
    }
}

fn run_read_txn(view: &dyn Source, request: &TxnRequest) -> Result<TxnResponse, StoreError> {
    let outcome = apply::read_txn(view, request).map_err(StoreError::storage)?;
    outcome.map_err(|refusal| StoreError::from(&Failure::from(refusal)))
}

fn has_end(operation: &RequestOp) -> bool {
    matches!(&operation.request, Some(Request::RequestRange(range)) if !range.range_end.is_empty())
}
