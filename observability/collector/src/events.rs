//! Retains the cluster's Events as log lines, since the API server deletes them after an hour.
//!
//! The cursor is the resourceVersion of the last stored Event, so a server that was down for less than that hour misses
//! only repetitions.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ListParams, WatchEvent, WatchParams};
use pintle_base::clock;
use pintle_client::Key;
use pintle_client::json::Lenient;
use pintle_client::object::resource_version;
use serde_json::json;

use crate::link::Payload;
use crate::names::{EVENTS, UNKNOWN_UID};
use crate::namespaces::{created, is_written_after};
use crate::protocol::{Call, EventLine, Kind};
use crate::storage::now_nanos;
use crate::{Context, Records, limits};

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Returns the namespace that has a name now.
type Namespaces = Box<dyn Fn(&str) -> Option<ObjectMeta> + Send + Sync>;

struct EventCollector {
    namespaces: Namespaces,
    records: Arc<Records>,
    events: Api<Lenient<Event>>,
}

pub(crate) async fn run((records, cluster): Context) {
    let events = Api::all(cluster.clients.unfenced());
    let collector = EventCollector { records, events, namespaces: Box::new(move |name| cluster.namespace(name)) };
    let follow = async {
        loop {
            if let Err(error) = collector.follow().await {
                tracing::debug!(%error, "storing events failed, will retry");
            }
            clock::sleep(limits::PULL_BUSY).await;
        }
    };
    tokio::join!(collector.records.maintain(Kind::Events), follow);
}

impl EventCollector {
    async fn follow(&self) -> Outcome {
        if !self.records.storage.has_free_space() {
            return Ok(());
        }
        // A large cluster has hundreds of thousands of Events, too many to list after each restart.
        let cursor = self.cursor().await?;
        if !cursor.is_empty() {
            match self.watch(cursor).await {
                Err(error) if needs_list(&*error) => tracing::debug!(%error, "cannot resume the watch of events"),
                ended => return ended,
            }
        }
        let version = self.list().await?;
        self.watch(version).await
    }

    /// Stores the changes after `version`, until an error.
    async fn watch(&self, mut version: String) -> Outcome {
        loop {
            let watch = self.events.watch(&WatchParams::default(), &version).await?;
            let mut changes = std::pin::pin!(watch.ready_chunks(limits::EVENTS));
            while let Some(changes) = changes.next().await {
                let mut events = Vec::new();
                for change in changes {
                    match change? {
                        WatchEvent::Added(Lenient(event)) | WatchEvent::Modified(Lenient(event)) => {
                            version = resource_version(&event.metadata).to_string();
                            events.push(event);
                        }
                        WatchEvent::Bookmark(mark) => version = mark.metadata.resource_version,
                        WatchEvent::Deleted(_) => (),
                        WatchEvent::Error(status) => return Err(kube::Error::Api(status).into()),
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
    async fn list(&self) -> Outcome<String> {
        let (cursor, mut params) = (self.cursor().await?, ListParams::default().limit(limits::EVENTS as u32));
        loop {
            let page = self.events.list(&params).await?;
            let version = page.metadata.resource_version.unwrap_or_default();
            // Revisions may have gone backwards in a restored cluster.
            let stored =
                cursor.parse().ok().filter(|stored| Ok(*stored) <= version.parse::<u64>().map_err(drop)).unwrap_or(0);
            let mut events: Vec<Event> = page.items.into_iter().map(|Lenient(event)| event).collect();
            events.retain(|event| resource_version(&event.metadata) > stored);
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            let is_last = params.continue_token.is_none();
            self.store(if is_last { version.clone() } else { cursor.clone() }, &events).await?;
            if is_last {
                return Ok(version);
            }
        }
    }

    async fn store(&self, cursor: String, events: &[Event]) -> Outcome {
        if events.is_empty() && self.cursor().await?.is_empty() {
            return Ok(());
        }
        if !self.records.storage.has_free_space() {
            return Err("the disk is nearly full".into());
        }
        let now = now_nanos();
        let mut namespaces = HashMap::new();
        let mut lines = Vec::new();
        for event in events {
            let mut line = line(event, now);
            let namespace = namespaces.entry(line.namespace.clone()).or_insert_with_key(|name| (self.namespaces)(name));
            if let Some(namespace) = namespace
                && is_within(&self.events, &event.metadata, namespace).await?
            {
                line.namespace_uid = namespace.uid.clone().unwrap_or_default();
            }
            lines.push(line);
        }

        let call = Call::AppendEvents { cursor, lines };
        Ok(self.records.link.write::<()>(call, Payload::None, &|_| None).await.map_err(|status| status.message)?)
    }

    async fn cursor(&self) -> Outcome<String> {
        let call = Call::Cursor { kind: Kind::Events, source: EVENTS.to_owned() };
        Ok(self.records.link.get::<String>(call).await.map_err(|status| status.message)?)
    }
}

/// Whether an Event is of `namespace`. A watch that resumes also replays those of an earlier one with its name.
async fn is_within(events: &Api<Lenient<Event>>, event: &ObjectMeta, namespace: &ObjectMeta) -> Outcome<bool> {
    if is_written_after(event, namespace) {
        return Ok(true);
    }
    let seconds_later = created(event) - created(namespace);
    if seconds_later.unsigned_abs() > limits::EVENT_CLOCK_SKEW.as_secs() {
        return Ok(seconds_later > 0);
    }

    // The Events of an earlier namespace were deleted with it.
    let key = Key::of(event);
    match Api::<Event>::namespaced(events.clone().into_client(), &key.namespace).get_metadata(&key.name).await {
        Ok(current) => Ok(current.metadata.uid == event.uid),
        Err(kube::Error::Api(status)) if matches!(status.code, 429 | 503 | 504) => Err(kube::Error::Api(status).into()),
        // No error about one Event may hold up the others.
        Err(_) => Ok(false),
    }
}

/// Whether a watch has failed because its resourceVersion is compacted, or is ahead of a restored store.
fn needs_list(error: &(dyn Error + 'static)) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if matches!(status.code, 410 | 504))
}

fn line(event: &Event, now: i64) -> EventLine {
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
    EventLine {
        namespace: event.metadata.namespace.clone().unwrap_or_default(),
        namespace_uid: UNKNOWN_UID.to_owned(),
        at: at.filter(|at| (1..=now).contains(at)).unwrap_or(now),
        text: line.to_string(),
    }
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
        let lines = ["1970-01-01T00:00:01Z", "9999-01-01T00:00:00Z"].map(|time| line(&event(time), 5_000_000_000));
        assert_eq!([lines[0].at, lines[1].at], [1_000_000_000, 5_000_000_000]);
        assert!(!lines[0].text.contains('\n'));
        assert_eq!(serde_json::from_str::<serde_json::Value>(&lines[0].text).expect("JSON")["message"], "one\ntwo");
    }

    /// Returns the requests of a collector whose cursor is 7, and whose watches fail with `code`.
    async fn requests_after_a_restart(code: u16) -> Vec<String> {
        let requests = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let clients = crate::testing::clients(move |query| {
            let version = query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion="));
            log.lock().push(version.map_or("list".to_owned(), |version| format!("watch {version}")));
            match version {
                Some(_) => json!({"type": "ERROR", "object": {"status": "Failure", "code": code}}),
                None => json!({"metadata": {"resourceVersion": "9"}, "items": []}),
            }
        });
        let directory = tempfile::tempdir().expect("directory");
        let records = Records::new(directory.path().into(), crate::Options::default());
        let collector =
            EventCollector { records, events: Api::all(clients.unfenced()), namespaces: Box::new(|_| None) };
        collector.store("7".to_owned(), &[Event::default()]).await.expect("stored");
        assert!(collector.follow().await.is_err());
        requests.lock().clone()
    }

    #[tokio::test]
    async fn events_are_listed_only_if_the_watch_cannot_resume() {
        assert_eq!(requests_after_a_restart(429).await, ["watch 7"]);
        for code in [410, 504] {
            assert_eq!(requests_after_a_restart(code).await, ["watch 7", "list", "watch 9"]);
        }
    }

    #[tokio::test]
    async fn an_undecodable_event_stops_neither_the_list_nor_the_watch() {
        let clients = crate::testing::clients(|query| {
            let event =
                |version| json!({"metadata": {"namespace": "a", "resourceVersion": version}, "series": {"count": 2}});
            match query.split('&').find_map(|pair| pair.strip_prefix("resourceVersion=")) {
                None => json!({"metadata": {"resourceVersion": "8"}, "items": [event("8")]}),
                Some("8") => json!({"type": "ADDED", "object": event("9")}),
                Some(_) => json!({"type": "ERROR", "object": {"status": "Failure", "code": 429}}),
            }
        });
        let directory = tempfile::tempdir().expect("directory");
        let records = Records::new(directory.path().into(), crate::Options::default());
        let collector =
            EventCollector { records, events: Api::all(clients.unfenced()), namespaces: Box::new(|_| None) };

        assert!(collector.follow().await.is_err());
        assert_eq!(collector.cursor().await.expect("a cursor"), "9");
    }

    #[tokio::test]
    async fn replayed_event_does_not_join_the_next_namespace() {
        let events = Api::all(crate::testing::clients(|_| json!({"metadata": {"uid": "exists"}})).unfenced());
        let metadata = |uid: &str, version: &str, time: &str| -> ObjectMeta {
            let created = format!("2026-01-01T{time}Z");
            let metadata = json!({"namespace": "a", "name": "e", "uid": uid, "resourceVersion": version, "creationTimestamp": created});
            serde_json::from_value(metadata).expect("metadata")
        };
        let namespace = metadata("", "10", "12:00:00");

        for (uid, version, time, want) in [
            ("gone", "11", "11:00:00", true),
            ("gone", "9", "11:00:00", false),
            ("gone", "9", "12:00:30", false),
            ("exists", "9", "11:59:30", true),
            ("gone", "9", "13:00:00", true),
        ] {
            let found = is_within(&events, &metadata(uid, version, time), &namespace).await.expect("an answer");
            assert_eq!(found, want, "{uid} {version} {time}");
        }
    }
}
