//! Retains the cluster's Events as log lines, since the API server deletes them after an hour.
//!
//! The cursor is the resourceVersion of the last stored Event, so a server that was down for less than that hour misses
//! only repetitions.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Event;
use kube::Api;
use kube::api::{ListParams, WatchEvent, WatchParams};
use pintle_base::clock;
use pintle_client::object::resource_version;
use pintle_logs::archive::Archive;
use pintle_logs::batch::{Batch, Labels, Lines, Stream};
use serde_json::json;

use crate::storage::{self, blocking, now_nanos};
use crate::{Context, Records, limits};

/// The value of the label `job`, and the name of the cursor.
pub(crate) const EVENTS: &str = "events";

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

struct EventCollector {
    records: Arc<Records>,
    archive: Arc<Archive>,
    events: Api<Event>,
}

pub(crate) async fn run((records, cluster): Context) {
    let Some(archive) = records.storage.events.open().await else { return };
    let maintained = storage::maintain(EVENTS, Arc::clone(&archive));
    let collector = EventCollector { records, archive, events: Api::all(cluster.clients.unfenced()) };
    let follow = async {
        loop {
            if let Err(error) = collector.follow().await {
                tracing::debug!(%error, "storing events failed, will retry");
            }
            clock::sleep(limits::PULL_BUSY).await;
        }
    };
    tokio::join!(maintained, follow);
}

impl EventCollector {
    async fn follow(&self) -> Outcome {
        if !self.records.storage.has_free_space() {
            return Ok(());
        }
        let mut version = self.list().await?;
        loop {
            let watch = self.events.watch(&WatchParams::default(), &version).await?;
            let mut changes = std::pin::pin!(watch.ready_chunks(limits::EVENTS));
            while let Some(changes) = changes.next().await {
                let mut events = Vec::new();
                for change in changes {
                    match change? {
                        WatchEvent::Added(event) | WatchEvent::Modified(event) => {
                            version = resource_version(&event.metadata).to_string();
                            events.push(event);
                        }
                        WatchEvent::Bookmark(mark) => version = mark.metadata.resource_version,
                        WatchEvent::Deleted(_) => (),
                        WatchEvent::Error(status) => return Err(status.message.into()),
                    }
                }
                self.store(version.clone(), &events).await?;
                if events.len() < limits::EVENTS / 2 {
                    clock::sleep(limits::EVENTS_GATHER).await;
                }
            }
        }
    }

    /// Stores the Events that have changed since the cursor, and returns the list's resourceVersion.
    async fn list(&self) -> Result<String, Box<dyn Error + Send + Sync>> {
        let (cursor, mut params) = (self.archive.cursor(EVENTS), ListParams::default().limit(limits::EVENTS as u32));
        loop {
            let mut page = self.events.list(&params).await?;
            let version = page.metadata.resource_version.unwrap_or_default();
            // Revisions may have gone backwards in a restored cluster.
            let stored =
                cursor.parse().ok().filter(|stored| Ok(*stored) <= version.parse::<u64>().map_err(drop)).unwrap_or(0);
            page.items.retain(|event| resource_version(&event.metadata) > stored);
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            let is_last = params.continue_token.is_none();
            self.store(if is_last { version.clone() } else { cursor.clone() }, &page.items).await?;
            if is_last {
                return Ok(version);
            }
        }
    }

    async fn store(&self, cursor: String, events: &[Event]) -> Outcome {
        if events.is_empty() && self.archive.cursor(EVENTS).is_empty() {
            return Ok(());
        }
        if !self.records.storage.has_free_space() {
            return Err("the disk is nearly full".into());
        }
        let (archive, batch) = (Arc::clone(&self.archive), batch(events, now_nanos()));
        Ok(blocking(move || archive.append(EVENTS, &cursor, &mut std::iter::once(batch))).await?)
    }
}

fn batch(events: &[Event], now: i64) -> Batch {
    let mut namespaces: BTreeMap<&str, Lines> = BTreeMap::new();
    for event in events {
        let (about, series) = (&event.involved_object, event.series.as_ref());
        let times = [
            series.and_then(|series| series.last_observed_time.as_ref()).map(|time| time.0),
            event.last_timestamp.as_ref().map(|time| time.0),
            event.event_time.as_ref().map(|time| time.0),
        ];
        // The time comes from the Event's author, so it is not trusted.
        let at = times.into_iter().flatten().next().and_then(|time| i64::try_from(time.as_nanosecond()).ok());
        let cut = |text: &Option<String>| text.as_deref().unwrap_or_default().chars().take(2048).collect::<String>();
        let source =
            event.source.as_ref().and_then(|source| source.component.clone()).or(event.reporting_component.clone());
        let line = json!({
            "type": cut(&event.type_), "reason": cut(&event.reason),
            "apiVersion": cut(&about.api_version), "kind": cut(&about.kind), "namespace": cut(&about.namespace), "name": cut(&about.name),
            "message": cut(&event.message), "count": series.and_then(|series| series.count).or(event.count).unwrap_or(1), "source": cut(&source),
        });
        let lines = namespaces.entry(event.metadata.namespace.as_deref().unwrap_or_default()).or_default();
        lines.push(at.filter(|at| (1..=now).contains(at)).unwrap_or(now), line.to_string().as_bytes());
    }
    let stream = |(namespace, lines): (&str, Lines)| {
        let labels =
            [("job", EVENTS), ("namespace", namespace)].map(|(name, value)| (name.to_owned(), value.to_owned()));
        Stream { labels: Arc::new(Labels::from(labels)), lines }
    };
    Batch { streams: namespaces.into_iter().map(stream).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_at_its_last_time_and_never_in_the_future() {
        let event = |time: &str| {
            let event = json!({"metadata": {"namespace": "a"}, "involvedObject": {"kind": "Pod", "name": "p"}, "message": "one\ntwo", "lastTimestamp": time});
            serde_json::from_value(event).expect("an event")
        };
        let stored = batch(&[event("1970-01-01T00:00:01Z"), event("9999-01-01T00:00:00Z")], 5_000_000_000);
        assert_eq!(stored.streams[0].lines.times(), [1_000_000_000, 5_000_000_000]);
        let (_, line) = stored.streams[0].lines.iter().next().expect("a line");
        assert_eq!(serde_json::from_slice::<serde_json::Value>(line).expect("JSON")["message"], "one\ntwo");
    }
}
