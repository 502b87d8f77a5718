//! Compares source and target while the source takes writes: all data up to one revision by its hash, and every later
//! change on its own. So a frozen source waits only for the comparison of its last changes.

use std::convert::Infallible;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use pintle_etcdctl::client::Client;
use pintle_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use pintle_proto::etcdserverpb::{HashKvRequest, RangeRequest};
use pintle_proto::mvccpb::Event;
use pintle_proto::mvccpb::event::EventType;
use pintle_proto::store_v1::import_step::Step;
use tokio::sync::watch;

use super::super::slow_step;
use super::events::Revisions;
use super::load;
use super::session::{self, Error, Session};

/// Enough for the reads to share their round trips, and few enough for the largest values.
const READS_AT_ONCE: usize = 64;

const ADVICE: &str =
    "Compare the source's members with `etcdctl endpoint hashkv --cluster`, and migrate to an empty target";

/// A hash that source and target have in common.
#[derive(Clone, Copy)]
pub(super) struct CommonHash {
    pub revision: i64,
    pub hash: u32,
}

/// The comparison of the changes after `start`.
pub(super) struct Comparison {
    start: i64,
    /// The last revision that was compared.
    revision: watch::Sender<i64>,
}

impl Comparison {
    pub fn after(start: i64) -> Self {
        Self { start, revision: watch::Sender::new(start) }
    }

    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Waits until the changes up to this revision are known to be equal.
    pub async fn reached(&self, revision: i64) {
        let mut current = self.revision.subscribe();
        while *current.borrow_and_update() < revision && current.changed().await.is_ok() {}
    }

    /// Runs `work`, and compares changes meanwhile. The target must not be compacted beyond [`Self::revision`].
    pub async fn during<T>(&self, session: &Session, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            Err(error) = self.compare_changes(session) => Err(match error {
                // Only the comparison has missed a compaction; the target's data may be complete.
                Error::NeedsLoad(why) => Error::Transient(why),
                other => other,
            }),
            done = work => done,
        }
    }

    /// Compares the hashes of the source's current revision. Call it within [`Self::during`].
    pub async fn compare_hashes(&self, session: &Session) -> Result<CommonHash, Error> {
        eprintln!("comparing the hashes; the source still takes writes");
        let count_all = RangeRequest { range_end: Bytes::from_static(b"\0"), ..session::probe(0) };
        let counted = slow_step::run("counting the keys", session.ask_source("count the keys", count_all)).await?;
        let revision = counted.header.unwrap_or_default().revision;
        if revision < self.start {
            return Err(Error::Transient(format!("a member of the source lags behind, at revision {revision}")));
        }

        // The load reads a snapshot in the same way, so only the source's own count can show that keys are missed.
        let source = load::digest(session, revision).await?;
        if usize::try_from(counted.count) != Ok(source.keys) {
            return Err(Error::Fatal(format!(
                "the source counts {} keys at revision {revision}, but its snapshot has {}. {ADVICE}. The source still \
                 takes writes",
                counted.count, source.keys
            )));
        }

        // The hash depends on the compact revision. The target stays at this one, even if the source compacts again.
        slow_step::run("comparing the recent changes", self.reached(revision)).await;
        if source.compact_revision > session.compact_revision.get() {
            session.apply(Step::Compact(source.compact_revision)).await?;
        }
        session.target_status().await?;
        let hashing = target_hash(&session.target, revision);
        let hash = slow_step::run("hashing the target's data (2 of 2 hashes)", hashing).await?;
        if source.hash != hash {
            return Err(Error::Fatal(format!(
                "the hashes of revision {revision} differ: {} at the source, {hash} at the target. {ADVICE}. The source \
                 still takes writes",
                source.hash
            )));
        }
        Ok(CommonHash { revision, hash })
    }

    async fn compare_changes(&self, session: &Session) -> Result<Infallible, Error> {
        // On the session's connections, a watch that is not being read would use up the window of other calls.
        let source = session::connect("source", &session.source.settings).await?;
        let target = session::connect("target", &session.target.settings).await?;
        let mut at_source = Revisions::after("source", &source, self.start).await?;
        let mut at_target = Revisions::after("target", &target, self.start).await?;

        let mut arrived: Vec<Event> = Vec::new();
        loop {
            let expected = at_source.read().await?;
            let Some(last) = expected.last().map(revision_of) else { continue };
            while arrived.last().is_none_or(|event| revision_of(event) < last) {
                arrived.extend(at_target.read().await?);
            }
            let count = arrived.partition_point(|event| revision_of(event) <= last);
            let found: Vec<Event> = arrived.drain(..count).collect();
            if let Some(revision) = first_difference(&expected, &found) {
                return Err(difference(revision));
            }

            let reads = stream::iter(expected).map(|event| read_back(session, event));
            reads.buffer_unordered(READS_AT_ONCE).try_collect::<()>().await?;
            self.revision.send_replace(last);
        }
    }
}

/// Has no timeout, because its time grows with the data. The connection's pings detect a dead member.
async fn target_hash(client: &Client, revision: i64) -> Result<u32, Error> {
    let channel = session::channel("target", client).await?;
    let mut maintenance = MaintenanceClient::with_interceptor(channel, client.identity().await);
    match maintenance.hash_kv(HashKvRequest { revision }).await {
        Ok(response) => Ok(response.into_inner().hash),
        Err(status) => Err(Error::of_status("hash the data at the target", status)),
    }
}

/// Checks that a read at the target returns the change. An event shows only what the target meant to store.
async fn read_back(session: &Session, event: Event) -> Result<(), Error> {
    let is_put = event.r#type() == EventType::Put;
    let kv = event.kv.unwrap_or_default();
    let request = RangeRequest { key: kv.key.clone(), revision: kv.mod_revision, ..RangeRequest::default() };
    let stored = session.ask_target("read a change", request).await?.kvs;
    if stored.first() == is_put.then_some(&kv) { Ok(()) } else { Err(difference(kv.mod_revision)) }
}

/// Returns the first revision in which a change is missing, additional or different.
fn first_difference(source: &[Event], target: &[Event]) -> Option<i64> {
    let equal = source.iter().zip(target).take_while(|(one, other)| one == other).count();
    source.get(equal).into_iter().chain(target.get(equal)).map(revision_of).min()
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn difference(revision: i64) -> Error {
    Error::Fatal(format!("the changes of revision {revision} differ between source and target. {ADVICE}"))
}

#[cfg(test)]
mod tests {
    use pintle_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn missing_additional_and_altered_changes_are_differences() {
        let event = |(mod_revision, lease): (i64, i64)| Event {
            kv: Some(KeyValue { mod_revision, lease, ..KeyValue::default() }),
            ..Event::default()
        };
        let source = [(2, 0), (3, 0), (4, 0)].map(event);
        assert_eq!(first_difference(&source, &source), None);
        assert_eq!(first_difference(&source, &[(2, 0), (4, 0)].map(event)), Some(3));
        assert_eq!(first_difference(&source, &[(2, 0), (3, 0), (4, 0), (4, 0)].map(event)), Some(4));
        assert_eq!(first_difference(&source, &[(2, 7), (3, 0), (4, 0)].map(event)), Some(2));
    }
}
