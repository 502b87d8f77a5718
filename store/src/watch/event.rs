//! Events of watches. Each is created and encoded once per change, and shared by all watches that receive it.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::{BufMut, BytesMut};
use pintle_proto::mvccpb::event::EventType;
use pintle_proto::mvccpb::{Event, KeyValue};
use prost::Message;
use smallvec::SmallVec;

use super::{Filters, WatchError, WatchOptions};
use crate::apply::Change;
use crate::limits;
use crate::mvcc::key::Interval;

/// An event, shared by any number of watches.
#[derive(Clone, Debug)]
pub struct SharedEvent(Arc<Encoded>);

/// Events of a batch; usually one, since most revisions change one key.
pub type Events = SmallVec<[SharedEvent; 1]>;

#[derive(Debug)]
struct Encoded {
    event: Event,
    len: usize,
    /// The encoded event, created when it is first sent. Large events have none: they would be copied anyway.
    bytes: OnceLock<Box<[u8]>>,
}

impl SharedEvent {
    /// Length as an encoded `mvccpb.Event`.
    pub fn encoded_len(&self) -> usize {
        self.0.len
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        // An event from the history belongs to one watch.
        let is_shared = Arc::strong_count(&self.0) > 1;
        if is_shared && self.0.len <= limits::SHARED_ENCODING_BYTES {
            out.put_slice(self.0.bytes.get_or_init(|| self.0.event.encode_to_vec().into()));
        } else {
            self.0.event.encode_raw(out);
        }
    }
}

impl From<Event> for SharedEvent {
    fn from(event: Event) -> Self {
        Self(Arc::new(Encoded { len: event.encoded_len(), event, bytes: OnceLock::new() }))
    }
}

impl Deref for SharedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.0.event
    }
}

/// All events of one revision.
pub(crate) struct Revision {
    pub revision: i64,
    pub events: Vec<Published>,
    pub bytes: usize,
    /// Whether some events lack their previous value, which only the history has.
    pub lacks_values: bool,
}

/// An event, with and without the previous value.
pub(crate) struct Published {
    full: SharedEvent,
    plain: OnceLock<SharedEvent>,
}

impl Revision {
    /// Groups the changes of an entry by revision.
    pub fn group(changes: Vec<Change>) -> Vec<Arc<Self>> {
        let mut revisions: Vec<Self> = Vec::new();
        for change in changes {
            let main = change.version.modified;
            let kv = change.version.to_kv(change.key.clone());
            let lacks_values = change.omitted_bytes > 0;
            let previous = if lacks_values { None } else { change.previous };
            let full = SharedEvent::from(event(main, &change.key, kv, previous));
            let bytes = full.encoded_len();
            let published = Published { full, plain: OnceLock::new() };
            match revisions.last_mut().filter(|last| last.revision == main) {
                Some(last) => {
                    last.events.push(published);
                    last.bytes += bytes;
                    last.lacks_values |= lacks_values;
                }
                None => revisions.push(Self { revision: main, events: vec![published], bytes, lacks_values }),
            }
        }
        revisions.into_iter().map(Arc::new).collect()
    }
}

impl Published {
    pub fn key(&self) -> &[u8] {
        self.full.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    fn get(&self, prev_kv: bool) -> &SharedEvent {
        if prev_kv || self.full.prev_kv.is_none() {
            return &self.full;
        }
        self.plain.get_or_init(|| Event { prev_kv: None, ..Event::clone(&self.full) }.into())
    }
}

/// Creates the event of a put, or of a deletion, which carries only key and revision.
pub(super) fn event(revision: i64, key: &bytes::Bytes, kv: Option<KeyValue>, prev_kv: Option<KeyValue>) -> Event {
    let kind = if kv.is_some() { EventType::Put } else { EventType::Delete };
    let kv = kv.unwrap_or_else(|| KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() });
    Event { r#type: kind.into(), kv: Some(kv), prev_kv }
}

/// The events that a watch receives.
#[derive(Clone, Debug)]
pub(crate) struct Selector {
    pub interval: Interval,
    pub filters: Filters,
    pub prev_kv: bool,
}

impl Selector {
    pub fn new(options: &WatchOptions) -> Result<Self, WatchError> {
        let interval = options.interval();
        if interval == Interval::Empty {
            return Err(WatchError::EmptyRange);
        }
        Ok(Self { interval, filters: options.filters, prev_kv: options.prev_kv })
    }

    /// The event in the form that this watch receives; `None` if it filters it out. The key must match already.
    pub fn pick(&self, published: &Published) -> Option<SharedEvent> {
        let event = published.get(self.prev_kv);
        self.wants(event.r#type == i32::from(EventType::Delete)).then(|| event.clone())
    }

    pub fn wants(&self, deleted: bool) -> bool {
        if deleted { !self.filters.no_delete } else { !self.filters.no_put }
    }

    /// All events of a revision that this watch receives.
    pub fn select(&self, revision: &Revision) -> Events {
        revision
            .events
            .iter()
            .filter(|event| self.interval.contains(event.key()))
            .filter_map(|e| self.pick(e))
            .collect()
    }
}
