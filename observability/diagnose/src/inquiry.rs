//! The state of one diagnosis: reads objects, Events and logs for the per-kind modules, and records their steps. Also
//! has the JSON helpers that they share.
//!
//! Invariant: every list and log request is bounded, whatever the size of the cluster.

use futures::future::BoxFuture;
use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Explanation, Finding, LogRef, Step};
use crate::kind::{Kind, Subject, encoded};

/// The limit of one list request, chosen for a response within a second.
pub const LISTED: usize = 500;
/// The tail of a log that is read: enough for a final error and its stack trace.
const LOG_LINES: usize = 40;
const LOG_BYTES: usize = 64 << 10;
/// The maximum length of quoted text, in characters.
const QUOTED: usize = 400;

/// An API error. The code is 0 if the API server did not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: u16,
    pub message: String,
}

impl Refusal {
    /// Builds the error from a failed response.
    pub fn of(code: u16, body: &[u8]) -> Self {
        let status: Value = serde_json::from_slice(body).unwrap_or_default();
        Self {
            code,
            message: status["message"].as_str().map_or_else(|| format!("the API answers {code}"), str::to_owned),
        }
    }
}

/// Read access to the Kubernetes API, with the user's permissions.
pub trait Source: Send + Sync {
    /// The body of `GET path`.
    fn get(&self, path: String) -> BoxFuture<'_, Result<Vec<u8>, Refusal>>;
}

pub struct Inquiry<'a> {
    source: &'a dyn Source,
    steps: Vec<Step>,
    unread: Vec<String>,
}

/// The result of looking up one object.
pub enum Found {
    Object(Value),
    Missing,
    Unreadable,
}

impl<'a> Inquiry<'a> {
    pub fn new(source: &'a dyn Source) -> Self {
        Self { source, steps: Vec::new(), unread: Vec::new() }
    }

    pub fn note(&mut self, about: &Subject, text: impl Into<String>) {
        self.steps.push(Step { about: about.clone(), text: text.into() });
    }

    pub fn close(self, subject: Subject, finding: Finding) -> Explanation {
        Explanation { subject, steps: self.steps, finding, unread: self.unread }
    }

    pub async fn read(&self, path: &str) -> Result<Value, Refusal> {
        let body = self.source.get(path.to_owned()).await?;
        serde_json::from_slice(&body)
            .map_err(|error| Refusal { code: 0, message: format!("the API's response is not JSON: {error}") })
    }

    fn miss(&mut self, refusal: Refusal) {
        if !self.unread.contains(&refusal.message) {
            self.unread.push(refusal.message);
        }
    }

    pub async fn find(&mut self, path: &str) -> Found {
        match self.read(path).await {
            Ok(object) => Found::Object(object),
            Err(refusal) if refusal.code == 404 => Found::Missing,
            Err(refusal) => {
                self.miss(refusal);
                Found::Unreadable
            }
        }
    }

    /// The first objects of a list; `None` if it cannot be read. `selectors` are parameters of the query.
    pub async fn list(&mut self, path: &str, selectors: &[(&str, &str)]) -> Option<Vec<Value>> {
        let query: String = selectors.iter().map(|(name, value)| format!("&{name}={}", encoded(value))).collect();
        let Found::Object(mut list) = self.find(&format!("{path}?limit={LISTED}{query}")).await else { return None };
        Some(list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
    }

    /// Lists the pods that `labels` select in the namespace of `about`. If there are too many, a second list makes sure
    /// that those not running are included.
    pub async fn pods(&mut self, about: &Subject, labels: &Labels) -> Option<Vec<Value>> {
        let (path, labels) = (Kind::Pod.list(&about.namespace), labels.to_string());
        let mut pods = self.list(&path, &[("labelSelector", &labels)]).await?;
        if pods.len() >= LISTED {
            pods.retain(|pod| text(pod, "/status/phase") == "Running");
            let others = [("labelSelector", labels.as_str()), ("fieldSelector", "status.phase!=Running")];
            pods.extend(self.list(&path, &others).await.unwrap_or_default());
        }
        Some(pods)
    }

    /// The events about `object`, the newest first.
    pub async fn events(&mut self, object: &Value) -> Events {
        let path = format!("/api/v1/namespaces/{}/events", encoded(text(object, "/metadata/namespace")));
        let about = format!("involvedObject.uid={}", text(object, "/metadata/uid"));
        let mut events = self.list(&path, &[("fieldSelector", &about)]).await.unwrap_or_default();
        // Timestamps have whole seconds, so order by resourceVersion.
        events.sort_by_key(|event| {
            std::cmp::Reverse(text(event, "/metadata/resourceVersion").parse::<u64>().unwrap_or(0))
        });
        Events(events)
    }

    /// The last lines of a log; empty if there is none.
    pub async fn log(&mut self, pod: &Subject, location: &LogRef) -> String {
        let query = format!(
            "container={}&previous={}&tailLines={LOG_LINES}&limitBytes={LOG_BYTES}",
            encoded(&location.container),
            location.previous
        );
        match self.source.get(format!("{}/log?{query}", pod.path())).await {
            Ok(body) => String::from_utf8_lossy(&body).into_owned(),
            Err(refusal) => {
                if refusal.code == 403 {
                    self.miss(refusal);
                }
                String::new()
            }
        }
    }
}

/// Events, the newest first.
pub struct Events(Vec<Value>);

impl Events {
    /// Reason and message of the newest event that has one of these reasons.
    pub fn last(&self, reasons: &[&str]) -> Option<(&str, &str)> {
        self.0.iter().map(words).find(|(reason, _)| reasons.contains(reason))
    }

    /// Reason and message of the newest warning.
    pub fn last_warning(&self) -> Option<(&str, &str)> {
        self.0.iter().find(|event| text(event, "/type") == "Warning").map(words)
    }

    /// The message of the newest event about a container that begins with `start`.
    pub fn of_container(&self, container: &str, start: &str) -> Option<&str> {
        let part = format!("{{{container}}}");
        let own = self.0.iter().filter(|event| text(event, "/involvedObject/fieldPath").ends_with(&part));
        own.map(|event| words(event).1).find(|message| message.starts_with(start))
    }
}

fn words(event: &Value) -> (&str, &str) {
    (text(event, "/reason"), text(event, "/message"))
}

pub fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

pub fn items<'v>(object: &'v Value, pointer: &str) -> &'v [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The condition of this type, if it has this status.
pub fn condition<'v>(object: &'v Value, kind: &str, status: &str) -> Option<&'v Value> {
    items(object, "/status/conditions").iter().find(|one| one["type"] == kind && one["status"] == status)
}

pub fn is_terminating(object: &Value) -> bool {
    !text(object, "/metadata/deletionTimestamp").is_empty()
}

/// Collapses text from the cluster to one line, truncated to fit into a sentence.
pub fn quoted(foreign: &str) -> String {
    let line = foreign.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(QUOTED) {
        Some((end, _)) => format!("{} …", &line[..end]),
        None => line.trim_end_matches('.').to_owned(),
    }
}

/// `a=b, c=d`
pub fn pairs(map: &Value) -> String {
    let pairs = map
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    pairs.collect::<Vec<_>>().join(", ")
}

/// The texts of a list, with commas between them.
pub fn joined(list: &[Value]) -> String {
    list.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
}
