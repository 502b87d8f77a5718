//! Range streams: a range sent in bounded parts, all of one revision, so that a large list needs little memory.
//!
//! No snapshot is held between parts. Versions never change, so the revision is enough; compacting it ends the stream
//! with an error.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures::Stream;
use futures::stream::try_unfold;
use pintle_proto::etcdserverpb::range_request::SortTarget;
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use prost::Message;

use super::read::{Extent, readable};
use crate::apply::header;
use crate::auth::access;
use crate::error::StoreError;
use crate::mvcc::key::Interval;
use crate::mvcc::range;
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
    count: i64,
    /// Number of keys in the next part.
    keys: i64,
    done: bool,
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
        count: 0,
        keys: if is_sorted(&request) { i64::MAX } else { limits::STREAM_FIRST_KEYS },
        done: false,
        request,
    };
    try_unfold((store, cursor), |(store, cursor)| async move {
        if cursor.done {
            return Ok(None);
        }
        let first = cursor.keys == limits::STREAM_FIRST_KEYS;
        let read = move |view: &Reading<'_>| {
            let mut cursor = cursor.clone(); // an interrupted read starts again
            let part = cursor.advance(view)?;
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
    fn advance(&mut self, view: &dyn Source) -> Result<RangeResponse, StoreError> {
        self.at = readable(view, self.at)?;
        let limit = if self.request.limit > 0 { self.request.limit } else { i64::MAX };
        let left = if self.request.count_only { 0 } else { limit - self.returned };
        let (mut kvs, mut bytes, mut next) = (Vec::new(), 0usize, None);
        view.scan(&self.rest(), self.at, &mut |row| {
            let taken = i64::try_from(kvs.len()).unwrap_or(i64::MAX);
            if taken < left {
                if taken >= self.keys || bytes >= limits::STREAM_CHUNK_BYTES {
                    next = Some(Bytes::copy_from_slice(row.key));
                    return ControlFlow::Break(());
                }
                let mut kv = row.to_kv();
                if self.request.keys_only && !is_sorted(&self.request) {
                    kv.value.clear();
                }
                bytes += kv.encoded_len();
                kvs.push(kv);
            }
            self.count += 1;
            ControlFlow::Continue(())
        })
        .map_err(StoreError::storage)?;
        self.returned += i64::try_from(kvs.len()).unwrap_or(0);
        if is_sorted(&self.request) {
            if next.is_some() {
                let reason = "the range is too large to be sorted in a stream; use Range".to_owned();
                return Err(StoreError::Refused { reason });
            }
            range::sort(&mut kvs, self.request.sort_order(), self.request.sort_target());
            kvs.iter_mut().filter(|_| self.request.keys_only).for_each(|kv| kv.value.clear());
        }
        self.keys = self.keys.saturating_mul(4).min(limits::STREAM_CHUNK_KEYS);
        match next {
            Some(from) => {
                self.from = from;
                Ok(RangeResponse { kvs, ..RangeResponse::default() })
            }
            None => {
                self.done = true;
                let more = !self.request.count_only && self.count > self.returned;
                Ok(RangeResponse { header: header(view.revision()), kvs, more, count: self.count })
            }
        }
    }

    fn rest(&self) -> Interval {
        let key = &self.request.key;
        if self.from == *key || self.request.range_end.is_empty() {
            return Interval::new(key, &self.request.range_end);
        }
        Interval::new(&self.from, &self.request.range_end)
    }
}
