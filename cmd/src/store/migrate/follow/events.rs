//! Copies the source's revisions to the target, from a watch on all keys.

use std::convert::Infallible;

use bytes::Bytes;
use futures::stream::ReadyChunks;
use futures::{StreamExt, stream};
use pintle_etcdctl::client::Client;
use pintle_proto::etcdserverpb::watch_client::WatchClient;
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use pintle_proto::mvccpb::Event;
use pintle_proto::mvccpb::event::EventType;
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportChange, ImportChanges};
use pintle_raft::limits::COMMAND_BYTES;
use prost::Message;
use tonic::Streaming;

use super::session::{self, Error, Session};

/// The size of a step, unless it has only one revision.
pub(super) const STEP_BYTES: usize = 1 << 20;
/// The largest step, with room for the rest of its command.
const LARGEST_STEP: usize = COMMAND_BYTES - (16 << 10);
/// Watch responses that are merged while the target applies the previous step.
const RESPONSES_AT_ONCE: usize = 1024;

/// Runs `work`, and copies revisions meanwhile.
pub(super) async fn during<T>(session: &Session, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::select! {
        Err(error) = copy(session) => Err(error),
        done = work => done,
    }
}

/// Copies revisions until an error occurs.
async fn copy(session: &Session) -> Result<Infallible, Error> {
    let mut revisions = Revisions::after("source", &session.source, session.revision()).await?;
    loop {
        for step in steps(revisions.read().await?) {
            if step.encoded_len() > LARGEST_STEP {
                return Err(Error::NeedsLoad(format!("revision {} is too large to follow", session.revision() + 1)));
            }
            session.apply(Step::Changes(step)).await?;
        }
    }
}

/// A watch on all keys of the source or the target.
pub(super) struct Revisions {
    side: &'static str,
    responses: ReadyChunks<Streaming<WatchResponse>>,
}

impl Revisions {
    pub async fn after(side: &'static str, client: &Client, revision: i64) -> Result<Self, Error> {
        let channel = session::channel(side, client).await?;
        let identity = client.identity().await.requiring_leader();
        let mut watch = WatchClient::with_interceptor(channel, identity).max_decoding_message_size(usize::MAX);

        let (all, start_revision) = (Bytes::from_static(b"\0"), revision + 1);
        let create =
            WatchCreateRequest { key: all.clone(), range_end: all, start_revision, ..WatchCreateRequest::default() };
        let requests = stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        let responses = watch.watch(requests.chain(stream::pending())).await;
        let responses = responses.map_err(|status| Error::of_status(&format!("watch the {side}"), status))?;
        Ok(Self { side, responses: responses.into_inner().ready_chunks(RESPONSES_AT_ONCE) })
    }

    /// Waits for a response, and returns the events that have arrived: whole revisions, or none.
    pub async fn read(&mut self) -> Result<Vec<Event>, Error> {
        let side = self.side;
        let Some(ready) = self.responses.next().await else {
            return Err(Error::Transient(format!("the {side} ended the watch")));
        };
        let mut events = Vec::new();
        for response in ready {
            let response = response.map_err(|status| Error::of_status(&format!("watch the {side}"), status))?;
            let compacted = response.compact_revision;
            if compacted > 0 {
                let why = format!("the {side} has compacted revision {compacted}, which the migration has not reached");
                return Err(Error::NeedsLoad(why));
            } else if response.canceled {
                return Err(Error::Transient(format!("the {side} cancelled the watch: {}", response.cancel_reason)));
            }
            events.extend(response.events);
        }
        Ok(events)
    }
}

/// Groups events into steps of whole revisions. etcd never splits a revision across watch responses.
fn steps(events: Vec<Event>) -> Vec<ImportChanges> {
    let mut changes: Vec<ImportChange> = Vec::with_capacity(events.len());
    for event in events {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        let sub = changes.last().filter(|last| last.revision == kv.mod_revision).map_or(0, |last| last.sub + 1);
        let deletion = ImportChange { revision: kv.mod_revision, sub, key: kv.key, ..ImportChange::default() };
        let (version, create_revision, lease, value) = (kv.version, kv.create_revision, kv.lease, kv.value);
        changes.push(if is_put {
            ImportChange { version, create_revision, lease, value, ..deletion }
        } else {
            deletion
        });
    }
    let (mut steps, mut bytes) = (Vec::<ImportChanges>::new(), 0);
    for revision in changes.chunk_by(|one, next| one.revision == next.revision) {
        let size: usize = revision.iter().map(Message::encoded_len).sum();
        match steps.last_mut().filter(|_| bytes + size <= STEP_BYTES) {
            Some(step) => {
                step.changes.extend_from_slice(revision);
                bytes += size;
            }
            None => {
                steps.push(ImportChanges { changes: revision.to_vec() });
                bytes = size;
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use pintle_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn steps_hold_whole_revisions_and_number_their_changes() {
        let event = |(mod_revision, bytes): (i64, usize)| Event {
            kv: Some(KeyValue { mod_revision, value: vec![0; bytes].into(), ..KeyValue::default() }),
            ..Event::default()
        };
        let events = [(2, 1), (3, 1), (3, 1), (4, STEP_BYTES / 2), (4, STEP_BYTES), (5, 1)].map(event);
        let positions = |step: &ImportChanges| step.changes.iter().map(|it| (it.revision, it.sub)).collect::<Vec<_>>();
        let found: Vec<_> = steps(events.into()).iter().map(positions).collect();
        assert_eq!(found, [vec![(2, 0), (3, 0), (3, 1)], vec![(4, 0), (4, 1)], vec![(5, 0)]]);
    }
}
