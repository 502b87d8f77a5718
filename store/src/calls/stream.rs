//! Range streams: a range sent in bounded parts, all of one revision, so that a large list needs little memory.
//!
//! No snapshot is held between parts. Versions never change, so the revision is enough; compacting it ends the stream
//! with an error.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use futures::stream::try_unfold;
use pintle_proto::etcdserverpb::range_request::SortTarget;
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_proto::mvccpb::KeyValue;
use prost::Message;

use super::read::{Extent, readable};
use crate::apply::header;
use crate::auth::access;
use crate::census::Census;
use crate::error::StoreError;
use crate::mvcc::key::Interval;
use crate::mvcc::range;
use crate::mvcc::record::Row;
use crate::mvcc::view::Source;
use crate::readers::Reading;
use crate::store::Store;
use crate::{check, limits};

/// The progress of a stream.
#[derive(Clone)]
struct Cursor {
    request: RangeRequest,
    /// The revision of all parts, fixed by the first.
    at: i64,
    /// The next key to read.
    from: Bytes,
    returned: i64,
    /// Number of keys in the next part.
    keys: i64,
    done: bool,
}

/// Why the scan of a part ended.
enum End {
    /// The part is full. The next one begins at this key.
    Part(Bytes),
    /// The request's limit is reached. The keys of this interval are only counted.
    Limit(Interval),
    Range,
}

impl Store {
    /// Reads keys in bounded parts, all of the first part's revision. Only the last part has header, `more` and
    /// `count`.
    pub async fn range_stream(
        &self,
        request: RangeRequest,
    ) -> Result<impl Stream<Item = Result<RangeResponse, StoreError>> + Send + use<>, StoreError> {
        check::range(&request)?;
        if !request.serializable {
            self.barrier().await?;
        }
        self.permitted(|grant| access::authorize_range(grant, &request))?;
        Ok(parts(self.clone(), request))
    }
}

/// etcd accepts a sort target without an order, and sorts each part by itself. Here such a range must fit into one part.
fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target() != SortTarget::Key
}

fn parts(store: Store, request: RangeRequest) -> impl Stream<Item = Result<RangeResponse, StoreError>> + Send + use<> {
    let cursor = Cursor {
        at: request.revision,
        from: request.key.clone(),
        returned: 0,
        keys: if is_sorted(&request) { i64::MAX } else { limits::STREAM_FIRST_KEYS },
        done: false,
        request,
    };
    try_unfold((store, cursor), |(store, cursor)| async move {
        if cursor.done {
            return Ok(None);
        }
        let first = cursor.keys == limits::STREAM_FIRST_KEYS;
        let shared = Arc::clone(store.shared());
        let read = move |view: &Reading<'_>| {
            let mut cursor = cursor.clone(); // an interrupted read starts again
            let part = cursor.advance(view, &shared.census)?;
            Ok((part, cursor))
        };
        // Parts after the first take longer than one turn.
        let read = if first { store.read(Extent::Unknown, read).await } else { store.read_long(read).await };
        store.check_loaded()?;
        let (mut part, cursor) = read?;
        if cursor.done {
            store.fill(&mut part.header);
        }
        Ok(Some((part, (store, cursor))))
    })
}

impl Cursor {
    /// Reads the next part. The last one also counts the keys beyond the limit.
    fn advance(&mut self, view: &Reading<'_>, census: &Census) -> Result<RangeResponse, StoreError> {
        self.at = readable(view, self.at)?;
        let (mut kvs, end) = self.read_part(view).map_err(StoreError::storage)?;
        self.returned += i64::try_from(kvs.len()).unwrap_or(0);
        if is_sorted(&self.request) {
            if matches!(end, End::Part(_)) {
                let reason = "the range is too large to be sorted in a stream; use Range".to_owned();
                return Err(StoreError::Refused { reason });
            }
            range::sort(&mut kvs, self.request.sort_order(), self.request.sort_target());
            kvs.iter_mut().filter(|_| self.request.keys_only).for_each(|kv| kv.value.clear());
        }
        self.keys = self.keys.saturating_mul(4).min(limits::STREAM_CHUNK_KEYS);

        let beyond = match end {
            End::Part(from) => {
                self.from = from;
                return Ok(RangeResponse { kvs, ..RangeResponse::default() });
            }
            End::Limit(rest) => {
                let mut counted = |rest: &Interval| census.count(view, &|| view.is_interrupted(), rest, self.at);
                range::count(view, &rest, self.at, &mut counted).map_err(StoreError::storage)?
            }
            End::Range => 0,
        };
        self.done = true;
        let more = !self.request.count_only && beyond > 0;
        Ok(RangeResponse { header: header(view.revision()), kvs, more, count: self.returned + beyond })
    }

    fn read_part(&self, view: &dyn Source) -> io::Result<(Vec<KeyValue>, End)> {
        let rest = self.rest();
        if self.request.count_only {
            return Ok((Vec::new(), End::Limit(rest)));
        }

        let needs_values = !self.request.keys_only || self.request.sort_target() == SortTarget::Value;
        let mut kvs = Vec::new();
        let mut bytes = 0;
        let mut end = End::Range;
        let mut visit = |row: Row<'_>| {
            if kvs.len() as i64 >= self.keys || bytes >= limits::STREAM_CHUNK_BYTES {
                end = End::Part(Bytes::copy_from_slice(row.key));
                return ControlFlow::Break(());
            }

            let kv = if needs_values { row.to_kv() } else { Row { value: &[], ..row }.to_kv() };
            bytes += kv.encoded_len();
            kvs.push(kv);
            if self.returned + kvs.len() as i64 == self.request.limit {
                end = End::Limit(rest.after(row.key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        if needs_values {
            view.scan(&rest, self.at, &mut visit)?;
        } else {
            view.scan_keys(&rest, self.at, &mut visit)?;
        }
        Ok((kvs, end))
    }

    fn rest(&self) -> Interval {
        let key = &self.request.key;
        if self.from == *key || self.request.range_end.is_empty() {
            return Interval::new(key, &self.request.range_end);
        }
        Interval::new(&self.from, &self.request.range_end)
    }
}
